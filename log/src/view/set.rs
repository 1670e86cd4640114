//! The views of a node: starts one task (a *keeper*) for each view, and sends it partitions to follow and reads to serve.
//!
//! Each keeper publishes its progress on a `Board`, so that the status is available even while its store hangs.
use super::{
    View, ViewReader, ViewStatus,
    keeper::{IsDeleted, Keeper, PendingRead, Request},
    source::ViewSource,
    status::Board,
};
use crate::{
    error::LogError,
    id::{Offset, PartitionId},
    wal::Wal,
    world::{self, StoreError, Views},
};
use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of reads that wait for a view at the same time.
const MAX_READS: usize = 1024;
/// Time limit for closing a view at shutdown. If it is exceeded, nothing is lost: the next start verifies the store
/// anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the other tasks of the node need of one view.
struct ViewHandle {
    view: Arc<dyn View>,
    /// Unbounded, because opening a partition must not wait for a store that hangs. The number of requests is limited
    /// by the number of partitions and by [`MAX_READS`].
    requests: mpsc::UnboundedSender<Request>,
    board: Arc<Board>,
    reads: Arc<AtomicUsize>,
}

/// All views of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct ViewSet {
    handles: Arc<Vec<ViewHandle>>,
}

impl fmt::Debug for ViewSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.handles.iter().map(|handle| handle.view.name())).finish()
    }
}

impl ViewSet {
    /// Starts the views in the folder `views` of a data directory, which the caller has locked. `is_new`: the directory
    /// was just created, so it is normal that there are no stores.
    pub(crate) fn start(
        views: Vec<Arc<dyn View>>,
        stores: &Arc<dyn Views>,
        data_dir: &Path,
        cache_bytes: u64,
        wal: &Wal,
        is_new: bool,
    ) -> Self {
        let dir = data_dir.join("views");
        remove_unused_stores(&views, &**stores, &dir);

        let handles = views.into_iter().map(|view| {
            let (requests, queue) = mpsc::unbounded_channel();
            let board = Arc::new(Board::default());
            let keeper =
                Keeper::new(view.clone(), stores.clone(), dir.clone(), cache_bytes, wal.clone(), is_new, board.clone());
            world::spawn_dedicated(&format!("view-{}", view.name()), keeper.run(queue));
            ViewHandle { view, requests, board, reads: Arc::default() }
        });
        ViewSet { handles: Arc::new(handles.collect()) }
    }

    /// Sends a request. The task is gone only after it was closed, and then no request matters.
    fn send_request(handle: &ViewHandle, request: Request) {
        let _ = handle.requests.send(request);
    }

    /// Makes the views that cover a partition follow it.
    pub(crate) fn attach(&self, source: &ViewSource) {
        for handle in self.handles.iter().filter(|handle| is_covered(&*handle.view, source)) {
            Self::send_request(handle, Request::Attach(source.clone()));
        }
    }

    /// Makes the views stop following a partition, because it was closed.
    pub(crate) fn detach(&self, partition: PartitionId) {
        self.handles.iter().for_each(|handle| Self::send_request(handle, Request::Detach(partition)));
    }

    /// Removes the data of deleted partitions from the views, in the background.
    pub(crate) fn forget(&self, is_deleted: impl Fn(PartitionId) -> bool + Send + Sync + 'static) {
        let is_deleted: IsDeleted = Arc::new(is_deleted);
        self.handles.iter().for_each(|handle| Self::send_request(handle, Request::Forget(is_deleted.clone())));
    }

    /// The status of each view.
    pub(crate) fn status(&self) -> Vec<ViewStatus> {
        self.handles.iter().map(|handle| handle.board.status(handle.view.name())).collect()
    }

