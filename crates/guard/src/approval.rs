//! Approvals, as a target reads them: one yes to one operation, as it will be done.
//!
//! Nothing of an approval is a pattern. It names who asked, the key, what the command means, the resource and the action, and the
//! version that the approver saw, if they saw one; the target compares all of it with what is about to be done.
use crate::{attempt::Attempt, precondition::Expected, refusal::Reason};
use ringfence_protocol::claims::ApprovalClaimsV2;

/// What of an approval may differ from the attempt that it came with.
pub(crate) const BOUND: [&str; 7] =
    ["the principal", "the command", "the key", "the resource", "the action", "the version", "the run"];

/// Whether the approval is for exactly this attempt, and not over.
pub(crate) fn check(approval: &ApprovalClaimsV2, attempt: &Attempt, now_unix_ms: u64) -> Result<(), Reason> {
    let request = attempt.command.request();
    // The write must expect exactly the version that the approver saw.
    let version = match attempt.expected.as_ref().map(Expected::versions) {
        Some([only]) => Some(only.get().to_string()),
        _ => None,
    };
    let write = (&request.resource, &request.action);
    if let Some(what) = approval.mismatch(
        attempt.grant.claims(),
        write,
        attempt.key.as_str(),
        attempt.fingerprint,
        version.as_deref(),
    ) {
        return Err(Reason::ApprovalMismatch { what });
    }
    // No leeway: what runs out is a person's judgement of a moment.
    if now_unix_ms >= approval.base.exp.saturating_mul(1000) {
        return Err(Reason::ApprovalExpired);
    }
    Ok(())
}
