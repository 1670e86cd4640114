//! The data directory of `corduroy up`: its configuration file, its keys, its lock, and how `--fresh` deletes its
//! contents.
//!
//! **Invariant**: a directory is changed only after a check that it belongs to `corduroy up`, and that no process uses it. Only
//! files and directories with the names that `corduroy up` uses are ever deleted.
//!
//! **Invariant**: other users can neither read nor change what is in the directory: it may contain secrets, and decides
//! which data the nodes use.
use crate::exit::Failure;
use corduroy_log::{
    Env, OpenError,
    wal::{Identity, lock_offline},
    world::DiskLock,
};
use corduroy_tls::{Addresses, ClusterKey};
use figment::{
    Figment,
    providers::{Format as _, Toml},
};
use rustix::{fs::OFlags, process::geteuid};
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};
use uuid::Uuid;

/// Configuration of the cluster. Its first line shows that the directory is one of `corduroy up`.
pub(super) const FILE: &str = "cluster.toml";
/// Temporary name of a file while it is written, such as [`FILE`] or the credentials.
pub(super) const NEW_FILE: &str = "cluster.toml.new";
/// Line of [`FILE`] before the settings that its user has added. They are kept.
pub(super) const SETTINGS: &str = "# Add settings of all nodes below this line, such as [limits]. They are kept.\n";
/// Lock file of the `corduroy up` that uses the directory.
const LOCK: &str = "up.lock";
/// Key file of a cluster with `--secure`. It is written before [`FILE`].
const KEY: &str = "cluster.key";

/// The part of `cluster.toml` that the next run needs.
#[derive(Debug, Deserialize)]
pub(super) struct SavedCluster {
    pub(super) cluster_id: String,
    pub(super) nodes: Vec<SavedNode>,
    /// The text after [`SETTINGS`].
    #[serde(skip)]
    pub(super) settings: String,
    /// Name of the program that wrote the file.
    #[serde(skip)]
    pub(super) program: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct SavedNode {
    pub(super) id: u64,
    pub(super) peer: String,
    pub(super) grpc: String,
    pub(super) http: String,
    pub(super) admin: String,
    pub(super) services: Option<Vec<String>>,
}

impl SavedNode {
    /// The port of one of its addresses, minus its id.
    pub(super) fn base_port(&self, of: fn(&Self) -> &str) -> Option<u16> {
        of(self).rsplit_once(':')?.1.parse::<u16>().ok()?.checked_sub(self.id.try_into().ok()?)
    }
}

/// The addresses of the members of the cluster in a directory. `None`: there is none, or it cannot be read.
pub(crate) fn addresses_in(dir: &Path) -> Option<Addresses> {
    let saved = load(dir).ok()??;
    let first = saved.nodes.first()?;
    let all = &saved.nodes.iter().map(|node| node.id).collect::<BTreeSet<_>>() | &numbers_of(dir, config_of);
    let members = &all - &numbers_of(dir, left_of);

    let of_members = |of| {
        let base = u64::from(first.base_port(of)?);
        Some(members.iter().map(|id| format!("127.0.0.1:{}", base.saturating_add(*id))).collect())
    };
    Some(Addresses {
        grpc: of_members(|node| &node.grpc)?,
        admin: of_members(|node| &node.admin)?,
        http: of_members(|node| &node.http)?,
    })
}

/// Loads the cluster of an earlier run. `None` if the directory is empty or missing.
pub(super) fn load(dir: &Path) -> Result<Option<SavedCluster>, Failure> {
    let file = dir.join(FILE);
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::start(format!("cannot read {}: {error}", dir.display()))),
        Ok(entries) => {
            let precedes = |entry: &fs::DirEntry| [LOCK, KEY].iter().any(|name| entry.file_name() == *name);
            entries.filter(|entry| !entry.as_ref().is_ok_and(precedes)).count()
        }
    };
    if !file.exists() {
        return match entries {
            0 => Ok(None),
            _ => Err(Failure::start(format!(
                "{} is not empty and not a directory of `corduroy up` (no cluster.toml): choose another --data",
                dir.display()
            ))),
        };
    }

    let unreadable = |error: &dyn Display| Failure::start(format!("cannot read {}: {error}", file.display()));
    let text = fs::read_to_string(&file).map_err(|error| unreadable(&error))?;
    let Some(program) = program_of(&text) else {
        return Err(Failure::start(format!(
            "{} was not written by `corduroy up`, which would overwrite it: choose another --data",
            file.display()
        )));
    };

    let saved: SavedCluster = Figment::from(Toml::string(&text)).extract().map_err(|error| unreadable(&error))?;
    let settings = text.split_once(SETTINGS).map_or(String::new(), |(_, settings)| settings.to_owned());
    Ok(Some(SavedCluster { settings, program: program.to_owned(), ..saved }))
}

/// The program whose `up` wrote a `cluster.toml`, by the comment in its first line. `None`: it is another file.
fn program_of(text: &str) -> Option<&str> {
    Some(text.lines().next()?.strip_prefix("# Written by `")?.split_once(" up`")?.0)
}

/// Key file of a cluster with `--secure`. Other clusters have none.
pub(super) fn key_of(dir: &Path) -> PathBuf {
    dir.join(KEY)
}

