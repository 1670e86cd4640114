//! Starts the continuous backup of a node.
use crate::config::{BackupConfig, ConfigError, NodeConfig, hide_in_urls, is_bucket};
use corduroy_log::{
    Log,
    backup::{ContinuousBackup, DirectoryStore, Location, Repository, Store},
};
use std::{
    os::unix::fs::MetadataExt as _,
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{task::spawn_blocking, time::timeout};

/// Opens the bucket of a URL, or says why it cannot.
pub(super) type OpenBucket = fn(&str) -> Result<Arc<dyn Store>, String>;

/// Checks the setting `backup.to`, and opens its bucket. A store that is down does not keep a node from starting.
pub(super) fn prepare(config: &mut NodeConfig, open: Option<OpenBucket>) -> Result<(), ConfigError> {
    let Some(BackupConfig { to, bucket: bucket @ None, .. }) = &mut config.backup else { return Ok(()) };
    let shown = hide_in_urls(&format!("{to:?}"));
    let refuse = |why: String| ConfigError::Backup(format!("backup.to = {shown}: {}", hide_in_urls(&why)));

    if is_bucket(to) {
        let open = open.ok_or_else(|| refuse("this program cannot use buckets: name a directory".into()))?;
        *bucket = Some(open(to).map_err(refuse)?);
    } else if let (Ok(backup), Ok(data)) = (path::absolute(&*to), path::absolute(&config.log.dir))
        && backup.starts_with(data)
    {
        return Err(refuse(
            "is in the data directory, and would be lost with it: name a directory on other storage".into(),
        ));
    }
    Ok(())
}

pub(super) async fn create(config: &BackupConfig, log: &Log, data: &Path) -> ContinuousBackup {
    let store = match &config.bucket {
        Some(bucket) => bucket.clone(),
        None => {
            // A backup on the disk of the node must stop before appends do.
            let space = log.disk_space();
            let is_shared = is_on_one_disk(config.to.clone().into(), data.into()).await;
            let store = DirectoryStore::new(log.env(), &config.to);
            Arc::new(store.leaving_free(if is_shared { space.resume + space.low } else { 0 }))
        }
    };

    let repository = Repository { location: Location::Store(store), key: config.key.clone() };
    ContinuousBackup::new(repository, config.every, config.keep)
}

/// A network file system that hangs must not keep the node from starting.
async fn is_on_one_disk(backup: PathBuf, data: PathBuf) -> bool {
    let compared = spawn_blocking(move || device_of(&backup) == device_of(&data));
    matches!(timeout(Duration::from_secs(5), compared).await, Ok(Ok(true)))
}

/// The file system of a path that may not exist yet.
fn device_of(path: &Path) -> Option<u64> {
    path::absolute(path).ok()?.ancestors().find_map(|ancestor| ancestor.metadata().ok()).map(|found| found.dev())
}
