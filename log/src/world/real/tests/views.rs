use crate::world::{Direction, StoreChange, StoreError, Views as _, conformance, real::RealViews};
use std::{fs, ops::Bound, path::Path};

#[test]
fn world_contract_holds() {
    let dir = tempfile::tempdir().unwrap();
    conformance::views(&RealViews, dir.path());
}

fn create_filled(path: &Path) {
    let mut store = RealViews.create(path, 1 << 20).unwrap();
    for batch in 0..200_u32 {
        let change = |nth: u32| StoreChange {
            tree: "t",
            key: (batch * 100 + nth).to_be_bytes().to_vec(),
            value: Some(vec![batch as u8; 100]),
        };
        store.apply((0..100).map(change).collect()).unwrap();
    }
    store.close().unwrap();
}

/// So the view finds that another build wrote it, and not that it is damaged.
#[test]
fn store_with_earlier_layout_seems_empty() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("earlier");
    let earlier = sled::open(&path).unwrap();
    earlier.insert(b"_about\0", &b"checksum and version"[..]).unwrap();
    earlier.insert(b"times\0key", &b"checksum and value"[..]).unwrap();
    drop(earlier);
    let store = RealViews.open(&path, 1 << 20).unwrap();
    assert_eq!(store.get("_about", &[]), Ok(None));
    for direction in [Direction::Ascending, Direction::Descending] {
        assert_eq!(store.range("times", (Bound::Unbounded, Bound::Unbounded), direction, usize::MAX), Ok(Vec::new()));
    }
}

/// Any damage to the files leads to an error or an open store, never to a panic.
#[test]
fn damaged_store_fails_or_opens_without_panic() {
    let dir = tempfile::tempdir().unwrap();
    let intact = dir.path().join("intact");
    create_filled(&intact);
    let mut failed = 0;
    for damage in 0..24_usize {
        let path = dir.path().join(format!("damaged-{damage}"));
        fs::create_dir(&path).unwrap();
        for entry in fs::read_dir(&intact).unwrap() {
            let entry = entry.unwrap();
            if entry.file_type().unwrap().is_file() {
                fs::copy(entry.path(), path.join(entry.file_name())).unwrap();
            }
        }
        let db = path.join("db");
        let mut bytes = fs::read(&db).unwrap();
        let len = bytes.len();
        match damage % 4 {
            0 => bytes.truncate(len * (damage + 1) / 25),
            1 => (0..64).for_each(|nth| bytes[(nth * 7919 + damage * 104_729) % len] ^= 0x40),
            2 => bytes[len / 3..len / 2].fill(0),
            _ => drop(fs::write(path.join("conf"), b"what is this")),
        }
        fs::write(&db, bytes).unwrap();
        let read = RealViews
            .open(&path, 1 << 20)
            .and_then(|store| store.range("t", (Bound::Unbounded, Bound::Unbounded), Direction::Ascending, usize::MAX));
        match read {
            Ok(pairs) if pairs.len() == 20_000 => {}
            Ok(_) | Err(StoreError::Failed(_) | StoreError::Panicked(_)) => failed += 1,
            Err(StoreError::Damaged(why)) => panic!("the store itself must not verify anything: {why}"),
        }
        RealViews.remove(&path).unwrap();
    }
    assert!(failed >= 6, "only {failed} of 24 damaged stores failed");
}
