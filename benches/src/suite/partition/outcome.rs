//! The result of a scenario: its effect on throughput and latency, and the checks.
use super::{
    fault::{InjectedFault, Proof},
    ledger::{Counts, Ledger},
    replicas::ReplicaCheck,
    scenario::Scenario,
};
use crate::suite::{
    cpu::CpuSeconds,
    gap,
    latencies::{Latencies, rounded},
    timeline::Timeline,
};
use corduroy::cli::Failure;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Share of the baseline at which throughput counts as recovered.
const RECOVERED_SHARE: f64 = 0.9;

/// The measured time range, and the CPU time at its beginning.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// Start of the baseline and of the timeline.
    pub(super) begin: Instant,
    /// End of the load.
    pub(super) end: Instant,
    /// CPU time used during the baseline.
    pub(super) cpu: Option<CpuSeconds>,
}

/// The result of one scenario.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScenarioResult {
    pub(super) scenario: Scenario,
    pub(super) title: &'static str,
    /// The affected node. `None` if the scenario affects none, or all.
    victim: Option<u64>,
    /// Number of partitions that the victim led.
    led: usize,
    /// Start and end of the fault, from the start of the timeline.
    fault_from_ms: u64,
    fault_until_ms: u64,
    pub(super) baseline: Phase,
    pub(super) fault: Phase,
    pub(super) recovery: Phase,
    /// Throughput during the fault, as a share of the baseline.
    pub(super) fault_share: f64,
    /// Time from the start of the fault until throughput is at 90 % of the baseline again, and stays there for one
    /// second. `None` if it does not recover before the end.
    pub(super) back_ms: Option<u64>,
    pub(super) records: Counts,
    pub(super) checked: ReplicaCheck,
    /// CPU time used during the baseline. It shows whether the machine had other work.
    pub(super) cpu_seconds: Option<CpuSeconds>,
    pub(super) proofs: Vec<Proof>,
    timeline: Timeline,
}

/// Measurements of one phase of the run: baseline, fault or recovery.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Phase {
    records_per_second: f64,
    /// Longest time without an acknowledgement from any partition. It includes the parts before and after the phase;
    /// the baseline ends at the fault.
    pub(super) gap_ms: f64,
    /// Longest time without an acknowledgement from one partition: median and maximum over the partitions.
    gap_partition_p50_ms: f64,
    pub(super) gap_partition_max_ms: f64,
    /// Latency of the requests that were scheduled in the phase, from the scheduled time to any response.
    #[serde(rename = "ackMs")]
    pub(super) ack: Latencies,
}

impl ScenarioResult {
    pub(super) fn of(
        scenario: Scenario,
        led: usize,
        times: Times,
        injected: InjectedFault,
        ledger: &Ledger,
        checked: ReplicaCheck,
    ) -> Self {
        let InjectedFault { victim, from, until, proofs } = injected;
        let timeline = Timeline::of(ledger.samples().into_iter(), times.begin, times.end);
        let targets = ledger.ack_times();
        // The baseline must not include effects of the fault.
        let before: Vec<Vec<Instant>> =
            targets.iter().map(|target| target[..target.partition_point(|at| *at < from)].to_vec()).collect();
        let phase = |targets: &[Vec<Instant>], from, until| Phase::of(targets, ledger, &timeline, from, until);
        let (baseline, fault, recovery) =
            (phase(&before, times.begin, from), phase(&targets, from, until), phase(&targets, until, times.end));
        let recovery_time = timeline.recovery_time(baseline.records_per_second * RECOVERED_SHARE, from);
        let since_begin = |at: Instant| milliseconds(at - times.begin);
        ScenarioResult {
            scenario,
            title: scenario.title(),
            victim,
            led,
            fault_from_ms: since_begin(from),
            fault_until_ms: since_begin(until),
            fault_share: rounded(fault.records_per_second / baseline.records_per_second.max(1.0)),
            back_ms: recovery_time.map(milliseconds),
            baseline,
            fault,
            recovery,
            records: ledger.counts(),
            checked,
            cpu_seconds: times.cpu,
            proofs,
            timeline,
        }
    }

