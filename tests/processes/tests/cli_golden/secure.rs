//! Commands at a cluster with a cluster key, and the key file itself.
use super::commands::expect;
use crate::harness::{CORDUROY, Up, corduroy, wait_until};
use serde_json::Value;
use std::fs::{self, File};

#[test]
fn secured_cluster_wants_credentials_that_can_be_limited_and_revoked() {
    let up = Up::of(CORDUROY, &["--secure"]);
    let failure = up.refused(2, &["topics", "list"]);
    assert!(failure.contains(" is encrypted: give --credentials FILE"), "{failure}");
    let me = up.ready["credentials"].as_str().expect("a file");
    up.ok(&["topics", "create", "orders", "--credentials", me]);
    let link = up.ok(&["console", "--credentials", me]);
    assert!(link.starts_with("http://HTTP1/_corduroy/sign-in#"), "{link}");

    let expired = ["access", "new", "billing", "--role", "reader", "--valid", "0s", "--credentials", me];
    let failure = up.refused(2, &expired);
    assert!(failure.contains("1 s to 100 years"), "{failure}");

    // A shell creates the file of `> billing.cred` in the same way. Commands refuse it if others can read it.
    let file = up.dir().join("billing.cred");
    let new = ["access", "new", "billing", "--allow", "read:orders", "--credentials", me];
    let output = File::create(&file).expect("a new file");
    assert!(up.command(&new).stdout(output).status().expect("it runs").success());
    let billing = file.to_str().expect("UTF-8");
    up.ok(&["read", "orders", "--credentials", billing]);
    let failure = up.refused(1, &["topics", "delete", "orders", "--yes", "--credentials", billing]);
    assert!(failure.contains("billing may not"), "{failure}");

    up.refused(2, &[&new[..], &["--output", billing]].concat());
    let missing = format!("{billing}.d/new");
    let renew = ["access", "renew", "billing", "--overlap", "0s", "--output", &missing, "--credentials", me];
    assert!(up.refused(1, &renew).contains("Nothing was changed"));
    up.ok(&["read", "orders", "--credentials", billing]);
    up.ok(&["access", "renew", "billing", "--overlap", "0s", "--output", billing, "--credentials", me]);
    up.ok(&["read", "orders", "--credentials", billing]);
    let unwritable = ["access", "new", "ada", "--role", "reader", "--output", "/dev/null/ada", "--credentials", me];
    assert!(up.refused(1, &unwritable).contains("were revoked again"));

    up.ok(&["access", "allow", "billing", "write:orders", "--credentials", me]);
    let list = up.json(&["access", "list", "--format", "json", "--credentials", me]);
    let found = list.as_array().expect("a list").iter().find(|access| access["name"] == "billing");
    assert_eq!(found.expect("it was created")["rules"], Value::from(vec!["read:orders", "write:orders"]));
    up.ok(&["access", "revoke", "billing", "--credentials", me]);
    // The node that is asked may know it a little later.
    wait_until("a refusal of the revoked credentials", || {
        let output = up.command(&["read", "orders", "--credentials", billing]).output().expect("it runs");
        if output.status.code() == Some(1) { Ok(()) } else { Err(format!("{output:?}")) }
    });
    up.refused(1, &["access", "revoke", "billing", "--credentials", me]);
    up.ok(&["audit", "--verify", "--credentials", me]);
}

#[test]
fn cluster_key_is_rotated_in_two_steps() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let file = dir.path().join("shop.key");
    let run = |code: i32, arguments: &[&str]| {
        let mut command = corduroy();
        command.arg("cluster").args(arguments).arg(&file).args(["--format", "json"]);
        expect(command.output().expect("it runs"), code, arguments).stdout
    };
    let json = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).expect("one JSON object");
    let created = json(run(0, &["new"]));
    run(1, &["new"]);
    run(2, &["rotate", "--finish"]);
    let rotating = json(run(0, &["rotate"]));
    let finished = json(run(0, &["rotate", "--finish"]));
    assert_eq!((&rotating["rotating"], &finished["rotating"]), (&Value::Bool(true), &Value::Bool(false)));
    assert_eq!(finished["cluster"], created["cluster"]);
    assert_ne!(finished["authority"], created["authority"]);
    assert!(run(0, &["authority"]).starts_with(b"-----BEGIN CERTIFICATE-----\n"));
    assert!(fs::read_to_string(&file).expect("readable").contains("key = "));
}
