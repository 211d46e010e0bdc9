//! The checks of a write that needs approval.
use super::{records::Records, statement};
use crate::{
    fence::high_water_marks::HighWaterMarks,
    idempotency::{RecordId, attempt::Attempt},
    realm::Realm,
    refusal::Reason,
};

/// Checks that the approval is valid for this attempt and unused.
pub(super) fn check_approval<R: Records<Error = E> + HighWaterMarks<Error = E>, E>(
    rows: &mut R,
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Result<ringfence_protocol::OperationId, Reason>, E> {
    let Some(approval) = &attempt.approval else {
        return Ok(Err(Reason::ApprovalRequired));
    };
    let claims = approval.claims();
    let id = RecordId::of(attempt);
    let realm = Realm { cluster: claims.iss, tenant: claims.tenant.clone() };
    if rows.approval_consumer(&realm, claims.operation, &claims.key)?.is_some_and(|user| user != id) {
        return Ok(Err(Reason::ApprovalConsumed));
    }
    if let Some(id) = approval.payload.approval
        && rows.is_withdrawn(claims.iss, id)?
    {
        return Ok(Err(Reason::ApprovalWithdrawn));
    }
    Ok(statement::check(&approval.payload, attempt, now_unix_ms).map(|()| claims.operation))
}
