//! The table of `docs/use/versions.md`: each kind of change, done rightly and with its step forgotten, on one, two and three nodes,
//! forward and back (R81).
use corduroy::{CodecError, Storable};
use corduroy_log::NodeId;
use corduroy_runtime::{
    Registry,
    calls::{CommandError, CommandOptions, Services},
    service::{Aggregate, Contract, Decide, Refusal},
    testing::{ServiceSim, SimServices},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    marker::PhantomData,
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
const NODES: [NodeId; 3] = [1, 2, 3];

/// The commands. Every build accepts the first two. The first build panics when it applies the third.
const DEPOSIT: u64 = 1;
const REVIEW: u64 = 13;
const PANIC: u64 = 99;

/// What a build does differently in its rules.
const SAME_RULES: u8 = 0;
const REFUSES_REVIEWS: u8 = 1;
const COUNTS_REVIEWS_TWICE: u8 = 2;
const DOES_NOT_PANIC: u8 = 3;

/// A build of the service, by its events, its state, its rules and its two versions.
struct Bank<E = Events, S = Account, const RULES: u8 = SAME_RULES, const STATE: u32 = 1, const FORMAT: u32 = 1>(
    PhantomData<fn(E, S)>,
);

trait BankEvents: Storable + Serialize {
    /// The event of a command. `is_new_allowed` says whether the build may use what is new in it.
    fn of(amount: u64, is_new_allowed: impl FnOnce() -> bool) -> Self;

    fn amount(&self) -> u64;

    fn read(stored: &[u8]) -> Result<Self, CodecError> {
        Self::from_stored(stored)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Events {
    Deposited { amount: u64 },
    Reviewed,
}

impl BankEvents for Events {
    fn of(amount: u64, _: impl FnOnce() -> bool) -> Self {
        if amount == REVIEW { Self::Reviewed } else { Self::Deposited { amount } }
    }

    fn amount(&self) -> u64 {
        if let Self::Deposited { amount } = self { *amount } else { REVIEW }
    }
}

/// `Deposited` has a new field, which old events may lack if `N` is an `Option`.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum WithField<N> {
    Deposited { amount: u64, note: N },
    Reviewed,
}

impl<N: From<u8>> BankEvents for WithField<N>
where
    Self: Storable + Serialize,
{
    fn of(amount: u64, _: impl FnOnce() -> bool) -> Self {
        if amount == REVIEW { Self::Reviewed } else { Self::Deposited { amount, note: 7.into() } }
    }

    fn amount(&self) -> u64 {
        if let Self::Deposited { amount, .. } = self { *amount } else { REVIEW }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum WithNewKind {
    Deposited { amount: u64 },
    Reviewed,
    ReviewedBy { reviewer: u8 },
}

impl BankEvents for WithNewKind {
    fn of(amount: u64, is_new_allowed: impl FnOnce() -> bool) -> Self {
        match amount {
            REVIEW if is_new_allowed() => Self::ReviewedBy { reviewer: 7 },
            REVIEW => Self::Reviewed,
            _ => Self::Deposited { amount },
        }
    }

    fn amount(&self) -> u64 {
        if let Self::Deposited { amount } = self { *amount } else { REVIEW }
    }
}

/// `Reviewed` has got its first field, and old events are upcast.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum WithFirstField {
    Deposited { amount: u64 },
    Reviewed { reviewer: Option<u8> },
}

impl BankEvents for WithFirstField {
    fn of(amount: u64, _: impl FnOnce() -> bool) -> Self {
        if amount == REVIEW { Self::Reviewed { reviewer: Some(7) } } else { Self::Deposited { amount } }
    }

    fn amount(&self) -> u64 {
        if let Self::Deposited { amount } = self { *amount } else { REVIEW }
    }

    fn read(stored: &[u8]) -> Result<Self, CodecError> {
        Self::from_stored(stored).or_else(|_| Events::from_stored(stored).map(|_| Self::Reviewed { reviewer: None }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Renamed {
    Deposited {
        amount: u64,
    },
    #[serde(alias = "Reviewed")]
    Checked,
}

impl BankEvents for Renamed {
    fn of(amount: u64, _: impl FnOnce() -> bool) -> Self {
        if amount == REVIEW { Self::Checked } else { Self::Deposited { amount } }
    }

    fn amount(&self) -> u64 {
        if let Self::Deposited { amount } = self { *amount } else { REVIEW }
    }
}

/// Reads the events of all builds.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Tolerant(Events);

impl BankEvents for Tolerant {
    fn of(amount: u64, is_new_allowed: impl FnOnce() -> bool) -> Self {
        Tolerant(Events::of(amount, is_new_allowed))
    }

    fn amount(&self) -> u64 {
        self.0.amount()
    }

    fn read(stored: &[u8]) -> Result<Self, CodecError> {
        Ok(Self::from_stored(stored).unwrap_or(Tolerant(Events::Reviewed)))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    deposits: u64,
    reviews: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct WiderAccount {
    #[serde(flatten)]
    account: Account,
    #[serde(default)]
    limit: u64,
}

trait BankState: Storable + Serialize + Default {
    fn account(&mut self) -> &mut Account;
}

impl BankState for Account {
    fn account(&mut self) -> &mut Account {
        self
    }
}

impl BankState for WiderAccount {
    fn account(&mut self) -> &mut Account {
        &mut self.account
    }
}

impl From<WiderAccount> for Account {
    fn from(wider: WiderAccount) -> Self {
        wider.account
    }
}

impl<E: BankEvents, S: BankState, const RULES: u8, const STATE: u32, const FORMAT: u32> Contract
    for Bank<E, S, RULES, STATE, FORMAT>
{
    const NAME: &'static str = "bank";
    type Command = u64;
    type Event = E;
    type State = S;
    type Reply = Account;

    fn read_event(stored: &[u8]) -> Result<E, CodecError> {
        E::read(stored)
    }
}

impl<E: BankEvents, S: BankState, const RULES: u8, const STATE: u32, const FORMAT: u32> Aggregate
    for Bank<E, S, RULES, STATE, FORMAT>
where
    Account: From<S>,
{
    const STATE_VERSION: u32 = STATE;
    const EVENT_FORMAT: u32 = FORMAT;

    fn decide(&self, _: &S, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        // A build that has not raised its format does not ask.
        let mut is_new_allowed = || FORMAT == 1 || cx.use_format(FORMAT);
        if RULES == REFUSES_REVIEWS && amount == REVIEW
            || RULES == DOES_NOT_PANIC && amount == PANIC && !is_new_allowed()
        {
            return Err(Refusal::new("not-now", "this build does not execute the command"));
        }

        let event = E::of(amount, is_new_allowed);
        cx.emit(event);
        Ok(())
    }

    fn evolve(state: &mut S, event: &E) {
        match event.amount() {
            DEPOSIT => state.account().deposits += 1,
            REVIEW => state.account().reviews += if RULES == COUNTS_REVIEWS_TWICE { 2 } else { 1 },
            _ => assert!(RULES == DOES_NOT_PANIC, "this amount is not expected"),
        }
    }
}

/// A service that no build changes.
struct Visits;

corduroy::contract!(Visits { name: "visits", command: (), event: (), state: u64 });

impl Aggregate for Visits {
    fn decide(&self, _: &u64, (): (), cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(());
        Ok(())
    }

    fn evolve(visits: &mut u64, (): &()) {
        *visits += 1;
    }
}

type Build = fn(Registry) -> Registry;

fn build<E: BankEvents, S: BankState, const RULES: u8, const STATE: u32, const FORMAT: u32>(node: Registry) -> Registry
where
    Account: From<S>,
{
    node.service(Bank::<E, S, RULES, STATE, FORMAT>(PhantomData)).service(Visits)
}

const OLD: Build = build::<Events, Account, SAME_RULES, 1, 1>;
/// The way out of any mistake: a build that reads all events, and has a new state version.
const RESCUE: Build = build::<Tolerant, Account, DOES_NOT_PANIC, 3, 2>;

/// A cluster, and the commands that it has acknowledged.
struct Run {
    cluster: SimServices,
    deposits: u64,
    visits: u64,
}

impl Run {
    /// Stops a node cleanly, starts it with a build, and sends each command through it.
    async fn deploy(&mut self, node: NodeId, build: Build) -> bool {
        self.cluster.logs().on(node, async |log| log.shutdown().await).await.ok();
        self.cluster.deploy(node, build).await;
        self.cluster.logs().sim().sleep(SECOND).await;
        self.send_commands(node).await
    }

    /// Returns whether the bank answers. The other service always must.
    async fn send_commands(&mut self, node: NodeId) -> bool {
        self.visits += 1;
        assert_eq!(self.cluster.command::<Visits>("a", &()).await.unwrap().value, self.visits);

        for amount in [REVIEW, PANIC] {
            self.send(node, amount).await.ok();
        }
        self.cluster.logs().sim().sleep(SECOND).await;

        match self.send(node, DEPOSIT).await {
            Ok(account) => {
                self.deposits += 1;
                assert_eq!(account.deposits, self.deposits, "each acknowledged deposit counts once");
                true
            }
            Err(CommandError::NoQuorum(why)) if why.contains("has stopped on node") => false,
            Err(error) => panic!("{error}"),
        }
    }

    async fn send(&self, node: NodeId, amount: u64) -> Result<Account, CommandError> {
        let options = CommandOptions::new(self.cluster.id());
        let send = async move |services: Services| services.command::<Bank>("a", &amount, &options).await;
        Ok(self.cluster.on(node, send).await.expect("no node halts")?.value)
    }

    /// The nodes on which the service has stopped.
    fn stopped(&self) -> Vec<NodeId> {
        NODES.into_iter().filter(|node| self.cluster.logs().sim().stopped_service(*node).is_some()).collect()
    }
}

/// Which builds have stopped on any node.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Stops {
    old: bool,
    new: bool,
}

const NONE: Stops = Stops { old: false, new: false };
const NEW_STOPS: Stops = Stops { old: false, new: true };
const OLD_STOPS: Stops = Stops { old: true, new: false };
const BOTH_STOP: Stops = Stops { old: true, new: true };

/// Updates the first `updated` nodes, even if they do not become ready, and goes back.
fn update_and_go_back(new: Build, updated: NodeId) -> Stops {
    ServiceSim::seed(updated).run(async |sim| {
        let mut run = Run { cluster: sim.cluster(3, OLD).await, deposits: 0, visits: 0 };
        assert!(run.send_commands(1).await);

        // In between the old nodes are restarted, so that the new build leads if it may.
        let forward = NODES.map(|node| (node, node <= updated));
        let back = (1..=updated).map(|node| (node, false));
        let mut new_nodes = BTreeSet::new();
        let mut stops = NONE;
        for (node, is_new) in forward.into_iter().chain(back) {
            new_nodes.remove(&node);
            new_nodes.extend(is_new.then_some(node));
            let answers = run.deploy(node, if is_new { new } else { OLD }).await;

            let stopped = run.stopped();
            if updated == 1 && new_nodes.contains(&1) {
                assert_ne!(run.cluster.leader::<Bank>("a").await, 1, "the only node with the new build leads");
            }
            assert_eq!(answers, stopped != NODES, "it answers as long as it runs on one node");
            stops.new |= stopped.iter().any(|node| new_nodes.contains(node));
            stops.old |= stopped.iter().any(|node| !new_nodes.contains(node));
        }

        if !run.stopped().is_empty() {
            for node in NODES {
                run.deploy(node, RESCUE).await;
            }
        }
        assert!(run.send_commands(1).await && run.stopped().is_empty());
        assert_eq!(run.cluster.logs().running(), NODES);
        stops
    })
}

/// A row of the table, and how it was followed.
struct Case {
    row: &'static str,
    is_right: bool,
    build: Build,
    /// The result of [`update_and_go_back`] for two and for three nodes.
    stops: [Stops; 2],
}

const RULES_ROW: &str = "`decide`, routes or commands";
const STATE_ROW: &str = "a field of the state";
const EVOLVE_ROW: &str = "what `evolve` does with existing events";
const FIELD_ROW: &str = "a new field in an event that has fields";
const KIND_ROW: &str = "a new kind of event";
const NAME_ROW: &str = "the name of an event, or a new field in an event that has none";
const PANIC_ROW: &str = "`evolve` no longer panics for an event";

/// The new format is used once all nodes have it. Then there is no way back.
const NEW_FORMAT: [Stops; 2] = [NONE, OLD_STOPS];

const fn right(row: &'static str, build: Build, stops: [Stops; 2]) -> Case {
    Case { row, is_right: true, build, stops }
}

const fn careless(row: &'static str, build: Build, stops: [Stops; 2]) -> Case {
    Case { row, is_right: false, build, stops }
}

const CASES: [Case; 14] = [
    right(RULES_ROW, build::<Events, Account, REFUSES_REVIEWS, 1, 1>, [NONE; 2]),
    right(STATE_ROW, build::<Events, WiderAccount, SAME_RULES, 2, 1>, [NONE; 2]),
    careless(STATE_ROW, build::<Events, WiderAccount, SAME_RULES, 1, 1>, [NEW_STOPS; 2]),
    right(EVOLVE_ROW, build::<Events, Account, COUNTS_REVIEWS_TWICE, 2, 1>, [NONE; 2]),
    careless(EVOLVE_ROW, build::<Events, Account, COUNTS_REVIEWS_TWICE, 1, 1>, [NEW_STOPS, BOTH_STOP]),
    right(FIELD_ROW, build::<WithField<Option<u8>>, Account, SAME_RULES, 1, 1>, [NONE; 2]),
    careless(FIELD_ROW, build::<WithField<u8>, Account, SAME_RULES, 1, 1>, [NEW_STOPS; 2]),
    right(KIND_ROW, build::<WithNewKind, Account, SAME_RULES, 1, 2>, NEW_FORMAT),
    careless(KIND_ROW, build::<WithNewKind, Account, SAME_RULES, 1, 1>, [OLD_STOPS; 2]),
    careless(NAME_ROW, build::<WithFirstField, Account, SAME_RULES, 1, 1>, [OLD_STOPS; 2]),
    careless(NAME_ROW, build::<Renamed, Account, SAME_RULES, 1, 2>, [OLD_STOPS; 2]),
    right(PANIC_ROW, build::<Events, Account, DOES_NOT_PANIC, 1, 2>, NEW_FORMAT),
    careless(PANIC_ROW, build::<Events, Account, DOES_NOT_PANIC, 1, 1>, [OLD_STOPS; 2]),
    careless(PANIC_ROW, build::<Events, Account, DOES_NOT_PANIC, 2, 1>, [OLD_STOPS; 2]),
];

#[test]
fn one_updated_node_stops_no_other_and_can_always_go_back() {
    for Case { row, is_right, build, .. } in CASES {
        let stops = update_and_go_back(build, 1);
        assert!(stops == NONE || !is_right && stops == NEW_STOPS, "{row}: {stops:?}");
    }
}

#[test]
fn updates_of_two_and_three_nodes_end_as_the_book_says() {
    let differences = CASES.into_iter().filter_map(|Case { row, is_right, build, stops }| {
        let found = [2, 3].map(|updated| update_and_go_back(build, updated));
        (found != stops).then(|| format!("{row} (right: {is_right}): {found:?}, expected {stops:?}"))
    });
    assert_eq!(Vec::from_iter(differences), [""; 0]);
}

#[test]
fn each_row_of_the_table_in_the_book_has_its_cases() {
    let page = include_str!("../../../docs/use/versions.md");
    let rows =
        page.lines().skip_while(|line| !line.starts_with("|---")).skip(1).take_while(|line| line.starts_with('|'));
    let rows: BTreeMap<&str, &str> =
        rows.map(|row| Vec::from_iter(row.split('|').map(str::trim))).map(|cells| (cells[1], cells[3])).collect();

    assert!(rows.keys().all(|row| CASES.iter().any(|case| case.row == *row)), "{rows:?}");
    for Case { row, stops: [stops, _], .. } in CASES.into_iter().filter(|case| !case.is_right) {
        assert_eq!(rows[row], if stops == NEW_STOPS { "the new build stops" } else { "the old build stops" });
    }
}
