//! Shrinks the plan of a failed simulation (its operations and faults): removes parts of it for as long as the run still fails.
use super::{Failure, Simulator};

/// Looks for a smaller plan, with at most `runs` runs. A smaller plan is kept only if it breaks the same invariant. A different
/// violation may come from a different defect, or from shrinking itself, which may have removed operations that a check relies on.
pub fn shrink<S: Simulator>(simulator: &S, plan: S::Plan, failure: Failure, runs: u32) -> (S::Plan, Failure) {
    let mut shrinker = Shrinker { simulator, plan, failure, runs, has_shrunk: true };
    while std::mem::take(&mut shrinker.has_shrunk) {
        S::shrink(&mut shrinker);
    }
    (shrinker.plan, shrinker.failure)
}

/// The smallest failing plan so far.
pub struct Shrinker<'s, S: Simulator> {
    simulator: &'s S,
    pub plan: S::Plan,
    failure: Failure,
    /// Number of runs left.
    runs: u32,
    has_shrunk: bool,
}

impl<S: Simulator> Shrinker<'_, S> {
    /// Removes pieces of one list: first all of it, then halves, finally single items.
    pub fn thin<I>(&mut self, list: impl Fn(&mut S::Plan) -> &mut Vec<I>) {
        let mut piece = list(&mut self.plan).len();
        while piece > 0 && self.runs > 0 {
            let mut start = 0;
            while start < list(&mut self.plan).len() && self.runs > 0 {
                let end = (start + piece).min(list(&mut self.plan).len());
                if !self.attempt(|plan| drop(list(plan).drain(start..end))) {
                    start = end;
                }
            }
            piece /= 2;
        }
    }

    /// Keeps a change of the plan if the changed plan still breaks the same invariant. Returns whether the change was kept.
    pub fn attempt(&mut self, change: impl FnOnce(&mut S::Plan)) -> bool {
        let Some(left) = self.runs.checked_sub(1) else { return false };
        self.runs = left;

        let mut plan = self.plan.clone();
        change(&mut plan);
        let failure = self.simulator.run(&plan, None).result.err();
        let Some(failure) = failure.filter(|failure| failure.invariant == self.failure.invariant) else { return false };

        self.plan = plan;
        self.failure = failure;
        self.has_shrunk = true;
        true
    }
}
