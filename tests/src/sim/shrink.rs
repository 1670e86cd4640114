//! Shrinks a failing plan.
use super::{FailedRun, Plan, run_plan};

/// Removes faults, changes of the members and then operations in smaller and smaller pieces, with at most `runs` runs.
/// The result breaks the same [`Invariant`](super::Invariant), because a violation of another one may be another
/// defect, or only show that little is left of the run. `report` gets a line for every step.
pub fn shrink(failed: FailedRun, runs: u32, report: impl FnMut(&str)) -> FailedRun {
    let mut shrinker = Shrinker { best: failed, runs, report };
    loop {
        let before = size(&shrinker.best.plan);
        shrinker.thin(|plan| &mut plan.faults);
        shrinker.thin(|plan| &mut plan.changes);
        shrinker.thin(|plan| &mut plan.operations);
        if size(&shrinker.best.plan) == before || shrinker.runs == 0 {
            return shrinker.best;
        }
    }
}

fn size(plan: &Plan) -> usize {
    plan.faults.len() + plan.changes.len() + plan.operations.len()
}

struct Shrinker<T> {
    best: FailedRun,
    /// Number of runs left.
    runs: u32,
    report: T,
}

impl<T: FnMut(&str)> Shrinker<T> {
    /// Removes pieces of one list: first all of it, then halves, finally single items.
    fn thin<I: Clone>(&mut self, list: impl Fn(&mut Plan) -> &mut Vec<I>) {
        let mut piece = list(&mut self.best.plan).len();
        while piece > 0 {
            let mut start = 0;
            while start < list(&mut self.best.plan).len() {
                let mut smaller = self.best.plan.clone();
                let items = list(&mut smaller);
                let end = (start + piece).min(items.len());
                items.drain(start..end);
                if !self.still_fails(&smaller) {
                    start = end;
                }
                if self.runs == 0 {
                    return;
                }
            }
            piece /= 2;
        }
    }

    /// Whether a smaller plan breaks the same invariant. If so, it becomes the best one.
    fn still_fails(&mut self, plan: &Plan) -> bool {
        let Some(left) = self.runs.checked_sub(1) else { return false };
        self.runs = left;
        let Err(failed) = run_plan(&self.best.settings, plan, None) else { return false };
        if failed.violation.invariant != self.best.violation.invariant {
            return false;
        }
        self.best = *failed;
        let Plan { faults, changes, operations, .. } = &self.best.plan;
        let violation = self.best.violation.to_string();
        let what = violation.lines().next().unwrap_or_default();
        let faults = faults.len();
        let changes = changes.len();
        let operations = operations.len();
        (self.report)(&format!("{faults} faults, {changes} changes of members, {operations} operations: {what}"));
        true
    }
}
