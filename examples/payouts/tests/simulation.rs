//! Both forms of the payout under faults. `.ci/nightly payouts` runs 200 seeds.
use corduroy::{
    prelude::*,
    testing::{End, Simulation, Workload},
};
use corduroy_workflows::{Command, Status, prelude::*, testing::FakeEffects};
use payouts::{
    Payout, Review, Risk,
    accounts::{self, Accounts},
    aggregate::{self, Sagas},
    workflow::{CheckRisk, Payouts, Transfer},
};
use std::collections::BTreeMap;

const DEPOSIT: u64 = 6000;

/// The amounts that the bank has paid, by idempotency key.
type Bank = BTreeMap<String, u64>;

fn risk_of(payout: &Payout) -> Risk {
    if payout.amount > 1000 { Risk::High } else { Risk::Low }
}

/// Returns whether the bank pays.
fn pay(bank: &mut Bank, key: String, payout: &Payout) -> bool {
    let pays = payout.amount != 13;
    bank.extend(pays.then_some((key, payout.amount)));
    pays
}

fn draw_payout(clients: &Workload) -> Payout {
    Payout { account: "ada".into(), amount: clients.pick(&[13, 100, 700, 1200, 1500, 9000]) }
}

fn check_books(end: &End<Bank>) {
    let account = &end.states::<Accounts>()["ada"];
    let paid: u64 = end.outside.values().sum();
    assert!(account.reserved == 0 && account.available + paid == DEPOSIT, "{paid} paid, and {account:?}");
}

fn simulation() -> Simulation<Bank> {
    Simulation::with_outside(payouts::app(), Bank::new())
        .setup(|clients| clients.send::<Accounts>("ada", accounts::Command::Deposit(DEPOSIT)))
        .invariant("the account has what the bank has not paid", check_books)
}

#[test]
fn workflow_pays_once_and_releases_the_rest() {
    simulation()
        .workflow_effect(|_, job: Job<CheckRisk>| Ok(risk_of(&job.data.0)))
        .workflow_effect(|bank, job: Job<Transfer>| match pay(bank, job.idempotency_key, &job.data.0) {
            true => Ok(()),
            false => Err(Refusal::new("declined", "not today").into()),
        })
        .workload(|clients| {
            for id in 0..8 {
                clients.send::<Runs<Payouts>>(id.to_string(), Command::Start(draw_payout(clients)));
                let review = Command::Signal(clients.pick(&[Review::Approve, Review::Approve, Review::Reject]));
                let other = clients.pick(&[review.clone(), review, Command::Cancel("changed my mind".into())]);
                clients.send::<Runs<Payouts>>(clients.number(0..=id).to_string(), other);
            }
        })
        .invariant("exactly the completed runs have a transfer", |end| {
            let runs = end.states::<Runs<Payouts>>();
            assert!(runs.values().all(|run| run.progress::<()>() != Ok(Progress::Running)), "{runs:?}");
            assert_eq!(runs.values().filter(|run| run.status() == Status::Completed).count(), end.outside.len());
        })
        .seeds(8)
        .run();
}

#[test]
fn aggregate_pays_once_and_releases_the_rest() {
    simulation()
        .effect(|_, job: Job<aggregate::CheckRisk>| Ok(aggregate::Command::Checked(risk_of(&job.data.0))))
        .effect(|bank, job: Job<aggregate::Transfer>| match pay(bank, job.idempotency_key, &job.data.0) {
            true => Ok(aggregate::Command::Transferred),
            false => Ok(aggregate::Command::Declined),
        })
        .workload(|clients| {
            for id in 0..8 {
                clients.send::<Sagas>(id.to_string(), aggregate::Command::Request(draw_payout(clients)));
                let review = clients.pick(&[Review::Approve, Review::Approve, Review::Reject]);
                clients.send::<Sagas>(clients.number(0..=id).to_string(), aggregate::Command::Review(review));
            }
        })
        .seeds(3)
        .run();
}
