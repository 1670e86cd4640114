//! The recipe of the book that moves a running service to a successor with more partitions.
use corduroy::{
    Contract as _, Service, Services,
    calls::{CommandError, CommandOptions},
    log::world::sleep,
    prelude::*,
    service::{CommandId, Consistency},
};
use corduroy_runtime::{
    Registry,
    testing::{ServiceSim, SimServices},
};
use serde::{Deserialize, Serialize};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A wallet gets this once, some time after its first deposit.
const BONUS: u64 = 1000;
const BONUS_DELAY: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Wallet {
    cents: u64,
    /// When the timer `bonus` is due, if it is set.
    bonus_at: Option<Timestamp>,
    pending_receipts: u32,
    is_moved: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Deposit { id: String, cents: u64 },
    ConfirmReceipt,
    GrantBonus,
    Move,
    Adopt(Wallet),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event {
    Deposited(u64),
    ReceiptSent,
    BonusPromised(Timestamp),
    BonusGranted,
    Moved(Wallet),
    Adopted(Wallet),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Receipt(String);

impl Effect for Receipt {
    const NAME: &str = "receipt";
    type Service = Wallets;

    fn id(&self) -> String {
        self.0.clone()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct NewReceipt(String);

impl Effect for NewReceipt {
    const NAME: &str = "receipt";
    type Service = NewWallets;

    fn id(&self) -> String {
        self.0.clone()
    }
}

/// The rules that both services have. `receipt` creates the effect of a deposit.
fn decide_wallet<S, R>(wallet: &Wallet, command: Command, cx: &mut Decide<S>, receipt: fn(String) -> R)
where
    S: Service<Command = Command, Event = Event>,
    R: Effect<Service = S>,
{
    match command {
        Command::Deposit { id, cents } => {
            if wallet.cents == 0 {
                let due = cx.now() + BONUS_DELAY;
                cx.timer("bonus").at(due, Command::GrantBonus);
                cx.emit(Event::BonusPromised(due));
            }
            cx.effect(receipt(id));
            cx.emit(Event::Deposited(cents));
        }
        Command::ConfirmReceipt => cx.emit(Event::ReceiptSent),
        Command::GrantBonus => cx.emit(Event::BonusGranted),
        Command::Move | Command::Adopt(_) => cx.fault("the command is for the other service"),
    }
}

fn evolve_wallet(wallet: &mut Wallet, event: &Event) {
    match event {
        Event::Deposited(cents) => {
            wallet.cents += cents;
            wallet.pending_receipts += 1;
        }
        Event::ReceiptSent => wallet.pending_receipts -= 1,
        Event::BonusPromised(due) => wallet.bonus_at = Some(*due),
        Event::BonusGranted => {
            wallet.cents += BONUS;
            wallet.bonus_at = None;
        }
        Event::Moved(_) => wallet.is_moved = true,
        Event::Adopted(adopted) => *wallet = adopted.clone(),
    }
}

struct Wallets;

contract!(Wallets { name: "wallets", command: Command, event: Event, state: Wallet });

impl Aggregate for Wallets {
    fn decide(&self, wallet: &Wallet, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            // A wallet with a pending effect stays, and a later attempt moves it.
            Command::Move if wallet.is_moved || wallet.pending_receipts > 0 => {}
            Command::Move => {
                cx.timer("bonus").cancel();
                cx.emit(Event::Moved(wallet.clone()));
            }
            _ if wallet.is_moved => return Err(Refusal::new("moved", "the successor has this wallet")),
            command => decide_wallet(wallet, command, cx, Receipt),
        }
        Ok(())
    }

    fn evolve(wallet: &mut Wallet, event: &Event) {
        evolve_wallet(wallet, event);
    }
}

struct NewWallets;

contract!(NewWallets { name: "wallets-2", command: Command, event: Event, state: Wallet });

impl Aggregate for NewWallets {
    const PARTITIONS: u32 = 4;

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Wallets>(Start::Earliest, |event, to| {
            if let Event::Moved(wallet) = event.data {
                to.send(event.key, Command::Adopt(wallet));
            }
        });
    }

    fn decide(&self, wallet: &Wallet, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Adopt(adopted) => {
                if let Some(due) = adopted.bonus_at {
                    cx.timer("bonus").at(due, Command::GrantBonus);
                }
                cx.emit(Event::Adopted(adopted));
            }
            command => decide_wallet(wallet, command, cx, NewReceipt),
        }
        Ok(())
    }

    fn evolve(wallet: &mut Wallet, event: &Event) {
        evolve_wallet(wallet, event);
    }
}

async fn send(services: &Services, key: &str, command: &Command, options: &CommandOptions) -> Result<Wallet, Failure> {
    match services.command::<Wallets>(key, command, options).await {
        Err(CommandError::Refused(refusal)) if refusal.value.name() == "moved" => {}
        answer => return Ok(answer?.value),
    }

    // The command must not overtake the state.
    while services.get::<NewWallets>(key, Consistency::Linearizable).await?.value.is_none() {
        sleep(Duration::from_millis(20)).await;
    }
    Ok(services.command::<NewWallets>(key, command, options).await?.value)
}

async fn try_move(services: &Services, key: &str) -> Result<(), Failure> {
    services.command::<Wallets>(key, &Command::Move, &CommandOptions::new(services.new_id())).await?;
    Ok(())
}

/// Returns the number of wallets that had not moved before.
async fn move_all(services: &Services) -> Result<usize, Failure> {
    let mut found = 0;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = services.scan::<Wallets>(0, "", &after, 1000, Consistency::Linearizable).await?.value;
        for row in page.rows {
            if !row.state.is_moved {
                try_move(services, &row.key).await?;
                found += 1;
            }
        }
        next = page.next;
    }
    Ok(found)
}

