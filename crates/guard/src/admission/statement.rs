//! Approval checks at the target.
//!
//! An approval authorizes exactly one operation and has no wildcards. It binds the principal, idempotency
//! key, fingerprint, resource, action and, optionally, the version that the approver saw. All must match the
//! attempt.
use crate::{idempotency::attempt::Attempt, precondition::Expected, refusal::Reason};
use ringfence_protocol::claims::StatementPayload;

/// Checks that the approval matches the attempt and has not expired.
pub(crate) fn check(approval: &StatementPayload, attempt: &Attempt, now_unix_ms: u64) -> Result<(), Reason> {
    let request = attempt.command.request();
    // The write must expect exactly the version that the approver saw.
    let version = match attempt.expected.as_ref().map(Expected::versions) {
        Some([only]) => Some(only.get().to_string()),
        _ => None,
    };
    let write = (&request.resource, &request.action);
    let mismatch = approval.mismatch(
        attempt.grant.claims(),
        write,
        attempt.key.as_str(),
        attempt.fingerprint,
        version.as_deref(),
    );
    if let Some(what) = mismatch.or_else(|| attempt.command.extent.mismatch(approval)) {
        return Err(Reason::ApprovalMismatch { what });
    }
    // No clock leeway: the approver's decision must not outlast its expiry.
    if now_unix_ms >= approval.base.exp.saturating_mul(1000) {
        return Err(Reason::ApprovalExpired);
    }
    Ok(())
}
