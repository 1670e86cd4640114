//! Truncations and purges.
use super::*;
use futures::FutureExt as _;

#[test]
fn truncated_log_equals_log_without_removed_entries() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let (a, b) = (wal.partition(P), wal.partition(Q));
        append(&a, entries(1, 0..10)).await.unwrap();
        a.truncate_after(Some(4)).await.unwrap();
        append(&a, entries(2, 5..7)).await.unwrap();
        append(&b, [entries(1, 0..5), entries(2, 5..7)].concat()).await.unwrap();
        assert_eq!(view(&a), view(&b), "including the log hash");
    });
}

#[test]
fn truncation_within_current_batch_reverts_log_hash() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let (a, b) = (wal.partition(P), wal.partition(Q));
        // Append and truncate twice within one batch.
        let done = [append(&a, entries(1, 0..3)), append(&a, entries(1, 3..6))];
        let cut = a.truncate_after(Some(4));
        let more = append(&a, entries(2, 5..9));
        let cut_again = a.truncate_after(Some(2));
        let last = append(&a, entries(3, 3..4));
        for done in done {
            done.await.unwrap();
        }
        cut.await.unwrap();
        more.await.unwrap();
        cut_again.await.unwrap();
        last.await.unwrap();
        assert_eq!(wal.stats().syncs, 1);
        append(&b, [entries(1, 0..3), entries(3, 3..4)].concat()).await.unwrap();
        assert_eq!(view(&a), view(&b));
        reopen_unchanged(&sim, wal).await;
    });
}

#[test]
fn truncation_to_evicted_entry_reads_hash_from_disk() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let (a, b) = (wal.partition(P), wal.partition(Q));
        let large = |range: std::ops::Range<u64>| {
            range.map(|index| payload_entry(1, index, vec![index as u8; 1000])).collect::<Vec<_>>()
        };
        append(&a, large(0..40)).await.unwrap();
        a.truncate_after(Some(1)).await.unwrap();
        append(&b, large(0..2)).await.unwrap();
        assert_eq!(view(&a), view(&b));
    });
}

#[test]
fn all_entries_can_be_truncated() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        append(&log, entries(1, 0..3)).await.unwrap();
        log.truncate_after(None).await.unwrap();
        assert_eq!((log.last(), log.log_hash()), (None, [0; 16]));
        append(&log, entries(2, 0..2)).await.unwrap();
        reopen_unchanged(&sim, wal).await;
    });
}

#[test]
fn truncation_without_effect_writes_nothing() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        log.truncate_after(None).await.unwrap();
        append(&log, entries(1, 0..3)).await.unwrap();
        log.truncate_after(Some(2)).await.unwrap();
        log.truncate_after(Some(7)).await.unwrap();
        assert_eq!(wal.stats().syncs, 1);
    });
}

/// The second of two equal calls must not complete while the first is not on disk yet.
#[test]
fn call_without_effect_completes_after_earlier_calls() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        append(&log, entries(1, 0..6)).await.unwrap();
        let truncated = log.truncate_after(Some(3));
        let mut again = Box::pin(log.truncate_after(Some(3)));
        let purged = log.purge(LogId { term: 1, index: 1 });
        let mut purged_again = Box::pin(log.purge(LogId { term: 1, index: 1 }));
        assert!((&mut again).now_or_never().is_none(), "the earlier truncation is not on disk yet");
        assert!((&mut purged_again).now_or_never().is_none(), "the earlier purge is not on disk yet");
        again.await.unwrap();
        purged_again.await.unwrap();
        truncated.now_or_never().expect("callbacks run in call order").unwrap();
        purged.now_or_never().expect("callbacks run in call order").unwrap();
    });
}

#[test]
fn entries_of_pending_truncation_are_not_read() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        let large = |term, range: std::ops::Range<u64>| {
            range.map(|index| payload_entry(term, index, vec![term as u8; 1000])).collect::<Vec<_>>()
        };
        append(&log, large(1, 0..30)).await.unwrap();
        let cut = log.truncate_after(Some(9));
        let more = append(&log, large(2, 10..40));
        for _ in 0..100 {
            assert_eq!(view(&log).entries, [large(1, 0..10), large(2, 10..40)].concat());
            sim.sleep(std::time::Duration::from_micros(50)).await;
        }
        cut.await.unwrap();
        more.await.unwrap();
        assert_eq!(view(&log).entries, [large(1, 0..10), large(2, 10..40)].concat());
    });
}

