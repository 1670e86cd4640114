//! Output and exit codes of the `corduroy` commands.
//!
//! Most tests start their own cluster with `corduroy up`. Ports, process ids, folders and times differ between runs.
//! `commands` replaces them by names such as `HTTP1` and `TIME` before output is compared.
mod commands;

mod cluster;
mod config;
mod log;
mod secure;
mod shop;

use crate::harness::{SHOP, corduroy, free_base, isolated_command};
use commands::expect;
use std::time::Instant;

#[test]
fn exit_codes_are_documented() {
    for arguments in [&["help", "exit-codes"][..], &["exit-codes"]] {
        let output = expect(corduroy().args(arguments).output().expect("it runs"), 0, arguments);
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        for line in ["3  no node of the cluster could be reached", "4  unknown outcome", "72  a node halted: DATA_LOSS"]
        {
            assert!(text.contains(line), "no {line:?} in {text}");
        }
    }
}

#[test]
fn unreachable_cluster_exits_with_3_and_invalid_arguments_with_2() {
    let base = free_base();
    let address = format!("127.0.0.1:{}", base + 1);
    let since = Instant::now();
    for arguments in [
        &["status", "--admin", &address][..],
        &["topics", "list", "--admin", &address],
        &["order", "create", "--http", &address],
    ] {
        expect(isolated_command(SHOP).args(arguments).output().expect("it runs"), 3, arguments);
    }
    let arguments = ["read", "orders", "--grpc", &address, "--timeout", "300ms"];
    expect(corduroy().args(arguments).output().expect("it runs"), 3, &arguments);
    assert!(since.elapsed() < crate::harness::TEST_TIMEOUT);
    for arguments in [
        &["read"][..],
        &["status", "--frobnicate"],
        &["read", "orders/x"],
        &["status", "--admin", "no address"],
        &["order", "create", "--http", "no address"],
        &["read", "orders", "--grpc", "127.0.0.1"],
        &["order", "list", "--status", "foo"],
        &["saga", "list", "--state", "foo"],
    ] {
        expect(isolated_command(SHOP).args(arguments).output().expect("it runs"), 2, arguments);
    }
}

#[test]
fn switch_variable_is_a_word_or_a_number_and_named_if_invalid() {
    let start = |insecure: &str| {
        // The node refuses the address before it changes anything.
        let arguments = ["node", "--id", "1", "--data", "none", "--listen-http", "0.0.0.0:1"];
        let mut node = corduroy();
        node.args(arguments).args(["--peers", "1=127.0.0.1:7101"]).env("CORDUROY_INSECURE_DEV", insecure);
        node.args(["--cluster-id", "7c5c0e6e-6d6f-4a37-9a6b-0d8f1c0e2b11"]);
        String::from_utf8(expect(node.output().expect("it runs"), 2, &arguments).stderr).expect("UTF-8")
    };
    for (values, says) in [
        (&["1", "yes", "on", "true"][..], "is not a loopback address"),
        (&["0", "no", "off", "false", ""], "give --insecure-dev"),
        (&["maybe"], "insecure_dev = \"maybe\" (from CORDUROY_INSECURE_DEV): must be true or false"),
    ] {
        for value in values {
            assert!(start(value).contains(says), "{value:?}: {}", start(value));
        }
    }
}
