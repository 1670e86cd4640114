//! The same payout as an aggregate: a state machine that exchanges events with the accounts. Part of it is in their `sources`.
//!
//! It does less than the workflow. It cannot be cancelled, a caller cannot wait for it, and it does not say why it has failed.
use crate::{
    Payout, REVIEW_TIME, Review, Risk,
    accounts::{self, Accounts},
    outside::Outside,
};
use corduroy::{Builder, prelude::*};
use serde::{Deserialize, Serialize};

/// Tells the holds of this service from those of the workflow.
const HOLD_PREFIX: &str = "saga/";

pub fn hold_of(key: &str) -> String {
    format!("{HOLD_PREFIX}{key}")
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Request(Payout),
    Reserved,
    NotReserved,
    Checked(Risk),
    Review(Review),
    Expire,
    Transferred,
    Declined,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Requested(Payout),
    Moved(Status),
    Paid(Payout),
    GivenUp(Payout),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Status {
    #[default]
    New,
    Reserving,
    Checking,
    InReview,
    Transferring,
    Paid,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Saga {
    pub payout: Payout,
    pub status: Status,
}

pub struct Sagas;

contract!(Sagas { name: "sagas", command: Command, event: Event, state: Saga });

impl Aggregate for Sagas {
    fn decide(&self, saga: &Saga, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        let payout = saga.payout.clone();
        match (saga.status, command) {
            (Status::New, Command::Request(payout)) => cx.emit(Event::Requested(payout)),
            (_, Command::Request(_)) => return Err(Refusal::new("payout-exists", "choose another id")),
            (Status::Reserving, Command::NotReserved) => cx.emit(Event::Moved(Status::Failed)),
            (Status::Reserving, Command::Reserved) => {
                cx.effect(CheckRisk(payout));
                cx.emit(Event::Moved(Status::Checking));
            }
            (Status::Checking, Command::Checked(Risk::High)) => {
                cx.timer("review").after(REVIEW_TIME, Command::Expire);
                cx.emit(Event::Moved(Status::InReview));
            }
            (Status::Checking, Command::Checked(Risk::Low)) | (Status::InReview, Command::Review(Review::Approve)) => {
                cx.timer("review").cancel();
                cx.effect(Transfer(payout));
                cx.emit(Event::Moved(Status::Transferring));
            }
            (Status::InReview, Command::Review(Review::Reject) | Command::Expire)
            | (Status::Transferring, Command::Declined) => {
                cx.timer("review").cancel();
                cx.emit(Event::GivenUp(payout));
            }
            (Status::Transferring, Command::Transferred) => cx.emit(Event::Paid(payout)),
            (_, Command::Review(_)) => return Err(Refusal::new("not-in-review", "the payout waits for no review")),
            _ => cx.ignore(),
        }
        Ok(())
    }

    fn evolve(saga: &mut Saga, event: &Event) {
        match event.clone() {
            Event::Requested(payout) => *saga = Saga { payout, status: Status::Reserving },
            Event::Moved(status) => saga.status = status,
            Event::Paid(_) => saga.status = Status::Paid,
            Event::GivenUp(_) => saga.status = Status::Failed,
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Accounts>(Start::Earliest, |event, to| {
            let (hold, command) = match event.data {
                accounts::Event::Reserved(hold) => (hold, Command::Reserved),
                accounts::Event::Declined(hold) => (hold, Command::NotReserved),
                _ => return,
            };
            if let Some(key) = hold.payout.strip_prefix(HOLD_PREFIX) {
                to.send(key, command);
            }
        });
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckRisk(pub Payout);

impl Effect for CheckRisk {
    const NAME: &str = "check-risk";
    type Service = Sagas;

    fn id(&self) -> String {
        "check".into()
    }

    fn fallback(self, _error: &str) -> Option<Command> {
        Some(Command::Checked(Risk::High))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transfer(pub Payout);

impl Effect for Transfer {
    const NAME: &str = "transfer";
    type Service = Sagas;

    fn id(&self) -> String {
        format!("{} from {}", self.0.amount, self.0.account)
    }
}

async fn transfer(outside: Outside, job: Job<Transfer>) -> EffectResult<Transfer> {
    let is_paid = outside.transfer(&job.idempotency_key, &job.data.0).await?;
    Ok(if is_paid { Command::Transferred } else { Command::Declined })
}

pub fn add_effects(node: Builder, outside: &Outside) -> Builder {
    let checker = outside.clone();
    let bank = outside.clone();
    node.effect(async move |job: Job<CheckRisk>| checker.check_risk(&job.data.0).await.map(Command::Checked))
        .effect(move |job| transfer(bank, job))
}

async fn start(
    sagas: Caller<Sagas>,
    Path(id): Path<String>,
    Json(payout): Json<Payout>,
) -> Result<Json<Saga>, Problem> {
    sagas.send(&id, &Command::Request(payout)).await.map(Json)
}

async fn show(sagas: Caller<Sagas>, Path(id): Path<String>) -> Result<Json<Saga>, Problem> {
    sagas.get(&id).await?.map(Json).ok_or_else(|| Problem::unknown("payout", &id))
}

async fn review(
    sagas: Caller<Sagas>,
    Path(id): Path<String>,
    Json(review): Json<Review>,
) -> Result<Json<Saga>, Problem> {
    sagas.send(&id, &Command::Review(review)).await.map(Json)
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/sagas/{id}", [get(show), post(start)])
        .route("/sagas/{id}/review", post(review))
        .needs(Right::Read("sagas"))
}
