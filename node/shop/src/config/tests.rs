//! Tests of the configuration: defaults, valid values, and errors for invalid ones.
use super::*;
use corduroy::config::{ConfigError, ConfigSources, Flags, NodeConfig, NodeEntry};
use std::io::Write as _;

const CLUSTER: &str = "01920000-0000-7000-8000-000000000001";

fn flags() -> Flags {
    let node = |id: u64| NodeEntry {
        id,
        peer: format!("127.0.0.1:{}", 7100 + id),
        grpc: String::new(),
        http: String::new(),
        admin: String::new(),
        services: None,
    };
    Flags {
        cluster_id: Some(CLUSTER.into()),
        node_id: Some(2),
        data: Some("data".into()),
        insecure_dev: Some(true),
        nodes: Some((1..=3).map(node).collect()),
        ..Flags::default()
    }
}

fn load(flags: Flags) -> Result<ShopConfig, ConfigError> {
    NodeConfig::load_with(&ConfigSources { flags, ..ConfigSources::default() }, ShopConfig::read)
        .map(|loaded| loaded.own)
}

fn load_environment(variables: &[(&str, &str)]) -> ShopConfig {
    let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    NodeConfig::load_with(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() }, ShopConfig::read)
        .expect("valid")
        .own
}

/// Loads a configuration file with this content. In errors, `FILE` stands for its path.
fn load_file(text: &str, flags: Flags) -> Result<ShopConfig, String> {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(text.as_bytes()).expect("written");
    let path = file.path().to_owned();
    let refusal = |error: ConfigError| error.to_string().replace(&path.display().to_string(), "FILE");
    NodeConfig::load_with(
        &ConfigSources { file: Some(path.clone()), flags, ..ConfigSources::default() },
        ShopConfig::read,
    )
    .map(|loaded| loaded.own)
    .map_err(refusal)
}

#[test]
fn automation_is_enabled_by_a_variable() {
    assert!(load_environment(&[("CORDUROY_AUTOMATION_ENABLED", "true")]).automation);
}

#[test]
fn switch_is_set_by_a_word_or_a_number() {
    let automation = |value| load_environment(&[("CORDUROY_AUTOMATION_ENABLED", value)]).automation;
    assert!(["true", "1", "yes", "ON"].into_iter().all(automation));
    assert!(!["false", "0", "no", "off", ""].into_iter().any(automation));
    let refusal = load_file("[automation]\nenabled = \"maybe\"\n", flags()).expect_err("no switch");
    assert_eq!(refusal, "automation.enabled = \"maybe\" (in FILE): must be true or false");
}

#[test]
fn unknown_activity_type_is_refused() {
    let types = |text: &str| load_file(text, flags()).map(|shop| shop.settings.activity_types);
    assert_eq!(types("").expect("the default").len(), 3);
    let two = ["ORDER_CREATED", "ORDER_CANCELLED"].map(str::to_owned);
    for text in ["\"ORDER_CREATED, ORDER_CANCELLED\"", "[\"ORDER_CREATED\", \"ORDER_CANCELLED\"]"] {
        assert_eq!(types(&format!("[activity]\ntypes = {text}\n")).expect(text), two);
    }
    assert!(types("[activity]\ntypes = \"\"\n").expect("none").is_empty());
    let shop = load_environment(&[("CORDUROY_ACTIVITY_TYPES", "ORDER_CREATED")]);
    assert_eq!(shop.settings.activity_types, ["ORDER_CREATED"]);
    let refusal = types("[activity]\ntypes = \"ORDER_CREATED, ORDER_LOST\"\n").expect_err("unknown type");
    assert!(refusal.starts_with("activity.types = \"ORDER_LOST\" (in FILE): must be some of"), "{refusal}");
    let refusal = types("[activity]\ntypes = 7\n").expect_err("no names");
    assert!(refusal.contains("activity.types"), "{refusal}");
}

#[test]
fn delivery_is_enabled_if_any_node_runs_the_service() {
    let delivers = |services: &[&[&str]], own: &[&str]| {
        let mut flags = flags();
        for (node, services) in flags.nodes.as_mut().expect("three nodes").iter_mut().zip(services) {
            node.services = Some(services.iter().map(|name| (*name).to_owned()).collect());
        }
        flags.services = (!own.is_empty()).then(|| own.iter().map(|name| (*name).to_owned()).collect());
        load(flags).expect("valid").settings.delivers
    };
    assert!(delivers(&[], &[]), "all nodes run all services");
    assert!(delivers(&[&["order"], &["stock"], &["delivery"]], &[]));
    assert!(!delivers(&[&["order"], &["stock"], &["payment"]], &[]));
    assert!(delivers(&[&["order"], &["stock"], &["payment"]], &["delivery"]), "this node's own setting wins");
    assert!(!delivers(&[&["order"], &["delivery"], &["payment"]], &["stock"]));
    let join = Some(vec!["127.0.0.1:7101".into()]);
    let joining = Flags { join, node_id: None, nodes: None, services: Some(vec!["order".into()]), ..flags() };
    assert!(load(joining).expect("valid").settings.delivers, "the other nodes run all services");
}

#[test]
fn campaign_settings_are_bounded() {
    let shop = |text: &str| load_file(text, flags());
    let usual = shop("").expect("valid");
    assert_eq!((usual.campaign_partitions, usual.campaign_max_age), (1, Duration::from_secs(100)));
    let shorter = shop("[campaign]\npartitions = 1\nmax_age = \"0s\"\n").expect("valid");
    assert_eq!(shorter.campaign_max_age, Duration::ZERO);
    let refusal = shop("[campaign]\npartitions = 2\n").expect_err("two partitions would assign the same ids");
    assert!(refusal.starts_with("campaign.partitions = 2 (in FILE): must be 1: "), "{refusal}");
    let refusal = shop("[campaign]\nmax_age = \"101s\"\n").expect_err("too long");
    assert!(refusal.starts_with("campaign.max_age = ") && refusal.contains("must be from 0s to "), "{refusal}");
}

#[test]
fn unknown_voucher_strategy_is_refused() {
    let strategies = |text: &str| {
        let shop = load_file(text, flags())?;
        Ok::<_, String>(shop.settings.voucher_strategies.iter().map(|strategy| strategy.name).collect::<Vec<_>>())
    };
    let one = "Order.Large-Delivered-Five-Euro";
    for text in [format!("\"{one}\""), format!("[\"{one}\"]")] {
        assert_eq!(strategies(&format!("[voucher]\nstrategies = {text}\n")).expect(&text), [one]);
    }
    assert!(strategies("[voucher]\nstrategies = \"\"\n").expect("none").is_empty());
    let refusal = strategies("[voucher]\nstrategies = \"Order.Free\"\n").expect_err("unknown strategy");
    assert!(refusal.starts_with("voucher.strategies = \"Order.Free\" (in FILE): must be some of"), "{refusal}");
}

#[test]
fn inbox_secrets_are_checked_and_not_shown() {
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let shop = load_file(&format!("[inbox]\nsecrets = [\"partner={secret}\"]\n"), flags()).expect("valid");
    assert!(shop.inbox.get("partner").is_some() && format!("{shop:?}").contains("Secret(..)"));
    let refusal = load_file("[inbox]\nsecrets = \"hidden\"\n", flags()).expect_err("no secret");
    assert!(refusal.starts_with("inbox.secrets = number 1") && !refusal.contains("hidden"), "{refusal}");
}
