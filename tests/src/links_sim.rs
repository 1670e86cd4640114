//! The simulator of broken links. One seed cuts some directed links, and checks what works while they stay cut.
//!
//! ```text
//!   clients at every node ─▶ cut ─▶ time to recover ─▶ all that is promised must work ─▶ heal ─▶ time to recover ─▶ all must work
//! ```
//!
//! **Invariant**: what must work follows from the cut links and the replicas alone. No check asks a node for its routes or leaders.
mod calls;
mod network;

use self::{
    calls::{Call, Clients, Ledger, Orders, TOPIC},
    network::Network,
};
use crate::driver::{Failure, Listener, Outcome, SeededRng, Shrinker, Simulator};
use corduroy_log::{NewTopic, NodeId, Term, testing, world::panic_message};
use corduroy_runtime::testing::{ServiceSim, SimServices};
use futures::future::join_all;
use std::{cell::Cell, fmt, panic::AssertUnwindSafe, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
/// The promised time until everything works again, if no node is cut off.
const RECOVERY: Duration = Duration::from_secs(2);
/// The same after other cuts, and after all links are healed.
const LONG_RECOVERY: Duration = Duration::from_secs(5);
/// How long the checks last. That is longer than the pause between two attempts to return to a direct link.
const CHECKED: Duration = Duration::from_secs(4);
/// Pause between two calls of one client.
const PAUSE: Duration = Duration::from_millis(700);

/// What works while links are broken
///
/// Seeds 0 to 63 are all states of the six directed links of three nodes. The next 64 are samples for five nodes, and so on in turns.
/// Clients at every node append, read, subscribe, send commands, use a group and check tokens. Reads must be linearizable.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LinksSim {}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct Plan {
    seed: u64,
    network: Network,
    /// The time before the cut in which nobody calls. After a long one the groups are quiet.
    idle: Duration,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {}, after {:?} without calls", self.network, self.idle)
    }
}

/// What happened, in one run or in many.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Calls that had to succeed while links were cut.
    promised: u64,
    /// Calls that failed, and were allowed to.
    failed: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls worked as promised, {} others failed", self.promised, self.failed)
    }
}

impl Simulator for LinksSim {
    type Plan = Plan;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        crate::driver::replay("links", seed)
    }

    fn draw(&self, seed: u64) -> Plan {
        let mut draw = SeededRng::named(seed, "links");
        let network = match (seed / 64).is_multiple_of(2) {
            true => Network::of_three(seed % 64),
            false => Network::of_five(&mut draw),
        };
        Plan { seed, network, idle: draw.millis(0..=6000) }
    }

    fn run(&self, plan: &Plan, listener: Option<Listener>) -> Outcome<Tally> {
        let sim = ServiceSim::seed(plan.seed);
        if let Some(listener) = listener {
            sim.world().listen(listener);
        }

        let run = || sim.run(async |sim| Run::start(sim, plan).await?.play().await);
        let result =
            std::panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_message(&*panic)));
        let failure = |violation: String| {
            let invariant = violation.split(':').next().unwrap_or_default().into();
            Failure { invariant, violation, events: sim.world().milestones() }
        };
        Outcome { result: result.map_err(failure), trace: sim.world().trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.network.cuts);
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        sum.promised += tally.promised;
        sum.failed += tally.failed;
    }

    fn summary(tally: &Tally) -> Option<String> {
        Some(tally.to_string())
    }

    fn missing(&self, sum: &Tally, runs: u64) -> Vec<String> {
        let counts = [(sum.promised, "a promised call"), (sum.failed, "a call that failed")];
        counts.into_iter().filter(|(count, _)| *count == 0 && runs >= 16).map(|(_, what)| what.into()).collect()
    }
}

struct Run<'a> {
    plan: &'a Plan,
    sim: &'a testing::Sim,
    services: SimServices,
    clients: Clients,
    tally: Cell<Tally>,
}

