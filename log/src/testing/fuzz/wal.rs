//! Opening a data directory with damaged files.
//!
//! A fixed script runs once. It records the final files, the state after each step, and which step wrote each byte.
//! Each input then damages the files. The node must recover one of the recorded states, without losing a step that was
//! complete before the first damaged byte, or refuse to open. Damage to preallocated files must have no effect, because
//! they hold no data.
use super::{damage, number};
use crate::{
    error::OpenError,
    id::{ClusterId, LogId, PartitionId, Vote},
    testing::Sim,
    wal::{
        EntryKind, Identity, LogHash, OfflinePartition, OfflineWal, PartitionLog, PeerIdentity, SupplyOptions, Wal,
        WalEntry, WalOptions, frame, read_offline,
    },
    world::{Disk, Halter},
};
use arbitrary::Unstructured;
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::oneshot;

const DIR: &str = "/data";
const CLUSTER: ClusterId = ClusterId(*b"a fuzzer's nodes");
const INCARNATION: [u8; 16] = [7; 16];
/// Number of bytes after the last non-zero byte of a step that are attributed to it, too: they may be zeros that it
/// wrote.
const SLACK: usize = 64;

const P: PartitionId = PartitionId::new(1, 0);
const Q: PartitionId = PartitionId::new(1, 1);

/// Files by path, relative to the data directory.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// State of one partition in the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PartitionState {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    hash: LogHash,
    entries: Vec<WalEntry>,
}

/// State of a WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    partitions: BTreeMap<PartitionId, PartitionState>,
    peers: Vec<PeerIdentity>,
}

/// Result of running the script.
#[derive(Debug, Default)]
struct Recording {
    files: Files,
    /// The states after each step; the first one is that of the empty WAL.
    states: Vec<State>,
    /// For each byte, the last step that wrote it.
    written_by: BTreeMap<String, Vec<Option<usize>>>,
}

/// Damages and opens a log. It was closed cleanly or not, and has preallocated files or not.
pub fn wal(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let kind = number(&mut input, 4);
    let closed = kind % 2 == 1;
    let supplied = kind >= 2;
    let recording = recording(closed, supplied);
    let mut files = recording.files.clone();
    let mut forged = false;
    for _ in 0..1 + number(&mut input, 4) {
        forged |= damage_files(&mut input, &mut files);
    }
    let found = open(&files, supplied, forged);
    if forged {
        // With valid checksums any history can be forged. The node must not crash; nothing else is guaranteed.
        return;
    }
    let damaged = recording.damaged_steps(&files);
    let whole = |(path, bytes): (&String, &Vec<u8>)| !path.starts_with("identity") || files.get(path) == Some(bytes);
    match found {
        None => assert!(!damaged.is_empty() || !recording.files.iter().all(whole), "an undamaged log was refused"),
        Some(state) => recording.check(&state, &damaged),
    }
}

/// Damages one or two files. Returns true if the damage has a valid checksum.
fn damage_files(input: &mut Unstructured<'_>, files: &mut Files) -> bool {
    let paths: Vec<String> = files.keys().cloned().collect();
    if paths.is_empty() {
        return false;
    }
    let path = &paths[number(input, paths.len())];
    match number(input, 16) {
        0 => drop(files.remove(path)),
        1 => {
            let other = &paths[number(input, paths.len())];
            let (here, there) = (files[path].clone(), files[other].clone());
            files.insert(path.clone(), there);
            files.insert(other.clone(), here);
        }
        2 => {
            let other = files[&paths[number(input, paths.len())]].clone();
            files.insert(path.clone(), other);
        }
        3 => return forge(input, files.get_mut(path).expect("it was listed")),
        _ => damage(input, files.get_mut(path).expect("it was listed")),
    }
    false
}

