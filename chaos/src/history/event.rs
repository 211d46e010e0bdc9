//! The record types of a history.
use super::{Intent, IntentRequest};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, OperationId, OperationState, ResourceId, RunId, Scope,
    api::{WatchEvent, WriteSetEntry},
    problem::EndReason,
};
use serde::{Deserialize, Serialize};

/// One line of a history file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Time of recording, in microseconds since the run started.
    pub at_us: u64,
    /// The recorded event.
    #[serde(flatten)]
    pub event: Event,
}

/// An event in a test run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The run started.
    Began(Header),
    /// A request is about to be sent.
    Invoked {
        /// Operation number, unique within the run.
        op: u64,
        /// The workload that sends the request.
        workload: String,
        /// The node the request is pinned to, or `None` for any node.
        node: Option<u64>,
        /// The request.
        asked: Invocation,
    },
    /// A response arrived, or the client stopped waiting.
    Completed {
        /// Operation number of the matching invocation.
        op: u64,
        /// Revision of the response.
        revision: Option<String>,
        /// The outcome.
        outcome: Outcome,
    },
    /// The events of one revision, received in log order from `GET /v1/watch`.
    Told {
        /// The revision.
        revision: String,
        /// The events at this revision.
        events: Vec<WatchEvent>,
    },
    /// The watch stream permanently missed events.
    Gap {
        /// Cause of the gap.
        why: String,
    },
    /// A held or recently ended lease in the final state.
    Shown {
        /// The lease.
        lease: LeaseId,
        /// The lease's fence, or `None` if it was never granted.
        fence: Option<Fence>,
    },
    /// A ringfence operation in the final state.
    Kept(Intent),
    /// A job that has reached its `max_attempts`, just before it is continued.
    JobStopped(StoppedJob),
    /// A row in the target of the jobs, recorded in the order of insertion.
    JobRow {
        /// The agent that assigned the job.
        agent: u32,
        /// The job's number among those of the agent.
        job: u32,
        /// The step that wrote the row.
        action: String,
    },
    /// Acknowledged data was lost.
    Lost {
        /// Description of the lost data.
        what: String,
    },
    /// A write accepted by the target, recorded in ledger order.
    Wrote(LedgerRow),
    /// A fault changed phase.
    Fault {
        /// Sequence number of the fault within the run.
        number: u32,
        /// Name of the fault.
        name: String,
        /// The new phase.
        phase: FaultPhase,
        /// The affected nodes, or the reason the fault was not injected.
        detail: String,
    },
    /// A node's process changed state.
    Node {
        /// The node.
        node: u64,
        /// The new state.
        state: ProcessState,
    },
    /// A fault injector observed incorrect node behaviour.
    Unexpected {
        /// Description of the behaviour.
        what: String,
    },
    /// A leader was observed in a new term.
    Led {
        /// Node ID of the leader.
        leader: u64,
        /// The term.
        term: u64,
    },
    /// The run finished. A history that does not end with this event is truncated and must not be checked.
    Finished {
        /// Percentage of the run during which some task waited for a CPU.
        waited_percent: Option<u64>,
    },
    /// CPU contention delayed the harness or a node.
    Lagged {
        /// The delay, in microseconds.
        by_us: u64,
    },
    /// A node's state digest at a log position.
    Digest {
        /// The node.
        node: u64,
        /// The log index.
        index: u64,
        /// The digest.
        digest: String,
    },
    /// A node's final audit journal.
    Journal {
        /// The node.
        node: u64,
        /// Hash of the whole journal.
        digest: String,
    },
}

/// Parameters of a test run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// Random seed.
    pub seed: u64,
    /// Command that repeats the run. Process timing is not deterministic.
    pub command: String,
    /// The selected faults.
    pub faults: Vec<String>,
    /// Initial number of nodes.
    pub nodes: u64,
    /// Description of the network isolation.
    pub bed: String,
    /// The injected bug, if any.
    pub planted: Option<String>,
}

/// Parameters of an acquire request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The `Idempotency-Key`.
    pub key: String,
    /// The requesting run.
    pub run: RunId,
    /// The requested write set. Includes a marker resource unique to the key, which links a grant in the log
    /// to this request.
    pub write_set: Vec<WriteSetEntry>,
    /// The scopes of which the request needs some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool: Vec<WriteSetEntry>,
    /// The number of members that it needs. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_count: Option<u32>,
    /// The members that are frozen or forbidden from before the request until after its response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Scope>,
    /// Lease TTL, in milliseconds.
    pub ttl_ms: u64,
    /// Maximum time in the wait queue, in milliseconds.
    pub wait_ms: u64,
}

