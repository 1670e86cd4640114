//! Loading of configurations, and the errors of invalid ones.
use super::*;
use corduroy_log::ClusterId;
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, Permissions},
    io::Write as _,
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::PathBuf,
};
use tempfile::TempDir;

const CLUSTER: &str = "01920000-0000-7000-8000-000000000001";
/// The page that explains these settings to users.
const DOCUMENTATION: &str = include_str!("../../../../docs/reference/settings.md");

fn flags() -> Flags {
    Flags {
        cluster_id: Some(CLUSTER.into()),
        node_id: Some(2),
        data: Some("data".into()),
        insecure_dev: Some(true),
        nodes: Some((1..=3).map(|id| entry(id, &format!("127.0.0.1:{}", 7100 + id))).collect()),
        ..Flags::default()
    }
}

fn entry(id: u64, peer: &str) -> NodeEntry {
    NodeEntry { id, peer: peer.into(), grpc: String::new(), http: String::new(), admin: String::new(), services: None }
}

/// The flags of a node with a cluster key, and the directory with `cluster.key`.
fn secured() -> (TempDir, Flags) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = CLUSTER.parse::<ClusterId>().expect("a UUID");
    let path = dir.path().join("cluster.key");
    ClusterKey::generate(cluster.0).create(&path).expect("a new file");
    let nodes = vec![entry(1, "a.invalid:7100"), entry(2, "b.invalid:7105")];
    let (cluster_key, nodes) = (Some(path), Some(nodes));
    (dir, Flags { cluster_key, cluster_id: None, insecure_dev: None, nodes, ..flags() })
}

fn load(flags: Flags) -> Result<NodeConfig, ConfigError> {
    NodeConfig::load(&ConfigSources { flags, ..ConfigSources::default() })
}

/// Loads a file with this text. The path of the file is replaced by `FILE` in the error.
fn load_file(text: &str, flags: Flags) -> Result<NodeConfig, String> {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(text.as_bytes()).expect("written");
    let path = file.path().to_owned();
    let refusal = |error: ConfigError| error.to_string().replace(&path.display().to_string(), "FILE");
    NodeConfig::load(&ConfigSources { file: Some(path.clone()), flags, ..ConfigSources::default() }).map_err(refusal)
}

#[test]
fn ports_follow_the_node_id_unless_given() {
    let config = load(flags()).expect("valid");
    assert_eq!(config.listen.http.to_string(), "127.0.0.1:8002");
    assert_eq!(config.listen.grpc.to_string(), "127.0.0.1:7002");
    assert_eq!(config.listen.peer.to_string(), "127.0.0.1:7102");
    assert_eq!(config.listen.admin.to_string(), "127.0.0.1:7202");
    let own = config.log.nodes.iter().find(|node| node.id == 2).expect("listed");
    assert_eq!((own.grpc.as_str(), own.http.as_str()), ("127.0.0.1:7002", "127.0.0.1:8002"));
    let mut given = flags();
    given.listen.http = Some("127.0.0.1:9999".into());
    assert_eq!(load(given).expect("valid").listen.http.port(), 9999);
}

