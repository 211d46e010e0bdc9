//! The waiters of one credential, and the observer of their waits.
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem,
    api::{Lease, LeaseState, PolledLease},
};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{mpsc, oneshot};

/// The end of a waiter's polls.
#[derive(Debug, Clone)]
pub(crate) enum PollOutcome {
    /// Has the lease if the poll has returned its first grant.
    Held(Option<Box<Lease>>),
    Ended(Box<Problem>),
    /// A proxy or the credential does not permit the poll. The original request will tell the outcome.
    Unsupported,
}

impl PollOutcome {
    /// Returns `None` for a lease that still waits.
    pub(crate) fn of(polled: &PolledLease) -> Option<Self> {
        if polled.state == LeaseState::Waiting {
            return None;
        }
        if polled.state == LeaseState::Held {
            return Some(Self::Held(polled.granted.clone()));
        }
        Some(match &polled.error {
            Some(problem) if !matches!(problem.error, ErrorCode::NotFound | ErrorCode::Forbidden) => {
                Self::Ended(Box::new(problem.clone()))
            }
            Some(_) | None => Self::Unsupported,
        })
    }
}

/// The waits of one credential.
#[derive(Debug, Default)]
pub(crate) struct Poller {
    /// The channel to the task that polls. It is closed while nothing waits.
    arrivals: Mutex<Option<mpsc::UnboundedSender<Waiter>>>,
}

impl Poller {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<mpsc::UnboundedSender<Waiter>>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) lease: LeaseId,
    pub(crate) outcome: oneshot::Sender<PollOutcome>,
}

type Report = dyn Fn(Option<&PolledLease>) + Send + Sync;

/// The function that receives the state of a client's waiters.
#[derive(Clone)]
pub(crate) struct WaitObserver(pub(crate) Arc<Report>);

impl fmt::Debug for WaitObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WaitObserver")
    }
}
