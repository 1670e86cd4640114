//! The identity of a data directory.
use super::*;
use crate::{
    id::ClusterId,
    testing::{DiskCall, DiskError, Sim},
    wal::{
        Identity,
        copies::Triplicate as _,
        identity::{IDENTITY_LEN, mark_lost},
    },
    world::Disk,
};
use std::{
    assert_matches,
    path::{Path, PathBuf},
    sync::Arc,
};

fn dir() -> &'static Path {
    Path::new(DIR)
}

fn copy(n: usize) -> PathBuf {
    dir().join(format!("identity.{n}"))
}

fn open_identity(disk: &Arc<dyn Disk>) -> Result<Identity, OpenError> {
    Identity::open(disk.as_ref(), dir(), CLUSTER, 1, [9; 16]).map(|(identity, _)| identity)
}

fn on_disk<T: Send + 'static>(test: impl FnOnce(Arc<dyn Disk>) -> T + Send + 'static) -> T {
    on_node(1, |sim| async move { test(sim.env(1).disk) })
}

fn pretend_there_is_a_log(disk: &Arc<dyn Disk>) {
    disk.create_dir_all(&dir().join("wal")).unwrap();
    write_file(disk, &dir().join("wal/00000000000000000001.seg"), b"a segment");
}

#[test]
fn new_directory_gets_identity_and_each_open_raises_epoch() {
    on_disk(|disk| {
        for epoch in 1..5 {
            let identity = Identity::open(&*disk, dir(), CLUSTER, 1, [epoch as u8; 16]).unwrap().0;
            assert_eq!((identity.cluster, identity.node, identity.boot_epoch), (CLUSTER, 1, epoch));
            assert_eq!(identity.incarnation, [1; 16], "chosen once");
            assert!(!identity.joined);
            assert_eq!(Identity::read(&*disk, dir()).unwrap(), identity);
        }
    });
}

#[test]
fn open_directory_is_locked() {
    on_disk(|disk| {
        let open = Identity::open(&*disk, dir(), CLUSTER, 1, [1; 16]).unwrap();
        assert_matches!(open_identity(&disk), Err(OpenError::Locked(path)) if path == dir());
        drop(open);
        assert_eq!(open_identity(&disk).unwrap().boot_epoch, 2, "a refused open changes nothing");
    });
}

#[test]
fn directory_of_another_node_or_cluster_is_refused_with_both_names() {
    on_disk(|disk| {
        open_identity(&disk).unwrap();
        let other = ClusterId([2; 16]);
        for (cluster, node) in [(CLUSTER, 2), (other, 1)] {
            let halt = halted(Identity::open(&*disk, dir(), cluster, node, [9; 16]).map(|_| ()));
            let Halt::WrongIdentity(what) = halt else { panic!("{halt}") };
            assert_eq!(
                what,
                format!("/data belongs to node 1 of cluster {CLUSTER}, this is node {node} of cluster {cluster}")
            );
        }
        assert_eq!(open_identity(&disk).unwrap().boot_epoch, 2);
    });
}

#[test]
fn directory_of_other_files_is_refused_and_unchanged() {
    on_disk(|disk| {
        disk.create_dir_all(dir()).unwrap();
        write_file(&disk, &dir().join("thesis.tex"), b"years of work");
        let halt = halted(open_identity(&disk));
        assert_eq!(halt, Halt::WrongIdentity("/data is not a Corduroy data directory".into()));
        assert_eq!(disk.list(dir()).unwrap(), ["thesis.tex"]);
    });
}

#[test]
fn directory_with_only_lost_and_found_is_accepted() {
    on_disk(|disk| {
        disk.create_dir_all(&dir().join("lost+found")).unwrap();
        assert_eq!(open_identity(&disk).unwrap().boot_epoch, 1);
    });
}

#[test]
fn log_without_identity_is_data_loss() {
    on_disk(|disk| {
        pretend_there_is_a_log(&disk);
        for beside in ["checkpoints", "views"] {
            disk.create_dir_all(&dir().join(beside)).unwrap();
        }
        let halt = halted(open_identity(&disk));
        assert_eq!(halt, Halt::DataLoss("/data holds a log but no identity".into()));
    });
}

#[test]
fn joined_node_without_log_is_data_loss() {
    on_disk(|disk| {
        let mut identity = open_identity(&disk).unwrap();
        identity.set_joined(&*disk, dir()).unwrap();
        identity.set_joined(&*disk, dir()).unwrap();
        assert!(Identity::read(&*disk, dir()).unwrap().joined);
        assert_matches!(halted(open_identity(&disk)), Halt::DataLoss(_));
        pretend_there_is_a_log(&disk);
        let identity = open_identity(&disk).unwrap();
        assert_eq!((identity.joined, identity.boot_epoch), (true, 2));
    });
}

