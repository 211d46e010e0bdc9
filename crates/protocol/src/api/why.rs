//! The explanation of what a job, a run or a lease waits for.
use super::{Conflict, Freeze, JobAttempt, JobAttention, Lease};
use crate::{ApprovalId, OperationId, Principal, Reason, RunId};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/why/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WaitExplanation {
    /// The run, or the run of the lease.
    pub run: RunId,
    /// The name of that run, which is that of its job.
    pub run_name: Reason,
    /// The latest ID of the run's job, if it has one.
    pub job: Option<RunId>,
    /// The state of the lease, or else of the job, or else of the run.
    pub state: String,
    /// One sentence that sums up the explanation.
    pub text: String,
    /// What it waits for besides leases.
    pub causes: Vec<WaitCause>,
    /// Up to 10 leases for which it waits in the queue.
    pub waits: Vec<LeaseWait>,
    /// The commands that would end its own causes, and those of the roots of its waits.
    pub remedies: Vec<Remedy>,
}

impl WaitExplanation {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(run: RunId, run_name: Reason, job: Option<RunId>, state: String) -> Self {
        let text = String::new();
        Self { run, run_name, job, state, text, causes: Vec::new(), waits: Vec::new(), remedies: Vec::new() }
    }
}

/// A waiting lease, and the leases that keep it waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseWait {
    /// The waiting lease.
    pub lease: Lease,
    /// The number of holders, lock delays and earlier waiters that block it directly. A large one can be too low.
    pub blocker_count: u64,
    /// Up to 10 of those, each followed by the leases that block it in turn, down to at most 10 roots.
    pub blockers: Vec<ChainLink>,
    /// The wait as a sentence.
    pub text: String,
}

impl LeaseWait {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(lease: Lease, blocker_count: u64, blockers: Vec<ChainLink>) -> Self {
        Self { lease, blocker_count, blockers, text: String::new() }
    }
}

/// A lease that blocks a waiter, directly or through others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ChainLink {
    /// The lease, and the scope on which it blocks.
    pub conflict: Conflict,
    /// The name of its run.
    pub run_name: Option<Reason>,
    /// The latest ID of that run's job, if it has one.
    pub job: Option<RunId>,
    /// 0 if it blocks the waiter itself. Otherwise it blocks the run of the last link before it with a lower depth.
    pub depth: u64,
    /// Whether no other lease blocks this one or its run.
    pub is_root: bool,
    /// What the run of a root waits for.
    pub causes: Vec<WaitCause>,
    /// The link as a sentence.
    pub text: String,
}

impl ChainLink {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(conflict: Conflict, depth: u64, is_root: bool) -> Self {
        Self { conflict, run_name: None, job: None, depth, is_root, causes: Vec::new(), text: String::new() }
    }
}

/// Something other than a lease that a run or a job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WaitCause {
    /// The kind of cause.
    pub kind: WaitCauseKind,
    /// The request that is pending or was denied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalId>,
    /// The operation of that request, or the one whose outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// The problem for which the job needs a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attention: Option<JobAttention>,
    /// The run of a worker that hangs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// The approver that has denied the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<Principal>,
    /// The freeze.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Freeze>,
    /// The reason that was given for the denial or the freeze.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// The time for which this has lasted, in milliseconds, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// The job's latest attempts, oldest first, if they have stopped it or it keeps failing. At most 20.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<JobAttempt>,
    /// The cause as a sentence.
    pub text: String,
}

impl WaitCause {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(kind: WaitCauseKind) -> Self {
        let text = String::new();
        Self {
            kind,
            approval: None,
            operation: None,
            attention: None,
            run: None,
            denied_by: None,
            freeze: None,
            reason: None,
            for_ms: None,
            failures: Vec::new(),
            text,
        }
    }
}

/// A kind of [`WaitCause`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WaitCauseKind {
    /// A freeze stops its writes.
    Freeze,
    /// A request for approval is pending.
    Approval,
    /// An approver has denied the job's last write, and its write set is still reserved.
    Denied,
    /// An approver has denied the request for which the job has paused.
    DeniedWhilePaused,
    /// The outcome of a write is unknown.
    UnknownOutcome,
    /// A step needs a person for another reason.
    Attention,
    /// The job's write set is reserved, and no worker has taken it.
    NoWorker,
    /// The job's worker renews its lease, but records no step.
    HungWorker,
    /// The job has paused for a request that is no longer pending, and has to be continued.
    Ready,
    /// The job has paused without a request, and has to be continued.
    Paused,
    /// The job has expired, and has to be continued.
    Expired,
    /// The job has reached its `max_attempts`, and has to be continued.
    Stopped,
    /// A cause that this build does not know.
    #[serde(other)]
    Other,
}

/// A command that would end a wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Remedy {
    /// When to use the command, and what it does.
    pub text: String,
    /// The command line. A word in capitals stands for a value that only the reader knows.
    pub command: String,
}

impl Remedy {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(text: String, command: String) -> Self {
        Self { text, command }
    }
}

/// The reason that an open job is stuck, although none of its steps needs a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StuckBecause {
    /// Its write set has been reserved for 30 seconds without a worker, and blocks another request.
    NoWorker,
    /// Its worker has recorded no step for 30 seconds, has no stall limit, and waits for nothing that the cluster knows of.
    HungWorker,
    /// An approver has denied its last write, and its write set is still reserved.
    Denied,
    /// A reason that this build does not know.
    #[serde(other)]
    Other,
}

impl StuckBecause {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::HungWorker => "hung_worker",
            Self::Denied => "denied",
            Self::Other => "other",
        }
    }
}