/// Changes the header of a frame and updates its checksum.
fn forge(input: &mut Unstructured<'_>, bytes: &mut [u8]) -> bool {
    let headers: Vec<usize> = (0..bytes.len().saturating_sub(frame::HEADER_LEN))
        .step_by(8)
        .filter(|&at| bytes[at..].starts_with(&frame::MAGIC))
        .collect();
    if headers.is_empty() {
        return false;
    }
    let at = headers[number(input, headers.len())];
    let header = &mut bytes[at..at + frame::HEADER_LEN];
    for _ in 0..1 + number(input, 8) {
        header[4 + number(input, frame::HEADER_LEN - 8)] = number(input, 256) as u8;
    }
    let crc = crc32c::crc32c(&header[..frame::HEADER_LEN - 4]);
    header[frame::HEADER_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
    true
}

impl Recording {
    /// The steps that wrote a byte which has changed.
    fn damaged_steps(&self, files: &Files) -> BTreeSet<usize> {
        let damaged = self.files.iter().flat_map(|(path, bytes)| {
            let now = files.get(path).map_or(&[][..], Vec::as_slice);
            let changed = move |at: &usize| now.get(*at) != Some(&bytes[*at]);
            let written_by = &self.written_by[path];
            (0..bytes.len()).filter(changed).filter_map(|at| written_by[at])
        });
        damaged.collect()
    }

    /// Panics unless the recovered state is allowed for this damage.
    fn check(&self, found: &State, damaged: &BTreeSet<usize>) {
        let last = self.states.len() - 1;
        let step = self.states.iter().rposition(|state| state == found);
        let step =
            step.unwrap_or_else(|| panic!("damage of steps {damaged:?} led to a state that never existed: {found:#?}"));
        let oldest = damaged.first().map_or(last, |first| first.saturating_sub(1));
        assert!(step >= oldest, "steps {damaged:?} are damaged, but the log ends already after step {step} of {last}");
        // Each step first records that the previous one is durable, so an intact step proves that the ones before it
        // must not be cut off.
        let proof = (step + 2..=last).find(|later| !damaged.contains(later));
        assert!(
            proof.is_none(),
            "log was cut after step {step}, but step {proof:?} proves that the next one was durable"
        );
    }

    /// Records a step: the state after it, and the bytes it wrote.
    fn step(&mut self, state: State, files: Files) {
        let step = self.states.len();
        for (path, bytes) in &files {
            let before = self.files.get(path).map_or(&[][..], Vec::as_slice);
            let owners = self.written_by.entry(path.clone()).or_default();
            owners.resize(bytes.len(), None);
            let changed = |at: &usize| bytes[*at] != before.get(*at).copied().unwrap_or(0);
            let (Some(first), Some(last)) = ((0..bytes.len()).find(changed), (0..bytes.len()).rfind(changed)) else {
                continue;
            };
            owners[first..=last].fill(Some(step));
            let slack = (last + 1 + SLACK).min(bytes.len());
            owners[last + 1..slack].iter_mut().for_each(|owner| *owner = owner.or(Some(step)));
        }
        self.states.push(state);
        self.files = files;
    }
}

fn recording(closed: bool, supplied: bool) -> &'static Recording {
    static RECORDINGS: [OnceLock<Recording>; 4] = [const { OnceLock::new() }; 4];
    RECORDINGS[usize::from(closed) + 2 * usize::from(supplied)].get_or_init(|| record_script(closed, supplied))
}

/// Runs the script: two partitions over several segments, with every operation of the WAL.
fn record_script(closed: bool, supplied: bool) -> Recording {
    on_node(move |sim| async move {
        let disk = sim.env(1).disk;
        let (mut identity, lock) =
            Identity::open(&*disk, Path::new(DIR), CLUSTER, 1, INCARNATION).expect("the disk is empty");
        let wal = open_wal(&disk, supplied).expect("the disk is empty");
        identity.set_joined(&*disk, Path::new(DIR)).expect("the disk works");
        let (p, q) = (wal.partition(P), wal.partition(Q));
        let mut recording = Recording::default();
        recording.step(State::of(&wal), read_files(&disk));
        let steps: Vec<Box<dyn Fn() -> Step>> = vec![
            Box::new(|| Box::pin(p.save_vote(Vote { term: 1, node: 1, committed: false }))),
            Box::new(|| append(&p, 1, 0..4, 40)),
            Box::new(|| append(&q, 1, 0..2, 300)),
            Box::new(|| Box::pin(wal.save_peer(peer(2)))),
            Box::new(|| {
                p.save_committed(Some(LogId { term: 1, index: 2 }));
                append(&q, 1, 2..5, 700)
            }),
            Box::new(|| append(&p, 1, 4..9, 600)),
            Box::new(|| Box::pin(q.save_vote(Vote { term: 3, node: 2, committed: true }))),
            Box::new(|| Box::pin(p.truncate_after(Some(6)))),
            Box::new(|| append(&p, 3, 7..12, 400)),
            Box::new(|| Box::pin(q.purge(LogId { term: 1, index: 2 }))),
            Box::new(|| append(&q, 3, 5..6, 5000)),
            Box::new(|| Box::pin(wal.save_peer(peer(3)))),
            Box::new(|| append(&p, 3, 12..13, 0)),
            Box::new(|| append(&p, 3, 13..20, 200)),
            Box::new(|| Box::pin(p.truncate_after(Some(18)))),
            Box::new(|| append(&q, 3, 6..9, 64)),
        ];
        for (number, step) in steps.iter().enumerate() {
            step().await.expect("the disk works");
            if number % 3 == 2 {
                // Long enough for all background work of an idle log.
                sim.sleep(Duration::from_millis(50)).await;
            }
            recording.step(State::of(&wal), read_files(&disk));
        }
        if closed {
            let state = State::of(&wal);
            wal.close().await;
            recording.step(state, read_files(&disk));
        }
        assert!(recording.files.keys().filter(|path| path.ends_with(".seg")).count() > 2, "several segments");
        for file in ["wal/spare", "wal/reserve"] {
            assert_eq!(recording.files.contains_key(file), supplied, "{file}");
        }
        drop(lock);
        recording
    })
}

