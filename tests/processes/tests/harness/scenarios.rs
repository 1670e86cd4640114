//! Scenarios that share a cluster, because starting one takes longer than most of them.
use futures::FutureExt as _;
use std::{any::type_name_of_val, panic::AssertUnwindSafe};

/// Runs scenarios one after the other. A scenario that fails does not hide the later ones: the test fails when this is
/// dropped, with the names of all that failed.
#[derive(Debug, Default)]
pub struct Scenarios {
    failed: Vec<&'static str>,
}

impl Scenarios {
    /// Runs a call of an `async fn`.
    pub async fn run(&mut self, scenario: impl Future<Output = ()>) {
        let name = type_name_of_val(&scenario).trim_end_matches("::{{closure}}");
        if AssertUnwindSafe(scenario).catch_unwind().await.is_err() {
            self.failed.push(name);
        }
    }
}

impl Drop for Scenarios {
    fn drop(&mut self) {
        assert!(self.failed.is_empty() || std::thread::panicking(), "these scenarios failed: {:#?}", self.failed);
    }
}

#[tokio::test]
#[should_panic = "second"]
async fn failed_scenario_does_not_hide_the_next() {
    async fn first() {
        panic!("it fails");
    }
    async fn second() {
        panic!("it fails, too");
    }

    let mut scenarios = Scenarios::default();
    scenarios.run(first()).await;
    scenarios.run(second()).await;
}