#[test]
fn two_listeners_cannot_share_a_port() {
    let (_dir, secured) = secured();
    for (flags, http) in [(flags(), "127.0.0.1:7002"), (secured, "0.0.0.0:7002")] {
        let text = format!("listen = {{ http = {http:?}, grpc = \"127.0.0.1:7002\" }}");
        let refusal = load_file(&text, flags).expect_err(http);
        assert!(
            refusal.starts_with("listen.grpc") && refusal.ends_with("has the same port as listen.http"),
            "{refusal}"
        );
    }
    load_file(r#"listen = { http = "127.0.0.2:7002" }"#, flags()).expect("another address");
}

#[test]
fn passwords_in_urls_are_never_shown() {
    let reader = SettingsReader::new(figment::Figment::from(("own.urls", ["pg://ada:a/b@c@db/x", "http://plain"])));
    assert_eq!(reader.show("own.urls").expect("it is set"), r#"["pg://(secret)@db/x","http://plain"]"#);

    for url in [
        "ada:hunter@db/x",
        "db/x?password=hunter",
        "db/x?password=a@hunter",
        "ada:hunter?a@db/x?key=hunter",
        "ada:a hunter@db/x",
        "db/x?password=a hunter",
        "db/x?password=a\"hunter",
    ] {
        let reader = SettingsReader::new(figment::Figment::from(("own.urls", [format!("pg://{url}"), "next".into()])));
        let shown = reader.show("own.urls").expect("it is set");
        assert!(!shown.contains("hunter") && shown.ends_with(r#"","next"]"#), "{shown}");

        let reader = SettingsReader::new(figment::Figment::from(("own.url", format!("pg://{url}"))));
        let shown = reader.show("own.url").expect("it is set");
        assert!(!shown.contains("hunter"), "{shown}");

        let refusal = load_file(&format!("backup.to = 'ftp://{url}'"), flags()).expect_err("it is no bucket");
        assert!(!refusal.contains("hunter"), "{refusal}");
    }
}

#[test]
fn file_accepts_units_and_flags_override_the_file() {
    let text =
        "node_id = 1\nshutdown_timeout = \"3s\"\n[limits]\nrecord = \"512KiB\"\n[timing]\nheartbeat = \"50ms\"\n";
    let config = load_file(text, flags()).expect("valid");
    assert_eq!(config.log.node, 2);
    assert_eq!(config.log.limits.record_bytes, 512 << 10);
    assert_eq!(config.log.timing.heartbeat, Duration::from_millis(50));
    assert_eq!(config.shutdown_timeout, Duration::from_secs(3));
}

#[test]
fn every_limit_and_time_can_be_set_in_file_and_environment() {
    let mut tested = 0;
    for key in keys(|_| ()).iter().filter(|key| key.starts_with("limits.") || key.starts_with("timing.")) {
        let variable = format!("CORDUROY_{}", key.replace('.', "_").to_uppercase());
        let environment = BTreeMap::from([(variable.clone(), "?".into())]);
        let refusal = NodeConfig::load(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() });
        let refusal = refusal.expect_err("neither a number, a size nor a time").to_string();
        assert!(refusal.starts_with(&format!("{key} = \"?\" (from {variable}): ")), "{refusal}");
        tested += 1;
    }
    assert_eq!(tested, 32);

    let text = "[limits]\nhot_tail_total = \"1GiB\"\nindex_cache = \"64MiB\"\ncheckpoint = \"8MiB\"\n\
                [timing]\ncheckpoint_interval = \"20s\"\n";
    let config = load_file(text, flags()).expect("valid").log;
    assert_eq!((config.limits.hot_tail_total_bytes, config.limits.index_cache_bytes), (1 << 30, 64 << 20));
    assert_eq!((config.limits.checkpoint_bytes, config.timing.checkpoint_interval), (8 << 20, Duration::from_secs(20)));
    let environment = BTreeMap::from([("CORDUROY_LIMITS_CHECKPOINT".into(), "9MiB".into())]);
    let config =
        NodeConfig::load(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() }).expect("valid");
    assert_eq!(config.log.limits.checkpoint_bytes, 9 << 20);
}

#[test]
fn documented_defaults_of_limits_and_times_are_correct() {
    let load = |environment| {
        let (_dir, flags) = secured();
        let config =
            NodeConfig::load(&ConfigSources { environment, flags, ..ConfigSources::default() }).expect("valid");
        let node =
            (config.services.keep, config.shutdown_timeout, config.security.anonymous_bytes, config.client_bytes);
        format!("{:#?}", (config.log.limits, config.log.timing, node))
    };
    let actual = load(BTreeMap::new());
    for key in keys(|_| ()) {
        if !key.starts_with("limits.") && !key.starts_with("timing.") && key != "shutdown_timeout" {
            continue;
        }
        let row = DOCUMENTATION.lines().find_map(|line| line.strip_prefix(&format!("| `{key}` | `")));
        let default = row.and_then(|row| row.split('`').next()).expect(&key);
        let documented =
            load(BTreeMap::from([(format!("CORDUROY_{}", key.replace('.', "_").to_uppercase()), default.to_owned())]));
        assert!(
            documented == actual,
            "{default} is not the default of {key}: correct docs/reference/settings.md\n{actual}"
        );
    }
}

#[test]
fn documented_configuration_file_is_valid() {
    let file = DOCUMENTATION.split("```").nth(1).and_then(|block| block.strip_prefix("toml\n")).expect("an example");
    let (dir, flags) = secured();
    let file = file.replace("cluster.key", &dir.path().join("cluster.key").display().to_string());
    let config = load_file(&file, Flags { cluster_key: None, nodes: None, ..flags }).expect("valid");
    assert_eq!((config.log.nodes.len(), config.log.limits.record_bytes), (3, 2 << 20));
}

#[test]
fn host_name_with_port_or_scheme_is_refused() {
    let names = |names: &str| load_file(&format!("[gateway]\nnames = {names:?}\n"), flags());
    assert_eq!(names("App.example.com., node-1").expect("valid").host_names, ["app.example.com", "node-1"]);
    for wrong in ["app.example.com:8001", "http://app", "*.example.com"] {
        let refusal = names(wrong).expect_err("not a host name");
        assert!(refusal.contains("gateway.names") && refusal.contains("is not a host name"), "{refusal}");
    }
}

#[test]
fn operator_settings_are_read_from_file_and_environment() {
    let quota = load_file("[idempotency]\nquota = 5\n", flags()).expect("valid").services.keep.quota;
    assert_eq!(quota, 5);
    let refusal = load_file("[dead_letters]\nauto_redrive = [\"1ms\"]\n", flags()).expect_err("too short");
    assert!(refusal.starts_with("dead_letters.auto_redrive"), "{refusal}");
    let text =
        "[dead_letters]\nalert_at = 7\n[ingest]\nbackoff = \"2s\"\n[logs]\nfile = \"node.log\"\nsize = \"1MiB\"\n";
    let config = load_file(text, flags()).expect("valid");
    assert_eq!((config.alert_at, config.services.backoff), (7, Duration::from_secs(2)));
    assert_eq!(config.log_file, Some(LogFile { path: "node.log".into(), size: 1 << 20 }));
    let environment = BTreeMap::from([("CORDUROY_LOGS_FILE".into(), "/tmp/node.log".into())]);
    let config =
        NodeConfig::load(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() }).expect("valid");
    assert_eq!(config.log_file.map(|file| file.path), Some("/tmp/node.log".into()));
}

fn load_variables(variables: &[(&str, &str)], flags: Flags) -> Result<NodeConfig, String> {
    let environment = variables.iter().map(|(name, value)| (format!("CORDUROY_{name}"), value.to_string())).collect();
    NodeConfig::load(&ConfigSources { environment, flags, file: None }).map_err(|error| error.to_string())
}

#[test]
fn variables_of_flags_are_read_without_a_command_line() {
    let mut variables = vec![
        ("CLUSTER_ID", CLUSTER),
        ("INSECURE_DEV", "yes"),
        ("DATA", "2027"),
        ("SERVICES", "booking, billing"),
        ("ID", "2"),
        ("PEERS", "1=127.0.0.1:7101,2=127.0.0.1:7102"),
        ("JOIN", ""),
    ];
    let config = load_variables(&variables, Flags::default()).expect("valid").log;
    assert_eq!((config.node, config.nodes.len(), config.dir), (2, 2, "2027".into()));
    assert_eq!(config.services, ["billing", "booking"]);
    let config = load_variables(&variables, flags()).expect("valid").log;
    assert_eq!((config.nodes.len(), config.dir), (3, "data".into()), "flags override variables");

    variables[5].1 = "1=127.0.0.1:7101,2";
    let refusal = load_variables(&variables, Flags::default()).expect_err("no address");
    assert_eq!(refusal, r#"nodes = "1=127.0.0.1:7101,2" (from CORDUROY_PEERS): "2" is not ID=HOST:PORT"#);
}

#[test]
fn setting_that_could_have_no_effect_is_refused() {
    let refusal = load_variables(&[("LOGS_SIZE", "1MiB")], flags()).expect_err("no file");
    assert!(
        refusal.starts_with("logs.size = 1.0 MiB (from CORDUROY_LOGS_SIZE): is the size of logs.file"),
        "{refusal}"
    );
    let newcomer = joining("127.0.0.1:7101", flags());
    let refusal = load_variables(&[("PEERS", "1=127.0.0.1:7101")], newcomer).expect_err("the cluster has the list");
    assert!(refusal.starts_with("nodes = [...] (from CORDUROY_PEERS): a node that joins"), "{refusal}");
}

#[test]
fn environment_overrides_the_file() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(b"[limits]\nbatch = \"2MiB\"\n").expect("written");
    let sources = ConfigSources {
        file: Some(file.path().to_owned()),
        environment: BTreeMap::from([("CORDUROY_LIMITS_BATCH".into(), "3MiB".into())]),
        flags: flags(),
    };
    assert_eq!(NodeConfig::load(&sources).expect("valid").log.limits.batch_bytes, 3 << 20);
}

#[test]
fn secrets_are_read_only_from_a_private_file() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file, which only this user can read");
    file.write_all(b"[webhook]\nsecrets = \"a=1, b=2\"\n").expect("written");
    let mut sources = ConfigSources { file: Some(file.path().to_owned()), flags: flags(), ..ConfigSources::default() };
    let load = |sources: &ConfigSources| {
        NodeConfig::load_with(sources, |reader| reader.secrets("webhook.secrets")).map(|loaded| loaded.own)
    };
    assert_eq!(load(&sources), Ok(vec!["a=1".into(), "b=2".into()]));
    sources.environment = BTreeMap::from([("CORDUROY_WEBHOOK_SECRETS".into(), "a=1".into())]);
    let refusal = load(&sources).expect_err("other processes can read it").to_string();
    assert!(refusal.starts_with("webhook.secrets = ... (from CORDUROY_WEBHOOK_SECRETS): "), "{refusal}");
    sources.environment = BTreeMap::from([("CORDUROY_WEBHOOK_SECRETS".into(), String::new())]);
    assert_eq!(load(&sources), Ok(Vec::new()), "an empty variable has no secrets");
}

