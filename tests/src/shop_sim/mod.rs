//! The service simulator. One seed is one run of a cluster with services, under clients and faults.
//!
//! ```text
//!   seed ─▶ Plan: faults, one after the other, and changes of the cluster
//!             │
//!             ▼
//!   clients work ──▶ clients and faults ──▶ clients without faults ──▶ power cut of all nodes
//!                                                                              │
//!   check states, timers and state hashes ◀── wait for timers and moves ◀── repeat some commands
//! ```
//!
//! There are three loads. *Tills* are small services that check themselves on every replica. *Checkout* is the real
//! checkout. *Campaigns* has the real campaigns, and webhook receivers that get their events. All of them run on
//! `corduroy_runtime::testing::ServiceSim`: complete nodes without ports. `docs/internals/testing.md` explains how to run and replay.
//!
//! **Invariant**: a run is a function of its seed, its loads and the code.
mod plan;
mod tally;

mod run;

pub mod till;

mod campaigns;
mod checkout;
mod tills;

mod receivers;

mod deliveries;
mod history;

mod backup;
mod changes;
mod faults;
mod retention;

pub use checkout::{ITEMS, PRICE, USERS, create_accounts_and_items, services as checkout_services};
pub use plan::{ClusterChange, Plan, PlannedFault};
pub use tally::{Event, MANY, Tally};

use crate::driver::{Failure, Listener, Outcome, Shrinker, Simulator};
use campaigns::Campaigns;
use checkout::Checkouts;
use corduroy_log::{
    testing::SimStore,
    world::{self, panic_message},
};
use corduroy_runtime::testing::{
    ServiceSim,
    faults::{FaultKind, power_off},
};
use receivers::Receivers;
use run::Run;
use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};
use till::{Ledger, Till};
use tills::Tills;

const SECOND: Duration = Duration::from_secs(1);
/// Time until all sagas without a caller have reached their deadline and released what they hold. All campaigns are
/// over by then, too.
const DEADLINES: Duration = Duration::from_secs(15);
/// Minimum number of answers in a second without faults.
const ANSWERS: usize = 20;

/// The services of a cluster, and what its clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Load {
    /// Tills and a ledger.
    Tills,
    /// Orders, and the services they need.
    Checkout,
    /// Campaigns, and webhooks for their events. With `Checkout`, also webhooks for orders.
    Campaigns,
}

impl Load {
    /// All loads.
    pub const ALL: [Load; 3] = [Load::Tills, Load::Checkout, Load::Campaigns];

    /// Topics whose leaders are the targets of faults, and their partition counts.
    fn topics(self) -> &'static [(&'static str, u64)] {
        match self {
            Load::Tills => &[("till", 2), ("ledger", 2)],
            Load::Checkout => &[
                ("order", 2),
                ("payment", 2),
                ("stock", 2),
                ("voucher", 2),
                ("account", 2),
                ("delivery", 1),
                ("activity", 1),
            ],
            Load::Campaigns => &[("campaign", 1), ("webhook", 1)],
        }
    }
}

/// Clusters with services
///
/// Clients pay into tills, check out orders and change campaigns, webhook receivers get the events, and leaders fail. At
/// the end the states of all nodes must be correct.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct ShopSim {
    /// Run only this load. Gives other runs than all loads together
    #[arg(long)]
    pub only: Option<Load>,
}

impl ShopSim {
    fn loads(&self) -> &[Load] {
        self.only.as_ref().map_or(&Load::ALL, std::slice::from_ref)
    }
}

impl Simulator for ShopSim {
    type Plan = Plan;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        crate::driver::replay(
            &self.only.map_or("shop".into(), |load| format!("shop --only {load:?}").to_lowercase()),
            seed,
        )
    }

    fn draw(&self, seed: u64) -> Plan {
        Plan::draw(seed, self.loads())
    }

    fn run(&self, plan: &Plan, listener: Option<Listener>) -> Outcome<Tally> {
        let sim = ServiceSim::seed(plan.seed);
        if let Some(listener) = listener {
            sim.world().listen(listener);
        }
        // As in the simulator of the log.
        if !plan.seed.is_multiple_of(2) {
            sim.world().block_detours();
        }

        let run = || sim.run(async |sim| run_cluster(sim, plan.seed, self.loads(), plan).await);
        let result =
            std::panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_message(&*panic)));
        let failure = |violation| {
            // A halted node is the cause of most other violations.
            let violation: String = run::halted(sim.world()).unwrap_or(violation);
            // A violation begins with its rule or its place. Their numbers differ between runs.
            let invariant = violation.chars().take_while(|c| *c != ':').filter(|c| !c.is_ascii_digit()).collect();
            Failure { invariant, violation, events: sim.world().milestones() }
        };
        Outcome { result: result.map_err(failure), trace: sim.world().trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.faults);
        shrinker.thin(|plan| &mut plan.changes);
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        sum.add(tally);
    }

    fn summary(tally: &Tally) -> Option<String> {
        Some(format!(
            "{} commands answered, {} repeated, {} orders confirmed, {} webhooks delivered, {} faults",
            tally.of(Event::Answered),
            tally.of(Event::Repeated),
            tally.of(Event::Confirmed),
            tally.of(Event::WebhookDelivered),
            tally.faults(),
        ))
    }

    fn missing(&self, sum: &Tally, runs: u64) -> Vec<String> {
        let missing = if runs >= MANY { sum.missing(self.loads()) } else { Vec::new() };
        missing.iter().map(|event| format!("{event:?}")).collect()
    }
}