#[test]
fn purge_removes_only_the_prefix() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let (a, b) = (wal.partition(P), wal.partition(Q));
        append(&a, entries(1, 0..10)).await.unwrap();
        append(&b, entries(1, 0..10)).await.unwrap();
        a.purge(LogId { term: 1, index: 3 }).await.unwrap();
        a.purge(LogId { term: 1, index: 2 }).await.unwrap();
        assert_eq!(a.purged(), Some(LogId { term: 1, index: 3 }));
        assert_eq!(view(&a).entries, entries(1, 4..10));
        assert_eq!(a.log_id(3), Some(LogId { term: 1, index: 3 }));
        assert_eq!(a.log_id(2), None);
        assert_eq!(a.log_hash(), b.log_hash(), "the hash includes purged entries");
        let wal = reopen_unchanged(&sim, wal).await;

        let a = wal.partition(P);
        a.truncate_after(Some(3)).await.unwrap();
        assert_eq!(a.last(), Some(LogId { term: 1, index: 3 }), "the last purged entry");
        append(&a, entries(2, 4..5)).await.unwrap();
        reopen_unchanged(&sim, wal).await;
    });
}

#[test]
fn purge_after_last_entry_restarts_log() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        append(&log, entries(1, 0..3)).await.unwrap();
        let upto = LogId { term: 4, index: 99 };
        let purged = log.install(upto, [5; 16]);
        assert_eq!((log.last(), log.log_hash()), (Some(upto), [5; 16]));
        append(&log, entries(4, 100..103)).await.unwrap();
        purged.await.unwrap();
        assert_eq!(view(&log).entries, entries(4, 100..103));
        log.truncate_after(Some(100)).await.unwrap();
        reopen_unchanged(&sim, wal).await;
    });
}

#[test]
#[should_panic(expected = "cannot truncate from 2 on, purged up to")]
fn truncation_of_purged_entries_panics() {
    on_node(1, |sim| async move {
        let log = open(&sim).unwrap().partition(P);
        append(&log, entries(1, 0..10)).await.unwrap();
        log.purge(LogId { term: 1, index: 3 }).await.unwrap();
        drop(log.truncate_after(Some(1)));
    });
}

#[test]
fn empty_log_may_begin_at_any_index() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        append(&log, entries(1, 5..10)).await.unwrap();
        assert_eq!(view(&log).entries, entries(1, 5..10));
        // Truncate to before the first entry, and begin again at another index, in one batch.
        let cut = log.truncate_after(Some(2));
        assert_eq!((log.last(), log.log_hash()), (None, [0; 16]));
        append(&log, entries(2, 3..6)).await.unwrap();
        cut.await.unwrap();
        log.truncate_after(Some(4)).await.unwrap();
        assert_eq!(view(&log).entries, entries(2, 3..5));
        reopen_unchanged(&sim, wal).await;
    });
}

#[test]
fn entries_stay_readable_during_overlapping_truncations() {
    // Entries that exceed the hot tail leave memory as soon as they are on disk. While a truncation is pending, the
    // entry on disk at an index can differ from the one in the log.
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        let large = |term, range: std::ops::Range<u64>| {
            range.map(|index| payload_entry(term, index, vec![term as u8; 3000])).collect::<Vec<_>>()
        };
        let mut waiting = vec![append(&log, large(1, 0..6))];
        let mut expected = large(1, 0..6);
        for term in 2..30 {
            let keep = term % 4 + 1;
            drop(log.truncate_after(Some(keep - 1)));
            waiting.push(append(&log, large(term, keep..6)));
            expected.truncate(keep as usize);
            expected.extend(large(term, keep..6));
            sim.sleep(std::time::Duration::from_micros(term * 37)).await;
            assert_eq!(view(&log).entries, expected, "term {term}");
        }
        for waiting in waiting {
            waiting.await.unwrap();
        }
        assert_eq!(view(&log).entries, expected);
    });
}
