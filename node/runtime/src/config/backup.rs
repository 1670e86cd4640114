//! The settings of the continuous backup.
use super::SettingsReader;
use corduroy_log::backup::{BackupKey, DEFAULT_KEEP, Store};
use std::{path::PathBuf, sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
/// Ten years of 365.25 days.
const MAX_KEEP: Duration = Duration::from_secs(315_576_000);

/// The continuous backup of a cluster. Must be equal on all nodes.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// The URL of a bucket, or the path of a directory.
    pub to: String,
    /// The store for that URL. `None` for a directory. [`Builder::buckets`](crate::Builder::buckets) opens it if it is missing.
    pub bucket: Option<Arc<dyn Store>>,
    /// The key that encrypts the backup.
    pub key: BackupKey,
    /// Time between two restore points.
    pub every: Duration,
    /// How long restore points are kept.
    pub keep: Duration,
}

/// Whether the place of a backup is a URL, and not the path of a directory.
pub fn is_bucket(to: &str) -> bool {
    to.contains("://")
}

pub(super) fn read(reader: &mut SettingsReader) -> Option<BackupConfig> {
    let to = reader.get::<String>("backup.to").filter(|to| !to.is_empty());
    let key_file = reader.get::<PathBuf>("backup.key");
    let every = reader.time("backup.every", 10 * SECOND, SECOND..=300 * SECOND);
    let keep = reader.time("backup.keep", DEFAULT_KEEP, 10 * every..=MAX_KEEP);

    // `status` warns if a node lacks these settings, because the backup stops while that node leads the cluster map.
    reader.remember("backup.to", format!("{:?}", to.as_deref().unwrap_or_default()));
    reader.remember("backup.key", "none");

    let Some(to) = to else {
        // The variable of the key is also that of the flag `--backup-key`, so a shell may have it for other commands.
        let has_key = key_file.is_some() && reader.file_of("backup.key").is_some();
        let is_set = |key: &&str| reader.is_set(key) && (has_key || *key != "backup.key");
        if let Some(key) = ["backup.key", "backup.every", "backup.keep"].into_iter().find(is_set) {
            reader.refuse(key, "...", "has no effect without backup.to: set that, too, or omit this setting");
        }
        return None;
    };

    let Some(path) = key_file else {
        let problem = "needs backup.key, too: make a key file with `corduroy backup-key new backup.key`";
        reader.refuse("backup.to", format!("{to:?}"), problem);
        return None;
    };
    let key = BackupKey::load(&path)
        .map_err(|error| reader.refuse("backup.key", format!("{path:?}"), error.to_string()))
        .ok()?;

    reader.remember("backup.key", key.id());
    Some(BackupConfig { to, bucket: None, key, every, keep })
}