    /// Returns an error if the fault did not happen, or a guarantee was broken.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let name = self.scenario;
        check_proofs(name, &self.proofs)?;
        if !self.checked.is_clean() {
            let ReplicaCheck { errors, differing, .. } = &self.checked;
            return Err(Failure::refused(format!("{name}: {errors}; {differing} partitions have different replicas")));
        }
        if self.records.acknowledged == 0 {
            return Err(Failure::refused(format!("{name}: no append was acknowledged, so there is no result")));
        }
        Ok(())
    }
}

impl Phase {
    fn of(targets: &[Vec<Instant>], ledger: &Ledger, timeline: &Timeline, from: Instant, until: Instant) -> Self {
        let mut gaps: Vec<Duration> = targets.iter().map(|times| gap::longest(times, from, until)).collect();
        gaps.sort_unstable();
        let mut all: Vec<Instant> = targets.iter().flatten().copied().collect();
        all.sort_unstable();
        let mut ack = Latencies::new();
        let samples = ledger.samples().into_iter().filter(|sample| (from..until).contains(&sample.scheduled));
        samples.for_each(|sample| ack.record(sample.answered - sample.scheduled));
        let ms = |gap: Option<&Duration>| rounded(gap.map_or(0.0, Duration::as_secs_f64) * 1e3);
        Phase {
            records_per_second: timeline.rate(from, until).round(),
            gap_ms: ms(Some(&gap::longest(&all, from, until))),
            gap_partition_p50_ms: ms(gaps.get(gaps.len() / 2)),
            gap_partition_max_ms: ms(gaps.last()),
            ack,
        }
    }
}

/// Returns an error if the fault did not happen.
pub(super) fn check_proofs(scenario: Scenario, proofs: &[Proof]) -> Result<(), Failure> {
    match proofs.iter().find(|proof| !proof.shown) {
        Some(proof) => {
            Err(Failure::refused(format!("{scenario}: the fault did not happen as planned: {}", proof.what)))
        }
        None => Ok(()),
    }
}

pub(super) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{super::ledger::Outcome, *};
    use crate::suite::record_check::RecordErrors;

    /// One second with an acknowledged request every 10 ms, and a fault in the middle.
    fn outcome(proofs: Vec<Proof>, checked: ReplicaCheck) -> ScenarioResult {
        let begin = Instant::now() - Duration::from_secs(1);
        let at = |ms: u64| begin + Duration::from_millis(ms);
        let ledger = Ledger::new(1, 1);
        for number in 0..100 {
            ledger.begin(at(10 * number));
            ledger.settle(number, Outcome::Acked(number));
        }
        let injected = InjectedFault { victim: Some(1), from: at(300), until: at(600), proofs };
        let times = Times { begin, end: Instant::now(), cpu: None };
        ScenarioResult::of(Scenario::Leader, 1, times, injected, &ledger, checked)
    }

    fn proof(shown: bool) -> Vec<Proof> {
        vec![Proof { what: "node 1 to 2, cut: 0 bytes held".into(), shown }]
    }

    #[test]
    fn run_without_proof_of_the_fault_fails() {
        assert!(outcome(proof(true), ReplicaCheck::default()).check().is_ok());
        let failure = outcome(proof(false), ReplicaCheck::default()).check().expect_err("nothing was held");
        assert!(failure.to_string().contains("did not happen"), "{failure}");
    }

    #[test]
    fn run_with_a_lost_record_fails_and_names_the_scenario() {
        let errors = RecordErrors { lost: 1, ..RecordErrors::default() };
        let lost = ReplicaCheck { errors, ..ReplicaCheck::default() };
        let failure = outcome(proof(true), lost).check().expect_err("a record was lost");
        assert!(failure.to_string().contains("leader: 1 lost"), "{failure}");
        let differing = ReplicaCheck { differing: 1, ..ReplicaCheck::default() };
        assert!(outcome(proof(true), differing).check().is_err());
    }
}
