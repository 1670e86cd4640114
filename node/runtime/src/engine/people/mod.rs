//! Personal data that can be erased. Each person has a key, and the log stores their data only encrypted, as a [`Sealed`] value. To
//! forget a person is to destroy that key. No log entry is rewritten, so replicas, replays and state hashes are not affected.
//!
//! ```text
//!   handler ── seal ──▶ Sealed<T> in commands, events, states, timers, effects ── open ──▶ handler, effect, projection
//!               └──────────── key of the person, in the service `_people` ─────────┘
//! ```
//!
//! Rules cannot open a value: [`People`] is async, and they have no access to it. `docs/use/personal-data.md` is the guide.
//!
//! **Invariant**: no key is cached. Each use reads it linearizably, so no `open` that begins after `forget` has returned succeeds.
//! **Invariant**: no error quotes a plaintext, because errors end in dead letters and log lines.
pub(crate) mod cipher;
pub(crate) mod key_store;

pub use corduroy_contract::Sealed;

use self::{
    cipher::Key,
    key_store::{KeyCommand, KeyStore, Person, PersonState},
};
use crate::{
    engine::{
        calls::{CommandError, CommandOptions, Services},
        registry::Registry,
    },
    service::{CodecError, Job, Storable, decode_answer, partition_of},
};
use corduroy_contract::check_person;
use corduroy_log::{Consistency, LogError, PEOPLE_TOPIC};
use corduroy_proto::runtime::query_call;
use futures::future::{BoxFuture, try_join_all};
use std::{
    any::type_name,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// The retention of `_people` by default, and at most: the key of a forgotten person is deleted after this time.
pub(crate) const KEY_RETENTION: Duration = Duration::from_hours(1);
/// Keys that [`People::open_all`] reads at the same time.
const CONCURRENT_READS: usize = 64;

/// Called before a request seals a value.
pub(crate) type BeforeSeal = Arc<dyn Fn() -> Result<(), PeopleError> + Send + Sync>;

/// Seals and opens personal data, and forgets people. Clones are cheap.
///
/// An HTTP handler takes it as an argument, and a gRPC handler calls [`Caller::people`](crate::http::Caller::people). Effects have
/// [`Job::people`], projections [`Batch::people`](crate::projection::Batch::people), and tasks [`Services::people`]. Some nodes of the
/// cluster must store the keys: see [`Builder::people`](crate::Builder::people).
///
/// It checks no rights. The rule of the route decides who gets the data.
///
/// ```
/// # use corduroy_runtime::{http::{Caller, Json, Path, Problem}, people::{People, Sealed}, service::contract};
/// # struct Addresses;
/// # contract!(Addresses { name: "addresses", command: Sealed<String>, event: Sealed<String>, state: Option<Sealed<String>> });
/// async fn set(addresses: Caller<Addresses>, people: People, Path(id): Path<String>, Json(address): Json<String>) -> Result<(), Problem> {
///     let address = people.seal(&id, &address).await?;
///     addresses.send(&id, &address).await.map(drop)
/// }
/// ```
#[derive(Clone)]
pub struct People {
    services: Services,
    before_seal: Option<BeforeSeal>,
}

impl fmt::Debug for People {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("People").finish_non_exhaustive()
    }
}

/// Why a value cannot be sealed or opened, or a person cannot be forgotten. In a handler, `?` converts it to a problem.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PeopleError {
    /// The id of the person is invalid.
    #[error(transparent)]
    InvalidId(CodecError),
    /// The person with this id was forgotten, so nothing can be sealed for them any more.
    #[error("person {0:?} was forgotten: use a new id for new data")]
    Forgotten(String),
    /// The cluster has never had a key for the person with this id, so another cluster has sealed the value.
    #[error("person {0:?} has no key: the value was not sealed in this cluster")]
    NoKey(String),
    /// The program has a defect, or the value was changed. Trying again does not help.
    #[error("{0}")]
    Invalid(String),
    /// The key cannot be read now. Retry later.
    #[error("cannot read the key of a person: {0}")]
    Unavailable(String),
    /// The key could not be created or destroyed, or the outcome is unknown. A retry is safe.
    #[error("cannot change the key of a person: {0}")]
    Command(CommandError),
}