/// Credentials of the administrator `me`, for commands on this machine.
pub(super) fn credentials_of(dir: &Path) -> PathBuf {
    dir.join("me.cred")
}

/// Loads the cluster key. Creates it for a new cluster.
pub(super) fn open_key(dir: &Path) -> Result<ClusterKey, Failure> {
    let file = key_of(dir);
    if file.exists() {
        return ClusterKey::load(&file).map_err(Failure::usage);
    }

    let key = ClusterKey::generate(Uuid::now_v7().into_bytes());
    key.create(&file).map_err(|error| Failure::start(format!("cannot create {}: {error}", file.display())))?;
    Ok(key)
}

/// Data directory of a node.
pub(super) fn data_of(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}"))
}

/// The output of a node.
pub(super) fn log_of(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}.log"))
}

/// The previous output of a node. It was renamed because it was full.
pub(super) fn previous_log_of(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}.log.1"))
}

/// Configuration of one node, if it differs from that of the others.
pub(super) fn config_of(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}.toml"))
}

/// Marker file that exists if a node has left the cluster.
pub(super) fn left_of(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}.left"))
}

/// The identity of the node that uses a data directory. `None`: there is none yet, or it cannot be read.
pub(super) fn identity_of(dir: &Path, id: u64) -> Option<Identity> {
    Identity::read(&*Env::real().disk, &data_of(dir, id)).ok()
}

/// The numbers N of the files `node-N...` of one kind, such as [`config_of`].
pub(super) fn numbers_of(dir: &Path, kind: impl Fn(&Path, u64) -> PathBuf) -> BTreeSet<u64> {
    // Whether the directory can be read was checked before.
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter_map(|path| number_of(&path).filter(|id| kind(dir, *id) == path)).collect()
}

/// N in the path of a file `node-N...`.
fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("node-")?.split('.').next()?.parse().ok()
}

/// Locks a directory against any other `corduroy up`. Creates the directory if needed. Fails if other users can change
/// it.
pub(super) fn lock(dir: &Path) -> Result<Box<dyn DiskLock>, Failure> {
    let disk = Env::real().disk;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => in_use(dir),
        _ => Failure::start(format!("cannot lock {}: {error}", dir.display())),
    };
    let found = disk.create_dir_all(dir).and_then(|()| fs::metadata(dir)).map_err(failed)?;
    if found.uid() != geteuid().as_raw() || found.mode() & 0o022 != 0 {
        let dir = dir.display();
        return Err(Failure::start(format!(
            "other users can change {dir}: choose another --data, or make the directory yours (chown) and type \
             `chmod 700 {dir}`"
        )));
    }

    disk.lock(&dir.join(LOCK)).map_err(failed)
}

/// Replaces a file that only this user can read. After a crash there is either the old file or the new one.
pub(super) fn replace(file: &Path, text: &str) -> Result<(), Failure> {
    let new = file.with_file_name(NEW_FILE);
    let written = write(&new, text).and_then(|()| fs::rename(&new, file));
    written.map_err(|error| Failure::start(format!("cannot write {}: {error}", file.display())))
}

/// Writes a file that only this user can read.
pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    open(OpenOptions::new().write(true).truncate(true), path)?.write_all(text.as_bytes())
}

/// Opens a file to append to it. Only this user can read it.
pub(super) fn append(path: &Path) -> io::Result<File> {
    open(OpenOptions::new().append(true), path)
}

/// Opens a file, and creates it if needed. Fails if it is a link.
fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.create(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)
}

/// Locks the data directories of all nodes, so that none can start until the locks are dropped. Fails if a node runs:
/// it may have been started by hand.
pub(super) fn lock_nodes(dir: &Path) -> Result<Vec<Option<Box<dyn DiskLock>>>, Failure> {
    let disk = Env::real().disk;
    let entries =
        own_entries(dir).map_err(|error| Failure::start(format!("cannot read {}: {error}", dir.display())))?;
    let lock = |data: &PathBuf| {
        lock_offline(&*disk, data).map_err(|error| match error {
            OpenError::Locked(dir) => in_use(&dir),
            error => error.into(),
        })
    };
    entries.iter().filter(|entry| entry.is_dir()).map(lock).collect()
}

fn in_use(dir: &Path) -> Failure {
    let dir = dir.display();
    Failure::start(format!("{dir} is in use by another process: stop that cluster first, or choose another --data"))
}

/// Deletes the cluster in a directory. [`FILE`] stays until the next cluster replaces it: without it, the directory would not be
/// recognized after an interrupted deletion. The lock file, which is held, and files that `corduroy up` did not write also stay.
pub(super) fn delete_cluster(dir: &Path) -> io::Result<()> {
    for path in own_entries(dir)? {
        match path.is_dir() && !path.is_symlink() {
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// The files and directories of a cluster, except [`FILE`] and the lock file of `corduroy up`.
fn own_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths: Vec<PathBuf> = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    Ok(paths.into_iter().filter(|path| is_own(dir, path)).collect())
}

fn is_own(dir: &Path, path: &Path) -> bool {
    let of_node = [data_of, log_of, previous_log_of, config_of, left_of];
    let others = [dir.join(NEW_FILE), key_of(dir), credentials_of(dir)];
    number_of(path).is_some_and(|id| of_node.iter().any(|own| own(dir, id) == path))
        || others.iter().any(|own| own == path)
}
