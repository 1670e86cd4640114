//! Counts the memory of incoming connections, and chooses which one to close when memory or a port is full.
//!
//! A connection is *anonymous* until its client signs in, and all anonymous ones share an [`AnonymousMemory`]. New connections
//! cannot be refused when that memory is full, because every client is anonymous at first. So other anonymous connections are
//! closed instead. The victim belongs to the address that uses the most memory, and among the connections of that address it
//! has the highest product of memory and age.
//!
//! **Invariant**: a connection that is signed in is never closed for another one.
use crate::connection_audit::{RefusalCounter, Refusals};
use futures::task::AtomicWaker;
use std::{
    collections::HashMap,
    fmt::Debug,
    io,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Context,
    time::{Duration, Instant},
};
use tokio::sync::{Notify, Semaphore};

/// Estimated bytes of an accepted connection, with its task and the state of a TLS handshake.
const ACCEPTED_BYTES: usize = 20 << 10;
/// The largest message that is buffered before a server sees a request: one of a TLS handshake.
const MAX_UNANSWERED: usize = 64 << 10;
/// Estimated bytes that TLS and a server buffer for a client that reads nothing.
const BLOCKED_BYTES: usize = 128 << 10;
/// Buffers and tables do not shrink, so a connection keeps this fraction of the peak memory of its requests.
const KEPT_FRACTION: usize = 8;
/// Time for a client to sign in, before a new connection to a full port may take its place.
pub(super) const GRACE: Duration = Duration::from_millis(100);

/// The memory for the anonymous connections of one or more ports, with their requests. Clones share it.
#[derive(Clone, Debug)]
pub struct AnonymousMemory(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    limit: usize,
    used: usize,
    /// Bytes of anonymous requests on connections that are signed in, as those of a proxy are.
    borrowed: usize,
    last_id: u64,
    entries: HashMap<u64, Entry>,
    by_network: HashMap<IpAddr, usize>,
    warnings: RefusalCounter<Instant>,
}

/// An anonymous connection.
#[derive(Debug)]
struct Entry {
    network: IpAddr,
    port: Arc<Port>,
    since: Instant,
    bytes: usize,
    closer: Arc<Closer>,
}

/// The connections of a port.
#[derive(Debug)]
pub(super) struct Port {
    limit: usize,
    /// One permit for each connection that may still be opened.
    pub(super) free: Arc<Semaphore>,
    /// Number of connections by the names of their clients.
    signed_in: Mutex<HashMap<String, usize>>,
    pub(super) refusals: Refusals,
}

#[derive(Debug, Default)]
struct Closer {
    is_closed: AtomicBool,
    /// By [`Side`].
    tasks: [AtomicWaker; 2],
    others: Notify,
}

/// A connection can be read and written by different tasks.
pub(super) enum Side {
    Read,
    Write,
}

/// A handle to a client's connection. Each request has one in its HTTP extensions. The default is signed in, and belongs to no port.
#[derive(Clone, Debug)]
pub struct ClientConnection(Arc<State>);

#[derive(Debug)]
struct State {
    id: u64,
    address: Option<IpAddr>,
    port: Arc<Port>,
    memory: AnonymousMemory,
    closer: Arc<Closer>,
    /// Whether `usage.name` is set. This copy can be read without the lock.
    is_signed_in: AtomicBool,
    usage: Mutex<Usage>,
    last_read: Mutex<Instant>,
    /// The first client that has had a meter.
    metered: OnceLock<MeteredClient>,
    /// Another client has used the connection, too, so it is that of a proxy.
    has_other_clients: AtomicBool,
}

/// Measures the processor time that one client takes on all its connections, and decides when it must pause.
pub trait Meter: Debug + Send + Sync {
    /// How long to wait before the next read. Zero: it may go on.
    fn read_pause(&self) -> Duration;

    /// Adds time that a server has spent on the bytes of a connection.
    fn charge(&self, spent: Duration);
}

