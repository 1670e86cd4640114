use super::*;

const POLICY: Policy = Policy { bytes: 1000, interval: Duration::from_secs(60) };
const SINCE: SinceCheckpoint =
    SinceCheckpoint { changed: true, bytes: 0, elapsed: MIN_INTERVAL, sealed: false, is_memory_full: false };

#[test]
fn checkpoint_is_due_after_bytes_time_or_new_segment() {
    assert!(!POLICY.is_due(&SINCE));
    assert!(POLICY.is_due(&SinceCheckpoint { bytes: 1000, ..SINCE }));
    assert!(POLICY.is_due(&SinceCheckpoint { elapsed: Duration::from_secs(60), ..SINCE }));
    assert!(POLICY.is_due(&SinceCheckpoint { sealed: true, ..SINCE }));
}

#[test]
fn checkpoint_is_never_due_without_changes() {
    let since = SinceCheckpoint {
        changed: false,
        bytes: 1 << 40,
        elapsed: Duration::from_secs(1 << 30),
        sealed: true,
        is_memory_full: true,
    };
    assert!(!POLICY.is_due(&since));
}

#[test]
fn checkpoint_is_not_due_again_at_once() {
    let elapsed = MIN_INTERVAL - Duration::from_millis(1);
    let since = SinceCheckpoint { bytes: 1 << 40, elapsed, sealed: true, ..SINCE };
    assert!(!POLICY.is_due(&since));
}
