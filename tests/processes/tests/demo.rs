//! `shop demo`: customers keep buying while leaders are killed, and the final report finds nothing missing.
use crate::harness::{SHOP, isolated_command};
use serde_json::Value;
use std::fs;

#[test]
fn demo_with_killed_leaders_loses_no_order_money_or_stock() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut command = isolated_command(SHOP);
    command
        .args(["demo", "--chaos", "--seconds", "6", "--customers", "12", "--format", "json", "--data"])
        .arg(dir.path());
    let output = command.output().expect("the binary was built for this test");
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{messages}", output.status);
    assert!(messages.contains("the console is at http://127.0.0.1:"), "{messages}");
    let left = fs::read_dir(dir.path()).expect("readable").count();
    assert_eq!(left, 0, "the demo must delete its data");

    let report: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    let kills = report["kills"].as_array().expect("a list");
    assert!(!kills.is_empty(), "{report}");
    for kill in kills {
        assert!(kill["paidBefore"].as_u64() > Some(0) && kill["paidMeanwhile"].as_u64() > Some(0), "{kill}");
        let gaps = kill["gaps"].as_array().expect("a list");
        assert!(!gaps.is_empty(), "{kill}");
        for gap in gaps {
            assert!(gap["leader"] == kill["leader"] && gap["ledBy"] != gap["leader"], "{gap}");
            let partition = gap["partition"].as_str().expect("a name");
            let leader = &gap["leader"];
            let by = &gap["ledBy"];
            assert!(
                messages.contains(&format!("{partition}: leader {leader} killed, led by {by} after ")),
                "{gap}\n{messages}"
            );
        }
    }
    assert!(report["paidAfter"].as_u64() > Some(0), "{report}");

    let acknowledged = report["acknowledged"].as_u64().expect("a number");
    let paid = |name: &str| kills.iter().filter_map(|kill| kill[name].as_u64()).sum::<u64>();
    assert!(acknowledged > paid("paidBefore") + paid("paidMeanwhile"), "{report}");
    assert_eq!(report["found"], report["acknowledged"], "{report}");
    for wrong in ["lost", "doubled", "unpaid", "moneyMissing", "piecesMissing"] {
        assert_eq!(report[wrong], 0, "{report}");
    }
}