#[derive(Debug)]
struct MeteredClient {
    name: String,
    meter: Box<dyn Meter>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The client. `None`: it is anonymous.
    name: Option<String>,
    /// See [`ClientConnection::keep_while_signed_in`].
    kept: Option<Box<dyn Debug + Send>>,
    /// Bytes of the buffers of its server.
    server: usize,
    /// Bytes that were received since the last write, and their maximum.
    unanswered: usize,
    most_unanswered: usize,
    was_blocked: bool,
    /// Bytes of its [`Charge`]s, and their maximum.
    charged: usize,
    most_charged: usize,
    /// See [`ClientConnection::charge_input`].
    input: Weak<Charge>,
}

/// Memory of an anonymous request. The memory counts until the charge is dropped, or its connection signs in.
#[derive(Debug)]
pub struct Charge {
    connection: ClientConnection,
    /// See [`Table::borrowed`].
    is_borrowed: bool,
    bytes: AtomicUsize,
}

/// Whether one client may hold `own` units of a resource, of which `all` are in use. The client must leave a third of its
/// own amount to others, so the first client gets three quarters, and the second one three quarters of the rest.
pub fn is_fair_share(own: usize, all: usize, limit: usize) -> bool {
    all <= limit && own.saturating_sub(1) <= (limit - all).saturating_mul(3)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while it is locked")
}

/// The addresses that count as one: an IPv4 address, or the /64 network that an IPv6 host usually has for itself.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

impl AnonymousMemory {
    /// Memory of this many bytes. Anonymous requests on connections that are signed in may have an eighth more.
    pub fn new(bytes: usize) -> Self {
        AnonymousMemory(Arc::new(Mutex::new(Table { limit: bytes, ..Table::default() })))
    }

    /// Closes an anonymous connection of a full port, if one has had its [`GRACE`].
    pub(super) fn make_room(&self, port: &Arc<Port>) {
        let mut table = lock(&self.0);
        let victim = table.victim(|entry| Arc::ptr_eq(&entry.port, port));
        if let Some(id) = victim.filter(|id| table.entries[id].since.elapsed() >= GRACE) {
            table.evict(id, "the port has too many connections");
        }
    }
}

impl Table {
    fn resize(&mut self, id: u64, bytes: usize) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let of_network = self.by_network.entry(entry.network).or_default();
        *of_network = *of_network + bytes - entry.bytes;
        if *of_network == 0 {
            self.by_network.remove(&entry.network);
        }

        self.used = self.used + bytes - entry.bytes;
        entry.bytes = bytes;
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.resize(id, 0);
        self.entries.remove(&id)
    }

    fn victim(&self, is_candidate: impl Fn(&Entry) -> bool) -> Option<u64> {
        let now = Instant::now();
        let cost = |entry: &Entry| entry.bytes as u128 * now.duration_since(entry.since).as_micros();
        let candidates = self.entries.iter().filter(|(_, entry)| is_candidate(entry));
        candidates.max_by_key(|(_, entry)| (self.by_network.get(&entry.network), cost(entry))).map(|(id, _)| *id)
    }

    fn evict(&mut self, id: u64, reason: &str) {
        let Some(Entry { network: address, closer, .. }) = self.remove(id) else { return };
        closer.close();
        if let Some(count) = self.warnings.record() {
            tracing::warn!(count, %address, reason, "closed connections without credentials");
        }
    }
}

impl Port {
    pub(super) fn new(limit: usize, refusals: Refusals) -> Arc<Self> {
        Arc::new(Port { limit, free: Arc::new(Semaphore::new(limit)), signed_in: Mutex::default(), refusals })
    }

    fn enter(&self, name: &str) -> bool {
        let mut counts = lock(&self.signed_in);
        let own = counts.get(name).map_or(1, |count| count + 1);
        let is_fair = is_fair_share(own, counts.values().sum::<usize>() + 1, self.limit);
        if is_fair {
            counts.insert(name.to_owned(), own);
        } else {
            self.refusals.record(format!("{name:?} has used up its share of the connections of a port"));
        }
        is_fair
    }

