//! Signing of approval statements.
use super::{
    extract::call::{Call, Consistency},
    response::ApiError,
    signing::{seconds, sign},
};
use ringfence_protocol::{
    Action, Fingerprint, ResourceId,
    api::{Approval, ApprovalState, Step, StepKeys, StepStatement},
    claims::{APPROVAL_TYPE, ApprovalClaims, StatementPayload},
    name::Version,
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

/// Adds the signed statements, if the approval can still be used by the caller.
pub(crate) async fn with_statement(call: &Call, mut approval: Approval) -> Result<Approval, ApiError> {
    let given = matches!(approval.state, ApprovalState::Approved | ApprovalState::Consumed);
    let (Some(operation), Some(requested_by), Some(approved_by), Some(key)) =
        (approval.operation_id, &approval.requested_by, &approval.approved_by, &approval.idempotency_token)
    else {
        return Ok(approval);
    };
    if !given {
        return Ok(approval);
    }
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        Ok(state.signable(approval.id, subject.run, now.log_ms))
    });
    let (Some(signable), _) = read.await? else { return Ok(approval) };
    let claims =
        |key: &str, resource: &ResourceId, action: &Action, version: Option<&Version>, fingerprint| {
            let claims = ApprovalClaims {
                iss: call.cluster_incarnation().cluster,
                tenant: approval.tenant.clone(),
                operation,
                key: key.to_owned(),
                fingerprint,
                expected_version: version.map(|version| version.as_str().to_owned()),
                resource: resource.clone(),
                action: action.clone(),
                requested_by: requested_by.clone(),
                approved_by: approved_by.clone(),
                exp: seconds(approval.expires_at),
            };
            let mut claims = StatementPayload::from(claims);
            (claims.approval, claims.run) = (Some(approval.id), signable.run);
            add_extent(&mut claims, &signable.operation);
            sign(&call.app, APPROVAL_TYPE, &claims)
        };
    let mut steps = Vec::with_capacity(2 * approval.steps.len());
    for (at, step) in approval.steps.iter().enumerate() {
        let Step { resource, action, command, expected_version, compensation } = step;
        let StepKeys { key, compensation_key } = StepKeys::of(operation, at + 1);
        // A compensation replaces the version that its step will produce. That version is not known yet, so
        // the guard checks it.
        let parts = [
            (key, action, command, expected_version.as_ref()),
            (compensation_key, &compensation.action, &compensation.command, None),
        ];
        for (key, action, command, version) in parts {
            let fingerprint = Fingerprint::of(&approval.tenant, resource, action, &command.value())
                .ok_or_else(|| ApiError::internal("signing", "a step has no fingerprint"))?;
            let statement = claims(&key, resource, action, version, fingerprint)?;
            steps.push(StepStatement { key, statement });
        }
    }
    if let (Some(resource), Some(action), Some(fingerprint), true) =
        (&approval.resource, &approval.action, approval.fingerprint, steps.is_empty())
    {
        approval.statement =
            Some(claims(key, resource, action, approval.expected_version.as_ref(), fingerprint)?);
    }
    approval.step_statements = steps;
    Ok(approval)
}
