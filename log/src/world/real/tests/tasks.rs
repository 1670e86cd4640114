use crate::{
    halt::Halt,
    world::{self, Halter, Tasks},
};
use openraft_rt::testing::Suite;
use std::time::Duration;
use tokio::sync::oneshot;

/// Set in the child process that should halt.
const HALT: &str = "CORDUROY_TEST_HALT";

#[test]
fn runtime_passes_openraft_suite() {
    Suite::<Tasks>::test_all();
}

#[tokio::test]
async fn dedicated_task_has_own_thread_and_callers_timers() {
    let (sender, receiver) = oneshot::channel();
    world::spawn_dedicated("wal-test", async move {
        world::sleep(Duration::from_millis(1)).await;
        let _ = sender.send(std::thread::current().name().map(str::to_owned));
    });
    assert_eq!(receiver.await.unwrap().as_deref(), Some("wal-test"));
}

#[test]
fn halting_process_prints_reason_and_exits_with_its_code() {
    // The test runs itself again, as the process that halts.
    if std::env::var_os(HALT).is_some() {
        Halter::default().halt(Halt::DiskFailed("write: EIO".to_owned()));
    }

    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "--nocapture",
            "world::real::tests::tasks::halting_process_prints_reason_and_exits_with_its_code",
        ])
        .env(HALT, "1")
        .output()
        .unwrap();
    assert_eq!(child.status.code(), Some(70));
    let stderr = String::from_utf8(child.stderr).unwrap();
    assert!(stderr.contains("corduroy: halted: DISK_FAILED: write: EIO\n"), "{stderr}");
}