    fn leave(&self, name: &str) {
        let mut counts = lock(&self.signed_in);
        match counts.get_mut(name) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(name),
        }
    }
}

impl Closer {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.tasks.iter().for_each(AtomicWaker::wake);
        self.others.notify_waiters();
    }
}

impl Usage {
    fn bytes(&mut self) -> usize {
        self.most_unanswered = self.most_unanswered.max(self.unanswered).min(MAX_UNANSWERED);
        self.most_charged = self.most_charged.max(self.charged);
        let buffers = self.server + 2 * self.most_unanswered + if self.was_blocked { BLOCKED_BYTES } else { 0 };
        ACCEPTED_BYTES + buffers + self.charged.max(self.most_charged / KEPT_FRACTION)
    }
}

impl Default for ClientConnection {
    fn default() -> Self {
        let connection =
            ClientConnection::new(None, Port::new(1, Refusals::default()), AnonymousMemory::new(usize::MAX));
        connection.sign_in("");
        connection
    }
}

impl ClientConnection {
    /// An anonymous connection. It counts until [`ClientConnection::release`].
    pub(super) fn new(address: Option<IpAddr>, port: Arc<Port>, memory: AnonymousMemory) -> Self {
        let id = {
            let mut table = lock(&memory.0);
            table.last_id += 1;
            table.last_id
        };

        let state = State {
            id,
            address,
            port,
            memory,
            closer: Arc::default(),
            is_signed_in: false.into(),
            usage: Mutex::default(),
            last_read: Mutex::new(Instant::now()),
            metered: OnceLock::new(),
            has_other_clients: false.into(),
        };

        let connection = ClientConnection(Arc::new(state));
        connection.update(|_| ());
        connection
    }

