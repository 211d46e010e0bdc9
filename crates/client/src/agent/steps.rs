//! Sequencing of multi-step operations: steps run in order, and after a rejection are compensated in reverse
//! order.
//!
//! The next write is a pure function of the results so far.
use ringfence_protocol::{
    Action, ResourceId,
    body::{CompleteOperation, Ending, Json, Operation, OperationResult, StepKeys},
    idempotency::IdempotencyKey,
    name::Version,
};

/// One write of a multi-step operation: a step or its compensation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepWrite {
    /// Step number, starting at 1.
    pub place: usize,
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
    /// The arguments that determine the effect.
    pub command: Json,
    /// The observed version. `None` for a compensation, which is sent with the current version. The guard
    /// accepts that version only if this operation produced it.
    pub expected_version: Option<Version>,
    /// For a compensation, the result of the step that it reverts.
    pub takes_back: Option<OperationResult>,
}

/// The next action in executing an operation.
#[derive(Debug)]
pub(super) enum NextAction {
    /// Send this write with this key.
    Write(IdempotencyKey, Option<StepWrite>),
    /// All steps succeeded, or all applied steps were compensated.
    End(CompleteOperation),
    /// Compensation failed and some steps remain applied. Contains the explanation for the person who
    /// resolves it.
    Stuck(String),
}

/// Returns the next action, given the results so far. `key` is the operation's own key.
pub(super) fn next(key: &IdempotencyKey, operation: &Operation, written: &[CompleteOperation]) -> NextAction {
    if operation.steps.is_empty() {
        return written
            .first()
            .cloned()
            .map_or_else(|| NextAction::Write(key.clone(), None), NextAction::End);
    }
    let is_refusal = |write: &CompleteOperation| write.state == Ending::Failed;
    let Some(refused) = written.iter().position(is_refusal) else {
        let last = written.get(operation.steps.len() - 1).cloned();
        return last.map_or_else(|| write(operation, written.len() + 1, None), NextAction::End);
    };
    let back = &written[refused + 1..];
    let standing = refused.saturating_sub(back.iter().take_while(|write| !is_refusal(write)).count());
    if standing == 0 {
        NextAction::End(written[refused].clone())
    } else if back.iter().any(is_refusal) {
        let refused = refused + 1;
        NextAction::Stuck(format!(
            "step {refused} and the compensation of step {standing} were rejected; steps 1 to {standing} remain in effect"
        ))
    } else {
        write(operation, standing, Some(written[standing - 1].result.clone().unwrap_or_default()))
    }
}

fn write(operation: &Operation, place: usize, takes_back: Option<OperationResult>) -> NextAction {
    let (step, keys) = (operation.steps[place - 1].clone(), StepKeys::of(operation.id, place));
    let (key, action, command, expected_version) = match takes_back {
        None => (keys.key, step.action, step.command, step.expected_version),
        Some(_) => (keys.compensation_key, step.compensation.action, step.compensation.command, None),
    };
    let key = IdempotencyKey::from_text(&key).expect("an operation ID and a step number form a valid key");
    NextAction::Write(
        key,
        Some(StepWrite { place, resource: step.resource, action, command, expected_version, takes_back }),
    )
}
