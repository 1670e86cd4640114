//! The objects of one cluster in a store: their names, their encryption, and the repetition of requests that fail.
//!
//! ```text
//!   CLUSTER/increments/NUMBER       an increment. Only one writer can create each number
//!           chunks/NUMBER-RANDOM    blocks that do not fit into that increment
//!           full/NUMBER-RANDOM      the manifest or a chunk of the full backup that began after that increment
//!           keys/NUMBER-RANDOM      a chunk of either kind with the keys of people. These are deleted earlier
//! ```
use super::{
    BackupError,
    store::{DirectoryStore, Store, StoreError},
};
use crate::{
    decoding::decode_exact,
    id::ClusterId,
    world::{self, Env, Instant, Rng},
};
use bytes::Bytes;
use corduroy_proto::v1::BackupIncrement;
use corduroy_tls::{BackupKey, DecryptError};
use futures::future::BoxFuture;
use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

pub(super) const INCREMENTS: &str = "increments";
pub(super) const CHUNKS: &str = "chunks";
pub(super) const FULL: &str = "full";
pub(super) const KEYS: &str = "keys";
/// An empty object, with which a writer tests the store.
const PROBE: &str = "probe";

/// Requests that a reader or a cleaner has in flight.
pub(super) const CONCURRENT_REQUESTS: usize = 8;
/// How long a request is repeated for a person who waits.
const TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Where backups are kept, and their key. It can have the backups of several clusters.
///
/// A path converts to a directory without a key.
#[derive(Clone, Debug)]
pub struct Repository {
    /// The directory or the bucket.
    pub location: Location,
    /// The key of its objects.
    pub key: BackupKey,
}

/// Where a [`Repository`] is.
#[derive(Clone, Debug)]
pub enum Location {
    /// A directory on the disk of the caller's [`Env`].
    Directory(PathBuf),
    /// Any store.
    Store(Arc<dyn Store>),
}

impl<P: Into<PathBuf>> From<P> for Repository {
    fn from(dir: P) -> Self {
        Repository { location: Location::Directory(dir.into()), key: BackupKey::none() }
    }
}

/// The objects of one cluster. Names are relative to its folder.
#[derive(Clone)]
pub(super) struct Objects {
    store: Arc<dyn Store>,
    key: BackupKey,
    rng: Arc<dyn Rng>,
    pub cluster: ClusterId,
    /// How long a request is repeated.
    pub timeout: Duration,
    /// The last error of a request that is being repeated.
    pub trouble: Arc<Mutex<Option<String>>>,
}

impl Objects {
    pub(super) fn new(repository: &Repository, env: &Env, cluster: ClusterId) -> Self {
        let store = match &repository.location {
            Location::Directory(dir) => Arc::new(DirectoryStore::new(env, dir)),
            Location::Store(store) => store.clone(),
        };
        let key = repository.key.clone();
        Objects { store, key, rng: env.rng.clone(), cluster, timeout: TIMEOUT, trouble: Arc::default() }
    }

    /// The objects of each cluster in a repository. Never none.
    pub(super) async fn of_all_clusters(repository: &Repository, env: &Env) -> Result<Vec<Self>, BackupError> {
        let any = Objects::new(repository, env, ClusterId::default());
        let all = any.of_each_cluster().await?;
        if !all.is_empty() {
            return Ok(all);
        }

        let is_cluster = any.repeat("list", "", || any.store.list("")).await?.iter().any(|name| name == INCREMENTS);
        let advice = if is_cluster { ": it is the folder of one cluster, so name the folder above it" } else { "" };
        Err(BackupError::Refused(format!("{} has no backup{advice}", any.store)))
    }

    /// The objects of each cluster in the same repository.
    pub(super) async fn of_each_cluster(&self) -> Result<Vec<Self>, BackupError> {
        let mut names = self.repeat("list", "", || self.store.list("")).await?;
        names.sort_unstable();

        let clusters =
            names.iter().filter_map(|name| name.parse().ok().filter(|id: &ClusterId| id.to_string() == *name));
        Ok(clusters.map(|cluster| Objects { cluster, ..self.clone() }).collect())
    }

    pub(super) fn key_id(&self) -> String {
        self.key.id()
    }

    /// The URL of the repository.
    pub(super) fn location(&self) -> String {
        self.store.to_string()
    }

    /// The URL of an object, for people.
    pub(super) fn url(&self, name: &str) -> String {
        self.url_of_path(&self.path(name))
    }

