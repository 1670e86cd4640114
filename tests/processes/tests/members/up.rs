//! `corduroy up` starts more nodes, and none that has left.
use crate::harness::{CORDUROY, Up, wait_until};
use serde_json::Value;

/// The ids of the nodes that `up` runs.
fn ids(up: &Up) -> Vec<u64> {
    up.ready["nodes"].as_array().expect("a list").iter().filter_map(|node| node["id"].as_u64()).collect()
}

#[test]
fn up_starts_new_nodes_and_resumes_all_but_those_that_left() {
    let mut up = Up::of(CORDUROY, &["--secure", "--nodes=1"]);
    assert!(up.stop().success());
    up.restart(&["--secure", "--nodes=2"]);
    assert_eq!(ids(&up), [1, 2]);
    assert!(up.stop().success());

    let (mut smaller, _) = up.spawn(&["--secure", "--nodes=1"]);
    assert_eq!(smaller.wait().expect("it ends").code(), Some(2));
    assert!(up.errors().contains("use `corduroy members remove ID`"), "{}", up.errors());
    up.restart(&["--secure"]);
    assert_eq!(ids(&up), [1, 2]);

    let credentials = up.ready["credentials"].as_str().expect("a file").to_owned();
    let members = || up.json(&["members", "--format", "json", "--credentials", &credentials]);
    assert_eq!(members()["nodes"][1]["state"], "active");
    let removing = up.json(&["members", "remove", "2", "--format", "json", "--credentials", &credentials]);
    assert!(removing["node"] == 2 && removing["hasLeft"] == true, "{removing}");
    wait_until("node 2 to leave", || match up.errors() {
        errors if errors.contains("node 2 has left the cluster") => Ok(()),
        errors => Err(errors),
    });
    up.raw(&["status", "--wait", "1m", "--credentials", &credentials]);
    assert_eq!(members()["nodes"].as_array().map(Vec::len), Some(1));
    assert!(up.stop().success());
    up.restart(&["--secure"]);
    assert_eq!(ids(&up), [1]);
    assert_eq!(up.json(&["members", "--format", "json", "--credentials", &credentials])["nodes"][1], Value::Null);
}