    /// Closes the views, each within a time limit.
    pub(crate) async fn close(&self) {
        for handle in self.handles.iter() {
            let (done, closed) = oneshot::channel();
            Self::send_request(handle, Request::Close(done));
            if world::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
                tracing::warn!(view = handle.view.name(), "a view did not close in time; the next start verifies it");
            }
        }
    }

    /// Reads a partition's part of a view, once it has everything below `upto`.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if there is no such view. [`LogError::Unavailable`] with the progress of the view: at once
    /// if it is being opened or rebuilt and does not reach `upto` yet, since that may take a while; otherwise after
    /// `timeout`.
    pub(crate) async fn read<T, F>(
        &self,
        view: &str,
        source: &ViewSource,
        upto: Offset,
        timeout: Duration,
        read: F,
    ) -> Result<T, LogError>
    where
        T: Send + 'static,
        F: Fn(&ViewReader<'_>) -> Result<T, StoreError> + Clone + Send + Sync + 'static,
    {
        let handle = self.handles.iter().find(|handle| handle.view.name() == view && is_covered(&*handle.view, source));
        let handle =
            handle.ok_or_else(|| LogError::Invalid(format!("this node keeps no view {view:?} of {}", source.name)))?;

        let _permit = ReadPermit::take(&handle.reads).ok_or_else(|| {
            LogError::Unavailable(format!("{}: {MAX_READS} reads of view {view:?} are waiting already", source.name))
        })?;
        if !handle.board.is_close(source.id, upto) {
            return Err(LogError::Unavailable(Self::progress_text(handle, source, upto)));
        }

        let attempts = async {
            loop {
                let (answer, answered) = oneshot::channel();
                let reading = Box::new(ReadRequest { read: read.clone(), answer });
                Self::send_request(handle, Request::Read { partition: source.id, upto, reading });
                match answered.await {
                    Ok(Ok(found)) => return Ok(found),
                    // The view is being rebuilt but expected to be ready soon, so try again.
                    Ok(Err(_)) if handle.board.is_close(source.id, upto) => {}
                    Ok(Err(_)) => return Err(LogError::Unavailable(Self::progress_text(handle, source, upto))),
                    Err(_) => return Err(LogError::Stopped(format!("{} has stopped", source.name))),
                }
            }
        };

        match world::timeout(timeout, attempts).await {
            Ok(answer) => answer,
            Err(_) => Err(LogError::Unavailable(Self::progress_text(handle, source, upto))),
        }
    }

    /// Why a read of the view has to wait, as text.
    fn progress_text(handle: &ViewHandle, source: &ViewSource, upto: Offset) -> String {
        let status = handle.board.status(handle.view.name());
        let progress = status.partitions.iter().find(|progress| progress.partition == source.name);
        let built = progress.map_or(0, |progress| progress.built);

        let paused = status.paused.then(|| "paused, because the disk is nearly full".to_owned());
        let trouble = paused.or_else(|| progress.and_then(|progress| progress.trouble.clone())).or(status.last);
        let why = trouble.map_or_else(String::new, |why| format!(" ({why})"));

        let name = &source.name;
        let view = status.name;
        let state = status.state;
        format!("{name}: view {view:?} is {state} and has {built} of the {upto} records that this read needs{why}")
    }
}

/// Removes the stores of views that the node no longer has, such as `states.3` after the last service was switched off.
fn remove_unused_stores(views: &[Arc<dyn View>], stores: &dyn Views, dir: &Path) {
    for name in stores.list(dir).unwrap_or_default() {
        let mut parts = name.split('.');
        let is_unused = parts.next().is_some_and(|of| !views.iter().any(|view| view.name() == of));
        if is_unused
            && parts.next().is_some_and(|generation| generation.parse::<u64>().is_ok())
            && let Err(error) = stores.remove(&dir.join(&name))
        {
            tracing::warn!(name, %error, "cannot remove the store of a view that this node no longer has");
        }
    }
}

/// Whether a view covers a partition.
fn is_covered(view: &dyn View, source: &ViewSource) -> bool {
    view.covers(&source.topic) && (!view.indexes_states() || source.state.is_some())
}

/// Counts a read while it waits.
struct ReadPermit(Arc<AtomicUsize>);

impl ReadPermit {
    fn take(reads: &Arc<AtomicUsize>) -> Option<Self> {
        let permit = ReadPermit(reads.clone());
        (reads.fetch_add(1, Ordering::Relaxed) < MAX_READS).then_some(permit)
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A read, and where to send its result.
struct ReadRequest<T, F> {
    read: F,
    answer: oneshot::Sender<Result<T, StoreError>>,
}

impl<T: Send, F> PendingRead for ReadRequest<T, F>
where
    F: Fn(&ViewReader<'_>) -> Result<T, StoreError> + Send,
{
    fn is_abandoned(&self) -> bool {
        self.answer.is_closed()
    }

    fn run(self: Box<Self>, reader: &ViewReader<'_>) -> Result<(), StoreError> {
        // A panic in the reader's code must not end the task. Dropping the sender tells the caller that there is no
        // result.
        let Ok(found) = catch_unwind(AssertUnwindSafe(|| (self.read)(reader))) else { return Ok(()) };
        let failed = found.as_ref().err().cloned();
        let _ = self.answer.send(found);
        failed.map_or(Ok(()), Err)
    }
}
