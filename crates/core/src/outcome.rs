//! What a command gives back: an answer or a refusal, and the events that it caused, in order.
use crate::intents::{IntentRefusal, IntentReply};
use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Action, ApprovalId, Fence, LeaseId, OperationId, OperationState, Principal, Reason, ResourceId, RunId,
    Scope, Tenant,
    body::{
        ApprovalState, Authority, Cancellation, Conflict, Lease, Operation, Run, RunState, Token,
        WriteSetEntry,
    },
    problem::{EndReason, WaitsFor},
};
use serde::{Deserialize, Serialize};

/// What a command gives back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The answer to whoever asked.
    pub reply: Result<Done, Refusal>,
    /// What it caused, in order: ends that were due first.
    pub events: Vec<Event>,
    /// Operations that have left memory, in the order of their numbers in the archive: whoever applies has to keep them.
    pub archived: Vec<Arc<Operation>>,
}

/// An accepted request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// What came of it.
    pub reply: Reply,
    /// Whether it was done by an earlier request with the same key.
    pub replayed: bool,
}

/// What came of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Nothing to say.
    Nothing,
    /// The run, as it is now.
    Run(Box<Run>),
    /// The lease, as it is now, and what its grant needs beside it.
    Lease(Box<Granted>),
    /// It waits in the queue.
    Waiting(Box<Waiting>),
    /// What became of many renewals, in their order.
    Renewals(Vec<(LeaseId, Result<Renewed, Refusal>)>),
    /// What became of a run's leases.
    Beats(Box<Beats>),
    /// What a cancellation found.
    Cancelled(Cancellation, Option<LeaseId>),
    /// The token, without its secret.
    Token(Box<Token>),
    /// What became of an operation, an approval or the policies.
    Intent(Box<IntentReply>),
}

/// A lease and what its signed grant says beside it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// The lease, its `grant` still empty.
    pub lease: Lease,
    /// The tenant.
    pub tenant: Tenant,
    /// The principal of its run.
    pub principal: Principal,
    /// What its run's grants are good for.
    pub authority: Authority,
}

/// A lease that waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The lease, its state `waiting`.
    pub lease: Lease,
    /// The log time at which this answer was given: what is waited from here on counts for the request.
    pub log_ms: u64,
}

/// A lease that was prolonged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// Its fence.
    pub fence: Fence,
    /// How long it lives now.
    pub expires_in_ms: u64,
}

/// What became of a run's leases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beats {
    /// Those that live for their ttl again.
    pub renewed: Vec<(LeaseId, Renewed)>,
    /// Those for which no new progress was reported, though they need it.
    pub stalling: Vec<(LeaseId, Renewed)>,
    /// Those that are over, and those that nobody knows.
    pub ended: Vec<(LeaseId, Option<EndReason>)>,
}

/// How a wait ended that came to nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WaitEnd {
    /// Its `wait_ms` ran out.
    TimedOut,
    /// It was released, or canceled by its key.
    Canceled,
    /// Nobody asked after it any more.
    Abandoned,
    /// Its run is over.
    RunEnded,
}

/// Something that happened, in the order of the log.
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
        /// Its fence.
        fence: Fence,
        /// What it is about.
        write_set: Arc<[WriteSetEntry]>,
    },
    /// A lease waits in the queue.
    Queued {
        /// The tenant.
        tenant: Tenant,
        /// The lease that waits.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// What it is about.
        write_set: Arc<[WriteSetEntry]>,
    },
    /// A lease waits no more, and was not granted.
    LeftQueue {
        /// The tenant.
        tenant: Tenant,
        /// The lease that waited.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// What it is about.
        write_set: Arc<[WriteSetEntry]>,
        /// Why.
        why: WaitEnd,
    },
    /// A lease is over.
    Ended {
        /// The tenant.
        tenant: Tenant,
        /// The lease.
        lease: LeaseId,
        /// Its run.
        run: RunId,
        /// Its fence.
        fence: Fence,
        /// Why.
        reason: EndReason,
        /// The fence that the end took, unless it was a clean release.
        end_fence: Option<Fence>,
        /// What it is about.
        write_set: Arc<[WriteSetEntry]>,
        /// What was said when it was revoked, or ended in an emergency.
        note: Option<Reason>,
    },
    /// A run is over.
    RunOver {
        /// The tenant.
        tenant: Tenant,
        /// The run.
        run: RunId,
        /// How: its state now.
        state: RunState,
    },
    /// An operation was created, or is in another state.
    Operation {
        /// The tenant.
        tenant: Tenant,
        /// The operation.
        operation: OperationId,
        /// Its run, where it has one.
        run: Option<RunId>,
        /// What it is about.
        resources: Arc<[ResourceId]>,
        /// What is done there.
        action: Action,
        /// Its state before; `None`: it is new.
        from: Option<OperationState>,
        /// Its state now.
        to: OperationState,
    },
    /// An approval was asked for or given, or is in another state.
    Approval {
        /// The tenant.
        tenant: Tenant,
        /// The approval.
        approval: ApprovalId,
        /// The operation; `None`: a run was allowed something beforehand.
        operation: Option<OperationId>,
        /// The run that it was asked for, or given to.
        run: Option<RunId>,
        /// What that is about.
        resources: Arc<[ResourceId]>,
        /// Its state now.
        state: ApprovalState,
    },
    /// The statements of an approval must no longer be accepted.
    Withdrawn {
        /// The approval's tenant.
        tenant: Tenant,
        /// The event for targets.
        withdrawal: ringfence_protocol::body::Withdrawal,
    },
}

