//! Checks that there is one ringfence operation per key, with one executor and one result, despite concurrent
//! requests and retries.
use super::{
    Findings, HistoryIndex,
    facts::{LogPosition, Operation},
};
use crate::history::{Intent, Invocation, Outcome};
use ringfence_protocol::{OperationId, OperationState};
use std::collections::BTreeMap;

/// A ringfence operation as observed at one log position.
struct Observation<'a> {
    place: LogPosition,
    at_us: u64,
    intent: &'a Intent,
}

pub(super) fn one_execution(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut by_intent = BTreeMap::<_, Vec<_>>::new();
    for seen in facts.operations.iter().filter_map(observation) {
        by_intent.entry((seen.place.0, seen.intent.id)).or_default().push(seen);
    }
    for seen in by_intent.values_mut() {
        // Observations at the same position have no known order, so assume a valid one.
        seen.sort_by_key(|seen| (seen.place, progress(seen.intent.state)));
        for pair in seen.windows(2) {
            let [before, after] = pair else { continue };
            findings.expect(is_valid_transition(before.intent, after.intent), after.at_us, || {
                format!("{:?} became {:?}", before.intent, after.intent)
            });
        }
    }
    unique_per_idempotency_key(facts, &mut findings);
    unique_per_business_key(facts, &mut findings);
    started_once(facts, &mut findings);
    matches_final_state(facts, &by_intent, &mut findings);
    findings
}

fn observation<'a>(operation: &Operation<'a>) -> Option<Observation<'a>> {
    let Some(Outcome::Stands { intent, .. }) = operation.outcome else { return None };
    Some(Observation { place: operation.place?, at_us: operation.completed_us, intent })
}

/// The non-terminal operation states, in order.
const LIFECYCLE: [OperationState; 4] = [
    OperationState::AwaitingApproval,
    OperationState::Queued,
    OperationState::Running,
    OperationState::Unknown,
];

/// Returns a state's rank in the lifecycle. An operation's rank must never decrease.
fn progress(state: OperationState) -> usize {
    LIFECYCLE.iter().position(|passed| *passed == state).unwrap_or(LIFECYCLE.len())
}

fn is_valid_transition(before: &Intent, after: &Intent) -> bool {
    let goes_on = progress(before.state) <= progress(after.state);
    let same_executor = before.executor.is_none() || before.executor == after.executor;
    let same_end =
        !before.state.is_terminal() || (before.state, &before.reference) == (after.state, &after.reference);
    goes_on && same_executor && same_end
}

fn unique_per_idempotency_key(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    let mut first = BTreeMap::new();
    for operation in &facts.operations {
        // A different idempotency key with the same business key returns the existing operation.
        if let (Invocation::Claim(claim), Some(Outcome::Stands { intent, .. }), Some((incarnation, _))) =
            (operation.asked, operation.outcome, operation.place)
            && claim.key == intent.key
        {
            let known = *first.entry((incarnation, &claim.key)).or_insert(intent.id);
            findings.expect(known == intent.id, operation.completed_us, || {
                format!("idempotency key {} created both {known} and {}", claim.key, intent.id)
            });
        }
    }
}

/// Checks that a business key is reused only after its operation failed or was cancelled.
fn unique_per_business_key(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    let mut first = BTreeMap::new();
    let is_void = |intent: &Intent| matches!(intent.state, OperationState::Failed | OperationState::Canceled);
    for intent in facts.kept.values().filter(|intent| !is_void(intent)) {
        let Some(matter) = &intent.matter else { continue };
        let known = *first.entry(matter).or_insert(intent.id);
        findings.expect(known == intent.id, facts.end_us, || {
            format!("{known} and {} share business key {matter}, and neither has failed", intent.id)
        });
    }
}

fn started_once(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    let mut begun = BTreeMap::new();
    for operation in &facts.operations {
        if let (
            Invocation::Start { intent, .. },
            Some(Outcome::Stands { replayed: false, .. }),
            Some((incarnation, _)),
        ) = (operation.asked, operation.outcome, operation.place)
        {
            let first = *begun.entry((incarnation, intent)).or_insert(operation.op);
            findings.expect(first == operation.op, operation.completed_us, || {
                format!("{intent} was started by request {first} and again by request {}", operation.op)
            });
        }
    }
}

/// Checks that each operation's final state is reachable from its last acknowledged state.
fn matches_final_state(
    facts: &HistoryIndex<'_>,
    by_intent: &BTreeMap<(usize, OperationId), Vec<Observation<'_>>>,
    findings: &mut Findings,
) {
    for ((incarnation, id), seen) in by_intent {
        let Some(last) = seen.last().filter(|_| *incarnation == facts.last_incarnation()) else { continue };
        let kept = facts.kept.get(id);
        findings.expect(kept.is_some_and(|kept| is_valid_transition(last.intent, kept)), last.at_us, || {
            format!("{:?} was acknowledged, but the final state has {kept:?}", last.intent)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{OperationState::*, *};
    use crate::check::fixture::HistoryBuilder;

    /// Builds a valid history in which an operation is created, started and completed.
    fn paid() -> HistoryBuilder {
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued).claimed("k1", 1, Queued).started(1, 1).claimed("k1", 1, Running);
        story.finished(1, Succeeded);
        story
    }

    #[test]
    fn accepts_normal_lifecycle_and_detects_state_regression() {
        let mut story = paid();
        story.final_intent("k1", 1, Succeeded);
        assert_eq!(story.run_checker(one_execution), []);
        story.claimed("k3", 1, Running);
        assert_eq!(story.run_checker(one_execution).len(), 1);
    }

    #[test]
    fn detects_operation_started_twice() {
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued).started(1, 1).final_intent("k1", 1, Running);
        assert_eq!(story.run_checker(one_execution), []);
        story.started(1, 1);
        assert_eq!(story.run_checker(one_execution).len(), 1);
    }

    #[test]
    fn detects_changed_executor_or_result() {
        let mut story = paid();
        story.final_intent("k1", 1, Failed);
        assert_eq!(story.run_checker(one_execution).len(), 1);
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued).started(1, 1).started(1, 2).final_intent("k1", 1, Unknown);
        assert!(story.run_checker(one_execution).len() > 1);
    }

    #[test]
    fn detects_duplicate_operations_unless_the_first_failed() {
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued).claimed("k1", 2, Queued);
        story.final_intent("k1", 1, Failed).final_intent("k1", 2, Queued);
        assert_eq!(story.run_checker(one_execution).len(), 1);
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued).final_intent("k1", 1, Failed).final_intent("k2", 2, Queued);
        assert_eq!(story.run_checker(one_execution), []);
        story.final_intent("k3", 3, Running);
        assert_eq!(story.run_checker(one_execution).len(), 1);
    }

    #[test]
    fn detects_lost_acknowledged_operation() {
        let mut story = HistoryBuilder::default();
        story.claimed("k1", 1, Queued);
        assert_eq!(story.run_checker(one_execution).len(), 1);
        story.next_incarnation().claimed("k2", 2, Queued).final_intent("k2", 2, Queued);
        assert_eq!(
            story.run_checker(one_execution),
            [],
            "it may be lost with the life that it was acknowledged in"
        );
    }
}
