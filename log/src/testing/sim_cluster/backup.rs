//! Backups and restores of a simulated cluster.
use super::{Inner, SimCluster};
use crate::{
    backup::{
        self, BackupError, BackupOptions, BackupSource, BackupStatus, BackupSummary, ContinuousBackup, Repository,
        RestoreRequest, RestoreSource, RestoreSummary,
    },
    config::{Config, JoinedNode},
    id::{ClusterId, NodeId},
    log::Log,
    testing::lock,
    world::{self, Disk, TaskError},
};
use corduroy_proto::v1::{ReadReplicaRequest, ReadReplicaResponse, read_replica_response::Part};
use futures::future::BoxFuture;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

const RESTORED_DIR: &str = "/restored";
/// Time for a request to reach its node. So the cluster changes while it is copied.
const LATENCY: Duration = Duration::from_millis(20);
/// Time limit for the answer of a node, which may be suspended.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon a node that has started runs the continuous backup.
const START_INTERVAL: Duration = Duration::from_millis(200);

/// Sends each request to another one of the running nodes.
struct AnyNode {
    cluster: SimCluster,
    turn: AtomicUsize,
}

impl BackupSource for AnyNode {
    fn read(&self, request: ReadReplicaRequest) -> BoxFuture<'_, Result<ReadReplicaResponse, BackupError>> {
        Box::pin(async move {
            world::sleep(LATENCY).await;
            let running = self.cluster.running();
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            let node = running.get(turn % running.len().max(1)).copied().unwrap_or_default();
            let answer = self.cluster.on(node, async move |log: Log| log.read_replica(request).await);
            Ok(match world::timeout(ANSWER_TIMEOUT, answer).await {
                Ok(Ok(response)) => response,
                Ok(Err(TaskError::Panicked(message))) => panic!("{message}"),
                _ => ReadReplicaResponse { node, part: Some(Part::Retry(format!("node {node} does not answer"))) },
            })
        })
    }
}

/// The result of [`SimCluster::restore`].
#[derive(Clone, Debug)]
pub struct RestoredCluster {
    /// The new cluster. Its only node does not run yet.
    pub cluster: SimCluster,
    /// What the restore reports.
    pub summary: RestoreSummary,
}

/// The continuous backup of a simulated cluster. Once it is dropped, nodes that start do not run it.
#[derive(Debug)]
pub struct SimBackup {
    cluster: SimCluster,
    running: Arc<Mutex<BTreeMap<NodeId, NodeBackup>>>,
}

#[derive(Debug)]
struct NodeBackup {
    /// The boot epoch of the process that runs it.
    boot: u64,
    backup: Arc<ContinuousBackup>,
}

impl SimBackup {
    /// The node that copies, and its status. `None`: no running node does.
    pub fn copier(&self) -> Option<(NodeId, BackupStatus)> {
        let status = |(node, known): (&NodeId, &NodeBackup)| {
            let log = self.cluster.log(*node).filter(|log| log.boot_epoch() == known.boot)?;
            Some((*node, known.backup.status(&log))).filter(|(_, status)| status.is_copying)
        };
        lock(&self.running).iter().filter_map(status).max_by_key(|(_, status)| status.as_of)
    }
}

impl SimCluster {
    /// The directory in which [`SimCluster::back_up`] keeps its backup.
    pub const BACKUP_DIR: &str = "/backup";
    /// The data directory on each machine, unless the cluster was restored.
    pub const DATA_DIR: &str = super::DIR;

    /// Backs the cluster up on a machine that has no node, into [`SimCluster::BACKUP_DIR`].
    ///
    /// # Errors
    /// Those of [`back_up`](backup::back_up); [`BackupError::Source`] if the machine dies.
    pub async fn back_up(&self, machine: NodeId) -> Result<BackupSummary, BackupError> {
        self.back_up_without(machine, Vec::new()).await
    }

    /// As [`SimCluster::back_up`], without these topics or partitions.
    pub async fn back_up_without(&self, machine: NodeId, without: Vec<String>) -> Result<BackupSummary, BackupError> {
        self.back_up_to(machine, Self::BACKUP_DIR.into(), BackupOptions { without, ..BackupOptions::default() }).await
    }

    /// As [`SimCluster::back_up`], into any repository.
    pub async fn back_up_to(
        &self,
        machine: NodeId,
        repository: Repository,
        options: BackupOptions,
    ) -> Result<BackupSummary, BackupError> {
        let env = self.sim().restart(machine);
        let source = AnyNode { cluster: self.clone(), turn: AtomicUsize::new(0) };
        let copying = async move { backup::back_up(&source, &env, &repository, &options).await };
        self.sim().spawn_on(machine, copying).await.unwrap_or_else(|error| Err(ended(error)))
    }

