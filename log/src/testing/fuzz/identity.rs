//! The three copies of an identity file: from different versions, from another node, damaged, or missing.
use super::{
    damage, number,
    wal::{on_node, read_files, write_files},
};
use crate::{id::ClusterId, wal::Identity, world::Disk};
use arbitrary::Unstructured;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock},
};

const DIR: &str = "/data";
const COPIES: [&str; 3] = ["identity.1", "identity.2", "identity.3"];
/// Number of versions of each identity: one per open.
const VERSIONS: usize = 4;

/// An intact copy: its node, its version, its bytes and the identity in them.
#[derive(Clone, Debug)]
struct WrittenCopy {
    node: u64,
    version: usize,
    bytes: Vec<u8>,
    identity: Identity,
}

/// Combines three copies and reads the identity.
pub fn identity(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let written = written_copies();
    let mut copies = BTreeMap::new();
    for name in COPIES {
        let chosen = number(&mut input, written.len() + 1);
        let Some(copy) = written.get(chosen) else { continue };
        let mut bytes = copy.bytes.clone();
        if number(&mut input, 3) == 0 {
            damage(&mut input, &mut bytes);
        }
        copies.insert(name.to_owned(), bytes);
    }
    let found = on_node({
        let copies = copies.clone();
        |sim| async move {
            let disk: Arc<dyn Disk> = sim.env(1).disk;
            write_files(&disk, &copies);
            let found = Identity::read(&*disk, Path::new(DIR)).ok();
            assert!(read_files(&disk) == copies, "reading the identity changed its files");
            found
        }
    });
    let intact = copies.values().filter_map(|bytes| written.iter().find(|copy| copy.bytes == *bytes)).collect();
    assert_eq!(found, expected(intact));
}

/// The rule, implemented a second time: two equal copies win; of exactly two copies, one version apart, the older one
/// wins.
fn expected(mut intact: Vec<&WrittenCopy>) -> Option<Identity> {
    intact.sort_by_key(|copy| (copy.node, copy.version));
    let equal = intact.windows(2).find(|pair| pair[0].bytes == pair[1].bytes);
    if let Some(pair) = equal {
        return Some(pair[0].identity);
    }
    let [older, newer] = intact[..] else { return None };
    (older.node == newer.node && older.version + 1 == newer.version).then_some(older.identity)
}

/// Every copy that two nodes have written.
fn written_copies() -> &'static [WrittenCopy] {
    static WRITTEN: OnceLock<Vec<WrittenCopy>> = OnceLock::new();
    WRITTEN.get_or_init(|| [1, 2].into_iter().flat_map(write_copies).collect())
}

/// Opens a node's identity repeatedly and returns the copy of each version.
fn write_copies(node: u64) -> Vec<WrittenCopy> {
    on_node(move |sim| async move {
        let disk = sim.env(1).disk;
        let dir = Path::new(DIR);
        let open = || Identity::open(&*disk, dir, ClusterId([1; 16]), node, [node as u8; 16]).expect("the disk works");
        let mut copies = Vec::new();
        for version in 0..VERSIONS {
            let (identity, lock) = open();
            drop(lock);
            let bytes = read_files(&disk).remove(COPIES[0]).expect("it was written");
            copies.push(WrittenCopy { node, version, bytes, identity });
        }
        copies
    })
}