impl People {
    /// The same handle for a request, which must know when it seals a value.
    pub(crate) fn with_before_seal(self, before_seal: BeforeSeal) -> Self {
        People { before_seal: Some(before_seal), ..self }
    }

    /// Encrypts a value for a person, and creates their key if they have none. Equal values of one person give equal results.
    ///
    /// `person` is stored in plain text, so use an opaque id, of up to 200 bytes. A handler must seal before it sends its first command.
    ///
    /// # Errors
    /// [`PeopleError::Forgotten`], and the errors for an invalid id or value, or an unavailable key.
    pub async fn seal<T: Storable>(&self, person: &str, value: &T) -> Result<Sealed<T>, PeopleError> {
        self.before_seal.as_ref().map_or(Ok(()), |before_seal| before_seal())?;
        let plaintext = encode(value)?;

        let key = self.key_or_new(person).await?;
        Sealed::from_parts(person, &key.encrypt(person, plaintext)).map_err(PeopleError::InvalidId)
    }

    /// Decrypts a value. `None` means that its person was forgotten, and nothing else.
    ///
    /// # Errors
    /// [`PeopleError::Unavailable`] without a majority. [`PeopleError::NoKey`], or [`PeopleError::Invalid`] if the value was changed or is
    /// no `T`.
    pub async fn open<T: Storable>(&self, sealed: &Sealed<T>) -> Result<Option<T>, PeopleError> {
        decrypt(sealed, &self.find(sealed.person()).await?)
    }

    /// As [`People::open`] for a list, with one result for each value, in their order. It reads each key once, and many at a time.
    ///
    /// # Errors
    /// As [`People::open`], if any value cannot be opened.
    pub async fn open_all<T: Storable>(&self, values: &[Sealed<T>]) -> Result<Vec<Option<T>>, PeopleError> {
        let ids = Vec::from_iter(BTreeSet::from_iter(values.iter().map(Sealed::person)));

        let mut people = BTreeMap::new();
        for ids in ids.chunks(CONCURRENT_READS) {
            let reads = Vec::from_iter(ids.iter().map(|id| self.find(id)));
            let found = try_join_all(reads).await?;
            people.extend(ids.iter().copied().zip(found));
        }

        values.iter().map(|sealed| decrypt(sealed, &people[sealed.person()])).collect()
    }

    /// Destroys the key of a person. From then on, `open` returns `None` for their values, and `seal` refuses their id, also if they had
    /// no key. **This cannot be undone.** The key leaves the disks later: the command `people show` says where it still is.
    ///
    /// # Errors
    /// [`PeopleError::InvalidId`], [`PeopleError::Command`].
    pub async fn forget(&self, person: &str) -> Result<(), PeopleError> {
        self.send(person, KeyCommand::Forget).await
    }

    async fn key_or_new(&self, person: &str) -> Result<Key, PeopleError> {
        let mut found = self.find(person).await?;
        if matches!(found, Person::Unknown) {
            self.send(person, KeyCommand::Create).await?;
            found = self.find(person).await?;
        }

        match found {
            Person::Active(key) => Ok(key),
            Person::Forgotten(_) => Err(PeopleError::Forgotten(person.to_owned())),
            Person::Unknown => Err(PeopleError::Unavailable("the new key is missing".into())),
        }
    }

