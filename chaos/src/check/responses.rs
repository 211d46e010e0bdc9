//! Checkers for response time, recovery after faults and unexpected failures.
use super::{Findings, HistoryIndex};
use crate::history::{FaultPhase, Outcome, ProcessState};
use ringfence_protocol::ErrorCode;

/// The guaranteed response time plus a margin for transport.
const MAX_RESPONSE_US: u64 = 5_200_000;
/// Maximum recovery time after a fault.
const MAX_RECOVERY_US: u64 = 5_000_000;

/// Checks that a node that ran throughout a request responded in time, even if it was partitioned.
pub(super) fn in_time(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    for operation in &facts.operations {
        let Some(node) = operation.node else { continue };
        let until = operation.completed_us.min(facts.end_us);
        if !facts.was_serving(node, operation.invoked_us, until) {
            continue;
        }
        let took = until - operation.invoked_us;
        let allowed = MAX_RESPONSE_US + facts.lag_us(operation.invoked_us, until);
        findings.expect(took <= allowed, until, || {
            format!("node {node} took {} ms to respond to operation {}", took / 1000, operation.op)
        });
    }
    findings
}

/// Checks that the harness's probe acquires a lease soon enough after each fault.
pub(super) fn heals(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    for undone in facts.faults.iter().filter(|fault| fault.phase == FaultPhase::Undone) {
        let granted = facts.operations.iter().find(|operation| {
            operation.workload == "probe"
                && operation.invoked_us >= undone.at_us
                && matches!(operation.outcome, Some(Outcome::Held { .. }))
        });
        let at = granted.map_or(facts.end_us, |operation| operation.completed_us);
        let allowed = MAX_RECOVERY_US + facts.lag_us(undone.at_us, at);
        findings.expect(granted.is_some() && at - undone.at_us <= allowed, at, || {
            let when = if granted.is_some() { "granted" } else { "not yet granted" };
            let took = (at - undone.at_us) / 1000;
            format!(
                "{took} ms after the end of {} (fault {}) a free scope was {when}",
                undone.name, undone.number
            )
        });
    }
    findings
}

pub(super) fn nothing_unexpected(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    for (at_us, why) in &facts.gaps {
        findings.add_violation(*at_us, format!("the watch stream missed events: {why}"));
    }
    for (at_us, what) in &facts.unexpected {
        findings.add_violation(*at_us, (*what).to_owned());
    }
    for (node, changes) in &facts.processes {
        for (at_us, state) in changes {
            findings
                .expect(*state != ProcessState::Ended, *at_us, || format!("node {node} exited unexpectedly"));
        }
    }
    for operation in &facts.operations {
        let internal = matches!(operation.outcome, Some(Outcome::Refused { code: ErrorCode::Internal, .. }));
        findings.expect(!internal, operation.completed_us, || {
            format!("operation {} returned an internal error", operation.op)
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_late_response_unless_node_or_harness_was_stalled() {
        let mut story = HistoryBuilder::default();
        story.read_from_node(1, 5000);
        assert!(story.run_checker(in_time).is_empty());
        let mut lagging = story.clone();
        let mut paused = story.clone();
        story.read_from_node(1, 6000);
        assert_eq!(story.run_checker(in_time).len(), 1);
        lagging.read_from_node(1, 6000).lagged(1000);
        assert!(lagging.run_checker(in_time).is_empty());
        paused.process(1, ProcessState::Paused).read_from_node(1, 6000);
        assert!(paused.run_checker(in_time).is_empty());
    }

    #[test]
    fn detects_missing_or_late_recovery() {
        let mut story = HistoryBuilder::default();
        story.fault(1, FaultPhase::Installed).after(9000).fault(1, FaultPhase::Undone).after(4000).probed();
        assert!(story.run_checker(heals).is_empty());
        let mut never = story.clone();
        story.fault(2, FaultPhase::Undone).after(6000).probed();
        assert_eq!(story.run_checker(heals).len(), 1);
        never.fault(2, FaultPhase::Undone).after(1000).fault(3, FaultPhase::Installed);
        assert_eq!(never.run_checker(heals).len(), 1);
    }

    #[test]
    fn detects_unexpected_exit_and_internal_error() {
        let mut story = HistoryBuilder::default();
        story.refused("k", "write_set_conflict").process(1, ProcessState::Down);
        assert!(story.run_checker(nothing_unexpected).is_empty());
        story.refused("k", "internal").process(1, ProcessState::Ended);
        assert_eq!(story.run_checker(nothing_unexpected).len(), 2);
    }
}
