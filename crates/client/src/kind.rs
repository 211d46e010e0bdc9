//! The kinds of error on which a caller decides what to do next.
use crate::{error::Error, lost::Lost};
use ringfence_protocol::{ErrorCode, OperationState, Problem, problem::Applied};

/// The kind of an error of the client, a lease, a job or a guarded request.
///
/// ```no_run
/// # use ringfence_client::{ErrorKind, RunHandle};
/// # async fn example(run: RunHandle) -> Result<(), ringfence_client::Error> {
/// match run.lease("release/prod-eu").await {
///     Ok(lease) => println!("holding token {}", lease.fence()),
///     Err(error) if error.kind() == ErrorKind::Conflict => println!("another run is deploying"),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another lease holds part of the write set. Try later, or wait longer.
    Conflict,
    /// The lease or its run has ended. Stop, acquire a new lease, and read again.
    LeaseLost,
    /// The data has changed since it was read, and nothing was written. Read it again.
    Stale,
    /// The request may have taken effect. Retry it only with the same idempotency key.
    OutcomeUnknown,
    /// The request had no effect, and can be retried.
    Unavailable,
    /// A write awaits a person's decision, and has had no effect. Continue the job once it is ready.
    ApprovalPending,
    /// A person or a rule has denied a write. Do not retry, because the denial is final.
    ApprovalDenied,
    /// The job has already finished. Drop its message.
    JobFinished,
    /// The job is paused, or has reached its `max_sends`. Drop its message, and send another after
    /// [continuing](crate::Client::continue_job) it.
    JobPaused,
    /// The job was canceled. Drop its message.
    JobCanceled,
    /// No worker took the job in time, or its lifetime has passed. It can be [continued](crate::Client::continue_job).
    JobExpired,
    /// A freeze stops the lease, which is still held. [Wait](crate::LeaseView::wait_while_frozen) for its end.
    Frozen,
    /// Any other error.
    Other,
}

impl ErrorKind {
    pub(crate) const fn of_lost(lost: &Lost) -> Self {
        if matches!(lost, Lost::Frozen(_)) { Self::Frozen } else { Self::LeaseLost }
    }

    pub(crate) fn of_problem(problem: &Problem) -> Self {
        use ErrorCode::{
            AlreadyHeld, ApprovalDenied, ApprovalPending, AssignmentExpired, AssignmentFinished, Deadlock,
            Internal, LeaseEnded, OutcomeUncertain, OutcomeUnknown, RunEnded, StaleFence, StaleVersion,
            WriteSetConflict,
        };

        let code = problem.error;
        if problem.applied == Some(Applied::Unknown)
            || matches!(code, OutcomeUnknown | OutcomeUncertain | Internal)
        {
            Self::OutcomeUnknown
        } else if matches!(code, WriteSetConflict | Deadlock | AlreadyHeld) {
            Self::Conflict
        } else if matches!(code, LeaseEnded | RunEnded | StaleFence) {
            Self::LeaseLost
        } else if code == StaleVersion {
            Self::Stale
        } else if code == ApprovalPending {
            Self::ApprovalPending
        } else if code == ApprovalDenied {
            Self::ApprovalDenied
        } else if code == AssignmentFinished {
            Self::JobFinished
        } else if code == AssignmentExpired && problem.state == Some(OperationState::Canceled) {
            Self::JobCanceled
        } else if code == AssignmentExpired && problem.field.as_deref() == Some("paused") {
            Self::JobPaused
        } else if code == AssignmentExpired {
            Self::JobExpired
        } else if matches!(problem.status, 429 | 503) {
            Self::Unavailable
        } else {
            Self::Other
        }
    }
}

impl Error {
    /// Returns the kind of this error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused { problem, unanswered: None } => ErrorKind::of_problem(problem),
            // A rejection says nothing about an earlier send that got no response.
            Self::Refused { unanswered: Some(_), .. } | Self::Unknown { .. } | Self::Unreadable { .. } => {
                ErrorKind::OutcomeUnknown
            }
            Self::Unreachable { .. } | Self::TooLate { .. } => ErrorKind::Unavailable,
            Self::Lost(lost) => ErrorKind::of_lost(lost),
            Self::Invalid(_) => ErrorKind::Other,
        }
    }
}

/// Replaces the usual meaning of a response, as its extension, if the client knows more.
#[derive(Debug, Clone)]
pub(crate) struct Diagnosis {
    pub(crate) kind: ErrorKind,
    /// The next step, unless the response's detail has it.
    pub(crate) advice: Option<String>,
}
