//! Runs benchmarks in temporary clusters, and stops them at Ctrl-C.
use super::{DataArgs, cluster::Cluster};
use corduroy::cli::{Failure, Signals, exit};
use std::ops::AsyncFnOnce;

/// Creates clusters, one after the other, and stops them.
///
/// **Invariant**: when a benchmark ends, also with an error, its nodes are stopped and its directory is removed.
pub(super) struct ClusterRunner {
    data_args: DataArgs,
    signals: Signals,
}

impl ClusterRunner {
    pub(super) fn prepare(data_args: &DataArgs) -> Result<Self, Failure> {
        let failed = |error| Failure::start(format!("cannot create directory {}: {error}", data_args.data.display()));
        std::fs::create_dir_all(&data_args.data).map_err(failed)?;
        Ok(ClusterRunner { data_args: data_args.clone(), signals: Signals::listen()? })
    }

    /// Runs `work` with a new cluster whose nodes are not started yet. Stops the cluster afterwards, or at Ctrl-C.
    pub(super) async fn with_cluster<T>(
        &mut self,
        nodes: u64,
        work: impl AsyncFnOnce(&mut Cluster) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.with_services(nodes, &["none"], work).await
    }

    /// As [`ClusterRunner::with_cluster`], with nodes that run these services.
    pub(super) async fn with_services<T>(
        &mut self,
        nodes: u64,
        services: &[&str],
        work: impl AsyncFnOnce(&mut Cluster) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut cluster = Cluster::prepare(&self.data_args, nodes, services)?;
        let outcome = tokio::select! {
            outcome = work(&mut cluster) => outcome,
            () = self.signals.next() => Err(Failure::new(exit::INTERRUPTED, "interrupted; the nodes are stopped")),
        };
        cluster.stop().await;
        outcome
    }
}