impl<'a> Run<'a> {
    async fn start(sim: &'a ServiceSim, plan: &'a Plan) -> Result<Self, String> {
        let nodes = plan.network.size;
        let services = sim.cluster(nodes, |node| node.service_with(Orders, 1).service_with(Ledger, 1)).await;
        let created = services.logs().create_topic(NewTopic::new(TOPIC, nodes as u32)).await;
        created.map_err(|error| format!("the cluster starts: {error}"))?;

        let clients = Clients::start(&services).await?;
        Ok(Run { plan, sim: sim.world(), services, clients, tally: Cell::default() })
    }

    async fn play(self) -> Result<Tally, String> {
        let network = &self.plan.network;
        let whole = Network::whole(network.size);
        // Leaders go to their preferred nodes after a start.
        self.sim.sleep(3 * SECOND).await;
        self.call_for(Duration::ZERO, SECOND / 10, &whole).await?;
        self.sim.sleep(self.plan.idle).await;

        self.tally.take();
        network.cuts.iter().for_each(|(from, to)| self.sim.cut_one_way(*from, *to));
        let recovery = if network.has_few_cuts() { RECOVERY } else { LONG_RECOVERY };
        let terms_after_recovery = async {
            self.sim.sleep(recovery).await;
            self.terms()
        };
        let (called, terms) = futures::join!(self.call_for(recovery, CHECKED, network), terms_after_recovery);
        called?;
        if network.has_few_cuts() && self.terms() != terms {
            return Err(format!("leaders stay where they are: the terms were {terms:?}, and are {:?}", self.terms()));
        }
        self.check_cuts_had_effect()?;

        let tally = self.tally.get();
        self.sim.heal_all();
        self.sim.sleep(LONG_RECOVERY).await;
        self.call_for(Duration::ZERO, SECOND / 10, &whole).await?;
        Ok(tally)
    }

    /// Makes every kind of call at every node, again and again. Those that begin after `recovery` must work if that is promised.
    async fn call_for(&self, recovery: Duration, checked: Duration, network: &Network) -> Result<(), String> {
        let checked_from = self.sim.elapsed() + recovery;
        let client = async |node: NodeId, call: Call| {
            let is_promised = self.is_promised(network, node, call);
            while self.sim.elapsed() < checked_from + checked {
                let began = self.sim.elapsed();
                let mut tally = Tally::default();
                match self.clients.make(node, call).await? {
                    Err(error) if is_promised && began >= checked_from => {
                        return Err(format!("what is promised works: {call:?} at node {node}, {began:?}: {error}"));
                    }
                    Err(_) => tally.failed = 1,
                    Ok(()) => tally.promised = u64::from(is_promised),
                }
                LinksSim::add(&mut tally, &self.tally.get());
                self.tally.set(tally);
                self.sim.sleep(PAUSE).await;
            }
            Ok(())
        };

        let all = network.nodes().flat_map(|node| Call::all(network.size as u32).map(move |call| (node, call)));
        join_all(all.map(|(node, call)| client(node, call))).await.into_iter().collect()
    }

    fn is_promised(&self, network: &Network, node: NodeId, call: Call) -> bool {
        let log = self.services.logs().log(node).expect("no node ends");
        let works = |(topic, partition): (&str, u32)| {
            let replicas = log.leadership(topic, partition).expect("the topics were created before").replicas;
            network.works_at(node, &replicas)
        };
        call.partitions(network.size as u32).into_iter().all(works)
    }

    /// The terms of all replicas.
    fn terms(&self) -> Vec<Term> {
        let logs = self.plan.network.nodes().filter_map(|node| self.services.logs().log(node));
        logs.flat_map(|log| log.partitions()).map(|partition| partition.info().term).collect()
    }

    fn check_cuts_had_effect(&self) -> Result<(), String> {
        let is_idle = |(from, to): &&(NodeId, NodeId)| self.sim.link_stats(*from, *to).held == 0;
        match self.plan.network.cuts.iter().find(is_idle) {
            Some((from, to)) => Err(format!("a fault has an effect: no packet from node {from} to node {to} was held")),
            None => Ok(()),
        }
    }
}