    /// The address of the client. `None`: the request did not come over the network.
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address
    }

    /// Closes the connection with all of its requests. The client is not told why.
    pub fn close(&self) {
        self.0.closer.close();
    }

    /// Whether the connection was closed.
    pub fn is_closed(&self) -> bool {
        self.0.closer.is_closed.load(Ordering::Acquire)
    }

    /// Resolves when the connection is closed.
    pub async fn closed(&self) {
        let closed = self.0.closer.others.notified();
        if !self.is_closed() {
            closed.await;
        }
    }

    /// Counts the connection for a client that has proven its name, unless it is signed in already. `false`: that client
    /// has its [share](is_fair_share) of the port, so the connection stays anonymous.
    pub fn sign_in(&self, name: &str) -> bool {
        if !self.is_signed_in() {
            self.update(|usage| {
                if usage.name.is_none() && !self.is_closed() && self.0.port.enter(name) {
                    usage.name = Some(name.to_owned());
                }
            });
        }
        self.is_signed_in()
    }

    /// Keeps a value, such as a reservation of memory, until the connection signs out or ends. Replaces an earlier one.
    pub fn keep_while_signed_in(&self, value: Box<dyn Debug + Send>) {
        let mut usage = lock(&self.0.usage);
        usage.kept = usage.name.is_some().then_some(value);
    }

    /// Lets the meter of a client pause the reads of this connection. That ends when a second client uses the connection, because
    /// a pause would then stop both.
    pub fn set_meter(&self, name: &str, meter: impl FnOnce() -> Box<dyn Meter>) {
        let first = self.0.metered.get_or_init(|| MeteredClient { name: name.to_owned(), meter: meter() });
        if first.name != name {
            self.0.has_other_clients.store(true, Ordering::Relaxed);
        }
    }

    /// See [`ClientConnection::set_meter`].
    pub fn meter(&self) -> Option<&dyn Meter> {
        let client = self.0.metered.get().filter(|_| !self.0.has_other_clients.load(Ordering::Relaxed))?;
        Some(&*client.meter)
    }

    /// Makes the connection anonymous again.
    pub fn sign_out(&self) {
        self.update(|usage| {
            usage.kept = None;
            usage.name.take().iter().for_each(|name| self.0.port.leave(name));
        });
    }

    /// Whether the connection is not anonymous.
    pub fn is_signed_in(&self) -> bool {
        self.0.is_signed_in.load(Ordering::Acquire)
    }

    /// Counts memory of an anonymous request. `None`: there is none for it.
    pub fn charge(&self, bytes: usize) -> Option<Charge> {
        let charge = Charge { connection: self.clone(), is_borrowed: self.is_signed_in(), bytes: 0.into() };
        charge.add(bytes).then_some(charge)
    }

    /// Counts all bytes that an anonymous connection receives until the result is dropped, because they wait in buffers.
    pub fn charge_input(&self) -> Arc<Charge> {
        let mut usage = lock(&self.0.usage);
        let new = || Arc::new(Charge { connection: self.clone(), is_borrowed: false, bytes: 0.into() });
        let charge = usage.input.upgrade().unwrap_or_else(new);
        usage.input = Arc::downgrade(&charge);
        charge
    }

    /// Fails if the connection is closed. Otherwise registers this task, to be woken when the connection closes.
    pub(super) fn check_open(&self, side: Side, cx: &Context<'_>) -> io::Result<()> {
        self.0.closer.tasks[side as usize].register(cx.waker());
        if self.is_closed() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    /// When the server last read from the connection. A request that is handled now has waited at least since then.
    pub fn last_read(&self) -> Instant {
        *lock(&self.0.last_read)
    }

    pub(super) fn note_read(&self) {
        *lock(&self.0.last_read) = Instant::now();
    }

    pub(super) fn count_server(&self, bytes: usize) {
        self.update(|usage| usage.server = bytes);
    }

    pub(super) fn count_read(&self, bytes: usize) {
        if !self.is_signed_in() {
            self.update(|usage| usage.unanswered += bytes);
            let input = lock(&self.0.usage).input.upgrade();
            input.inspect(|input| _ = input.add(bytes));
        }
    }

    pub(super) fn count_write(&self, is_blocked: bool) {
        if !self.is_signed_in() {
            self.update(|usage| {
                usage.unanswered = 0;
                usage.was_blocked |= is_blocked;
            });
        }
    }

    /// Stops counting a connection whose socket is closed.
    pub(super) fn release(&self) {
        self.close();
        self.sign_out();
    }

    /// Changes the usage, and closes connections until all fit into the memory. This one may be among them.
    fn update(&self, change: impl FnOnce(&mut Usage)) {
        let State { id, address, port, memory, closer, is_signed_in, usage, .. } = &*self.0;
        let mut usage = lock(usage);
        change(&mut usage);
        is_signed_in.store(usage.name.is_some(), Ordering::Release);

        let mut table = lock(&memory.0);
        if usage.name.is_some() || self.is_closed() {
            table.remove(*id);
            return;
        }

        table.entries.entry(*id).or_insert_with(|| Entry {
            network: address.map_or(Ipv6Addr::UNSPECIFIED.into(), network),
            port: port.clone(),
            since: Instant::now(),
            bytes: 0,
            closer: closer.clone(),
        });
        table.resize(*id, usage.bytes());

        while table.used > table.limit
            && let Some(victim) = table.victim(|_| true)
        {
            table.evict(victim, "they need more memory than limits.anonymous");
        }
    }
}

impl Charge {
    /// Counts more bytes. `false`: there is no memory for them, and the request must end.
    pub fn add(&self, bytes: usize) -> bool {
        if self.is_borrowed {
            let mut table = lock(&self.connection.0.memory.0);
            if table.borrowed + bytes > table.limit / 8 {
                return false;
            }
            table.borrowed += bytes;
        } else if self.connection.is_signed_in() {
            return true;
        } else {
            self.connection.update(|usage| usage.charged += bytes);
        }

        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        !self.connection.is_closed()
    }

    /// The connection of the request.
    pub fn connection(&self) -> &ClientConnection {
        &self.connection
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        match self.is_borrowed {
            true => lock(&self.connection.0.memory.0).borrowed -= bytes,
            false => self.connection.update(|usage| usage.charged -= bytes),
        }
    }
}
