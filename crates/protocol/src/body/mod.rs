//! The bodies on the wire, declared once for server, client and tests.
//!
//! What a caller sends refuses unknown fields; what a node answers may grow, so its readers ignore what they
//! don't know. No answer leaves a member out where it has no value: it says `null`.
#[cfg(feature = "json")]
mod approval;
mod audit;
mod cluster;
#[cfg(feature = "json")]
mod json;
mod lease;
#[cfg(feature = "json")]
mod operation;
mod plan;
#[cfg(feature = "json")]
mod policy;
#[cfg(feature = "json")]
mod policy_v2;
mod resource;
mod run;
#[cfg(feature = "openapi")]
pub mod schema;
mod stream;
mod token;
mod verify;
mod withdrawal;

#[cfg(feature = "json")]
pub use approval::{
    Approval, ApprovalState, ApproveOperation, ApproveRun, DenyApproval, LastWrite, RunAllowance,
    StepStatement,
};
pub use audit::{AuditHead, AuditReceipt, AuditRecord, MAX_CHANGED_FIELDS, Stage};
pub use cluster::{AddMember, ClusterStatus, MoveLeader, NodeState, NodeStatus};
#[cfg(feature = "json")]
pub use json::Json;
pub use lease::{
    AcquireLease, Actions, BreakGlass, CancelLease, Cancellation, CancelledLease, Conflict, EndedLease,
    Heartbeat, Heartbeats, Lease, LeaseState, MAX_ACTIONS, MAX_RENEWALS, MAX_WRITE_SET, Previous, RenewLease,
    RenewLeases, Renewal, RenewalResult, RenewedLease, RenewedLeases, RevokeLease, WriteSetEntry,
};
#[cfg(feature = "json")]
pub use operation::{
    ClaimOutcome, Compensation, CompleteOperation, CreateOperation, DoubtOperation, Ending, Executor,
    MAX_STEPS, Operation, OperationResult, ResolveOperation, StartOperation, Step, StepKeys,
};
pub use plan::{
    BlockedJob, Blocker, ConflictKind, DefaultsRead, Job, JobConflict, JobEntry, JobRef, MAX_JOBS,
    MAX_PLAN_ENTRIES, Plan, Planned,
};
#[cfg(feature = "json")]
pub use policy::{
    ApprovalRule, BusinessKeyRule, LeaseRule, MAX_POINTERS, MAX_REGISTERED, MAX_RULES, Policies, PolicyRule,
    RequiredBound,
};
#[cfg(feature = "json")]
pub use policy_v2::{PoliciesV2, PolicyRuleV2, StatementRule};
pub use resource::{Holder, Resource, Waiter};
pub use run::{Authority, CreateRun, EndRun, MAX_LABELS, Run, RunState};
pub use stream::{FenceEvent, FenceScope, Happening, LeftQueueBecause, MAX_MESSAGE, WatchEvent};
pub use token::{CreateToken, Token};
pub use verify::{Verdict, VerdictV2, Verify, VerifyV2};
pub use withdrawal::{Revocation, TargetEvent, Withdrawal};

use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// A body that says nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Page<T> {
    /// What is on this page.
    pub items: Vec<T>,
    /// Where the next page begins; `null` on the last one.
    pub next_cursor: Option<String>,
}

/// The most items of a page.
pub const MAX_PAGE: usize = 1000;
/// The items of a page where the caller doesn't say.
pub const DEFAULT_PAGE: usize = 100;
