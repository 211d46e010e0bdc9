//! Signing of approval statements.
use super::{
    extract::call::{Call, Consistency},
    response::ApiError,
    signing::{seconds, sign},
    upgrade,
};
use ringfence_protocol::{
    api::{Approval, ApprovalState},
    claims::{APPROVAL_TYPE, ApprovalClaims, StatementPayload},
};

fn add_extent(claims: &mut StatementPayload, operation: &ringfence_protocol::api::Operation) {
    claims.further_actions.clone_from(&operation.further_actions);
    claims.covers.clone_from(&operation.covers);
    claims.read_positions.clone_from(&operation.read_positions);

    if let Some(summary) = &operation.summary {
        let (claim, fingerprint) = summary.bind(claims.base.fingerprint);
        (claims.summary, claims.base.fingerprint) = (Some(claim), fingerprint);
    }
}

/// Adds the signed statement, if the approval can still be used by the caller.
pub(crate) async fn with_statement(call: &Call, mut approval: Approval) -> Result<Approval, ApiError> {
    let (Some(operation), Some(requested_by), Some(approved_by), Some(key)) =
        (approval.operation_id, &approval.requested_by, &approval.approved_by, &approval.idempotency_token)
    else {
        return Ok(approval);
    };
    if approval.state != ApprovalState::Consumed || upgrade::is_of_saga(&approval) {
        return Ok(approval);
    }
    let read = call
        .read(Consistency::Linearizable, |state, subject, _| Ok(state.signable(approval.id, subject.run)));
    let (Some(signable), _) = read.await? else { return Ok(approval) };
    let (Some(resource), Some(action), Some(fingerprint)) =
        (&approval.resource, &approval.action, approval.fingerprint)
    else {
        return Ok(approval);
    };

    let mut claims = StatementPayload::from(ApprovalClaims {
        iss: call.cluster_incarnation().cluster,
        tenant: approval.tenant.clone(),
        operation,
        key: key.clone(),
        fingerprint,
        expected_version: approval.expected_version.as_ref().map(|version| version.as_str().to_owned()),
        resource: resource.clone(),
        action: action.clone(),
        requested_by: requested_by.clone(),
        approved_by: approved_by.clone(),
        exp: seconds(approval.expires_at),
    });
    (claims.approval, claims.run) = (Some(approval.id), Some(signable.run));
    claims.by_allowance = signable.is_by_allowance;
    add_extent(&mut claims, &signable.operation);
    approval.statement = Some(sign(&call.app, APPROVAL_TYPE, &claims)?);
    Ok(approval)
}
