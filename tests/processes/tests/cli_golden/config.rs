//! `config check` and `config show`.
use super::commands::expect;
use crate::harness::{SHOP, isolated_command};
use corduroy_tls::save_secret;
use serde_json::{Value, json};
use std::process::Output;

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const NODE: &str = "--config node.toml --insecure-dev --id 1 --peers 1=127.0.0.1:7101 --data data";

/// Runs a command with the flags of a node, whose file has these lines.
fn run(command: &str, lines: &str, variables: &[(&str, &str)]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let file = format!("cluster_id = \"01890a5d-ac96-774b-bcce-b302099a8057\"\n{lines}");
    save_secret(&dir.path().join("node.toml"), &file, true).unwrap();

    let mut shop = isolated_command(SHOP);
    shop.args(format!("{command} {NODE}").split(' ')).envs(variables.iter().copied()).current_dir(&dir);
    let output = shop.output().unwrap();
    assert!(!dir.path().join("data").exists());
    output
}

#[test]
fn config_show_names_the_source_that_wins_and_hides_secrets() {
    let lines = format!("node_id = 9\nzone = \"file\"\nlimits.record = \"2MiB\"\ninbox.secrets = \"partner={SECRET}\"");
    let variables = [("CORDUROY_ZONE", "west"), ("CORDUROY_ID", "8"), ("CORDUROY_LIMIT_RECORD", "1")];
    let output = expect(run("config show --format json --listen-kafka 127.0.0.1:9092", &lines, &variables), 0, &[]);

    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (key, value, origin, source) in [
        ("limits.batch", "4.0 MiB", "default", None),
        ("listen.http", "127.0.0.1:8001", "default", None),
        ("limits.record", "2MiB", "file", Some("node.toml")),
        ("inbox.secrets", "(secret)", "file", Some("node.toml")),
        ("zone", "west", "environment", Some("CORDUROY_ZONE")),
        ("node_id", "1", "flag", None),
        ("data", "data", "flag", None),
        ("kafka.listen", "127.0.0.1:9092", "flag", None),
    ] {
        let setting = shown["settings"].as_array().unwrap().iter().find(|setting| setting["key"] == key);
        assert_eq!(setting, Some(&json!({ "key": key, "value": value, "origin": origin, "source": source })));
    }

    let warning = "warning: the variable CORDUROY_LIMIT_RECORD belongs to no setting, so a node ignores it\n";
    assert_eq!(String::from_utf8_lossy(&output.stderr), warning);
}

#[test]
fn config_check_refuses_what_a_node_refuses_with_the_same_error() {
    expect(run("config check", "", &[]), 0, &[]);

    for mistake in [
        "limits.recrod = 1",
        "limits.record = \"1TiB\"",
        "services = [\"oder\"]",
        "backup.to = \"b\"",
        "zone = ",
        // The log wants a record to be smaller than a batch.
        "limits.record = \"4MiB\"",
        // Webhooks need 16 KiB and 64 KiB.
        "limits.record = \"15KiB\"",
        "limits = { record = \"16KiB\", batch = \"63KiB\" }",
    ] {
        let [checked, started] = ["config check", "node"].map(|command| run(command, mistake, &[]));
        assert!(!checked.status.success(), "{mistake}");
        assert_eq!(checked, started, "{mistake}");
    }
}
