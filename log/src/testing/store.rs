//! A simulated bucket, with faults.
use super::lock;
use crate::{
    backup::{Store, StoreError},
    world,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Time for a request to reach the store, and for its response.
const LATENCY: Duration = Duration::from_millis(15);

/// A [`Store`] in memory, which belongs to no node. Clones share it.
#[derive(Clone, Default)]
pub struct SimStore(Arc<Mutex<State>>);

/// What is wrong with a [`SimStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// All requests fail.
    Down,
    /// Objects cannot be created.
    Full,
    /// Objects cannot be deleted.
    Undeletable,
    /// Requests take this much longer to arrive.
    Slow(Duration),
    /// Every second request takes effect, but its response is lost.
    LosesResponses,
    /// Creating an object replaces one with the same name.
    IgnoresConditions,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    fault: Option<StoreFault>,
    requests: u64,
    faulty_requests: u64,
}

impl SimStore {
    /// Sets the fault, or ends it.
    pub fn set_fault(&self, fault: Option<StoreFault>) {
        lock(&self.0).fault = fault;
    }

    /// Number of requests so far.
    pub fn requests(&self) -> u64 {
        lock(&self.0).requests
    }

    /// Number of requests that a fault has affected.
    pub fn faulty_requests(&self) -> u64 {
        lock(&self.0).faulty_requests
    }

    /// All objects, by their names.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        lock(&self.0).objects.clone()
    }

    /// Replaces or removes an object.
    pub fn set_object(&self, name: &str, content: Option<Bytes>) {
        let objects = &mut lock(&self.0).objects;
        match content {
            Some(content) => objects.insert(name.into(), content),
            None => objects.remove(name),
        };
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        action: impl FnOnce(&mut State) -> Result<T, StoreError> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, StoreError>> {
        Box::pin(async move {
            let delay = lock(&self.0).delay();
            world::sleep(LATENCY + delay).await;
            let result = lock(&self.0).execute(action);
            world::sleep(LATENCY).await;
            result
        })
    }
}

impl State {
    fn delay(&mut self) -> Duration {
        let Some(StoreFault::Slow(delay)) = self.fault else { return Duration::ZERO };
        self.faulty_requests += 1;
        delay
    }

    /// Whether the store has this fault. If so, the current request counts as affected.
    fn fires(&mut self, fault: StoreFault) -> bool {
        self.faulty_requests += u64::from(self.fault == Some(fault));
        self.fault == Some(fault)
    }

    fn execute<T>(&mut self, action: impl FnOnce(&mut State) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.requests += 1;
        if self.fires(StoreFault::Down) {
            return Err(StoreError::Unavailable("connection refused".into()));
        }

        let result = action(self);
        if self.requests.is_multiple_of(2) && self.fires(StoreFault::LosesResponses) {
            return Err(StoreError::Unavailable("connection reset".into()));
        }
        result
    }
}

impl Store for SimStore {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.request(move |state| {
            if state.objects.contains_key(name) && !state.fires(StoreFault::IgnoresConditions) {
                return Err(StoreError::AlreadyExists);
            }
            if state.fires(StoreFault::Full) {
                return Err(StoreError::Refused("the quota is exceeded".into()));
            }
            state.objects.insert(name.into(), content);
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        self.request(move |state| Ok(state.objects.get(name).cloned()))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<String>, StoreError>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        self.request(move |state| {
            let children = state.objects.keys().filter_map(|name| name.strip_prefix(&prefix)?.split('/').next());
            Ok(BTreeSet::from_iter(children).into_iter().map(String::from).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        self.request(move |state| {
            if state.fires(StoreFault::Undeletable) {
                return Err(StoreError::Refused("access denied".into()));
            }
            state.objects.remove(name);
            Ok(())
        })
    }
}

impl fmt::Display for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sim://bucket")
    }
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimStore").finish_non_exhaustive()
    }
}
