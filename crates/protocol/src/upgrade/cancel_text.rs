//! The sentences by which releases 0.1.0 and 0.1.1 recorded why an operation was canceled.
//!
//! Replicas compare their encoded states, so these reasons are still stored as the same sentences. Reading an
//! operation, from a binary record or from the JSON of an older node, turns the sentence into a [`CancelReason`].
use crate::{
    OperationState, Reason,
    api::{CancelReason, Operation},
};

/// A denial is followed by the approver's reason.
const DENIED: &str = "its approval was denied";

const SENTENCES: [(CancelReason, &str); 6] = [
    (CancelReason::Requested, "it was canceled"),
    (CancelReason::ApprovalExpired, "its approval ran out"),
    (CancelReason::ApprovalSuperseded, "what was seen has changed, and nobody asked anew"),
    (CancelReason::RunEnded, "the run ended"),
    (CancelReason::NotResent, "the request was not resent within a day"),
    (CancelReason::Replaced, "a newer request took its business key"),
];

// Never edit these either: `apply` stores them before a note, and in a run that was not admitted.
impl CancelReason {
    /// Returns the text of the operation's `detail`.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Requested | Self::Other => "it was canceled",
            Self::ApprovalDenied => "its approval was denied",
            Self::ApprovalExpired => "its approval expired or was voided",
            Self::ApprovalSuperseded => "its approval was superseded, and no new approval was requested",
            Self::RunEnded => "the run ended",
            Self::NotResent => "the request was not resent within a day",
            Self::Replaced => "a newer request took its business key",
            Self::Preempted => "another lease holder preempted it before it started",
            Self::NotSent => "the gateway did not send it",
            Self::StaleRead => "it was based on a stale read",
        }
    }
}

fn sentence_of(reason: CancelReason) -> Option<&'static str> {
    SENTENCES.iter().find(|(known, _)| *known == reason).map(|(_, sentence)| *sentence)
}

/// Returns an operation's `detail` as the released formats word it.
#[must_use]
pub fn stored_detail(operation: &Operation) -> Option<&str> {
    operation.cancel_reason.and_then(sentence_of).or(operation.detail.as_ref().map(Reason::as_str))
}

/// Returns the reason if [`stored_detail`] does not imply it.
pub(crate) fn stored_reason(operation: &Operation) -> Option<CancelReason> {
    let is_implied = |reason| reason == CancelReason::ApprovalDenied || sentence_of(reason).is_some();
    operation.cancel_reason.filter(|reason| !is_implied(*reason))
}

/// Replaces a released sentence with its reason and that reason's description.
pub(crate) fn with_typed_reason(mut operation: Operation) -> Operation {
    // In other states, and with a later reason, `detail` can be any text that a client sent.
    let is_canceled = operation.state == OperationState::Canceled && stored_reason(&operation).is_none();
    let Some(detail) = operation.detail.as_ref().filter(|_| is_canceled) else { return operation };
    if let Some((reason, _)) = SENTENCES.iter().find(|(_, sentence)| *sentence == detail.as_str()) {
        operation.cancel_reason = Some(*reason);
        operation.detail = reason.description().parse().ok();
    } else if detail.as_str().starts_with(DENIED) {
        operation.cancel_reason = Some(CancelReason::ApprovalDenied);
    }
    operation
}