    fn url_of_path(&self, path: &str) -> String {
        format!("{}/{path}", self.location().trim_end_matches('/'))
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster)
    }

    /// A name in a folder that no other writer chooses.
    pub(super) fn new_name(&self, folder: &str, number: u64) -> String {
        format!("{folder}/{number:012}-{:016x}", self.rng.next_u64())
    }

    /// Refuses a store in which two writers could replace each other's increments.
    pub(super) async fn check_conditions(&self) -> Result<(), BackupError> {
        let path = self.path(PROBE);
        if self.create_raw(&path, Bytes::new()).await? && self.create_raw(&path, Bytes::new()).await? {
            return Err(BackupError::Refused(format!(
                "{} ignores the condition If-None-Match, and replaces objects that exist. Two nodes could then damage the backup: \
                 update the store, or use another one",
                self.store
            )));
        }
        Ok(())
    }

    /// Encrypts an object, and creates it. [`BackupError::Conflict`] if another writer was first.
    pub(super) async fn create(&self, name: &str, content: Vec<u8>) -> Result<(), BackupError> {
        let path = self.path(name);
        let salt = [self.rng.next_id(), self.rng.next_id()].as_flattened().try_into().expect("two ids have 32 bytes");
        let key = self.key.clone();
        let authenticated = path.clone();
        let object = world::spawn_blocking(move || Bytes::from(key.encrypt(&authenticated, salt, &content))).await;
        let object = object.map_err(|error| BackupError::Source(error.into()))?;

        // The object may be that of an earlier attempt, whose response was lost.
        let is_own = self.create_raw(&path, object.clone()).await? || self.get_raw(&path).await? == Some(object);
        if is_own { Ok(()) } else { Err(BackupError::Conflict(self.location())) }
    }

    /// Returns whether the name was free.
    async fn create_raw(&self, path: &str, object: Bytes) -> Result<bool, BackupError> {
        match self.repeat("write", path, || self.store.create(path, object.clone())).await {
            Err(BackupError::Store { error: StoreError::AlreadyExists, .. }) => Ok(false),
            created => created.map(|()| true),
        }
    }

    async fn get_raw(&self, path: &str) -> Result<Option<Bytes>, BackupError> {
        self.repeat("read", path, || self.store.get(path)).await
    }

    /// Reads an object, verifies it, and decrypts it.
    pub(super) async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let path = self.path(name);
        let object = self.get_raw(&path).await?.ok_or_else(|| BackupError::Missing(self.url(name)))?;

        self.key.decrypt(&path, &object).map(Bytes::from).map_err(|error| match error {
            DecryptError::Changed => BackupError::Damaged { path: self.url(name).into(), reason: error.to_string() },
            error => BackupError::Refused(format!("cannot read {}: {error}", self.url(name))),
        })
    }

    /// As [`Objects::get`], for an object with a message.
    pub(super) async fn read<M: prost::Message + Default>(&self, name: &str) -> Result<M, BackupError> {
        let unknown =
            |error| BackupError::Refused(format!("cannot read {}: {error}. Use a newer build", self.url(name)));
        decode_exact(self.get(name).await?).map_err(unknown)
    }

    pub(super) async fn increment(&self, number: u64) -> Result<BackupIncrement, BackupError> {
        self.read(&increment_name(number)).await
    }

    /// The objects of a folder, in the order of their numbers. Leaves out files that other programs have put there.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<ListedObject>, BackupError> {
        let path = self.path(folder);
        let mut names = self.repeat("list", &path, || self.store.list(&path)).await?;
        names.sort_unstable();

        let listed = |name: String| Some(ListedObject { number: number_of(&name)?, name: format!("{folder}/{name}") });
        Ok(names.into_iter().filter_map(listed).collect())
    }

    /// The numbers of the increments, in ascending order.
    pub(super) async fn increment_numbers(&self) -> Result<Vec<u64>, BackupError> {
        let listed = self.list(INCREMENTS).await?;
        Ok(listed.iter().filter(|object| object.is_increment()).map(|object| object.number).collect())
    }

    pub(super) async fn delete(&self, name: String) -> Result<(), BackupError> {
        let path = self.path(&name);
        self.repeat("delete", &path, || self.store.delete(&path)).await
    }

    /// Sends a request until the store answers it, or the time is over.
    async fn repeat<'a, T>(
        &self,
        action: &'static str,
        path: &str,
        request: impl Fn() -> BoxFuture<'a, Result<T, StoreError>>,
    ) -> Result<T, BackupError> {
        let began = Instant::now();
        let failure = |error| BackupError::Store { action, url: self.url_of_path(path), error };
        let set_trouble = |trouble| *self.trouble.lock().expect("no panic while it is locked") = trouble;

        let mut pause = FIRST_PAUSE;
        loop {
            match request().await {
                Err(error @ StoreError::Unavailable(_)) if began.elapsed() < self.timeout => {
                    set_trouble(Some(failure(error).to_string()));
                }
                result => {
                    set_trouble(None);
                    return result.map_err(failure);
                }
            }
            world::sleep(pause).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }
}

/// An object in a listing.
pub(super) struct ListedObject {
    /// With its folder.
    pub name: String,
    /// The number with which its name begins.
    pub number: u64,
}

impl ListedObject {
    /// Whether this is an increment, and not the temporary file of one.
    pub(super) fn is_increment(&self) -> bool {
        self.name == increment_name(self.number)
    }
}

pub(super) fn increment_name(number: u64) -> String {
    format!("{INCREMENTS}/{number:012}")
}

fn number_of(name: &str) -> Option<u64> {
    name.split(['-', '.']).next().filter(|digits| digits.len() == 12)?.parse().ok()
}