/// Tries one node after another until an attempt succeeds, as a client or an operator would.
pub(super) async fn until_done<T, F>(sim: &ServiceSim, cluster: &SimServices, attempt: impl Fn(Services) -> F) -> T
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let mut last_error = None;
    for node in (1..=3).cycle().take(200) {
        match cluster.on(node, &attempt).await {
            Some(Ok(done)) => return done,
            Some(Err(error)) => last_error = Some(error),
            None => {}
        }
        sim.sleep(Duration::from_millis(100)).await;
    }
    panic!("no attempt has succeeded: {last_error:?}");
}

/// The idempotency keys that the outside has got for each receipt.
type Receipts = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

async fn send_receipt(receipts: Receipts, id: String, idempotency_key: String) -> Result<Command, EffectError> {
    receipts.lock().unwrap().entry(id).or_default().insert(idempotency_key);
    sleep(Duration::from_millis(150)).await;
    Ok(Command::ConfirmReceipt)
}

fn old_build(node: Registry, receipts: Receipts) -> Registry {
    node.service(Wallets).effect(move |job: Job<Receipt>| send_receipt(receipts, job.data.0, job.idempotency_key))
}

fn new_build(node: Registry, receipts: Receipts) -> Registry {
    let node = old_build(node, receipts.clone()).service(NewWallets);
    node.effect(move |job: Job<NewReceipt>| send_receipt(receipts, job.data.0, job.idempotency_key))
}

/// Deposits one cent. Most deposits go to a few wallets, and the others to new ones.
async fn deposit(sim: &ServiceSim, cluster: &SimServices, number: u8, moves_first: bool) -> Wallet {
    let attempt = |services: Services| async move {
        let key = format!("wallet-{}", if number.is_multiple_of(7) { number } else { number % 5 });
        let command = Command::Deposit { id: number.to_string(), cents: 1 };
        let options = CommandOptions { is_client_key: true, ..CommandOptions::new(CommandId([number; 16])) };
        if moves_first {
            try_move(&services, &key).await?;
        }
        send(&services, &key, &command, &options).await
    };
    until_done(sim, cluster, attempt).await
}

#[test]
fn move_to_a_successor_loses_and_repeats_nothing() {
    const DEPOSITS: u8 = 200;
    ServiceSim::seed(1).run(async |sim| {
        let receipts = Receipts::default();
        let outside = receipts.clone();
        let cluster = sim.cluster(3, move |node| old_build(node, outside.clone())).await;

        let is_moving = Cell::new(false);
        let load = async {
            let mut replies = Vec::new();
            for number in 0..DEPOSITS {
                replies.push(deposit(sim, &cluster, number, is_moving.get()).await);
                sim.sleep(Duration::from_millis(100)).await;
            }
            replies
        };
        let update = async {
            for node in 1..=3 {
                sim.sleep(Duration::from_secs(1)).await;
                let outside = receipts.clone();
                cluster.deploy(node, move |node| new_build(node, outside.clone())).await;
                cluster.logs().ready().await;
            }
            cluster.ready().await;

            is_moving.set(true);
            for service in [Wallets::NAME, NewWallets::NAME] {
                sim.sleep(Duration::from_millis(250)).await;
                cluster.restart(cluster.logs().await_leader(service, 0).await).await;
                cluster.ready().await;
            }
        };
        let (replies, ()) = futures::join!(load, update);

        let sweep = |services: Services| async move { move_all(&services).await };
        while until_done(sim, &cluster, &sweep).await > 0 {}
        for (number, reply) in (0..DEPOSITS).zip(replies) {
            assert_eq!(deposit(sim, &cluster, number, true).await, reply, "a repeated request gets its first reply");
        }
        sim.sleep(BONUS_DELAY).await;
        cluster.rest().await;

        let old = cluster.aggregates::<Wallets>(1).await;
        let new = cluster.aggregates::<NewWallets>(1).await;
        assert!(old.keys().eq(new.keys()));
        assert!(old.values().any(|wallet| wallet.bonus_at.is_some()), "no timer has moved");
        assert!(new.values().all(|wallet| wallet.cents / BONUS == 1 && wallet.pending_receipts == 0), "{new:?}");
        let deposits =
            |wallets: &BTreeMap<String, Wallet>| wallets.values().map(|wallet| wallet.cents % BONUS).sum::<u64>();
        assert_eq!(deposits(&new), u64::from(DEPOSITS));
        assert!(deposits(&old) < u64::from(DEPOSITS), "the load has ended before the move");

        let receipts = receipts.lock().unwrap();
        assert!(receipts.len() == usize::from(DEPOSITS) && receipts.values().all(|keys| keys.len() == 1));
    });
}
