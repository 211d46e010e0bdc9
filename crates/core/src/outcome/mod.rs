//! Command outcomes: responses, errors and events.
pub(crate) mod operation;

pub use ringfence_protocol::refusal::{ObjectKind, Refusal};

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use operation::OperationReply;
use ringfence_protocol::{
    Action, ApprovalId, Fence, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId, RunId,
    Tenant,
    api::{
        ApprovalState, Authority, Cancellation, JobAttention, JobDetails, JobState, Lease, Operation, Run,
        RunState, Token, WriteSetEntry,
    },
    problem::EndReason,
};
use serde::{Deserialize, Serialize};

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The response to the caller.
    pub reply: Result<Success, Refusal>,
    /// The emitted events in order, starting with expirations.
    pub events: Vec<Event>,
    /// Operations and jobs removed from memory, in archive order. The caller must persist them.
    pub archived: Vec<ArchiveRecord>,
    /// The next permanent keys, in order. The caller must persist them too.
    pub permanent_keys: Vec<ArchiveRecord>,
}

/// A record that each node appends to its archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveRecord {
    /// An operation.
    Operation(ArchivedOperation),
    /// A part of a job.
    Job(Box<ArchivedJob>),
    /// A permanent key, which goes to a journal of its own.
    PermanentKey(Arc<crate::PermanentKey>),
}

/// One of the consecutive records of a job that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedJob {
    /// Its entry.
    pub entry: Arc<crate::ArchiveEntry>,
    /// In the last record, the job as a list shows it.
    pub view: Option<JobDetails>,
    /// The next bytes of the encoded job.
    pub bytes: Vec<u8>,
}

/// A finished operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedOperation {
    /// The operation.
    pub operation: Arc<Operation>,
    /// Its entry, if the cluster [archives to disk](crate::Features::archives_to_disk).
    pub entry: Option<Arc<crate::ArchiveEntry>>,
}

/// An accepted request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Success {
    /// The response.
    pub reply: Reply,
    /// Whether the response replays the result of an earlier request.
    pub replayed: bool,
}

/// The response to an accepted request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// An empty response.
    Nothing,
    /// The current state of the run.
    Run(Box<Run>),
    /// The current state of the lease, with the claims for its grant.
    Lease(Box<GrantedLease>),
    /// The request is in the wait queue.
    Waiting(Box<WaitingLease>),
    /// The results of a batch renewal, in request order.
    Renewals(Vec<(LeaseId, Result<Renewed, Refusal>)>),
    /// The result of a heartbeat.
    Beats(Box<HeartbeatResult>),
    /// The result of a cancellation.
    Cancelled(Cancellation, Option<LeaseId>),
    /// The token, without its secret.
    Token(Box<Token>),
    /// The response to an operation, approval or policy request.
    Operation(Box<OperationReply>),
    /// The result of a gateway request.
    Gateway(Box<ringfence_protocol::gateway::GatewayStatus>),
    /// The results of merged renewals, in request order.
    Each(Vec<Result<Success, Refusal>>),
    /// The result of an update of a job's history.
    History(Box<ringfence_protocol::api::HistoryUpdate>),
}

/// A lease and the additional claims for its signed grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedLease {
    /// The lease, with `grant` not yet set.
    pub lease: Lease,
    /// The tenant.
    pub tenant: Tenant,
    /// The principal of its run.
    pub principal: Principal,
    /// Whether the run's grants permit writes.
    pub authority: Authority,
    /// The actions that require approval, for each entry of the write set. It is empty if no entry has any.
    ///
    /// Between nodes, only a [`Reply`] carries this list.
    #[serde(skip)]
    pub required_approvals: Vec<Vec<Action>>,
}

/// A queued lease request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingLease {
    /// The lease, in state `waiting`.
    pub lease: Lease,
    /// The log time of this response, from which the request's wait time is measured.
    pub log_ms: u64,
}

/// A renewed lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// The lease's fence.
    pub fence: Fence,
    /// Time until expiry, in milliseconds.
    pub expires_in_ms: u64,
}

/// The result of a heartbeat for each of a run's leases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatResult {
    /// Renewed leases.
    pub renewed: Vec<(LeaseId, Renewed)>,
    /// Leases that require progress but reported none.
    pub stalling: Vec<(LeaseId, Renewed)>,
    /// Leases that have ended or are unknown.
    pub ended: Vec<(LeaseId, Option<EndReason>)>,
}

/// The reason a waiter left the queue without a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WaitEnd {
    /// The request's `wait_ms` elapsed.
    TimedOut,
    /// The request was released or canceled by key.
    Canceled,
    /// The client stopped waiting.
    Abandoned,
    /// The run ended.
    RunEnded,
    /// The policy had changed, and forbade the lease when its turn came.
    Forbidden,
    /// A grant to another request made the wait part of a wait-for cycle.
    Deadlock,
}

