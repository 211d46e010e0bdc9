//! Request and response bodies shared by the server, client and tests.
//!
//! Requests reject unknown fields. Responses can gain fields, so readers must ignore unknown ones. A response
//! field without a value is `null` or omitted, as its schema states.
//!
//! A type with `#[non_exhaustive]` gains optional fields in later releases. Create it with `new` or `default`, and
//! then set the fields that you need.
#[cfg(feature = "json")]
mod approval;
mod audit;
mod cluster;
mod freeze;
mod health;
mod job;
mod job_events;
mod job_requests;
#[cfg(feature = "json")]
mod json;
mod lease;
mod lease_history;
mod lookup;
#[cfg(feature = "json")]
mod operation;
mod overview;
mod plan;
#[cfg(feature = "json")]
mod policy;
mod poll;
mod receipt_changes;
mod resource;
mod run;
#[cfg(feature = "openapi")]
pub mod schema;
mod session;
mod stream;
#[cfg(feature = "json")]
mod summary;
mod token;
mod undo;
mod verify;
mod why;
mod withdrawal;
mod write_check;

#[cfg(feature = "json")]
pub use approval::{
    Approval, ApprovalState, ApproveOperation, ApproveRun, DenyApproval, LastWrite, RunAllowance,
    StepStatement,
};
pub use audit::{
    AuditBatchResult, AuditHead, AuditReceipt, AuditRecord, MAX_BATCH_RECEIPTS, MAX_CHANGED_FIELDS,
    RejectedReceipt, Stage,
};
pub use cluster::{AddMember, ClusterStatus, MoveLeader, NodeState, NodeStatus};
pub use freeze::{Freeze, FreezeStatus, GatewayOnlyFreeze, MAX_FREEZES, SetFreeze};
pub use health::{
    ClusterDiagnosis, ClusterHealth, DifferingSettings, DiskStatus, NodeHealth, TableUsage, WebhookHealth,
};
pub use job::{
    AttemptEnd, AttentionCause, HistoryEntry, HistoryOutcome, JobAttempt, JobAttention, JobDetails,
    JobFilter, JobState, ResolveStep, StepResolution, UnappliedCall,
};
pub use job_events::{
    BeginStep, EndStep, FindingKind, HistoryEvent, HistoryUpdate, ResumeJob, SendWrite, ToolCall,
    UpdateHistory, WriteFinding, WriteRoute,
};
pub use job_requests::{
    Assignment, ContinueAssignment, CreateAssignment, FinishAssignment, PauseAssignment, TakeAssignment,
};
#[cfg(feature = "json")]
pub use json::Json;
pub use lease::{
    AcquireLease, Actions, BreakGlass, CancelLease, Cancellation, CancelledLease, Conflict, EndedLease,
    Heartbeat, Heartbeats, Lease, LeaseState, MAX_ACTIONS, MAX_POOL, MAX_RENEWALS, MAX_WAIT_MS,
    MAX_WRITE_SET, Previous, RenewLease, RenewLeases, Renewal, RenewalResult, RenewedLease, RenewedLeases,
    RevokeLease, WriteSetEntry,
};
pub use lease_history::{HeldScope, LeaseDetails, LeaseHistory, LeaseSpan, PastBlocker};
#[doc(hidden)]
pub use lookup::{Lookup, LookupRecord, LookupResult};
#[cfg(feature = "json")]
pub use operation::{
    CancelOperation, CancelReason, ClaimOutcome, Compensation, CompleteOperation, CreateOperation,
    DoubtOperation, Ending, Executor, MAX_STEPS, Operation, OperationResult, RecoverOperation,
    ResolveOperation, StartOperation, Step, StepKeys,
};
pub use overview::{QueuedLease, ScopeEntry, TenantSummary};
pub use plan::{
    BlockedJob, Blocker, ConflictKind, DefaultsRead, Job, JobConflict, JobEntry, JobRef, MAX_JOBS,
    MAX_PLAN_ENTRIES, Plan, Planned,
};
#[cfg(feature = "json")]
pub use policy::{
    ApprovalRule, BusinessKeyRule, LeaseRule, MAX_POINTERS, MAX_REGISTERED, MAX_RULES, Policies, PolicyRule,
    RequiredBound, RuleCondition, StatementRule,
};
pub use poll::{
    BATCH_POLL, EARLY_GRANT, MAX_DESCRIBED_LEASES, MAX_POLLED_LEASES, PollLeases, PolledLease, PolledLeases,
    WaitBlocker,
};
pub use receipt_changes::{ChangeKind, MAX_LISTED_CHANGES, WrittenResource};
pub use resource::{Holder, LatestWrites, ReportedWrite, Resource, Waiter};
pub use run::{Authority, CreateRun, EndRun, ExtendRun, JoinRun, MAX_LABELS, Run, RunState};
pub use session::{CreateSession, Person, SESSION_PREFIX, SIGN_IN_CODE_PREFIX, Session};
pub use stream::{FenceEvent, FenceScope, Happening, LeftQueueBecause, MAX_MESSAGE, WatchEvent};
#[cfg(feature = "json")]
pub use summary::{ChangeSummary, ColumnChange, RowChange, SummaryContent, TableChanges};
pub use token::{CreateToken, Token, TokenRole};
pub use undo::{LaterWriter, ObjectEffect, UndoItem, UndoVerdict};
pub use verify::{Verdict, Verify};
pub use why::{ChainLink, LeaseWait, Remedy, StuckBecause, WaitCause, WaitCauseKind, WaitExplanation};
pub use withdrawal::{PolicyChange, Revocation, TargetEvent, Withdrawal};
pub use write_check::{AcceptChanges, ChangeOrigin, SkippedStep, UnseenChange, WriteCheck};

use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// An empty request body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Page<T> {
    /// The items on this page.
    pub items: Vec<T>,
    /// Cursor for the next page, or `null` on the last page.
    pub next_cursor: Option<String>,
}

/// Maximum number of items per page.
pub const MAX_PAGE: usize = 1000;
/// Default number of items per page.
pub const DEFAULT_PAGE: usize = 100;

/// Reads `null` as an absent member, as generated clients write it. Not for members whose default grants something:
/// there, `null` from an unset variable must stay an error.
pub(crate) fn null_as_default<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    // Binary formats have no `null`, and their layouts are frozen.
    if !deserializer.is_human_readable() {
        return T::deserialize(deserializer);
    }
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
