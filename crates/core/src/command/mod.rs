//! State machine commands: validated requests, timestamped by the leader that proposes them.
pub(crate) mod fingerprint;
mod validation;

use crate::{
    ArchiveLookup, ExpiredEntries,
    access::command::SessionRequest,
    freeze::command::{FreezeRequest, UnfreezeRequest},
    gateway::command::GatewayRequest,
    job::command::JobRequest,
    lease::command::{BreakGlassRequest, DeadlockReport, LeaseAttributes, Terms, presence::PresenceReport},
    operation::command::{OperationRequest, retention::Retention},
};
use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Name, Reason, RunId, Scope, Tenant, Timestamp, TokenId,
    api::{AuditReceipt, Authority, TokenRole, WriteSetEntry},
    id::{ClusterId, Incarnation},
    name::LabelKey,
};
use serde::{Deserialize, Serialize};

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Log time in milliseconds, set by the proposing leader. The state keeps the maximum.
    pub log_ms: u64,
    /// Wall time, used in records and responses.
    pub wall: Timestamp,
    /// The request to apply.
    pub request: Request,
}

/// The payload of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "most commands are client requests, so a box would only add an allocation"
)]
pub enum Request {
    /// Advances log time and processes due deadlines.
    Tick,
    /// Initializes the cluster. Always the first command.
    Genesis(Genesis),
    /// A client request.
    Client(ClientRequest),
    /// Reports that clients are still waiting for these leases. A waiter that no node reports leaves the
    /// queue.
    Attend(Vec<LeaseId>),
    /// Reports that the clients waiting for these leases disconnected. The leases are not granted until a
    /// client polls them again.
    Absent(Vec<LeaseId>),
    /// Retires the ID of a removed node so that it is never reused.
    RetireNode(u64),
    /// A no-op at which all replicas compare their states.
    Compare,
    /// Activates a feature level that all members support.
    RaiseLevel(u32),
    /// A no-op that adds a signed tree head to each node's audit journal.
    JournalHead(String),
    /// A no-op that records the addition of a member in the audit journal.
    AdmitNode(u64),
    /// Sets the retention period for finished operations.
    Retain(Retention),
    /// A no-op that records a permission denial in the audit journal.
    Denied(Box<Denial>),
    /// Moves the fence counter past every fence that a truncated log tail can have issued. Only a sole voter
    /// proposes it. It has to be that node's first command, so it raises the feature level itself.
    SkipFences,
    /// Expires the oldest operations that are only on disk.
    ExpireArchived(ExpiredEntries),
    /// Records that a webhook has nothing left to deliver up to this audit record.
    AdvanceWebhook(Name, u64),
    /// Single renewals that reached one node at the same time. Each is evaluated as if it had its own entry.
    Renewals(Vec<Renewal>),
    /// Moves a paused or stuck job to the end of the archive, so that the records around it can expire.
    RefreshArchivedJob(Box<crate::stored::archive_entry::JobRefresh>),
    /// Reports that a node still serves its waiters, and which of them have come or gone.
    Presence(PresenceReport),
    /// Reports the leader's search for deadlocks among all waiters.
    Deadlocks(DeadlockReport),
    /// Moves the fence counter past the clock. A sole voter proposes it after each restart, because it cannot tell its
    /// data directory from an older copy.
    AdvanceFences,
}

impl Request {
    /// Returns the client request, if this is one.
    #[must_use]
    pub const fn client(&self) -> Option<&ClientRequest> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }
}

/// One of [`Request::Renewals`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The owner of the request's credential.
    pub actor: Actor,
    /// The lease.
    pub lease: LeaseId,
    progress: Option<u64>,
}

impl Renewal {
    /// Returns the renewal that equals a request, if there is one.
    #[must_use]
    pub const fn of(request: &ClientRequest) -> Option<Self> {
        let ClientRequest {
            actor,
            key: None,
            operation: RequestKind::Renew { lease, progress },
            request_id: None,
            lookup: None,
        } = *request
        else {
            return None;
        };
        Some(Self { actor, lease, progress })
    }

    /// Returns the request that this stands for.
    #[must_use]
    pub const fn request(self) -> ClientRequest {
        let Self { actor, lease, progress } = self;
        ClientRequest {
            actor,
            key: None,
            operation: RequestKind::Renew { lease, progress },
            request_id: None,
            lookup: None,
        }
    }
}

/// A write request that was denied before its body was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    /// The owner of the request's credential.
    pub actor: Actor,
    /// The HTTP method.
    pub method: String,
    /// The HTTP route.
    pub route: String,
    /// The request ID.
    pub request_id: String,
    /// The approval that the request names. `format/` stores it as a second variant.
    #[serde(skip)]
    pub approval: Option<ApprovalId>,
}

/// The initial parameters of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    /// The cluster ID, which is preserved across restores.
    pub cluster: ClusterId,
    /// The current incarnation.
    pub incarnation: Incarnation,
    /// Maximum time by which one leader change extends a lease, in milliseconds.
    pub grace_ms: u64,
}

/// A request from a client with a credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRequest {
    /// The owner of the credential, checked against the state when the request is applied.
    pub actor: Actor,
    /// The idempotency key, if any.
    pub key: Option<RequestKey>,
    /// The requested change.
    pub operation: RequestKind,
    /// The request ID, for the audit journal. Omitted for high-volume requests such as renewals.
    pub request_id: Option<String>,
    /// The result of searching the archive for the operations that the request refers to. `format/` stores it as a
    /// second variant.
    #[serde(skip)]
    pub lookup: Option<Box<ArchiveLookup>>,
}

