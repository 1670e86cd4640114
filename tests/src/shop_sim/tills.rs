//! Clients that pay into tills, and repeat many of their commands.
use super::{
    run::{AnsweredCommand, Run},
    tally::Event,
    till::{FORBIDDEN, Ledger, Pay, Till, TillState, TimerOrder},
};
use corduroy_log::{Consistency, world};
use corduroy_runtime::{
    calls::{CommandError, Services},
    service::Service,
};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

const TILLS: u64 = 7;
/// Number of commands that are repeated at the end of a run.
const REPEATED: usize = 40;

/// All answers that the clients got.
#[derive(Default)]
pub(super) struct Tills(Mutex<AnswerLog>);

#[derive(Default)]
struct AnswerLog {
    taken: Vec<Arc<AnsweredCommand<Till>>>,
    /// Tills that have commands with an unknown outcome.
    unknown: Vec<String>,
}

impl Tills {
    fn known(&self) -> MutexGuard<'_, AnswerLog> {
        self.0.lock().expect("bookkeeping does not panic")
    }

    /// Runs a client, which pays all the time.
    pub(super) async fn client(self: Arc<Self>, run: Arc<Run>, number: u64) {
        let mut count = 0;
        while !run.is_over() {
            count += 1;
            self.pay(&run, number, count).await;
            run.sim().sleep(Duration::from_millis(60 + 5 * number)).await;
        }
    }

    async fn pay(&self, run: &Arc<Run>, number: u64, count: u64) {
        let till = format!("till-{}", (count + number) % TILLS);
        let id = run.shop.id();
        let amount = if count.is_multiple_of(50) { FORBIDDEN } else { count * 8 + number + 1_000 };
        let pay = Pay { amount };
        // Every seventh command is sent to two nodes at once.
        let twin = count.is_multiple_of(7).then(|| {
            let (run, till, pay, node) = (run.clone(), till.clone(), pay.clone(), run.node(count + number));
            world::spawn(async move { run.send::<Till>(node, id, &till, &pay).await })
        });
        let answer = run.track(run.shop.command_as::<Till>(id, &till, &pay)).await;
        let twin = match twin {
            Some(twin) => twin.await.ok().flatten(),
            None => None,
        };
        match answer {
            Ok(answer) => {
                run.answered();
                let sum = &answer.value;
                run.check(sum.paid >= amount, || format!("{till}: the answer does not include the payment: {sum:?}"));
                if let Some(Ok(twin)) = twin {
                    run.check(twin.value == answer.value, || format!("{till}: one command, two answers"));
                    run.record(Event::SentTwice);
                }
                let taken = Arc::new(AnsweredCommand { id, key: till, command: pay, answer: Ok(answer.value) });
                self.known().taken.push(taken.clone());
                if count.is_multiple_of(3) {
                    again(run, &taken, run.node(count / 3 + number)).await;
                }
            }
            Err(CommandError::Refused(refusal)) => {
                run.answered();
                let forbidden = refusal.value.name() == "forbidden" && amount == FORBIDDEN;
                run.check(forbidden, || format!("{till}: {amount} is refused: {}", refusal.value));
                run.record(Event::Forbidden);
            }
            Err(CommandError::Mismatch) => run.fail(format_args!("{till}: a new idempotency key is treated as used")),
            Err(_) => {
                run.record(Event::Unknown);
                self.known().unknown.push(till);
            }
        }
    }

    /// Repeats commands from all over the run.
    pub(super) async fn repeat(&self, run: &Run) {
        let taken = self.known().taken.clone();
        let step = (taken.len() / REPEATED).max(1);
        for (turn, taken) in (0..).zip(taken.iter().step_by(step)) {
            again(run, taken, run.node(turn)).await;
        }
    }

    /// Checks that every replica has each payment once in the till and once in the ledger, and that its timer fired
    /// once.
    pub(super) async fn judge(&self, run: &Run) {
        for node in run.nodes() {
            let tills = run.shop.aggregates::<Till>(node).await;
            let pages = run.shop.aggregates::<Ledger>(node).await;
            run.check(tills.len() == pages.len(), || format!("{} tills, {} pages", tills.len(), pages.len()));
            let missing =
                self.known().taken.iter().map(|taken| taken.key.clone()).find(|till| !tills.contains_key(till));
            run.check(missing.is_none(), || format!("till {missing:?} has payments, but is missing on node {node}"));
            for (till, sum) in &tills {
                self.judge_till(run, till, sum);
                let page = pages.get(till).cloned().unwrap_or_default();
                run.check(!page.stale, || format!("the ledger decided about {till} on outdated state: {page:?}"));
                run.check((page.paid, page.times) == (sum.paid, sum.times), || {
                    format!("the ledger must have every payment once: {till} has {sum:?}, the ledger {page:?}")
                });
                run.check(page.audits == page.times, || format!("every timer of {till} must fire once: {page:?}"));
                run.record_many(Event::TimerFired, page.audits);
            }
            for partition in 0..Ledger::PARTITIONS {
                let timer_order = timer_order(run, node, partition).await;
                run.check(timer_order.as_ref().is_some_and(|timer_order| !timer_order.disordered), || {
                    format!("timers of ledger/{partition} must fire when they are due, in order: {timer_order:?}")
                });
            }
        }
    }

    fn judge_till(&self, run: &Run, till: &str, sum: &TillState) {
        let known = self.known();
        let taken = known.taken.iter().filter(|taken| taken.key == till);
        let (paid, times) = taken.fold((0, 0), |(paid, times), taken| (paid + taken.command.amount, times + 1));
        let certain = !known.unknown.iter().any(|unknown| unknown == till);
        drop(known);
        run.check(!sum.stale, || format!("{till} decided on outdated state: {sum:?}"));
        run.check(!sum.backwards, || format!("log time of {till} decreased: {sum:?}"));
        run.check(sum.paid >= paid && sum.times >= times, || {
            format!(
                "{till} lacks acknowledged payments: it has {sum:?}, but {times} payments of {paid} were acknowledged"
            )
        });
        run.check(!certain || (sum.paid, sum.times) == (paid, times), || {
            format!("every command must take effect once: {till} has {sum:?}, but {times} payments of {paid} were acknowledged")
        });
    }
}

async fn timer_order(run: &Run, node: u64, partition: u32) -> Option<TimerOrder> {
    let asked = run.shop.on(node, async move |services: Services| {
        services.partition_state::<Ledger>(partition, Consistency::Stale).await.ok()
    });
    Some(asked.await??.value)
}

async fn again(run: &Run, taken: &AnsweredCommand<Till>, node: u64) {
    run.repeat(node, taken, &Pay { amount: taken.command.amount + 1 }).await;
}
