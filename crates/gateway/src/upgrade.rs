//! The retry of a write whose stored operation has the legacy form.
//!
//! Up to release 0.1.1, a claim had rounded numbers in its templates, and a multipart boundary in its fingerprint. The
//! cluster still has those operations. A retry must be claimed in the same form, or it would run a second time.
use crate::{
    request::{Call, claim::is_same_request},
    upstream::Context,
};
use ringfence_client::OperationFilter;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    api::Json,
    gateway::{GatewayClaim, MARKER},
    idempotency::IdempotencyKey,
};

/// Returns the claim of a write in explicit mode. It has the legacy form only if the write is stored in that form.
pub(crate) async fn claim_in_stored_form(
    context: Context<'_>,
    key: &IdempotencyKey,
) -> Result<GatewayClaim, Problem> {
    let current = context.call.claim(key.as_str())?;
    match legacy_claim(context.call, &current) {
        Some(legacy) if is_stored(context, key, &legacy).await? => Ok(legacy),
        Some(_) | None => Ok(current),
    }
}

/// Returns the legacy form of a claim, if that has another resource, business key or fingerprint.
pub(crate) fn legacy_claim(call: &Call<'_>, current: &GatewayClaim) -> Option<GatewayClaim> {
    let mut call = call.body.has_legacy_reading().then(|| call.clone())?;
    call.body.is_legacy = true;
    call.read_arguments().ok()?;
    let mut command = current.command.value();
    command[MARKER] = call.fingerprint_input().ok()?;
    let legacy = GatewayClaim { command: Json::from(&command), ..call.claim(&current.key).ok()? };
    (legacy != *current).then_some(legacy)
}

/// Whether a write that lacks its lock is the retry of a stored one. Up to release 0.1.9, a save needed no lock.
pub(crate) async fn is_exempt(
    context: Context<'_>,
    problem: &Problem,
    key: Option<&str>,
    claim: &GatewayClaim,
) -> Result<bool, Problem> {
    match key.and_then(|key| IdempotencyKey::from_text(key).ok()) {
        Some(key) if problem.error == ErrorCode::PreconditionRequired => {
            is_stored(context, &key, claim).await
        }
        Some(_) | None => Ok(false),
    }
}

/// Whether the cluster has the operation of a claim. Up to release 0.1.9, that could lack a version that is now required.
pub(crate) async fn is_stored(
    context: Context<'_>,
    key: &IdempotencyKey,
    legacy: &GatewayClaim,
) -> Result<bool, Problem> {
    let filter = OperationFilter { resource: Some(legacy.resource.clone()), ..OperationFilter::default() };
    let by_key =
        context.cluster.operations(&OperationFilter { key: Some(key.clone()), ..filter.clone() }).await?;
    let has_key = by_key
        .iter()
        .any(|operation| operation.business_key == legacy.business_key && is_same_request(operation, legacy));
    if has_key || legacy.business_key.is_none() {
        return Ok(has_key);
    }

    // The same write may be stored under another idempotency key.
    let filter = OperationFilter { business_key: legacy.business_key.clone(), ..filter };
    Ok(context.cluster.operations(&filter).await?.iter().any(|operation| {
        operation.action == legacy.action
            && !matches!(operation.state, OperationState::Failed | OperationState::Canceled)
            // Rounding can give different numbers the same business key.
            && (context.call.body.is_exact || is_same_request(operation, legacy))
    }))
}