#[test]
fn path_may_have_any_bytes_and_other_settings_must_be_utf8() {
    let data = PathBuf::from(OsStr::from_bytes(b"caf\xe9"));
    let config = load(Flags { data: Some(data.clone()), ..flags() }).expect("valid");
    assert_eq!(config.log.dir, data);
    let environment = BTreeMap::from([("CORDUROY_LIMITS_BATCH".into(), "\u{fffd}".into())]);
    let refusal = NodeConfig::load(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() });
    let refusal = refusal.expect_err("not UTF-8").to_string();
    assert_eq!(refusal, "limits.batch = ? (from CORDUROY_LIMITS_BATCH): is not valid UTF-8");
}

#[test]
fn unknown_key_is_refused_with_its_name_and_the_file() {
    let refusal = load_file("[limits]\nrecrod = \"1MiB\"\n", flags()).expect_err("unknown key");
    assert_eq!(refusal, r#"unknown configuration key "limits.recrod" in FILE; did you mean "limits.record"?"#);
    let refusal = load_file("colour = \"blue\"\n", flags()).expect_err("unknown key");
    assert_eq!(refusal, r#"unknown configuration key "colour" in FILE"#);
    let refusal =
        load_file("[[nodes]]\nid = 1\npeer = \"127.0.0.1:7101\"\npear = 1\n", flags()).expect_err("unknown key");
    assert!(refusal.starts_with(r#"unknown configuration key "nodes.pear" in FILE"#), "{refusal}");
}

#[test]
fn value_out_of_range_names_key_value_range_and_origin() {
    let refusal = load_file("[limits]\nbatch = \"16MiB\"\n", flags()).expect_err("out of range");
    assert_eq!(refusal, "limits.batch = 16.0 MiB (in FILE): must be from 4.0 KiB to 8.0 MiB");
    let refusal = load_file("[limits]\nrecord = \"64MiB\"\n", flags()).expect_err("out of range");
    assert_eq!(refusal, "limits.record = 64.0 MiB (in FILE): must be from 1 B to 4.0 MiB");
    let environment = BTreeMap::from([("CORDUROY_TIMING_HEARTBEAT".into(), "1us".into())]);
    let refusal = NodeConfig::load(&ConfigSources { environment, flags: flags(), ..ConfigSources::default() })
        .expect_err("out of range");
    assert_eq!(refusal.to_string(), "timing.heartbeat = 1µs (from CORDUROY_TIMING_HEARTBEAT): must be from 10ms to 5s");
}

#[test]
fn value_of_wrong_type_is_refused_with_an_example() {
    let refusal = load_file("[timing]\nheartbeat = 100\n", flags()).expect_err("no unit");
    assert!(refusal.starts_with("timing.heartbeat = 100 (in FILE): "), "{refusal}");
    assert!(refusal.contains("like \"250ms\""), "{refusal}");
    let refusal = load_variables(&[("TIMING_HEARTBEAT", "100")], flags()).expect_err("no unit");
    assert!(refusal.starts_with("timing.heartbeat = 100 (from CORDUROY_TIMING_HEARTBEAT): "), "{refusal}");
    let refusal = load_file("[limits]\nrecord = \"big\"\n", flags()).expect_err("no size");
    assert!(refusal.contains("\"big\" is not a size; write it like \"4MiB\""), "{refusal}");
}

#[test]
fn syntax_error_names_the_file() {
    let refusal = load_file("[limits\n", flags()).expect_err("not TOML");
    assert!(refusal.starts_with("the configuration file FILE is not valid TOML: "), "{refusal}");
    assert_eq!(refusal.lines().count(), 1, "{refusal}");
}

#[test]
fn missing_file_is_refused_with_its_path() {
    let sources = ConfigSources {
        file: Some(PathBuf::from("/nowhere/corduroy.toml")),
        flags: flags(),
        ..ConfigSources::default()
    };
    let refusal = NodeConfig::load(&sources).expect_err("no file").to_string();
    assert!(
        refusal.starts_with("cannot read the configuration file /nowhere/corduroy.toml: No such file"),
        "{refusal}"
    );
}

#[test]
fn node_needs_either_a_cluster_key_or_insecure_dev() {
    let (dir, secured) = secured();
    let refusal = |flags: Flags| load(flags).expect_err("not valid").to_string();
    let neither = refusal(Flags { cluster_key: None, ..secured.clone() });
    assert!(neither.contains("cluster new cluster.key") && neither.contains("give --insecure-dev"), "{neither}");
    let both = refusal(Flags { insecure_dev: Some(true), ..secured.clone() });
    assert!(both.contains("omit one of them"), "{both}");

    assert!(load(Flags { cluster_id: Some(CLUSTER.into()), ..secured.clone() }).is_ok(), "that of the cluster key");
    let other = refusal(Flags { cluster_id: Some(CLUSTER.replace('1', "2")), ..secured.clone() });
    assert!(other.starts_with("cluster_id = ") && other.contains(CLUSTER), "{other}");

    fs::set_permissions(dir.path().join("cluster.key"), Permissions::from_mode(0o644)).expect("changed");
    let public = refusal(secured);
    assert!(public.contains("chmod 600"), "{public}");
}

#[test]
fn node_with_cluster_key_listens_on_all_interfaces() {
    let (_dir, flags) = secured();
    let config = load(flags.clone()).expect("names of other machines need not resolve");
    assert_eq!(config.log.cluster.to_string(), CLUSTER);
    let Listen { http, grpc, peer, admin } = config.listen;
    let listening = [http, grpc, peer, admin].map(|address| address.to_string());
    assert_eq!(listening, [8000, 7000, 7105, 7200].map(everywhere));
    assert_eq!(config.log.listen, Some(everywhere(7105)));
    let own = &config.log.nodes[1];
    let told = [&own.http, &own.grpc, &own.peer, &own.admin];
    assert_eq!(told, ["b.invalid:8000", "b.invalid:7000", "b.invalid:7105", "b.invalid:7200"]);

    // Nodes on one machine need ports of their own.
    let nodes = Some(vec![entry(2, "127.0.0.1:7102")]);
    let config = load(Flags { nodes, ..flags.clone() }).expect("valid");
    let listening = config.listen.http.to_string();
    assert_eq!((&*listening, &*config.log.nodes[0].http), ("127.0.0.1:8002", "127.0.0.1:8002"));
    let refusal = load(Flags { nodes: Some(vec![entry(2, "b")]), ..flags }).expect_err("no port").to_string();
    assert!(refusal.starts_with("nodes[id=2].peer = \"b\""), "{refusal}");
}

#[test]
fn address_beyond_loopback_is_refused() {
    let mut given = flags();
    given.listen.http = Some("0.0.0.0:8002".into());
    let refusal = load(given).expect_err("not loopback").to_string();
    assert!(
        refusal.starts_with("listen.http = \"0.0.0.0:8002\" (from the command line): is not a loopback"),
        "{refusal}"
    );
    let nodes = vec![entry(2, "127.0.0.1:7102"), entry(3, "192.0.2.7:7103")];
    let refusal = load(Flags { nodes: Some(nodes), ..flags() }).expect_err("not loopback").to_string();
    assert!(refusal.starts_with("nodes[id=3].peer = \"192.0.2.7:7103\""), "{refusal}");
}

#[test]
fn node_outside_the_list_of_nodes_is_refused() {
    let refusal = load(Flags { node_id: Some(7), ..flags() }).expect_err("unknown node").to_string();
    assert!(refusal.starts_with("node_id = 7 (from the command line): is not one of the cluster's nodes"), "{refusal}");
    let refusal = load(Flags { nodes: None, ..flags() }).expect_err("no nodes").to_string();
    assert!(refusal.contains("--peers"), "{refusal}");
    let equal = vec![entry(2, "127.0.0.1:7102"), entry(2, "127.0.0.1:7103")];
    let refusal = load(Flags { nodes: Some(equal), ..flags() }).expect_err("equal ids").to_string();
    assert!(refusal.contains("two nodes have this id"), "{refusal}");
}

#[test]
fn listed_node_with_too_high_id_is_refused() {
    let nodes = vec![entry(2, "127.0.0.1:7102"), entry(u64::MAX, "127.0.0.1:7103")];
    let refusal = load(Flags { nodes: Some(nodes), ..flags() }).expect_err("too high").to_string();
    assert!(refusal.contains("node ids must be from 1 to 9999"), "{refusal}");
}

/// The flags of a node that joins the cluster of this member.
fn joining(contact: &str, flags: Flags) -> Flags {
    Flags { join: Some(vec![contact.into()]), node_id: None, nodes: None, ..flags }
}

#[test]
fn joining_node_on_loopback_chooses_ports_that_are_not_given() {
    let mut given = joining("127.0.0.1:7101", flags());
    given.listen.http = Some("127.0.0.1:9000".into());
    let config = load(given.clone()).expect("valid");
    assert_eq!(config.join, Some(JoinConfig { contacts: vec!["127.0.0.1:7101".into()] }));
    let Listen { http, grpc, peer, admin } = config.listen;
    assert_eq!([http, grpc, peer, admin].map(|address| address.port()), [9000, 0, 0, 0]);
    assert_eq!((config.log.node, &*config.log.nodes[0].peer), (0, ""));

    given.address = Some("127.0.0.1:7109".into());
    let config = load(given).expect("valid");
    assert_eq!((config.listen.peer.port(), &*config.log.nodes[0].peer), (7109, "127.0.0.1:7109"));
}

#[test]
fn joining_node_with_cluster_key_listens_on_all_interfaces() {
    let (_dir, secured) = secured();
    let given = joining("a.invalid:7100", secured);
    let listening = |flags: Flags| {
        let Listen { http, grpc, peer, admin } = load(flags).expect("valid").listen;
        [http, grpc, peer, admin].map(|address| address.to_string())
    };
    assert_eq!(listening(given.clone()), [8000, 7000, 7100, 7200].map(everywhere));
    let named = Flags { address: Some("d.invalid:7105".into()), ..given };
    assert_eq!(listening(named)[2], everywhere(7105));
}

/// The default for a node with a host name.
fn everywhere(port: u16) -> String {
    format!("{}:{port}", super::validate::all_interfaces("a.invalid:1"))
}

#[test]
fn node_with_a_name_is_reached_by_both_address_families() {
    use std::net::{TcpListener, TcpStream};
    let listener = TcpListener::bind(everywhere(0)).expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    for host in ["127.0.0.1", "::1"].into_iter().filter(|host| TcpListener::bind((*host, 0)).is_ok()) {
        TcpStream::connect((host, port)).expect(host);
    }
}

#[test]
fn joining_node_has_no_id_and_others_have_no_address() {
    let refusal = |flags: Flags| load(flags).expect_err("not valid").to_string();
    let numbered = refusal(Flags { node_id: Some(4), ..joining("127.0.0.1:7101", flags()) });
    assert!(numbered.starts_with("node_id = 4 (from the command line): a node that joins"), "{numbered}");
    let addressed = refusal(Flags { address: Some("127.0.0.1:7109".into()), ..flags() });
    assert!(addressed.starts_with("address = \"127.0.0.1:7109\""), "{addressed}");
    let distant = refusal(joining("192.0.2.7:7100", flags()));
    assert!(distant.starts_with("join = \"192.0.2.7:7100\"") && distant.contains("not a loopback"), "{distant}");
    let empty = load(Flags { join: Some(vec![String::new()]), address: Some(String::new()), ..flags() });
    assert_eq!(empty.expect("empty variables count as missing").join, None);
    // The list of nodes may be in a file that all nodes share.
    let text = "join = [\"127.0.0.1:7101\"]\n[[nodes]]\nid = 1\npeer = \"127.0.0.1:7101\"\n";
    let config = load_file(text, Flags { node_id: None, nodes: None, ..flags() }).expect("valid");
    assert_eq!((config.log.nodes.len(), config.join.is_some()), (1, true));
}

#[test]
fn newcomer_without_a_cluster_id_is_told_where_it_is() {
    let join = Some(vec!["127.0.0.1:7101".into()]);
    let newcomer = Flags { join, data: Some("data".into()), insecure_dev: Some(true), ..Flags::default() };
    let refusal = load(newcomer).expect_err("no cluster id").to_string();
    assert!(refusal.contains("--cluster-id") && refusal.contains(".corduroy/cluster.toml"), "{refusal}");
}
