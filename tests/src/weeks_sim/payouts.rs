//! A service whose effects call a bank, and that bank.
use corduroy_runtime::{
    Registry,
    service::{Aggregate, Decide, Effect, Job, Refusal, contract},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// A payout has a number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Pay(u32),
    PayLater(u32),
    Paid,
}

/// The state of an account is the number of its payouts.
pub(super) struct Payouts;

contract!(Payouts { name: "payouts", command: Command, event: (), state: u32 });

impl Aggregate for Payouts {
    fn decide(&self, _: &u32, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Pay(payout) => cx.effect(Transfer(payout)),
            Command::PayLater(payout) => {
                cx.timer(payout.to_string()).after(Duration::from_secs(10), Command::Pay(payout))
            }
            Command::Paid => cx.emit(()),
        }
        Ok(())
    }

    fn evolve(paid: &mut u32, (): &()) {
        *paid += 1;
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Transfer(u32);

impl Effect for Transfer {
    const NAME: &str = "transfer";
    type Service = Payouts;

    fn id(&self) -> String {
        self.0.to_string()
    }
}

/// Pays once for each idempotency key.
#[derive(Default)]
pub(super) struct Bank(Mutex<Books>);

#[derive(Default)]
struct Books {
    is_closed: bool,
    calls: u64,
    /// The idempotency keys of each payout.
    keys: BTreeMap<u32, BTreeSet<String>>,
}

impl Bank {
    fn books(&self) -> MutexGuard<'_, Books> {
        self.0.lock().expect("no panic while it is locked")
    }

    /// Adds the service to a node, with this bank.
    pub(super) fn add_to(self: &Arc<Self>, node: Registry) -> Registry {
        let bank = self.clone();
        node.service_with(Payouts, 1).effect(async move |job: Job<Transfer>| {
            let mut books = bank.books();
            books.calls += 1;
            books.keys.entry(job.data.0).or_default().insert(job.idempotency_key);
            if books.is_closed { Err("the bank is closed".into()) } else { Ok(Command::Paid) }
        })
    }

    pub(super) fn set_open(&self, is_open: bool) {
        self.books().is_closed = !is_open;
    }

    pub(super) fn calls(&self) -> u64 {
        self.books().calls
    }

    /// Checks that each payout has had one key, and that no other payout has had that.
    pub(super) fn check(&self) -> Result<(), String> {
        let books = self.books();
        let all: BTreeSet<&String> = books.keys.values().flatten().collect();
        match all.len() == books.keys.len() && books.keys.values().all(|keys| keys.len() == 1) {
            true => Ok(()),
            false => Err(format!("the bank gets one key for each payout: {:?}", books.keys)),
        }
    }
}