/// A request to the cluster or the target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum Invocation {
    /// Acquires a lease.
    Acquire(LeaseRequest),
    /// Renews a lease.
    Renew {
        /// The lease.
        lease: LeaseId,
    },
    /// Releases a lease.
    Release {
        /// The lease.
        lease: LeaseId,
    },
    /// Reads the holders of a resource.
    Owner {
        /// The resource.
        resource: ResourceId,
    },
    /// Lists the live leases that would block an exclusive request for a resource.
    Plan {
        /// The resource.
        resource: ResourceId,
    },
    /// Writes to the target under a grant.
    Write {
        /// The resource.
        resource: ResourceId,
        /// The lease whose grant is sent.
        lease: LeaseId,
        /// The lease's fence.
        fence: Fence,
        /// The expected current version.
        expected: u64,
    },
    /// Reads from the target.
    Read {
        /// The resource.
        resource: ResourceId,
    },
    /// Creates a ringfence operation.
    Claim(IntentRequest),
    /// Starts a ringfence operation as its executor.
    Start {
        /// The operation ID.
        intent: OperationId,
        /// The lease to execute under.
        lease: LeaseId,
    },
    /// Completes or resolves a ringfence operation.
    Finish {
        /// The operation ID.
        intent: OperationId,
        /// The terminal state.
        state: OperationState,
    },
}

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "came", rename_all = "snake_case")]
pub enum Outcome {
    /// The lease is held.
    Held {
        /// The lease.
        lease: LeaseId,
        /// The lease's fence.
        fence: Fence,
        /// Remaining lifetime, counted from the time the request was sent plus `waited_ms`.
        expires_in_ms: u64,
        /// Time spent in the wait queue.
        waited_ms: u64,
        /// Whether this is a replay of an earlier response.
        replayed: bool,
    },
    /// The lease has ended.
    Ended {
        /// The reason it ended.
        reason: Option<EndReason>,
    },
    /// The leases that hold or block a resource.
    Owners {
        /// The leases, sorted by ID.
        holders: Vec<Holding>,
    },
    /// The current state of a ringfence operation.
    Stands {
        /// The operation.
        intent: Intent,
        /// Whether this is a replay of an earlier response.
        replayed: bool,
    },
    /// The version that the target wrote or read.
    Version {
        /// The version, or 0 if the resource does not exist.
        version: u64,
        /// The operation that wrote the version, or 0 if none did.
        by: u64,
    },
    /// The request was rejected and had no effect.
    Refused {
        /// The error code.
        code: ErrorCode,
        /// The reason the lease ended, if applicable.
        reason: Option<EndReason>,
    },
    /// The request was not delivered or the service was unavailable. It had no effect.
    Failed {
        /// Cause of the failure.
        why: String,
    },
    /// The outcome is unknown: the request may have taken effect or may still do so.
    Unknown {
        /// The error observed by the client.
        why: String,
    },
}

/// A lease observed on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holding {
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fence, if the response includes it.
    pub fence: Option<Fence>,
}

/// One row of the target's ledger.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LedgerRow {
    /// Row number, starting at 1.
    pub row: u64,
    /// The operation that requested the write.
    pub op: u64,
    /// The resource written.
    pub resource: ResourceId,
    /// The resulting version.
    pub version: u64,
    /// The lease whose grant authorized the write.
    pub lease: LeaseId,
    /// The lease's fence.
    pub fence: Fence,
}

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessState {
    /// Running.
    Up,
    /// Paused with `SIGSTOP`.
    Paused,
    /// Stopped by the harness, or exited as expected.
    Down,
    /// Exited unexpectedly.
    Ended,
}

/// The phase of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultPhase {
    /// The fault is active.
    Installed,
    /// The testbed does not support the fault, so nothing was tested.
    Skipped,
    /// Injection failed, and the fault may be partly active.
    Indeterminate,
    /// The fault has been reverted.
    Undone,
}

/// A stopped job, as the cluster shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedJob {
    /// The agent that assigned the job.
    pub agent: u64,
    /// The job's number among those of the agent.
    pub job: u32,
    /// The incarnation of the cluster, starting at 1.
    pub incarnation: u32,
    /// The number of its attempts so far.
    pub attempts: u64,
    /// Its limit.
    pub max_attempts: u64,
    /// Whether one of its writes is in effect, and its worker has not paused it.
    pub needs_write_set: bool,
    /// Whether it holds its write set.
    pub has_write_set: bool,
}