type Step = std::pin::Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

/// Appends entries whose payload names their index and term, padded to `len` bytes.
fn append(log: &PartitionLog, term: u64, indexes: std::ops::Range<u64>, len: usize) -> Step {
    let entry = |index| {
        let mut payload = format!("entry {index} of term {term}, ").into_bytes();
        payload.resize(payload.len().max(len), b'x');
        let kind = if len == 0 { EntryKind::Blank } else { EntryKind::Batch };
        let payload = if len == 0 { Bytes::new() } else { Bytes::from(payload) };
        WalEntry { id: LogId { term, index }, kind, crc: crc32c::crc32c(&payload), payload }
    };
    let (sender, receiver) = oneshot::channel();
    // The receiver is awaited at once.
    log.append(indexes.map(entry).collect(), Box::new(move |result| drop(sender.send(result))));
    Box::pin(async { receiver.await.expect("every append is answered") })
}

fn peer(node: u64) -> PeerIdentity {
    PeerIdentity { node, incarnation: [node as u8; 16], boot_epoch: node, confirmed: 10 * node }
}

fn open_wal(disk: &Arc<dyn Disk>, supplied: bool) -> Result<Wal, OpenError> {
    Wal::open(
        disk,
        WalOptions {
            dir: PathBuf::from(DIR),
            cluster: CLUSTER,
            node: 1,
            segment_bytes: 8 << 10,
            commit_bytes: 2 << 10,
            hot_tail_bytes: 1 << 10,
            hot_tail_total_bytes: 4 << 10,
            index_cache_bytes: 256,
            supply: supplied.then_some(SupplyOptions { reserve_bytes: 4 << 10, min_free_percent: 5 }),
            halter: Halter::default(),
        },
    )
}

/// Opens a WAL with these files and returns its state. `None` if it refuses to open, or to read some entries. Also
/// checks that an offline reader finds the same, that a refusal changes no file, and that appends work afterwards.
fn open(files: &Files, supplied: bool, forged: bool) -> Option<State> {
    let files = files.clone();
    on_node(|sim| async move {
        let disk = sim.env(1).disk;
        write_files(&disk, &files);
        let offline = read_offline_state(&disk);
        let unchanged = |when: &str| {
            let mut now = read_files(&disk);
            now.remove("LOCK");
            let mut before = files.clone();
            before.remove("LOCK");
            assert!(now == before, "{when} changed files");
        };
        unchanged("offline reading");
        let wal = match open_wal(&disk, supplied) {
            Ok(wal) => wal,
            Err(refusal) => {
                unchanged("a refusal");
                // The node may refuse a forged footer. If its table is damaged, too, the offline reader skips it.
                assert!(
                    forged || offline.is_none(),
                    "the offline reader accepts a log that the node refuses: {refusal}"
                );
                return None;
            }
        };
        // The identity file is not checked here.
        let opened = State::readable(&wal);
        if let (Some(offline), Some(opened)) = (&offline, &opened) {
            assert_eq!(offline, opened, "offline reader and node found different states");
        }
        let p = wal.partition(P);
        let next = p.last().map_or(0, |last| last.index.saturating_add(1));
        let can_append = next < u64::MAX;
        if can_append {
            append(&p, 9, next..next + 1, 10).await.expect("the disk works");
        }
        let after = State::readable(&wal);
        wal.close().await;
        drop((p, wal));
        if offline.is_some() {
            assert_eq!(read_offline_state(&disk), after, "an entry appended after the damage is missing");
        }
        opened
    })
}

