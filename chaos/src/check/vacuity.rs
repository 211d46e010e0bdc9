//! Checks that a run had enough activity for the other verdicts to be meaningful.
use super::{Findings, HistoryIndex};
use crate::history::{FaultPhase, Outcome};
use ringfence_protocol::api::Happening;

/// Event counts of a test run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations invoked.
    pub operations: usize,
    /// Leases granted in the log.
    pub grants: usize,
    /// Requests rejected by the cluster or the target.
    pub refusals: usize,
    /// Writes rejected by the target because of a stale fence.
    pub stale_fences: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// Faults injected.
    pub faults: usize,
    /// Leader changes.
    pub leader_changes: usize,
}

impl Counts {
    /// Counts the events of a run.
    #[must_use]
    pub fn of(facts: &HistoryIndex<'_>) -> Self {
        let mut counts = Self { operations: facts.operations.len(), ..Self::default() };
        for operation in &facts.operations {
            match operation.outcome {
                Some(Outcome::Refused { code, .. }) => {
                    counts.refusals += 1;
                    counts.stale_fences += usize::from(code.as_str() == "stale_fence");
                }
                Some(Outcome::Unknown { .. }) | None => counts.unknown += 1,
                Some(_) => {}
            }
        }
        let granted = |happening: &Happening| matches!(happening, Happening::Granted { .. });
        counts.grants = facts.log.iter().filter(|logged| granted(logged.what)).count();
        counts.faults = facts.faults.iter().filter(|fault| fault.phase == FaultPhase::Installed).count();
        counts.leader_changes = facts.leaders.len().saturating_sub(1);
        counts
    }
}

/// Minimum counts for a run of any duration.
const MIN_COUNTS: Counts = Counts {
    operations: 500,
    grants: 100,
    refusals: 50,
    stale_fences: 1,
    unknown: 0,
    faults: 1,
    leader_changes: 0,
};

/// The workloads that every run must exercise.
pub const WORKLOADS: [&str; 9] =
    ["mutex", "trees", "keepers", "late", "queue", "repeats", "register", "intents", "reads"];
/// Minimum number of responses per workload.
const MIN_RESPONSES: usize = 20;

pub(super) fn enough(facts: &HistoryIndex<'_>) -> Findings {
    let counts = Counts::of(facts);
    let mut findings = Findings::default();
    for (name, there, least) in [
        ("operations", counts.operations, MIN_COUNTS.operations),
        ("grants", counts.grants, MIN_COUNTS.grants),
        ("refusals", counts.refusals, MIN_COUNTS.refusals),
        ("writes rejected for a stale fence", counts.stale_fences, MIN_COUNTS.stale_fences),
        ("faults", counts.faults, MIN_COUNTS.faults),
    ] {
        findings.expect(there >= least, facts.end_us, || {
            format!("the run had {there} {name}; the minimum is {least}")
        });
    }
    for workload in WORKLOADS {
        let responded = facts.operations.iter().filter(|operation| {
            operation.workload == workload
                && !matches!(operation.outcome, None | Some(Outcome::Unknown { .. } | Outcome::Failed { .. }))
        });
        let responded = responded.count();
        findings.expect(responded >= MIN_RESPONSES, facts.end_us, || {
            format!("workload {workload} received {responded} responses; the minimum is {MIN_RESPONSES}")
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn run_with_too_little_activity_fails() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 1, "a/b exclusive").fault(1, FaultPhase::Skipped);
        assert_eq!(story.run_checker(enough).len(), 5 + WORKLOADS.len());
    }
}
