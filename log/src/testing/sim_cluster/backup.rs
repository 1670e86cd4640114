//! Backups and restores of a simulated cluster.
use super::{Inner, SimCluster};
use crate::{
    backup::{self, BackupError, BackupSource, BackupSummary, RestoreRequest, RestoreSource, RestoreSummary},
    config::{Config, JoinedNode},
    id::{ClusterId, NodeId},
    log::Log,
    world::{self, TaskError},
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
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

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
        let env = self.sim().restart(machine);
        let source = AnyNode { cluster: self.clone(), turn: AtomicUsize::new(0) };
        let copying = async move {
            backup::back_up(
                &source,
                &env,
                Path::new(Self::BACKUP_DIR),
                &backup::BackupOptions { without, last_digest: None },
                &mut |_| {},
            )
            .await
        };
        self.sim().spawn_on(machine, copying).await.unwrap_or_else(|error| Err(ended(error)))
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
        let real = crate::Env::real().disk;
        let disk = self.sim().restart(machine).disk;
        let target = Path::new(Self::BACKUP_DIR);
        disk.create_dir_all(target)?;
        for name in real.list(dir)?.into_iter().filter(|name| name != "lost+found") {
            let file = real.open_read(&dir.join(&name))?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_exact_at(0, &mut bytes)?;
            disk.create_new(&target.join(name))?.write_all_at(0, &[&bytes])?;
        }
        Ok(())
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
            digest: None,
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

fn ended(error: TaskError) -> BackupError {
    match error {
        TaskError::Cancelled => BackupError::Source("the machine has died".into()),
        TaskError::Panicked(message) => panic!("{message}"),
    }
}
