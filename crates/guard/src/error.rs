//! Errors returned by guarded calls.
use crate::refusal::Refusal;
use ringfence_protocol::{ErrorCode, Problem, ResourceId};

/// An error from a guarded write. Except with [`GuardError::Uncertain`], the write was not applied.
///
/// `E` is the store's error type.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GuardError<E> {
    /// The guard rejected the write, or the version precondition failed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The service rejected this attempt. The idempotency key stays unused, so a retry is evaluated again.
    #[error(transparent)]
    Service(#[from] Box<Problem>),
    /// The service rejected the operation permanently. The rejection is stored and replayed to retries.
    #[error("permanently rejected: {0}")]
    Final(#[source] Box<Problem>),
    /// The store was busy beyond the timeout. The request can be retried.
    #[error("the store is busy; retry the request")]
    Busy,
    /// The store failed.
    #[error("the store failed")]
    Store(#[source] E),
    /// The outcome of the commit is unknown. Retry with the same idempotency key to determine it.
    #[error("the outcome of the commit is unknown; retry with the same idempotency key")]
    Uncertain(#[source] E),
}

impl<E> From<Problem> for GuardError<E> {
    fn from(problem: Problem) -> Self {
        Self::Service(Box::new(problem))
    }
}

impl<E> GuardError<E> {
    /// Fails with `invariant_violated` unless a service invariant holds.
    ///
    /// Evaluate the invariant after the write. If it spans other rows, the attempt must use
    /// [`alone`](crate::Attempt::alone).
    ///
    /// # Errors
    /// Returns [`GuardError::Service`] if `holds` is false.
    pub fn unless(holds: bool, rule: &str) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(Problem::new(ErrorCode::InvariantViolated, rule).into()) }
    }

    /// Creates a permanent rejection, which is replayed to retries.
    #[must_use]
    pub fn finally(problem: Problem) -> Self {
        Self::Final(Box::new(problem))
    }

    /// Returns the error code reported to the client.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Refused(refusal) => refusal.reason.code(),
            Self::Service(problem) | Self::Final(problem) => problem.error,
            Self::Busy => ErrorCode::Busy,
            Self::Store(_) => ErrorCode::Internal,
            Self::Uncertain(_) => ErrorCode::OutcomeUncertain,
        }
    }

    /// Sets the resource, unless already set.
    #[must_use]
    pub(crate) fn about(self, resource: &ResourceId) -> Self {
        match self {
            Self::Refused(refusal) => Self::Refused(refusal.about(resource)),
            Self::Service(mut problem) => {
                problem.resource.get_or_insert_with(|| resource.to_string());
                Self::Service(problem)
            }
            Self::Final(mut problem) => {
                problem.resource.get_or_insert_with(|| resource.to_string());
                Self::Final(problem)
            }
            Self::Busy | Self::Store(_) | Self::Uncertain(_) => self,
        }
    }

    /// Converts to the problem returned to the client. Store error details are dropped, so log them first.
    #[must_use]
    pub fn into_problem(self) -> Problem {
        match self {
            Self::Refused(refusal) => refusal.into(),
            Self::Service(problem) | Self::Final(problem) => *problem,
            Self::Busy => Problem::new(
                ErrorCode::Busy,
                "the database is busy and nothing was written; retry the request",
            ),
            Self::Store(_) => Problem::new(
                ErrorCode::Internal,
                "the database failed and nothing was written; check the service's log",
            ),
            Self::Uncertain(_) => Problem::new(
                ErrorCode::OutcomeUncertain,
                "the outcome of the database commit is unknown; retry with the same idempotency key",
            ),
        }
    }
}
