//! Accounts, whose money can be reserved. They know nothing of the workflow. Only the aggregate needs code here.
use crate::aggregate::{self, Sagas};
use corduroy::{Origin, prelude::*};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Deposit(u64),
    Reserve(Hold),
    Settle(Hold),
    Release(Hold),
}

/// Money that is reserved for a payout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hold {
    pub payout: String,
    pub amount: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Deposited(u64),
    Reserved(Hold),
    Settled(Hold),
    Released(Hold),
    /// For the aggregate: it reads events, so it gets no refusal.
    Declined(Hold),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Account {
    pub available: u64,
    pub reserved: u64,
}

pub struct Accounts;

contract!(Accounts { name: "accounts", command: Command, event: Event, state: Account });

impl Aggregate for Accounts {
    fn decide(&self, account: &Account, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        let is_from_event = matches!(cx.origin(), Origin::Event(_));
        match command {
            Command::Deposit(amount) if amount > 1_000_000 => return Err(Refusal::rule("amount", "at most 1000000")),
            Command::Deposit(amount) => cx.emit(Event::Deposited(amount)),
            Command::Reserve(hold) if hold.amount <= account.available => cx.emit(Event::Reserved(hold)),
            Command::Reserve(hold) if is_from_event => cx.emit(Event::Declined(hold)),
            Command::Reserve(_) => return Err(Refusal::new("insufficient-funds", "the account has less money")),
            Command::Settle(hold) => cx.emit(Event::Settled(hold)),
            Command::Release(hold) => cx.emit(Event::Released(hold)),
        }
        Ok(())
    }

    fn evolve(account: &mut Account, event: &Event) {
        match event {
            Event::Deposited(amount) => account.available += amount,
            Event::Reserved(hold) => {
                account.available -= hold.amount;
                account.reserved += hold.amount;
            }
            Event::Settled(hold) => account.reserved -= hold.amount,
            Event::Released(hold) => {
                account.reserved -= hold.amount;
                account.available += hold.amount;
            }
            Event::Declined(_) => {}
        }
    }

    /// For the aggregate.
    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Sagas>(Start::Earliest, |event, to| {
            let (payout, command): (_, fn(Hold) -> Command) = match event.data {
                aggregate::Event::Requested(payout) => (payout, Command::Reserve),
                aggregate::Event::Paid(payout) => (payout, Command::Settle),
                aggregate::Event::GivenUp(payout) => (payout, Command::Release),
                aggregate::Event::Moved(_) => return,
            };
            to.send(payout.account, command(Hold { payout: aggregate::hold_of(&event.key), amount: payout.amount }));
        });
    }
}

async fn deposit(
    accounts: Caller<Accounts>,
    Path(id): Path<String>,
    Json(amount): Json<u64>,
) -> Result<Json<Account>, Problem> {
    accounts.send(&id, &Command::Deposit(amount)).await.map(Json)
}

async fn show(accounts: Caller<Accounts>, Path(id): Path<String>) -> Result<Json<Account>, Problem> {
    Ok(Json(accounts.get(&id).await?.unwrap_or_default()))
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/accounts/{id}", get(show))
        .route("/accounts/{id}/deposits", post(deposit))
        .needs(Right::Read("accounts"))
}