async fn run_cluster(sim: &ServiceSim, seed: u64, loads: &[Load], plan: &Plan) -> Result<Tally, String> {
    let [tills, checkout, campaigns] = Load::ALL.map(|load| loads.contains(&load));
    let capacity = (seed % 2 == 1).then_some(20);
    let has_retention = plan.has_retention;
    let receivers = Arc::<Receivers>::default();
    let called = receivers.clone();
    let shop = sim.cluster_with(
        3,
        move |mut node| {
            if tills {
                node = node.service(Till).service(Ledger);
            }
            if checkout {
                node = checkout::services(node, capacity);
            }
            if campaigns { receivers::services(node, &called) } else { node }
        },
        move |config| {
            // Frequent, so that restarted nodes start from a checkpoint.
            config.timing.checkpoint_interval = SECOND;
            if has_retention {
                retention::adjust(config);
            }
        },
    );
    let run = Arc::new(Run::new(shop.await));
    if has_retention {
        retention::set(&run, loads).await?;
    }
    let till_clients = Arc::<Tills>::default();
    let checkout_clients = Arc::<Checkouts>::default();
    let campaign_clients = Arc::<Campaigns>::default();
    let mut clients = Vec::new();
    if tills {
        clients.extend((0..16).map(|number| world::spawn(till_clients.clone().client(run.clone(), number))));
    }
    if checkout {
        create_accounts_and_items(&run.shop, checkout::INITIAL_BALANCE, checkout::INITIAL_STOCK).await?;
        clients.extend((0..4).map(|number| world::spawn(checkout_clients.clone().customer(run.clone(), number))));
    }
    if campaigns {
        receivers.subscribe(&run, checkout).await?;
        clients.extend((0..3).map(|number| world::spawn(campaign_clients.clone().client(run.clone(), number))));
        clients.push(world::spawn(receivers.clone().operator(run.clone())));
    }
    check_progress(&run, "before the first fault").await?;
    let began = run.sim().elapsed();
    drop(world::spawn(changes::make(run.clone(), plan.changes.clone())));
    // Independent of the retention and the capacity.
    let store = SimStore::default();
    if matches!(seed % 5, 0 | 2) {
        clients.push(world::spawn(backup::work(run.clone(), store.clone())));
    }
    for PlannedFault { after, fault } in &plan.faults {
        sim.sleep(*after).await;
        faults::inject(&run, fault).await?;
    }
    let answered = run.answered_within(began, run.sim().elapsed());
    run.check(answered >= ANSWERS, || format!("only {answered} commands were answered during all the faults"));
    run.shop.ready().await;
    faults::end_dispute_of_clocks(&run, &plan.faults).await;
    check_progress(&run, "after the last fault").await?;
    run.end();
    let stored = backup::snapshot(&run, &store);
    for client in clients {
        client.await.map_err(|error| format!("a client ended early: {error}"))?;
    }
    run.sim().trace("the last power cut");
    power_off(&*run).await;
    run.shop.ready().await;
    faults::end_dispute_of_clocks(&run, &plan.faults).await;
    till_clients.repeat(&run).await;
    checkout_clients.repeat(&run).await;
    campaign_clients.repeat(&run).await;
    if checkout || campaigns {
        sim.sleep(DEADLINES).await;
    }
    changes::finish(&run, &plan.changes).await?;
    if campaigns {
        deliveries::judge(&run, &receivers).await;
    }
    run.shop.rest().await;
    if tills {
        till_clients.judge(&run).await;
    }
    if checkout {
        checkout_clients.judge(&run).await;
    }
    if campaigns {
        campaign_clients.judge(&run).await;
    }
    retention::count(&run);
    run.result()?;
    if let Some(stored) = stored {
        backup::check(&run, stored, checkout).await?;
    }
    check_not_vacuous(&run.tally(), plan)?;
    Ok(run.tally())
}

/// Checks that clients get answers for a second.
async fn check_progress(run: &Run, when: &str) -> Result<(), String> {
    let began = run.sim().elapsed();
    run.sim().sleep(SECOND).await;
    let answered = run.answered_within(began, run.sim().elapsed());
    run.check(answered >= ANSWERS, || format!("only {answered} commands were answered in a second {when}"));
    run.result()
}

/// Checks that enough happened, because a run in which nothing happens cannot fail.
fn check_not_vacuous(tally: &Tally, plan: &Plan) -> Result<(), String> {
    let deaths =
        [FaultKind::Kill, FaultKind::KillAtWrite, FaultKind::PowerCut, FaultKind::PowerCutOfAll, FaultKind::Unsynced];
    let deadly = plan.faults.iter().any(|planned| deaths.contains(&planned.fault.kind));
    for (expected, event) in [(deadly, Event::Interrupted), (true, Event::Repeated), (true, Event::KeyReuseRefused)] {
        if expected && tally.of(event) == 0 {
            return Err(format!("the run proves nothing: {event:?} never happened"));
        }
    }
    Ok(())
}
