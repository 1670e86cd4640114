//! The same faults while the shop checks out orders. Callers retry at the next node, with the same idempotency key.
use super::{
    Args,
    fault::Proof,
    mesh::Mesh,
    outcome::{check_proofs, milliseconds},
    run_phases,
    scenario::Scenario,
};
use crate::suite::{
    checkout::{
        load::Load,
        shop::{self, Shop},
    },
    cluster::Cluster,
    gap,
    latencies::rounded,
    targets,
    timeline::Timeline,
};
use corduroy::cli::Failure;
use corduroy_shop::measure::audit::AuditResult;
use serde::Serialize;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Number of users, and of items.
const USERS: u64 = 100;
/// Time beyond the plan for which there are orders. A rolling restart has no fixed duration.
const SPARE_SECONDS: u64 = 300;

/// The result of one scenario with checkouts.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CheckoutsResult {
    scenario: Scenario,
    title: &'static str,
    /// Scheduled checkouts per second.
    rate: u32,
    /// Start and end of the fault, from the start of the timeline.
    fault_from_ms: u64,
    fault_until_ms: u64,
    /// Longest time without an answer, during the fault.
    gap_ms: f64,
    retried: u64,
    refused: u64,
    failures: Vec<String>,
    audit: AuditResult,
    proofs: Vec<Proof>,
    timeline: Timeline,
}

/// Runs one scenario in a cluster that is not started yet. The victim is the leader of the orders.
pub(super) async fn run(args: &Args, scenario: Scenario, cluster: &mut Cluster) -> Result<CheckoutsResult, Failure> {
    let rate = args.checkout_rate;
    let orders = u64::from(rate) * (args.warm_up + args.baseline + args.fault + args.recovery + SPARE_SECONDS);
    let mesh = Mesh::start(cluster, false).await?;
    cluster.start_all().await?;
    let shop = Shop::open(cluster, USERS, orders).await?;
    let mut load = Load::new(shop.http.clone(), orders);
    let is_over = Arc::new(AtomicBool::new(false));
    let end = is_over.clone();
    let phases = async {
        let phases = run_phases(args, scenario, cluster, &mesh, &targets::of_topic("order", 1)).await;
        end.store(true, Ordering::Relaxed);
        phases
    };
    let (run, phases) = tokio::join!(load.open_while(rate.into(), move |_| !is_over.load(Ordering::Relaxed)), phases);
    let (_, times, injected) = phases?;
    cluster.until_ready().await?;
    let result = CheckoutsResult {
        scenario,
        title: scenario.title(),
        rate,
        fault_from_ms: milliseconds(injected.from - times.begin),
        fault_until_ms: milliseconds(injected.until - times.begin),
        gap_ms: rounded(gap::longest(&run.answer_times(), injected.from, injected.until).as_secs_f64() * 1e3),
        retried: run.retried,
        refused: run.results.refused,
        audit: shop.audit(cluster, &run.results).await?,
        failures: run.results.failures,
        proofs: injected.proofs,
        timeline: Timeline::of(run.samples.into_iter(), times.begin, times.end),
    };
    eprintln!("{result}");
    Ok(result)
}

impl CheckoutsResult {
    /// Returns an error if the fault did not happen, a checkout got no answer, or the books do not balance.
    pub(super) fn check(&self) -> Result<(), Failure> {
        check_proofs(self.scenario, &self.proofs)?;
        shop::check(&self.failures, &self.audit)
    }
}

impl fmt::Display for CheckoutsResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CheckoutsResult { scenario, rate, gap_ms, retried, refused, audit, .. } = self;
        write!(
            f,
            "{scenario}, {rate} checkouts/s: longest gap {gap_ms:.0} ms; {retried} retried, {refused} refused; {audit}"
        )
    }
}