#[test]
fn one_damaged_or_missing_identity_copy_is_repaired() {
    for n in 1..=3 {
        for damage in
            [None, Some(vec![]), Some(vec![0; IDENTITY_LEN]), Some(vec![1; IDENTITY_LEN]), Some(vec![1; 5000])]
        {
            on_disk(move |disk| {
                open_identity(&disk).unwrap();
                match damage {
                    None => disk.remove_file(&copy(n)).unwrap(),
                    Some(bytes) => write_file(&disk, &copy(n), &bytes),
                }
                assert_eq!(open_identity(&disk).unwrap().boot_epoch, 2);
                assert_eq!(read_file(&disk, &copy(n)).len(), IDENTITY_LEN, "the copy is repaired");
            });
        }
    }
}

#[test]
fn identity_copy_with_flipped_bit_is_refused() {
    on_disk(|disk| {
        let good = open_identity(&disk).unwrap().encode();
        for bit in 0..IDENTITY_LEN * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Identity::decode(&bad), None, "bit {bit}");
        }
    });
}

#[test]
fn single_identity_copy_is_refused() {
    on_disk(|disk| {
        open_identity(&disk).unwrap();
        open_identity(&disk).unwrap();
        disk.remove_file(&copy(1)).unwrap();
        write_file(&disk, &copy(3), b"rot");
        let halt = halted(open_identity(&disk));
        assert_matches!(&halt, Halt::Corrupt(what) if what.contains("2 of 3 exist, 1 are intact"));
    });
}

#[test]
fn older_of_two_copies_one_revision_apart_wins() {
    on_disk(|disk| {
        open_identity(&disk).unwrap();
        let older = read_file(&disk, &copy(1));
        open_identity(&disk).unwrap();
        // The second change stopped after the first copy, and the last copy is corrupt.
        write_file(&disk, &copy(2), &older);
        write_file(&disk, &copy(3), b"rot");
        assert_eq!(Identity::read(&*disk, dir()).unwrap().boot_epoch, 1);
    });
}

/// If one copy is older and another one unreadable, choosing between the two could use a boot epoch twice.
#[test]
fn two_different_copies_are_refused_while_third_is_unreadable() {
    on_node(1, |sim| async move {
        let disk = sim.env(1).disk;
        open_identity(&disk).unwrap();
        let older = read_file(&disk, &copy(1));
        open_identity(&disk).unwrap();
        write_file(&disk, &copy(2), &older);
        sim.fail_disk(1, DiskCall::Read, 1, DiskError::Io);
        assert_matches!(open_identity(&disk), Err(OpenError::Io { .. }));
        assert_eq!(open_identity(&disk).unwrap().boot_epoch, 3);
        // Two equal copies are enough.
        sim.fail_disk(1, DiskCall::Read, 1, DiskError::Io);
        assert_eq!(open_identity(&disk).unwrap().boot_epoch, 4);
    });
}

#[test]
fn identity_copies_of_different_directories_are_refused() {
    on_disk(|disk| {
        let ours = open_identity(&disk).unwrap();
        // A copy of another incarnation, one revision later.
        let mut theirs = ours.encode();
        (theirs[8], theirs[40]) = (theirs[8] + 1, !theirs[40]);
        seal(&mut theirs);
        assert!(Identity::decode(&theirs).is_some());
        write_file(&disk, &copy(2), &theirs);
        write_file(&disk, &copy(3), b"rot");
        assert_matches!(halted(Identity::read(&*disk, dir())), Halt::Corrupt(_));
    });
}

#[test]
fn directory_of_another_format_is_refused_by_nodes_and_tools() {
    on_disk(|disk| {
        let mut bytes = open_identity(&disk).unwrap().encode();
        for version in [1, 3] {
            bytes[4] = version;
            seal(&mut bytes);
            (1..=3).for_each(|n| write_file(&disk, &copy(n), &bytes));
            for halt in [open_identity(&disk), Identity::read(&*disk, dir())].map(halted) {
                let Halt::IncompatibleBuild(why) = halt else { panic!("{halt}") };
                assert!(why.starts_with(&format!("/data has format version {version}, ")), "{why}");
            }
        }
    });
}

#[test]
fn identity_copy_with_reserved_bytes_is_refused() {
    on_disk(|disk| {
        let good = open_identity(&disk).unwrap().encode();
        for at in [6, 7, 64, 75] {
            let mut newer = good.clone();
            newer[at] = 1;
            seal(&mut newer);
            assert_eq!(Identity::decode(&newer), None, "byte {at}");
        }
    });
}

