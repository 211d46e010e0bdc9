//! Finds the pending approvals in an error whose type the caller has chosen.
//!
//! An error of a generic type cannot be downcast. So each error about a pending approval owns a token, to which the job
//! keeps a weak reference. Once the job's function has returned, the tokens that still exist are those of its error,
//! however that is wrapped. An error that the function has handled and dropped no longer counts.
use ringfence_protocol::ApprovalId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The request for approval that a write awaits.
#[derive(Debug, Clone)]
pub struct PendingApproval(Arc<ApprovalId>);

impl PendingApproval {
    /// Returns the ID of the request, for [`HeldJob::pause_for`](crate::job::HeldJob::pause_for).
    #[must_use]
    pub fn id(&self) -> ApprovalId {
        *self.0
    }
}

/// The tokens that an attempt has issued.
#[derive(Debug, Default)]
pub(crate) struct PendingApprovals(Mutex<Vec<Weak<ApprovalId>>>);

impl PendingApprovals {
    pub(crate) fn issue(&self, id: ApprovalId) -> PendingApproval {
        let token = Arc::new(id);
        self.live_tokens().push(Arc::downgrade(&token));
        PendingApproval(token)
    }

    /// Returns the approvals of the errors that still exist, as many as a pause can name.
    #[cfg(feature = "reqwest")]
    pub(crate) fn unhandled(&self) -> Vec<ApprovalId> {
        const MAX_AWAITED_APPROVALS: usize = 100;

        let ids: std::collections::BTreeSet<_> =
            self.live_tokens().iter().filter_map(Weak::upgrade).collect();
        ids.iter().map(|id| **id).take(MAX_AWAITED_APPROVALS).collect()
    }

    fn live_tokens(&self) -> MutexGuard<'_, Vec<Weak<ApprovalId>>> {
        let mut tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.retain(|token| token.strong_count() > 0);
        tokens
    }
}
