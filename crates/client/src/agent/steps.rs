//! The writes of an operation with steps: forth in their order, and once one is refused, back in the opposite one.
//!
//! It only says what comes next, from what came of the writes so far. Must not send or keep anything.
use ringfence_protocol::{
    Action, ResourceId,
    body::{CompleteOperation, Ending, Json, Operation, OperationResult, StepKeys},
    idempotency::IdempotencyKey,
    name::Version,
};

/// One write of an operation with steps: a step, or what takes it back.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepWrite {
    /// Of which step, from 1.
    pub place: usize,
    /// What it is about.
    pub resource: ResourceId,
    /// What is to be done to it.
    pub action: Action,
    /// All that changes the effect.
    pub command: Json,
    /// The version that was seen. A compensation has none: it is sent with the version that is there, and the guard takes it only if the
    /// operation itself has made that.
    pub expected_version: Option<Version>,
    /// Of a compensation: what its step came to.
    pub takes_back: Option<OperationResult>,
}

/// What is to be done next.
#[derive(Debug)]
pub(super) enum Next {
    /// This write, with this key.
    Write(IdempotencyKey, Option<StepWrite>),
    /// Nothing: all of it is done, or nothing of it is left.
    End(CompleteOperation),
    /// Nothing can: some of it is done, and stays. Why, for whoever has to decide.
    Stuck(String),
}

/// What follows the writes so far. `key` is the operation's own.
pub(super) fn next(key: &IdempotencyKey, operation: &Operation, written: &[CompleteOperation]) -> Next {
    if operation.steps.is_empty() {
        return written.first().cloned().map_or_else(|| Next::Write(key.clone(), None), Next::End);
    }
    let is_refusal = |write: &CompleteOperation| write.state == Ending::Failed;
    let Some(refused) = written.iter().position(is_refusal) else {
        let last = written.get(operation.steps.len() - 1).cloned();
        return last.map_or_else(|| write(operation, written.len() + 1, None), Next::End);
    };
    let back = &written[refused + 1..];
    let standing = refused.saturating_sub(back.iter().take_while(|write| !is_refusal(write)).count());
    if standing == 0 {
        Next::End(written[refused].clone())
    } else if back.iter().any(is_refusal) {
        let refused = refused + 1;
        Next::Stuck(format!(
            "step {refused} was refused, and so was what takes back step {standing}: that step and those before it still stand"
        ))
    } else {
        write(operation, standing, Some(written[standing - 1].result.clone().unwrap_or_default()))
    }
}

fn write(operation: &Operation, place: usize, takes_back: Option<OperationResult>) -> Next {
    let (step, keys) = (operation.steps[place - 1].clone(), StepKeys::of(operation.id, place));
    let (key, action, command, expected_version) = match takes_back {
        None => (keys.key, step.action, step.command, step.expected_version),
        Some(_) => (keys.compensation_key, step.compensation.action, step.compensation.command, None),
    };
    let key = IdempotencyKey::from_text(&key).expect("an id and a number are a key");
    Next::Write(
        key,
        Some(StepWrite { place, resource: step.resource, action, command, expected_version, takes_back }),
    )
}
