//! `backup.toml`, which names the files of a backup and says how far each is valid.
use super::{BackupError, damaged, failed, file::LogFile};
use crate::{id::ClusterId, world::Disk};
use corduroy_proto::Timestamp;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use std::{collections::BTreeMap, io, path::Path};

pub(super) const FILE: &str = "backup.toml";
/// The next manifest. It also marks a directory whose first backup is not complete.
pub(super) const SIDE_FILE: &str = "backup.toml.new";
const VERSION: u32 = 4;
/// A longer file is damaged.
const MAX_LEN: u64 = 64 << 20;

/// The description of a complete backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub cluster: ClusterId,
    /// The incarnation (the random id of the data directory) of one node, in hexadecimal. A cluster that starts again with the
    /// same id has no such node.
    pub incarnation: String,
    pub as_of: Timestamp,
    pub logs: Vec<LogFile>,
}

/// A manifest as it is written.
#[derive(Serialize, Deserialize)]
struct ManifestToml {
    version: u32,
    cluster: String,
    incarnation: String,
    as_of: String,
    logs: Vec<LogFile>,
}

/// The part that every version has.
#[derive(Deserialize)]
struct VersionToml {
    version: u32,
}

impl Manifest {
    /// Reads the manifest of a directory. `None`: it has no complete backup.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, BackupError> {
        let path = dir.join(FILE);
        if !disk.exists(&path).map_err(failed("cannot look for", &path))? {
            return Ok(None);
        }

        let bytes = read_own(disk, dir, FILE)?;
        let text = String::from_utf8(bytes).map_err(damaged(&path))?;
        let VersionToml { version } = toml::from_str(&text).map_err(damaged(&path))?;
        if version != VERSION {
            let path = path.display();
            return Err(BackupError::Refused(format!(
                "{path} has version {version}, which this build does not know: use the build that wrote it"
            )));
        }

        let ManifestToml { cluster, incarnation, as_of, logs, .. } = toml::from_str(&text).map_err(damaged(&path))?;
        let as_of: jiff::Timestamp = as_of.parse().map_err(damaged(&path))?;
        let as_of = Timestamp(as_of.as_microsecond().try_into().map_err(damaged(&path))?);
        Ok(Some(Manifest { cluster: cluster.parse().map_err(damaged(&path))?, incarnation, as_of, logs }))
    }

    /// BLAKE3 of the manifest, and so of all files, in hexadecimal.
    pub(super) fn digest(&self) -> String {
        let Manifest { cluster, incarnation, as_of, logs } = self;
        let mut hasher = blake3::Hasher::new();
        let mut add = |texts: &[&str], numbers: &[u64]| {
            texts.iter().for_each(|text| _ = hasher.update(blake3::hash(text.as_bytes()).as_bytes()));
            numbers.iter().for_each(|number| _ = hasher.update(&number.to_le_bytes()));
        };

        add(&[&cluster.to_string(), incarnation], &[as_of.0]);
        for LogFile {
            name,
            topic_id,
            partition,
            serial,
            bytes,
            first,
            next,
            log_hash,
            digest,
            cursors_end,
            is_skipped,
        } in logs
        {
            add(&[name, log_hash, digest], &[(*topic_id).into(), (*partition).into(), *serial]);
            add(&[], &[*bytes, *first, *next, *cursors_end, (*is_skipped).into()]);
        }

        hasher.finalize().to_string()
    }

    /// Refuses a manifest with another digest. The error omits the actual digest, or people would copy it from there.
    pub(super) fn check_digest(&self, dir: &Path, expected: &str) -> Result<(), BackupError> {
        let why = "does not have this digest: it was changed, or the digest is that of another run";
        let is_equal = self.digest().eq_ignore_ascii_case(expected);
        if is_equal { Ok(()) } else { Err(BackupError::Refused(format!("the backup in {} {why}", dir.display()))) }
    }

    /// Replaces the manifest of a directory. Durable when it returns.
    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
        let as_of = jiff::Timestamp::from_microsecond(self.as_of.0 as i64).unwrap_or_default().to_string();
        let toml = ManifestToml {
            version: VERSION,
            cluster: self.cluster.to_string(),
            incarnation: self.incarnation.clone(),
            as_of,
            logs: self.logs.clone(),
        };
        replace_file(disk, dir, &toml).map_err(failed("cannot write", &dir.join(FILE)))
    }
}

/// Reads [`FILE`] or [`SIDE_FILE`]. Refuses a file with that name that another program has written.
pub(super) fn read_own(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Vec<u8>, BackupError> {
    let path = dir.join(name);
    let bytes = read_file(disk, &path).map_err(failed("cannot read", &path))?;
    if is_foreign(&bytes) {
        let dir = dir.display();
        return Err(BackupError::Refused(format!(
            "{dir} is no backup: its {name} belongs to another program. Name another directory"
        )));
    }
    Ok(bytes)
}

/// Whether these bytes are TOML with other keys than a manifest. One that is damaged, cut short or of a later version is not foreign.
fn is_foreign(bytes: &[u8]) -> bool {
    let Ok(keys) = toml::from_str::<BTreeMap<String, IgnoredAny>>(&String::from_utf8_lossy(bytes)) else {
        return false;
    };
    let has_typical_key = ["incarnation", "as_of"].iter().any(|key| keys.contains_key(*key));
    !has_typical_key && keys.keys().any(|key| key != "version" && key != "cluster")
}

/// Reads a file, but at most [`MAX_LEN`] bytes.
fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open_read(path)?;
    let mut bytes = vec![0; file.len()?.min(MAX_LEN) as usize];
    file.read_exact_at(0, &mut bytes).map(|()| bytes)
}

/// Writes a manifest under the side name, and renames it.
fn replace_file(disk: &dyn Disk, dir: &Path, manifest: &ManifestToml) -> io::Result<()> {
    let text = toml::to_string(manifest).map_err(io::Error::other)?;
    let side = dir.join(SIDE_FILE);
    if disk.exists(&side)? {
        disk.remove_file(&side)?;
    }

    let file = disk.create_new(&side)?;
    file.write_all_at(0, &[text.as_bytes()])?;
    file.sync_all()?;

    // The names of new files must be durable before the manifest that needs them.
    disk.sync_dir(dir)?;
    disk.rename(&side, &dir.join(FILE))?;
    disk.sync_dir(dir)
}