    /// Runs a [`ContinuousBackup`] on each node from now on, also after restarts and on nodes that join.
    pub fn back_up_continuously(&self, repository: Repository, every: Duration, keep: Duration) -> SimBackup {
        let handle = SimBackup { cluster: self.clone(), running: Arc::default() };
        let running = Arc::downgrade(&handle.running);
        let cluster = self.clone();

        world::spawn(async move {
            while let Some(running) = running.upgrade() {
                for node in cluster.running() {
                    let Some(boot) = cluster.log(node).map(|log| log.boot_epoch()) else { continue };
                    if lock(&running).get(&node).is_none_or(|known| known.boot != boot) {
                        let backup = Arc::new(ContinuousBackup::new(repository.clone(), every, keep));
                        lock(&running).insert(node, NodeBackup { boot, backup: backup.clone() });
                        drop(cluster.on(node, async move |log: Log| backup.run(&log).await));
                    }
                }
                drop(running);
                world::sleep(START_INTERVAL).await;
            }
        });
        handle
    }

    /// Ends the hold of a restored cluster, through any running node.
    ///
    /// # Panics
    /// The cluster is not held, or has no majority.
    pub async fn resume_cluster(&self) {
        let node = self.running().first().copied().expect("a node runs");
        let resumed = self.on(node, async |log: Log| log.resume_cluster().await).await;
        assert!(matches!(resumed, Ok(Ok(true))), "cannot resume the cluster: {resumed:?}");
    }

    /// Copies a backup from a real directory to [`SimCluster::BACKUP_DIR`] of a machine.
    ///
    /// # Errors
    /// A file cannot be read, or does not fit on the simulated disk.
    pub fn import_backup(&self, machine: NodeId, dir: &Path) -> io::Result<()> {
        copy_directory(&*crate::Env::real().disk, dir, &*self.sim().restart(machine).disk, Path::new(Self::BACKUP_DIR))
    }

    /// Copies [`SimCluster::BACKUP_DIR`] of a machine to a real directory.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn export_backup(&self, machine: NodeId, dir: &Path) -> io::Result<()> {
        copy_directory(&*self.sim().env(machine).disk, Path::new(Self::BACKUP_DIR), &*crate::Env::real().disk, dir)
    }

    /// Restores a new cluster from files of a machine, and kills the node there if it has one. The only node of the new
    /// cluster is on that machine, and does not run yet. It has the settings of this cluster.
    ///
    /// # Errors
    /// Those of [`restore`](backup::restore); [`BackupError::Source`] if the machine dies.
    pub async fn restore(
        &self,
        machine: NodeId,
        source: RestoreSource,
        without: &[&str],
    ) -> Result<RestoredCluster, BackupError> {
        let without = without.iter().map(|topic| (*topic).to_owned()).collect();
        self.restore_with(machine, source, |request| request.without = without).await
    }

    /// As [`SimCluster::restore`], with any change of the request.
    pub async fn restore_with(
        &self,
        machine: NodeId,
        source: RestoreSource,
        adjust: impl FnOnce(&mut RestoreRequest),
    ) -> Result<RestoredCluster, BackupError> {
        self.forget(machine);
        let env = self.sim().restart(machine);
        let unknown = JoinedNode { id: 0, incarnation: [0; 16], nodes: Vec::new() };
        let Config { limits, .. } = self.joined_config(machine, unknown);
        let cluster = ClusterId(self.inner.id.0.map(|byte| byte.wrapping_add(1)));
        let mut request = RestoreRequest {
            source,
            dir: RESTORED_DIR.into(),
            cluster,
            without: Vec::new(),
            truncate_damaged: false,
            limits,
        };
        adjust(&mut request);
        let restoring = async move { backup::restore(&request, &env, &mut |_| {}).await };
        let summary = self.sim().spawn_on(machine, restoring).await.unwrap_or_else(|error| Err(ended(error)))?;
        let inner = Inner {
            sim: self.sim().clone(),
            id: cluster,
            dir: RESTORED_DIR,
            addresses: Vec::new(),
            adjust: self.inner.adjust.clone(),
            logs: Mutex::default(),
            joined: Mutex::new(BTreeMap::from([(machine, summary.node.clone())])),
        };
        Ok(RestoredCluster { cluster: SimCluster { inner: Arc::new(inner) }, summary })
    }
}

fn copy_directory(source: &dyn Disk, from: &Path, target: &dyn Disk, to: &Path) -> io::Result<()> {
    target.create_dir_all(to)?;
    for name in source.list(from)?.into_iter().filter(|name| name != "lost+found") {
        let path = from.join(&name);
        if source.list(&path).is_ok() {
            copy_directory(source, &path, target, &to.join(name))?;
            continue;
        }

        let file = source.open_read(&path)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(0, &mut bytes)?;
        target.create_new(&to.join(name))?.write_all_at(0, &[&bytes])?;
    }
    Ok(())
}

fn ended(error: TaskError) -> BackupError {
    match error {
        TaskError::Cancelled => BackupError::Source("the machine has died".into()),
        TaskError::Panicked(message) => panic!("{message}"),
    }
}
