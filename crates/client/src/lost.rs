//! The reasons for which a lease is not usable.
use ringfence_protocol::{Problem, problem::EndReason};
use std::sync::Arc;

/// Reason a lease is not usable, so that work under it must stop. Every reason is final, except for [`Self::Frozen`].
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Lost {
    /// The cluster reported that the lease ended. `None` if the reason is unknown to this client.
    #[error("the lease has ended: {}", .0.map_or("unknown reason", EndReason::as_str))]
    Ended(Option<EndReason>),
    /// The cluster has no record of the lease.
    #[error("the lease was not found on the cluster")]
    NotFound,
    /// The credential is not permitted to renew the lease.
    #[error("the credential was rejected: {0}")]
    Denied(Arc<Problem>),
    /// No renewal was acknowledged in time.
    #[error("no renewal was acknowledged before the deadline")]
    DeadlinePassed,
    /// Renewals were acknowledged, but no progress was reported within the stall timeout.
    #[error("no progress was reported within the lease's stall_ms")]
    NoProgress,
    /// Renewals were acknowledged, but could not extend the lease further.
    #[error(
        "the lease reached its max_hold_ms or the end of its run's lifetime; set a longer limit, or extend the \
         run before it ends"
    )]
    LimitReached,
    /// The keep-alive task stopped, for example at runtime shutdown.
    #[error("the lease's keep-alive task stopped")]
    Unkept,
    /// The local owner released the lease.
    #[error("the lease was released")]
    Released,
    /// A freeze with this reason stops the lease, which is still held. Only
    /// [`LeaseView::check`](crate::LeaseView::check) returns this.
    #[error("agents are frozen ({0}); wait until an admin or approver has run `ringfence unfreeze`")]
    Frozen(String),
}