/// Updates the checksum.
fn seal(copy: &mut [u8]) {
    let crc = crc32c::crc32c(&copy[..IDENTITY_LEN - 4]);
    copy[IDENTITY_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn identity_copies_several_revisions_apart_are_refused() {
    on_disk(|disk| {
        open_identity(&disk).unwrap();
        let oldest = read_file(&disk, &copy(1));
        open_identity(&disk).unwrap();
        open_identity(&disk).unwrap();
        write_file(&disk, &copy(2), &oldest);
        write_file(&disk, &copy(3), b"rot");
        assert_matches!(halted(Identity::read(&*disk, dir())), Halt::Corrupt(_));
    });
}

#[test]
fn power_cut_during_open_never_reuses_boot_epoch() {
    for seed in 0..4 {
        for operation in 1..60 {
            let sim = Sim::seed(seed);
            sim.run(async {
                let mut highest = 0;
                sim.power_cut_at(1, operation);
                // Open three times. The power fails during one of them.
                for _ in 0..3 {
                    if !sim.is_alive(1) {
                        sim.restart(1);
                    }
                    let disk = sim.env(1).disk;
                    match sim.spawn_on(1, async move { open_identity(&disk) }).await {
                        Ok(Ok(identity)) => {
                            assert!(identity.boot_epoch > highest, "seed {seed}, operation {operation}");
                            highest = identity.boot_epoch;
                        }
                        other => assert!(!sim.is_alive(1), "seed {seed}, operation {operation}: {other:?}"),
                    }
                }
                assert!(highest >= 2, "seed {seed}, operation {operation}");
            });
        }
    }
}

#[test]
fn directory_marked_lost_is_never_opened_again() {
    on_disk(|disk| {
        let opened = Identity::open(&*disk, dir(), CLUSTER, 1, [1; 16]).unwrap();
        mark_lost(&*disk, dir(), "node 2 knows better").unwrap();
        mark_lost(&*disk, dir(), "so does node 3").unwrap();
        drop(opened);
        let before = read_file(&disk, &copy(1));
        for _ in 0..3 {
            let halt = halted(open_identity(&disk));
            assert_matches!(&halt, Halt::DataLoss(why) if why.contains("node 2 knows better"));
        }
        assert_eq!(read_file(&disk, &copy(1)), before, "the boot epoch does not change");
    });
}

#[test]
fn loss_mark_without_reason_survives_power_cut() {
    let sim = Sim::seed(1);
    sim.run(async {
        let node = sim.clone();
        let marked = async move {
            let opened = open_identity(&node.env(1).disk);
            node.set_disk_capacity(1, Some(node.disk_used(1)));
            let error = mark_lost(&*node.env(1).disk, dir(), "why").unwrap_err();
            (opened.is_ok(), error.kind())
        };
        let marked = sim.spawn_on(1, marked).await.unwrap();
        assert_eq!(marked, (true, std::io::ErrorKind::StorageFull));
        sim.power_cut(1);
        sim.restart(1);
        let node = sim.clone();
        let opened = sim.spawn_on(1, async move { open_identity(&node.env(1).disk) }).await.unwrap();
        assert_matches!(halted(opened), Halt::DataLoss(_));
    });
}

/// Opens the directory with a power cut at a disk operation. Returns the boot epoch of the next open.
async fn epoch_after_a_cut(sim: &Sim, operation: u64) -> u64 {
    sim.power_cut_at(1, operation);
    let disk = sim.env(1).disk;
    drop(sim.spawn_on(1, async move { open_identity(&disk) }).await);
    sim.power_cut(1);
    sim.restart(1);
    let disk = sim.env(1).disk;
    sim.spawn_on(1, async move { open_identity(&disk).unwrap().boot_epoch }).await.unwrap()
}

/// The second interrupted change must not leave three different copies.
#[test]
fn identity_survives_two_interrupted_changes() {
    for operation in 1..60 {
        for seed in 0..3 {
            let sim = Sim::seed(seed);
            sim.run(async {
                let disk = sim.env(1).disk;
                let prepare = async move {
                    open_identity(&disk).unwrap();
                    let older = read_file(&disk, &copy(1));
                    open_identity(&disk).unwrap();
                    // The second change stopped after two copies, so it is valid.
                    write_file(&disk, &copy(3), &older);
                };
                sim.spawn_on(1, prepare).await.unwrap();
                let epoch = epoch_after_a_cut(&sim, operation).await;
                assert!((3..=4).contains(&epoch), "seed {seed}, operation {operation}: {epoch}");
            });
        }
    }
}

/// After a kill between the last rename and the sync of the directory, three copies are equal only in the page cache.
/// If the next change is interrupted, a power cut can still revert that rename.
#[test]
fn identity_survives_interrupted_changes_after_kill() {
    for killed in 1..35 {
        for operation in 1..35 {
            let sim = Sim::seed(killed);
            sim.run(async {
                let disk = sim.env(1).disk;
                sim.spawn_on(1, async move { open_identity(&disk).unwrap() }).await.unwrap();
                sim.kill_at(1, killed);
                let disk = sim.env(1).disk;
                drop(sim.spawn_on(1, async move { open_identity(&disk) }).await);
                sim.kill(1);
                sim.restart(1);
                let epoch = epoch_after_a_cut(&sim, operation).await;
                assert!((2..=4).contains(&epoch), "killed at {killed}, cut at {operation}: {epoch}");
            });
        }
    }
}