/// Why a request was refused. A refused request has changed nothing (but time, which moves with every entry).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no state yet: the cluster's first command has not been applied.
    NotReady,
    /// The cluster has begun already.
    AlreadyBegun,
    /// No such token or run.
    Unauthenticated,
    /// The run's lifetime is over.
    CredentialExpired,
    /// The token or run was revoked.
    CredentialRevoked,
    /// The caller may not do this; says why.
    Forbidden(String),
    /// The run itself is over.
    RunEnded(RunId),
    /// Nothing here, or nothing that the caller's tenant has.
    NotFound(Thing),
    /// It is in a state that does not allow this; says which.
    InvalidTransition(String),
    /// A field can't be taken.
    InvalidField {
        /// Its path.
        field: String,
        /// What is wrong.
        detail: String,
    },
    /// The scope takes in too much.
    ScopeTooBroad(Scope),
    /// The scope is beyond the run's `allow`.
    OutsideAllowance(Scope),
    /// Others hold part of the write set, or wait for it.
    Conflict {
        /// Who is in the way, at most [`MAX_CONFLICTS`].
        conflicts: Vec<Conflict>,
        /// Whether there are more.
        truncated: bool,
        /// The place in the queue, from 1, where it waited in vain.
        queue_position: Option<u64>,
    },
    /// Waiting would close a circle of runs that wait for each other.
    Deadlock(Vec<WaitsFor>),
    /// It was canceled under its key, or left the queue.
    Canceled,
    /// The run itself waits for something that overlaps.
    AlreadyWaiting {
        /// The lease that waits.
        lease: LeaseId,
        /// Its scope that overlaps.
        scope: Scope,
    },
    /// The run itself holds an overlapping lease.
    AlreadyHeld {
        /// That lease.
        lease: LeaseId,
        /// Its scope that overlaps.
        scope: Scope,
    },
    /// The lease is over.
    LeaseEnded {
        /// Which.
        lease: LeaseId,
        /// Why.
        reason: EndReason,
    },
    /// The key was used for another command.
    FingerprintConflict,
    /// The id that was drawn is taken: the same command came twice, or two nodes drew alike.
    IdTaken,
    /// A limit is reached; says which.
    LimitExceeded(String),
    /// The table of request records, which empties with time, is full.
    RequestRecordsFull,
    /// The grant is of another life of the cluster, or a newer one exists.
    StaleFence {
        /// The fence that was sent.
        fence: Fence,
        /// The lease's own, where it is known.
        current: Option<Fence>,
    },
    /// The lease does not cover the resource.
    OutOfScope(ResourceId),
    /// The lease does not allow the action, or nothing may be written under it.
    ActionNotPermitted {
        /// What was to be written.
        resource: ResourceId,
        /// What was to be done to it.
        action: Action,
    },
    /// A refusal of an operation, an approval or the policies.
    Intent(Box<IntentRefusal>),
}

/// A kind of thing that can be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Thing {
    /// A run.
    Run,
    /// A lease.
    Lease,
    /// A token.
    Token,
    /// An operation.
    Operation,
    /// An approval.
    Approval,
}

/// The most conflicts that one refusal lists.
pub const MAX_CONFLICTS: usize = 100;
