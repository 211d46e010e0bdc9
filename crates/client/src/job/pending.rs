//! Finds the pending approvals in an error whose type the caller has chosen.
//!
//! An error of a generic type cannot be downcast. So each error about a pending approval owns a token, to which the job
//! keeps a weak reference. Once the job's function has returned, the tokens that still exist are those of its error,
//! however that is wrapped. An error that the function has handled and dropped no longer counts.
use super::{JobError, StrictJob};
use crate::Error;
use ringfence_protocol::{ApprovalId, ErrorCode, Problem};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The request for approval that a write awaits.
#[derive(Debug, Clone)]
pub struct PendingApproval(Arc<ApprovalId>);

impl PendingApproval {
    /// Returns the ID of the request, for [`StrictJob::pause_for`].
    #[must_use]
    pub fn id(&self) -> ApprovalId {
        *self.0
    }
}

/// The tokens that an attempt has issued.
#[derive(Debug, Default)]
pub(super) struct PendingApprovals(Mutex<Vec<Weak<ApprovalId>>>);

impl PendingApprovals {
    pub(super) fn issue(&self, id: ApprovalId) -> PendingApproval {
        let token = Arc::new(id);
        self.live_tokens().push(Arc::downgrade(&token));
        PendingApproval(token)
    }

    /// Returns the approvals of the errors that still exist, as many as a pause can name.
    #[cfg(feature = "reqwest")]
    pub(super) fn unhandled(&self) -> Vec<ApprovalId> {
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

impl StrictJob {
    /// Gives the gateway's `approval_pending` a token too. A preset's error format names no approval, so this asks the
    /// cluster.
    pub(super) async fn attach_pending_approval(&self, key: &str, error: &mut JobError) {
        let JobError::Status(response) = error else { return };
        if let Some(id) = self.request_of(key).await.and_then(|operation| operation.approval) {
            response.extensions_mut().insert(self.pending.issue(id));
            return;
        }

        // The job cannot pause without the ID, and a worker that took it for paused would drop its message.
        let detail =
            "the write awaits an approval, whose ID could not be read from the cluster; retry the job";
        let problem = Box::new(Problem::new(ErrorCode::Busy, detail));
        *error = Error::Refused { problem, unanswered: None }.into();
    }
}
