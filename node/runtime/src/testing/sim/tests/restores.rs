//! Effects and timers of a restored cluster.
use super::{SECOND, wait_until};
use crate::{
    engine::calls::CommandError,
    service::{Aggregate, Consistency, Decide, Effect, Job, Refusal, contract},
    testing::{ServiceSim, SimServices},
};
use corduroy_log::{backup::RestoreSource, testing::SimCluster};
use serde::{Deserialize, Serialize};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering::Relaxed},
};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Transfer(String);

impl Effect for Transfer {
    const NAME: &str = "transfer";
    type Service = Payouts;

    fn id(&self) -> String {
        self.0.clone()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Pay(String),
    PayLater(String),
    Paid,
}

/// The state of an account is the number of its payouts.
struct Payouts;

contract!(Payouts { name: "payouts", command: Command, event: (), state: u32 });

impl Aggregate for Payouts {
    fn decide(&self, _: &u32, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Pay(payout) => cx.effect(Transfer(payout)),
            Command::PayLater(payout) => cx.timer(&payout).after(10 * SECOND, Command::Pay(payout)),
            Command::Paid => cx.emit(()),
        }
        Ok(())
    }

    fn evolve(paid: &mut u32, (): &()) {
        *paid += 1;
    }
}

#[derive(Default)]
struct Bank {
    is_open: AtomicBool,
    /// The payout and the idempotency key of each call.
    calls: Mutex<Vec<(String, String)>>,
}

impl Bank {
    fn take_calls(&self) -> Vec<(String, String)> {
        let mut calls = std::mem::take(&mut *self.calls.lock().expect("no test has panicked"));
        calls.sort();
        calls.dedup();
        calls
    }
}

async fn paid(cluster: &SimServices) -> u32 {
    let node = cluster.logs().running()[0];
    let read = cluster.on(node, async |services| services.get::<Payouts>("ada", Consistency::Linearizable).await);
    read.await.expect("the node runs").expect("it has a majority").value.unwrap_or_default()
}

/// At the backup, one payout is at the bank, one waits for a timer, and one is not approved yet.
#[test]
fn restored_cluster_is_held_and_repeats_effects_under_their_keys() {
    ServiceSim::seed(1).run(async |sim| {
        let bank = Arc::<Bank>::default();
        let called = bank.clone();
        let transfer = async move |job: Job<Transfer>| {
            called.calls.lock().expect("no test has panicked").push((job.data.0, job.idempotency_key));
            if called.is_open.load(Relaxed) { Ok(Command::Paid) } else { Err("the bank is closed".into()) }
        };
        let old = sim.cluster(1, move |node| node.service(Payouts).effect(transfer.clone())).await;
        let send = async |cluster: &SimServices, command| cluster.command::<Payouts>("ada", &command).await.map(drop);
        let pay = |payout: &str| Command::Pay(payout.into());

        send(&old, pay("at the bank")).await.expect("accepted");
        send(&old, Command::PayLater("by timer".into())).await.expect("accepted");
        old.logs().back_up(9).await.expect("the cluster runs");
        bank.is_open.store(true, Relaxed);
        send(&old, pay("approved later")).await.expect("accepted");
        wait_until(sim, "all three are paid", async || paid(&old).await == 3).await;
        old.kill(1);
        let before = bank.take_calls();

        let restored = old.logs().restore(9, RestoreSource::Backup(SimCluster::BACKUP_DIR.into()), &[]).await;
        let new = old.start_restored(restored.expect("the backup is complete").cluster).await;
        sim.sleep(60 * SECOND).await;
        new.ready().await;
        assert_eq!(send(&new, pay("while held")).await, Err(CommandError::Held));
        assert_eq!((paid(&new).await, bank.take_calls()), (0, Vec::new()));

        new.logs().resume_cluster().await;
        send(&new, pay("new")).await.expect("accepted");
        send(&new, pay("approved later")).await.expect("accepted");
        wait_until(sim, "all four are paid", async || paid(&new).await == 4).await;
        let mut after = bank.take_calls();
        let (payout, key) = after.pop().expect("there are calls");
        assert_eq!(after, before);
        assert!(payout == "new" && before.iter().all(|(_, used)| *used != key), "{payout}: {key}");
    });
}