/// The state that an offline reader finds.
fn read_offline_state(disk: &Arc<dyn Disk>) -> Option<State> {
    State::from_offline(&read_offline(disk, Path::new(DIR)).ok()?).ok()
}

impl State {
    fn of(wal: &Wal) -> Self {
        Self::readable(wal).expect("an undamaged WAL can be read")
    }

    /// `None` if an entry cannot be read.
    fn readable(wal: &Wal) -> Option<Self> {
        let view = |id| {
            let log = wal.partition(id);
            let entries = log.entries(0..u64::MAX, u64::MAX).ok()?;
            let (vote, purged, last, hash) = (log.vote(), log.purged(), log.last(), log.log_hash());
            Some((id, PartitionState { vote, purged, last, hash, entries }))
        };
        let partitions = wal.partitions().into_iter().map(view).collect::<Option<Vec<_>>>()?;
        Some(State { partitions: partitions.into_iter().filter(is_used).collect(), peers: wal.peers() })
    }

    fn from_offline(wal: &OfflineWal) -> io::Result<Self> {
        let mut partitions = BTreeMap::new();
        for found in wal.partitions() {
            let entries = all_entries(wal, &found)?;
            let view = PartitionState {
                vote: found.vote,
                purged: found.purged,
                last: found.last,
                hash: found.log_hash,
                entries,
            };
            partitions.extend(Some((found.id, view)).filter(is_used));
        }
        Ok(State { partitions, peers: wal.peers().to_vec() })
    }
}

/// Reads a partition to its end. One read may stop before a damaged entry, and only a later one fails.
fn all_entries(wal: &OfflineWal, partition: &OfflinePartition) -> io::Result<Vec<WalEntry>> {
    let mut entries = Vec::new();
    let mut last = partition.purged.map(|purged| purged.index);
    while last < partition.last.map(|last| last.index) {
        let read = wal.entries(partition.id, last.map_or(0, |last| last + 1)..u64::MAX, u64::MAX)?;
        let Some(newest) = read.last() else { break };
        last = Some(newest.id.index);
        entries.extend(read);
    }
    Ok(entries)
}

/// Excludes empty partitions, which exist as soon as they are looked up.
fn is_used((_, view): &(PartitionId, PartitionState)) -> bool {
    view.vote.is_some() || view.last.is_some()
}

/// Runs a script as a task of node 1 of a fresh simulation.
pub(super) fn on_node<T, F>(script: impl FnOnce(Sim) -> F) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let sim = Sim::seed(0);
    let script = script(sim.clone());
    sim.run(script)
}

/// All files below the data directory.
pub(super) fn read_files(disk: &Arc<dyn Disk>) -> Files {
    let mut files = Files::new();
    let mut folders = vec![PathBuf::from(DIR)];
    while let Some(folder) = folders.pop() {
        for name in disk.list(&folder).expect("it is a directory") {
            let path = folder.join(name);
            let Ok(file) = disk.open_read(&path) else {
                folders.push(path);
                continue;
            };
            let mut bytes = vec![0; file.len().expect("a file has a length") as usize];
            file.read_exact_at(0, &mut bytes).expect("the whole file can be read");
            let relative = path.strip_prefix(DIR).expect("the path is below the data directory");
            files.insert(relative.display().to_string(), bytes);
        }
    }
    files
}

/// Writes the files to the data directory, durably.
pub(super) fn write_files(disk: &Arc<dyn Disk>, files: &Files) {
    disk.create_dir_all(&Path::new(DIR).join("wal")).expect("the disk works");
    for (path, bytes) in files {
        let path = Path::new(DIR).join(path);
        let folder = path.parent().expect("below the data directory");
        disk.create_dir_all(folder).expect("the disk works");
        let file = disk.create_new(&path).expect("the disk was empty");
        file.write_all_at(0, &[bytes]).expect("the disk works");
        file.sync_all().expect("the disk works");
        disk.sync_dir(folder).expect("the disk works");
    }
}
