//! What can change the state: checked requests, stamped by the leader that proposes them.
use crate::intents::{Intent, Retention};
use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Name, Reason, Role, RunId, Scope, Tenant, Timestamp, TokenId,
    body::{AuditReceipt, Authority, WriteSetEntry},
    id::{ClusterId, Incarnation},
    name::LabelKey,
};
use serde::{Deserialize, Serialize};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The log's own time in milliseconds, from the proposing leader; the state keeps the greatest.
    pub log_ms: u64,
    /// Wall time, for records and answers only.
    pub wall: Timestamp,
    /// What to do.
    pub request: Request,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly every request is the large one")]
pub enum Request {
    /// Nothing but time: ends what is due.
    Tick,
    /// The first command of a cluster's life.
    Genesis(Genesis),
    /// What somebody asked for.
    Client(ClientRequest),
    /// Says that somebody still waits for these leases: a waiter that no node says this of leaves the queue.
    Attend(Vec<LeaseId>),
    /// Says that whoever waited for these leases has left: they are granted to nobody before somebody asks after them again.
    Absent(Vec<LeaseId>),
    /// A node is removed from the cluster: its number is never used again.
    RetireNode(u64),
    /// Nothing, but all replicas compare what they have here.
    Compare,
    /// All members know the rules of this feature level: it holds from here on.
    RaiseLevel(u32),
    /// Nothing, but the journal of each node gets this signed head.
    JournalHead(String),
    /// Nothing, but the journal says that somebody has this node taken in.
    AdmitNode(u64),
    /// From here on operations that are over are kept for so long.
    Retain(Retention),
    /// Nothing, but the journal says that somebody asked for what a credential of this kind may not do.
    Denied(Box<Denial>),
    /// Moves the fence counter past every fence that a truncated log tail can have issued. Only a sole voter
    /// proposes it. It has to be that node's first command, so it raises the feature level itself.
    SkipFences,
    /// [`Self::Denied`] for a request that names an approval.
    DeniedApproval(Box<Denial>, ApprovalId),
}

/// A change that was refused before it was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    /// Whose credential it came with.
    pub actor: Actor,
    /// The method of the request.
    pub method: String,
    /// Its route.
    pub route: String,
    /// Its id.
    pub request_id: String,
}

/// How a cluster begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Genesis {
    /// Its id for its whole life, restores included.
    pub cluster: ClusterId,
    /// This life.
    pub incarnation: Incarnation,
    /// The most that one change of leader adds to a lease.
    pub grace_ms: u64,
}

/// A request of somebody with a credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRequest {
    /// Whose credential it came with; judged against the state when it is applied.
    pub actor: Actor,
    /// What makes it repeatable.
    pub key: Option<RequestKey>,
    /// What was asked for.
    pub operation: Operation,
    /// The id of the request, for the journal. Absent for what only keeps up what there is, of which there is much.
    pub request_id: Option<String>,
}

/// Whose credential a request came with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// The operator's token, which is not replicated: the node that took the request has checked it.
    Operator,
    /// A role token.
    Token(TokenId),
    /// A run's own credential, its signature and incarnation checked by the node that took the request.
    Run(RunId),
}

/// An `Idempotency-Key` and what it was used for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The key; its owner follows from actor and operation.
    pub key: String,
    /// SHA-256 over method, path and checked command; the same key with another one is refused.
    pub fingerprint: [u8; 32],
}

/// How long a lease lives, and how long it may be waited for. All in milliseconds of log time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// How long it lives without a renewal.
    pub ttl_ms: u64,
    /// How long it may be waited for; 0: not at all.
    pub wait_ms: u64,
    /// After how long renewals stop helping.
    pub max_hold_ms: Option<u64>,
    /// How long it lives without progress.
    pub stall_ms: Option<u64>,
    /// For how long nobody else gets it after an unclean end.
    pub lock_delay_ms: u64,
}

impl Terms {
    /// A ttl and nothing else.
    #[must_use]
    pub const fn ttl(ttl_ms: u64) -> Self {
        Self { ttl_ms, wait_ms: 0, max_hold_ms: None, stall_ms: None, lock_delay_ms: 0 }
    }
}