impl WaitEnd {
    /// Returns the name used in logs, metrics and the audit journal.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TimedOut => "timed_out",
            Self::Canceled => "canceled",
            Self::Abandoned => "abandoned",
            Self::RunEnded => "run_ended",
            Self::Forbidden => "forbidden",
            Self::Deadlock => "deadlock",
        }
    }

    /// Returns the end reason reported for a lease that was never granted. After `expired`, a released client asks
    /// again, and so gets the error of a rejected wait.
    pub(crate) const fn as_reason(self) -> EndReason {
        match self {
            Self::TimedOut | Self::Abandoned | Self::Forbidden | Self::Deadlock => EndReason::Expired,
            Self::Canceled => EndReason::Released,
            Self::RunEnded => EndReason::RunEnded,
        }
    }
}

/// A state change, emitted in log order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A lease was granted.
    Granted {
        /// The tenant.
        tenant: Tenant,
        /// The lease.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// The name of that run.
        run_name: Reason,
        /// Its fence.
        fence: Fence,
        /// The lease's write set.
        write_set: Arc<[WriteSetEntry]>,
    },
    /// A lease request joined the wait queue.
    Queued {
        /// The tenant.
        tenant: Tenant,
        /// The waiting lease.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// The requested write set.
        write_set: Arc<[WriteSetEntry]>,
        /// Its pool and its blockers, if the cluster [records them](crate::Features::records_blockers).
        details: Option<Box<ringfence_protocol::api::LeaseDetails>>,
    },
    /// A lease request left the wait queue without being granted.
    LeftQueue {
        /// The tenant.
        tenant: Tenant,
        /// The lease that waited.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// The requested write set.
        write_set: Arc<[WriteSetEntry]>,
        /// The reason for leaving.
        why: WaitEnd,
    },
    /// A lease ended.
    Ended {
        /// The tenant.
        tenant: Tenant,
        /// The lease.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// Its fence.
        fence: Fence,
        /// The reason the lease ended.
        reason: EndReason,
        /// The fence issued for an unclean end.
        end_fence: Option<Fence>,
        /// The lease's write set.
        write_set: Arc<[WriteSetEntry]>,
        /// The reason given for a revocation or break-glass request.
        note: Option<Reason>,
    },
    /// A run ended.
    RunOver {
        /// The tenant.
        tenant: Tenant,
        /// The run.
        run: RunId,
        /// The run's final state.
        state: RunState,
    },
    /// An operation was created or changed state.
    Operation {
        /// The tenant.
        tenant: Tenant,
        /// The operation.
        operation: OperationId,
        /// The operation's run, if any.
        run: Option<RunId>,
        /// The operation's resources.
        resources: Arc<[ResourceId]>,
        /// The operation's action.
        action: Action,
        /// The previous state; `None` for a new operation.
        from: Option<OperationState>,
        /// The new state.
        to: OperationState,
    },
    /// An approval was created or changed state.
    Approval {
        /// The tenant.
        tenant: Tenant,
        /// The approval.
        approval: ApprovalId,
        /// The operation; `None` for an allowance.
        operation: Option<OperationId>,
        /// The run that the approval is for.
        run: Option<RunId>,
        /// The operation's resources.
        resources: Arc<[ResourceId]>,
        /// The new state.
        state: ApprovalState,
    },
    /// The statements of an approval must no longer be accepted.
    Withdrawn {
        /// The approval's tenant.
        tenant: Tenant,
        /// The event for targets.
        withdrawal: ringfence_protocol::api::Withdrawal,
    },
    /// A tenant has new policies or freezes, so its earlier grants must be renewed.
    PoliciesChanged {
        /// The tenant.
        tenant: Tenant,
        /// The event for targets.
        change: ringfence_protocol::api::PolicyChange,
    },
    /// A job changed. No stream has this event.
    Job {
        /// The tenant.
        tenant: Tenant,
        /// The job's ID.
        job_id: RunId,
        /// The change.
        change: JobChange,
    },
}

/// A change of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobChange {
    /// A worker has taken the job.
    Attempted,
    /// A worker has paused the job.
    Paused,
    /// The job has ended in this state.
    Ended(JobState),
    /// The job needs a person.
    Stuck(JobAttention),
    /// Several attempts in a row have ended without an applied write.
    Idle,
    /// The job finishes with this number of calls undone.
    Unapplied(u64),
    /// The job has reached its `max_attempts`.
    Stopped,
}

/// Maximum number of conflicts listed in an error.
pub const MAX_CONFLICTS: usize = 100;
