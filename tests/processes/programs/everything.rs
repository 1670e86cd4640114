//! A program that uses every feature: the shop, and wallets with timers, dead letters, personal data, a workflow and a projection.
//!
//! The data in `tests/formats` was written by this program. So change its types only as a user may change those of a running service.
use cap::Cap;
use corduroy::{NodeHandle, prelude::*};
use corduroy_shop::Shop;
use corduroy_workflows::prelude::*;
use mimalloc::MiMalloc;
// Only for the features that it adds to other crates: see Cargo.toml.
use proptest as _;
use serde::{Deserialize, Serialize};
use std::{collections::HashMap, io, path::PathBuf};
use tokio::fs;

#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Wallet {
    balance: u64,
    /// The order of this map, and the text of its floats, are part of the state hash.
    rates: HashMap<String, f64>,
    owner: Option<Sealed<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Deposit(u64),
    DepositLater {
        amount: u64,
        seconds: u64,
    },
    Withdraw(u64),
    /// Becomes a dead letter if the wallet is empty.
    Double,
    SetRates(HashMap<String, f64>),
    SetOwner(Sealed<String>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event {
    Deposited(u64),
    Withdrawn(u64),
    RatesSet(HashMap<String, f64>),
    OwnerSet(Sealed<String>),
}

struct Wallets;

contract!(Wallets { name: "wallets", command: Command, event: Event, state: Wallet });

impl Aggregate for Wallets {
    fn decide(&self, wallet: &Wallet, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Deposit(amount) => cx.emit(Event::Deposited(amount)),
            Command::DepositLater { amount, seconds } => {
                cx.timer("deposit").after(Duration::from_secs(seconds), Command::Deposit(amount));
            }
            Command::Withdraw(amount) if amount <= wallet.balance => cx.emit(Event::Withdrawn(amount)),
            Command::Withdraw(_) => {
                let refusal = Refusal::new("insufficient-funds", "the wallet has less money");
                return Err(refusal.text("currency", "EUR").number("balance", wallet.balance.cast_signed()));
            }
            Command::Double if wallet.balance == 0 => cx.fault("the wallet is empty"),
            Command::Double => cx.emit(Event::Deposited(wallet.balance)),
            Command::SetRates(rates) => cx.emit(Event::RatesSet(rates)),
            Command::SetOwner(owner) => cx.emit(Event::OwnerSet(owner)),
        }
        Ok(())
    }

    fn evolve(wallet: &mut Wallet, event: &Event) {
        match event {
            Event::Deposited(amount) => wallet.balance += amount,
            Event::Withdrawn(amount) => wallet.balance -= amount,
            Event::RatesSet(rates) => wallet.rates.clone_from(rates),
            Event::OwnerSet(owner) => wallet.owner = Some(owner.clone()),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Transfer {
    from: String,
    to: String,
    amount: u64,
}

/// Takes money from a wallet, waits for an approval, and then pays it into another wallet, or back.
struct Transfers;

impl Workflow for Transfers {
    const NAME: &str = "transfers";
    type Input = Transfer;
    type Signal = bool;
    type Output = String;

    async fn run(cx: &Context<Self>, Transfer { from, to, amount }: Transfer) -> Result<String, Refusal> {
        let withdraw = cx.send::<Wallets>(&from, Command::Withdraw(amount));
        withdraw.compensate(|_| cx.send::<Wallets>(&from, Command::Deposit(amount))).await?;
        if !cx.signal().await {
            return Err(Refusal::new("rejected", "the transfer was not approved"));
        }

        let receipt = cx.run(Receipt).await?;
        cx.send::<Wallets>(&to, Command::Deposit(amount)).await?;
        Ok(receipt)
    }

    fn sources(on: &mut Sources<Runs<Self>>) {
        on.calls::<Wallets>();
    }
}

/// An effect whose result is its own idempotency key, so that tests see that key.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Receipt;

impl WorkflowEffect for Receipt {
    const NAME: &str = "receipt";
    type Workflow = Transfers;
    type Output = String;
}

/// The money in all wallets. Its file has the sum, a line feed, and the position.
struct Total {
    file: PathBuf,
    sum: i64,
    position: String,
}

async fn open_total(dir: DataDir) -> Result<Total, ProjectionError> {
    let file = dir.join("total");
    let text = match fs::read_to_string(&file).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => "0\n".to_owned(),
        read => read?,
    };

    let (sum, position) = text.split_once('\n').ok_or("the file has no position")?;
    Ok(Total { file, sum: sum.parse()?, position: position.into() })
}

impl Projection for Total {
    const NAME: &str = "total";
    const RUNS_ON: RunsOn = RunsOn::AllNodes;
    const START: Start = Start::Earliest;
    type Source = Wallets;

    async fn position(&mut self) -> Result<String, ProjectionError> {
        Ok(self.position.clone())
    }

    async fn apply(&mut self, batch: Batch<Self>) -> Result<(), ProjectionError> {
        for event in batch.events {
            match event.data {
                Event::Deposited(amount) => self.sum += amount.cast_signed(),
                Event::Withdrawn(amount) => self.sum -= amount.cast_signed(),
                Event::RatesSet(_) | Event::OwnerSet(_) => {}
            }
        }
        self.position = batch.position;

        let new = self.file.with_extension("new");
        fs::write(&new, format!("{}\n{}", self.sum, self.position)).await?;
        Ok(fs::rename(new, &self.file).await?)
    }
}

type Response<T> = Result<Json<T>, Problem>;

async fn send(wallets: Caller<Wallets>, Path(id): Path<String>, Json(command): Json<Command>) -> Response<Wallet> {
    wallets.send(&id, &command).await.map(Json)
}

async fn show(wallets: Caller<Wallets>, Path(id): Path<String>) -> Response<Wallet> {
    Ok(Json(wallets.get(&id).await?.unwrap_or_default()))
}

async fn set_owner(wallets: Caller<Wallets>, Path(id): Path<String>, Json(name): Json<String>) -> Response<Wallet> {
    let owner = wallets.people().seal(&id, &name).await?;
    wallets.send(&id, &Command::SetOwner(owner)).await.map(Json)
}

async fn show_owner(wallets: Caller<Wallets>, Path(id): Path<String>) -> Response<Option<String>> {
    let owner =
        wallets.get(&id).await?.and_then(|wallet| wallet.owner).ok_or_else(|| Problem::unknown("owner", &id))?;
    Ok(Json(wallets.people().open(&owner).await?))
}

async fn start(
    runs: WorkflowCaller<Transfers>,
    Path(id): Path<String>,
    Json(transfer): Json<Transfer>,
) -> Response<Progress<String>> {
    runs.start(&id, transfer).await.map(Json)
}

async fn progress(runs: WorkflowCaller<Transfers>, Path(id): Path<String>) -> Response<Progress<String>> {
    runs.progress(&id).await.map(Json)
}

async fn approve(
    runs: WorkflowCaller<Transfers>,
    Path(id): Path<String>,
    Json(is_approved): Json<bool>,
) -> Response<Progress<String>> {
    runs.signal(&id, is_approved).await.map(Json)
}

/// For `.ci/soak`. Unlike the size of the process, this excludes the freed memory that the allocator keeps.
async fn report_heap(_: NodeHandle) {
    loop {
        metrics::gauge!("heap_bytes").set(ALLOCATOR.allocated() as f64);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn main() -> ExitCode {
    let routes = Routes::new()
        .route("/wallets/{id}", [get(show), post(send)])
        .route("/wallets/{id}/owner", [get(show_owner), post(set_owner)])
        .route("/transfers/{id}", [get(progress), post(start)])
        .route("/transfers/{id}/approval", post(approve))
        .needs(Right::Read("wallets"));

    App::new("everything")
        .plugin(Shop::default())
        .service(Wallets)
        .projection(open_total)
        .plugin(Workflows::default().with::<Transfers>())
        .node(|node, _| node.workflow_effect(async |job: Job<Receipt>| Ok(job.idempotency_key)))
        .task(report_heap)
        .http(routes)
        .main()
}
