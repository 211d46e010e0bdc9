//! The parts of operations and approvals that a caller may read.
//!
//! Every token of a tenant sees that an operation exists, with its resource, action and state. Its command and result
//! can hold customers' data, so only its own principal, approvers and auditors read those.
use ringfence_core::{Permission, State, Subject};
use ringfence_protocol::{
    Principal, RunId,
    api::{Approval, Json, Operation},
    gateway::{MARKER, OperationKind, RequestView},
};
use ringfence_syntax::credentials::{has_credential, hide_credentials};

/// The way in which a caller has reached an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// In a list.
    Listed,
    /// By its ID or its business key.
    Named,
    /// By a claim with its idempotency key or its business key.
    Claimed,
}

/// Whether the caller reads a command of `owner`.
///
/// The runs of one principal share its slots. But they are separate agents at the gateway, so a run reads only its own
/// job's calls there.
fn reads_command(
    state: &State,
    reader: &Subject,
    kind: OperationKind,
    owner: Option<&Principal>,
    runs: &[Option<RunId>],
) -> bool {
    let is_of_its_job = |reader| runs.iter().flatten().any(|run| state.is_same_job(reader, *run));
    reader.may_inspect(owner) && (kind != OperationKind::Gateway || reader.run.is_none_or(is_of_its_job))
}

/// Removes what the caller may not read from an operation.
pub(crate) fn redact_operation(state: &State, reader: &Subject, access: Access, operation: &mut Operation) {
    redact_command(reader, operation.command.as_mut());
    let (kind, owner) = (operation.kind(), Some(&operation.created_by));

    // An upstream can repeat a credential that the request's view hides. The gateway stores the response for a retry.
    if kind == OperationKind::Gateway
        && reader.is_reviewer()
        && let Some(result) = &mut operation.result
    {
        result.body.take_if(|body| has_credential(body));
    }

    let runs = [operation.run, operation.executor.map(|executor| executor.run)];
    if reads_command(state, reader, kind, owner, &runs)
        || (access == Access::Claimed && reader.may_inspect(owner))
    {
        return;
    }

    // A business key shares the result with every caller that can claim it. One that waits for the operation reads it
    // by its ID, and must not take a hidden result for an empty one.
    let is_shared = kind != OperationKind::Gateway
        && access != Access::Listed
        && operation.business_key.is_some()
        && Permission::Operate.is_granted_to(reader.caller);
    if !is_shared {
        (operation.result, operation.evidence) = (None, None);
    }
    (operation.command, operation.summary) = (hidden_command(kind), None);
    operation.steps.clear();
}

/// Removes what the caller may not read from an approval.
pub(crate) fn redact_approval(state: &State, reader: &Subject, approval: &mut Approval) {
    redact_command(reader, approval.command.as_mut());
    let (kind, owner) = (OperationKind::of(approval.command.as_ref()), approval.requested_by.as_ref());
    if approval.operation_id.is_some()
        && !reads_command(state, reader, kind, owner, &[approval.requested_by_run])
    {
        (approval.command, approval.effect) = (hidden_command(kind), None);
        approval.steps.clear();
    }
}

/// Only approvers and auditors see the state that a gateway's write replaces, and they see no credential.
fn redact_command(reader: &Subject, command: Option<&mut Json>) {
    let Some(command) = command else { return };
    if reader.is_reviewer() {
        // An earlier release may have stored them.
        if let Some(hidden) = hide_credentials(command) {
            *command = hidden;
        }
    } else if OperationKind::of(Some(command)) == OperationKind::Gateway {
        RequestView::withhold_diff(command);
    }
}

/// A gateway's operation stays recognizable by its marker.
fn hidden_command(kind: OperationKind) -> Option<Json> {
    (kind == OperationKind::Gateway).then(|| (&serde_json::json!({MARKER: null})).into())
}
