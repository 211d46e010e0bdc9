//! The requests that are rejected because of old data or old programs.
//!
//! The state machine still accepts sagas and non-strict assignments, because old logs have them, and a node of the
//! previous release can propose them during an upgrade. So the handlers reject them.
use super::{
    app::App,
    extract::call::{Call, Consistency},
    response::ApiError,
};
use crate::upgrade::{UNSERVED_REMEDY, is_served, unserved_problem};
use ringfence_core::{StoredOperation, level};
use ringfence_protocol::{
    ErrorCode, OperationId, Problem,
    api::{Approval, CreateAssignment, CreateOperation},
};
use std::time::Duration;
use tokio::time::timeout;

/// Time that a request waits for the level to rise. It is short, so that a client gets the remedy before it gives up.
const LEVEL_WAIT: Duration = Duration::from_millis(500);

/// Fails if the local state is at a level that is not served.
pub(crate) fn require_served_level(app: &App) -> Result<(), ApiError> {
    let found = app.consensus.read(|state, _| state.level());
    if is_served(found) {
        return Ok(());
    }
    // Clients of every release know this code, and retry the request.
    Err(ApiError::new(ErrorCode::NoLeader, format!("{}; {UNSERVED_REMEDY}", unserved_problem(found))))
}

/// Like [`require_served_level`], but does not mistake a node that is replaying its log, or a cluster that has just
/// been founded, for an old one.
pub(crate) async fn wait_for_served_level(app: &App) -> Result<(), ApiError> {
    if app.consensus.read(|state, _| is_served(state.level())) {
        return Ok(());
    }
    // These rare futures are boxed, to keep that of every request small.
    Box::pin(app.read_barrier()).await?;
    Box::pin(timeout(LEVEL_WAIT, app.consensus.reaches_level(level::MIN_SERVED))).await.ok();
    require_served_level(app)
}

pub(crate) fn reject_new_saga(request: &CreateOperation) -> Result<(), ApiError> {
    if request.steps.is_empty() {
        return Ok(());
    }
    let detail = "operations with steps were removed; use a job whose steps undo others";
    Err(Problem::invalid_field("steps", detail).into())
}

pub(crate) fn reject_non_strict_assignment(request: &CreateAssignment) -> Result<(), ApiError> {
    if request.strict {
        return Ok(());
    }
    let detail = "non-strict assignments were removed; use `assign_job` or send `strict: true`, and put each write in a step";
    Err(Problem::invalid_field("strict", detail).into())
}

/// Keeps a stored saga from getting a new executor, because guards no longer check its compensations.
pub(crate) async fn reject_stored_saga(call: &Call, id: OperationId) -> Result<(), ApiError> {
    // An operation's steps never change, so the local state suffices if it has the operation.
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let read = call.read(consistency, |state, subject, _| Ok(state.read_operation(subject, id)));
        match read.await?.0 {
            Ok(StoredOperation::Here(operation)) if !operation.steps.is_empty() => {
                let detail = format!(
                    "{id} has steps, and such operations can no longer be executed; cancel it, or resolve it if it has \
                     started, and use a job whose steps undo others"
                );
                return Err(ApiError::new(ErrorCode::InvalidTransition, detail));
            }
            Ok(_) => break,
            // If the caller cannot read the operation, the state machine rejects its request too.
            Err(_) => {}
        }
    }
    Ok(())
}

/// Whether the approval is that of a stored saga, which gets no statement. One for its top-level action would permit a
/// write that the approver has not seen.
pub(crate) const fn is_of_saga(approval: &Approval) -> bool {
    !approval.steps.is_empty()
}
