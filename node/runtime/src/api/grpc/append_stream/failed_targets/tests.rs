//! Which failed targets block which appends, and the limit of targets.
use super::*;

fn at(topic: &str, partition: Option<u32>) -> Target {
    Target { topic: topic.into(), partition }
}

#[test]
fn failed_target_blocks_only_itself() {
    let mut failed = FailedTargets::default();
    assert!(!failed.blocks(&at("t", Some(0))), "nothing has failed");
    assert_eq!(failed.insert(at("t", Some(0))), Ok(()));
    assert!(failed.blocks(&at("t", Some(0))));
    assert!(!failed.blocks(&at("t", Some(1))));
    assert!(!failed.blocks(&at("u", Some(0))));
}

#[test]
fn failure_without_partition_blocks_the_whole_topic() {
    let mut failed = FailedTargets::default();
    assert_eq!(failed.insert(at("t", None)), Ok(()));
    for partition in [None, Some(0), Some(7)] {
        assert!(failed.blocks(&at("t", partition)), "{partition:?}");
        assert!(!failed.blocks(&at("u", partition)), "{partition:?}");
    }
}

#[test]
fn append_without_partition_is_blocked_by_any_failure_of_its_topic() {
    let mut failed = FailedTargets::default();
    assert_eq!(failed.insert(at("t", Some(3))), Ok(()));
    assert!(failed.blocks(&at("t", None)));
    assert!(!failed.blocks(&at("u", None)));
}

#[test]
fn last_target_reports_the_limit_and_blocks() {
    let mut failed = FailedTargets::default();
    // Targets of two topics: the limit is for both together.
    let targets = (0..).map(|number: u32| at(["t", "u"][number as usize % 2], Some(number / 2)));
    for target in targets.take(LIMIT - 1) {
        assert_eq!(failed.insert(target), Ok(()));
    }
    assert_eq!(failed.insert(at("t", Some(0))), Ok(()), "a target that is known already takes no room");
    assert_eq!(failed.insert(at("v", None)), Err(LimitReached));
    assert!(failed.blocks(&at("v", None)));
}