/// The use of a lease in an emergency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmergencyUse {
    /// Why.
    pub reason: Reason,
    /// The id of the run that is made where none is named.
    pub new_run: RunId,
}

/// What was asked for. Ids are drawn by the node that took the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Begin a run.
    CreateRun {
        /// Its id.
        id: RunId,
        /// What it is called.
        name: Reason,
        /// Its labels.
        labels: BTreeMap<LabelKey, Reason>,
        /// The outer bound of all that it may ever lease.
        allow: Option<Vec<Scope>>,
        /// What its grants are good for.
        authority: Authority,
        /// How long it may live.
        lifetime_ms: u64,
    },
    /// End a run, and its leases with it.
    EndRun {
        /// Which.
        run: RunId,
        /// Whether its credential is taken back rather than given back.
        revoke: bool,
        /// Why.
        reason: Reason,
    },
    /// Grant a write set: all of it or nothing.
    Acquire {
        /// The id that the lease will have.
        id: LeaseId,
        /// The run that will hold it; `None`: the actor itself.
        run: Option<RunId>,
        /// What it is about.
        write_set: Vec<WriteSetEntry>,
        /// How long it lives, and how long it may be waited for.
        terms: Terms,
        /// What it is for, for those who meet it.
        purpose: Option<Reason>,
        /// In an emergency: ends what is in the way.
        break_glass: Option<EmergencyUse>,
    },
    /// Prolong a lease. Never creates one.
    Renew {
        /// Which.
        lease: LeaseId,
        /// How far the work under it is.
        progress: Option<u64>,
    },
    /// Prolong many leases; what can't be done for one does not touch the others.
    RenewMany {
        /// Which, and how far the work under each is.
        leases: Vec<(LeaseId, Option<u64>)>,
    },
    /// Prolong all leases of a run.
    Heartbeat {
        /// Whose.
        run: RunId,
        /// How far the work under each is.
        progress: BTreeMap<LeaseId, u64>,
    },
    /// Give a lease back, or leave the queue. Never touches a successor.
    Release {
        /// Which.
        lease: LeaseId,
    },
    /// Give back, or leave the queue for, what was asked for under a key; if nothing was, refuse what comes with it.
    Cancel {
        /// The run that the key belongs to; `None`: the actor itself.
        run: Option<RunId>,
        /// The key.
        key: String,
    },
    /// Take a lease back.
    RevokeLease {
        /// Which.
        lease: LeaseId,
        /// Its fence: another one changes nothing.
        fence: Fence,
        /// Why.
        reason: Reason,
    },
    /// Make a secret of a principal.
    CreateToken {
        /// Its id.
        id: TokenId,
        /// The tenant; `None`: the actor's own.
        tenant: Option<Tenant>,
        /// What its holder may do.
        role: Role,
        /// The principal's name.
        name: Name,
        /// SHA-256 of the secret; the secret itself is never in the log.
        secret_hash: [u8; 32],
    },
    /// Take a secret back.
    RevokeToken {
        /// Which.
        id: TokenId,
    },
    /// What is asked for about operations, approvals and policies.
    Intent(Box<Intent>),
    /// Record what a target did: nothing but the journal has it.
    Receipt(Box<AuditReceipt>),
}

impl Operation {
    /// Whether it creates something that stays. What does not, keeps up or ends what there is already, and is still done
    /// where space is scarce.
    #[must_use]
    pub const fn grows(&self) -> bool {
        match self {
            Self::CreateRun { .. } | Self::Acquire { .. } | Self::CreateToken { .. } | Self::Receipt(_) => {
                true
            }
            Self::EndRun { .. }
            | Self::Renew { .. }
            | Self::RenewMany { .. }
            | Self::Heartbeat { .. }
            | Self::Release { .. }
            | Self::Cancel { .. }
            | Self::RevokeLease { .. }
            | Self::RevokeToken { .. } => false,
            Self::Intent(intent) => intent.grows(),
        }
    }
}