/// The owner of a request's credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// The operator token. It is not replicated, so the receiving node verifies it.
    Operator,
    /// A role token.
    Token(TokenId),
    /// A run credential. The receiving node verifies its signature and incarnation.
    Run(RunId),
}

/// An `Idempotency-Key` and the fingerprint of its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The key. Its owner is derived from the actor and the request.
    pub key: String,
    /// SHA-256 of the method, path and validated command. Reusing the key with another fingerprint is
    /// rejected.
    pub fingerprint: [u8; 32],
}

/// The change that a client requests. The receiving node generates any new IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestKind {
    /// Creates a run.
    CreateRun {
        /// ID of the new run.
        id: RunId,
        /// The run's name.
        name: Reason,
        /// The run's labels.
        labels: BTreeMap<LabelKey, Reason>,
        /// The scopes within which the run may acquire leases.
        allow: Option<Vec<Scope>>,
        /// Whether the run's grants permit writes.
        authority: Authority,
        /// Maximum lifetime, in milliseconds.
        lifetime_ms: u64,
    },
    /// Ends a run and its leases.
    EndRun {
        /// The run to end.
        run: RunId,
        /// Whether to revoke the run instead of ending it normally.
        revoke: bool,
        /// The reason for ending the run.
        reason: Reason,
    },
    /// Begins or lifts a freeze.
    Freeze(Box<FreezeRequest>),
    /// Lifts one freeze.
    Unfreeze(Box<UnfreezeRequest>),
    /// Adds to the lifetime of a run, or of a job with its worker's run.
    ExtendRun {
        /// The run to extend.
        run: RunId,
        /// The time to add, in milliseconds.
        by_ms: u64,
    },
    /// Acquires a lease on a whole write set atomically.
    Acquire {
        /// ID of the new lease.
        id: LeaseId,
        /// The run that will hold the lease; `None` for the calling run.
        run: Option<RunId>,
        /// The requested write set.
        write_set: Vec<WriteSetEntry>,
        /// The lease's time limits.
        terms: Terms,
        /// The optional properties of the lease.
        attributes: LeaseAttributes,
        /// If set, ends conflicting leases.
        break_glass: Option<BreakGlassRequest>,
    },
    /// Renews a lease. Never creates one.
    Renew {
        /// The lease to renew.
        lease: LeaseId,
        /// The holder's progress counter.
        progress: Option<u64>,
    },
    /// Renews a batch of leases. Each renewal succeeds or fails independently.
    RenewMany {
        /// The leases and their progress counters.
        leases: Vec<(LeaseId, Option<u64>)>,
    },
    /// Renews all leases of a run.
    Heartbeat {
        /// The run that holds the leases.
        run: RunId,
        /// Progress counters by lease.
        progress: BTreeMap<LeaseId, u64>,
    },
    /// Releases a lease or removes it from the wait queue. Never affects a later holder.
    Release {
        /// The lease to release.
        lease: LeaseId,
    },
    /// Releases or dequeues the lease requested with an idempotency key. If the request has not arrived, it
    /// is rejected when it does.
    Cancel {
        /// The run that owns the key; `None` for the calling run.
        run: Option<RunId>,
        /// The idempotency key of the acquire request.
        key: String,
    },
    /// Revokes a lease.
    RevokeLease {
        /// The lease to revoke.
        lease: LeaseId,
        /// The lease's fence. The request fails if it does not match.
        fence: Fence,
        /// The reason for the revocation.
        reason: Reason,
    },
    /// Creates a token for a principal.
    CreateToken {
        /// ID of the new token.
        id: TokenId,
        /// The tenant; `None` for the caller's tenant.
        tenant: Option<Tenant>,
        /// The token's role.
        role: TokenRole,
        /// The principal's name.
        name: Name,
        /// SHA-256 of the secret; the secret itself is never in the log.
        secret_hash: [u8; 32],
    },
    /// Revokes a token.
    RevokeToken {
        /// The token to revoke.
        id: TokenId,
    },
    /// An operation, approval or policy request.
    Operation(Box<OperationRequest>),
    /// Records a target's receipt. Only the audit journal stores it.
    Receipt(Box<AuditReceipt>),
    /// A request of a gateway, or about gateways.
    Gateway(Box<GatewayRequest>),
    /// A request about a session.
    Session(Box<SessionRequest>),
    /// A request about a job.
    Job(Box<JobRequest>),
}

impl RequestKind {
    /// Returns whether the request creates persistent data. Requests that only renew or end something are
    /// still accepted when space is low.
    #[must_use]
    pub const fn grows(&self) -> bool {
        match self {
            Self::CreateRun { .. } | Self::Acquire { .. } | Self::CreateToken { .. } | Self::Receipt(_) => {
                true
            }
            Self::EndRun { .. }
            | Self::ExtendRun { .. }
            | Self::Freeze(_)
            | Self::Unfreeze(_)
            | Self::Renew { .. }
            | Self::RenewMany { .. }
            | Self::Heartbeat { .. }
            | Self::Release { .. }
            | Self::Cancel { .. }
            | Self::RevokeLease { .. }
            | Self::RevokeToken { .. }
            // Sessions are few, and on-call engineers must be able to sign in while a disk is nearly full.
            | Self::Session(_) => false,
            Self::Operation(request) => request.grows(),
            Self::Gateway(request) => request.grows(),
            Self::Job(request) => request.grows(),
        }
    }
}
