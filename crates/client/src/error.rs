//! Errors returned by client calls.
use crate::lost::Lost;
use ringfence_protocol::{ErrorCode, LeaseId, Problem, idempotency::IdempotencyKey};

/// Error from a client call.
///
/// The request *may have taken effect* only after [`Error::Unknown`], [`Error::Unreadable`], or an
/// [`Error::Refused`] that contains a key.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A node rejected the request.
    #[error("{problem}")]
    Refused {
        /// The problem details.
        problem: Box<Problem>,
        /// The request's key, if an earlier try got no response and may still take effect. Retry with
        /// this key to learn the outcome.
        unanswered: Option<IdempotencyKey>,
    },
    /// The request had no effect: it never reached a node, or it was read-only.
    #[error(
        "no node reached after {tries} tries; check the node URLs and that the cluster is running; \
         last error: {last}"
    )]
    Unreachable {
        /// Number of tries.
        tries: u32,
        /// Error from the last try.
        last: String,
    },
    /// No response arrived, and **the request may have taken effect** or may still do so. Retry with the same
    /// key.
    #[error("no response after {tries} tries, so the outcome is unknown; last error: {last}")]
    Unknown {
        /// The key to retry with. `None` if the request needs no key, such as a release or renewal.
        key: Option<IdempotencyKey>,
        /// Number of tries.
        tries: u32,
        /// Error from the last try.
        last: String,
    },
    /// The lease was granted, but its local deadline passed before the response arrived. The client releases
    /// it.
    #[error("{lease} was granted, but the response arrived too late to use it; retry with a longer TTL")]
    TooLate {
        /// The lease.
        lease: LeaseId,
    },
    /// The response is not a valid API response. With a success status, the request was executed.
    #[error("the response (status {status}) is not a valid ringfence API response: {detail}")]
    Unreadable {
        /// The HTTP status.
        status: u16,
        /// The parse error or an excerpt of the body.
        detail: String,
    },
    /// The request could not be built. Nothing was sent.
    #[error("failed to build the request: {0}")]
    Invalid(String),
    /// The lease has been lost, so the work under it must stop.
    #[error(transparent)]
    Lost(#[from] Lost),
}

impl Error {
    /// Returns the problem details, if a node rejected the request.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused { problem, .. } => Some(problem),
            Self::Unreachable { .. }
            | Self::Unknown { .. }
            | Self::TooLate { .. }
            | Self::Unreadable { .. }
            | Self::Invalid(_)
            | Self::Lost(_) => None,
        }
    }

    /// Returns the error code, if a node rejected the request.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.problem().map(|problem| problem.error)
    }

    /// Returns whether the request may have taken effect despite the error.
    #[must_use]
    pub const fn may_have_happened(&self) -> bool {
        match self {
            Self::Refused { unanswered: uncertain_key, .. } => uncertain_key.is_some(),
            Self::Unknown { .. } | Self::Unreadable { .. } => true,
            Self::Unreachable { .. } | Self::TooLate { .. } | Self::Invalid(_) | Self::Lost(_) => false,
        }
    }
}

/// Returns whether a node may accept the same request later.
pub(crate) fn is_transient(error: &Error) -> bool {
    let status = match error {
        Error::Refused { problem, .. } => problem.status,
        Error::Unreadable { status, .. } => *status,
        Error::Unreachable { .. } | Error::Unknown { .. } => return true,
        Error::TooLate { .. } | Error::Invalid(_) | Error::Lost(_) => return false,
    };
    status == 429 || status >= 500
}