    /// Reads the state of a person. Boxed, so that the futures of handlers stay small.
    pub(crate) fn find<'a>(&'a self, person: &'a str) -> BoxFuture<'a, Result<Person, PeopleError>> {
        Box::pin(async move {
            let partition = self.partition_of(person)?;
            let what = query_call::What::Get(person.to_owned());
            let answer = self.services.query_unchecked(PEOPLE_TOPIC, partition, what, Consistency::Linearizable).await;

            let answer = answer.map_err(unavailable)?.value;
            let Some(found) = answer.aggregates.first() else { return Ok(Person::Unknown) };
            let state: PersonState = decode_answer(&found.state).map_err(unavailable)?;
            state
                .to_person(partition)
                .ok_or_else(|| PeopleError::Unavailable("this build does not know its format".into()))
        })
    }

    fn send<'a>(&'a self, person: &'a str, command: KeyCommand) -> BoxFuture<'a, Result<(), PeopleError>> {
        Box::pin(async move {
            let partition = self.partition_of(person)?;
            let timeout = self.services.default_timeout();
            let options = CommandOptions { timeout, ..CommandOptions::new(self.services.new_id()) };

            let answer = self.services.command_to::<KeyStore>(partition, person, &command, &options).await;
            answer.map(drop).map_err(PeopleError::Command)
        })
    }

    fn partition_of(&self, person: &str) -> Result<u32, PeopleError> {
        check_person(person).map_err(PeopleError::InvalidId)?;
        self.services.log().map_err(unavailable)?;

        let partitions = self.services.partitions(PEOPLE_TOPIC).ok_or_else(|| {
            let missing = format!(
                "the service {PEOPLE_TOPIC} has not started: a program must call `people()`, and the setting `services` of its nodes \
                 must be empty or name {PEOPLE_TOPIC}"
            );
            PeopleError::Unavailable(self.services.registry.describe_shortage(PEOPLE_TOPIC).unwrap_or(missing))
        })?;
        Ok(partition_of(person, partitions))
    }
}

fn unavailable(error: LogError) -> PeopleError {
    PeopleError::Unavailable(error.to_string())
}

/// Encodes a value that is to be sealed. The error of the codec is dropped, because it may quote the value.
pub(crate) fn encode<T: Storable>(value: &T) -> Result<Vec<u8>, PeopleError> {
    let unstorable = |_| PeopleError::Invalid(format!("cannot seal a {}: it cannot be stored", type_name::<T>()));
    value.to_stored_checked().map_err(unstorable)
}

pub(crate) fn decrypt<T: Storable>(sealed: &Sealed<T>, person: &Person) -> Result<Option<T>, PeopleError> {
    let id = sealed.person();
    let key = match person {
        Person::Active(key) => key,
        Person::Forgotten(_) => return Ok(None),
        Person::Unknown => return Err(PeopleError::NoKey(id.to_owned())),
    };

    let invalid = |why: &str| PeopleError::Invalid(format!("cannot open a value of person {id:?}: {why}"));
    let plaintext = key.decrypt(id, sealed.ciphertext());
    let plaintext = plaintext.ok_or_else(|| invalid("it was changed, or sealed in another cluster"))?;

    // The error of the codec is dropped, because it may quote the value.
    T::from_stored(&plaintext).map(Some).map_err(|_| invalid(&format!("it is no {}", type_name::<T>())))
}

impl Registry {
    /// Adds the service that stores the keys of people: see [`Builder::people`](crate::Builder::people).
    pub fn people(self) -> Self {
        if self.host(PEOPLE_TOPIC).is_some() { self } else { self.people_with(KEY_RETENTION) }
    }

    /// As [`Registry::people`]. `keep` is the value of the setting `people.keep`.
    pub fn people_with(mut self, keep: Duration) -> Self {
        self.key_retention = Some(keep);
        if self.host(PEOPLE_TOPIC).is_some() { self } else { self.service(KeyStore) }
    }
}

impl Services {
    /// Seals and opens personal data. In a handler, use [`Caller::people`](crate::http::Caller::people) instead.
    pub fn people(&self) -> People {
        People { services: self.clone(), before_seal: None }
    }
}

impl<E> Job<E> {
    /// Opens the personal data in an effect.
    pub fn people(&self) -> People {
        self.services().people()
    }
}
