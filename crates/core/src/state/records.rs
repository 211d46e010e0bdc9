//! The record types stored in the state.
use super::{
    digest::{Digest, KeyId},
    scope_index::ScopeIndex,
    wait_queue::{Seq, WaitQueue},
};
pub(crate) use crate::stored::digest::Owner;
use crate::{
    collections::{OrdSet, scope_map::ScopeMap},
    command::{LeaseAttributes, Terms, presence::ReporterId},
    outcome::WaitEnd,
};
use alloc::{boxed::Box, collections::BTreeMap, sync::Arc, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Mode, Name, OperationId, Principal, Reason, RunId, Scope, Tenant, Timestamp,
    TokenId,
    api::{Authority, Previous, RunState, TokenRole, WriteSetEntry},
    name::LabelKey,
    problem::EndReason,
};
use serde::{Deserialize, Serialize};

/// A tenant's indexes and usage counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TenantRecord {
    pub(crate) index: ScopeIndex,
    /// Wait queues by scope.
    pub(crate) lines: ScopeMap<WaitQueue>,
    /// Active lock delays by scope.
    pub(crate) delays: ScopeMap<ScopeDelays>,
    pub(crate) runs: OrdSet<RunId>,
    /// Held, waiting and retained ended leases.
    pub(crate) leases: OrdSet<LeaseId>,
    pub(crate) tokens: OrdSet<TokenId>,
    pub(crate) active_runs: u64,
    pub(crate) uses: TenantUsage,
}

/// A tenant's usage of cluster-wide capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TenantUsage {
    /// Number of held and waiting leases.
    pub(crate) leases: u64,
    /// Number of write set entries in those leases.
    pub(crate) entries: u64,
    /// Number of waiting leases.
    pub(crate) waiting: u64,
    /// Number of retained idempotency keys, excluding those that identify operations.
    pub(crate) keys: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunRecord {
    pub(crate) tenant: Tenant,
    pub(crate) name: Reason,
    pub(crate) labels: BTreeMap<LabelKey, Reason>,
    pub(crate) allow: Option<Box<[Scope]>>,
    pub(crate) authority: Authority,
    pub(crate) created_by: Principal,
    pub(crate) created_at: Timestamp,
    pub(crate) expires_at: Timestamp,
    pub(crate) deadline_ms: u64,
    pub(crate) state: RunState,
    pub(crate) reason: Option<Reason>,
    /// Held leases.
    pub(crate) leases: OrdSet<LeaseId>,
    /// Waiting leases.
    pub(crate) waiting: OrdSet<LeaseId>,
    /// Retained ended leases.
    pub(crate) ended: OrdSet<LeaseId>,
    /// Whether the run waits for an approver to admit it. Stored by `format::v0_1_1`.
    #[serde(skip)]
    pub(crate) awaits_admission: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseRecord {
    pub(crate) tenant: Tenant,
    pub(crate) run: RunId,
    pub(crate) fence: Fence,
    /// Shared with the snapshots that are being written.
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) deadline_ms: u64,
    pub(crate) granted_at: Timestamp,
    pub(crate) attributes: LeaseAttributes,
    pub(crate) ttl_ms: u32,
    /// The end reason; see [`Self::end`]. Stored separately from the end fence to save memory.
    pub(crate) end_reason: Option<EndReason>,
    pub(crate) end_fence: Option<Fence>,
    /// The idempotency key of the acquire request.
    pub(crate) key: Option<KeyId>,
    /// Boxed because most leases need none of these fields.
    pub(crate) rare: Option<Box<LeaseExtras>>,
}

impl LeaseRecord {
    pub(crate) const fn is_held(&self) -> bool {
        self.end_reason.is_none()
    }

    /// Returns how the lease ended, or `None` while it is held.
    pub(crate) fn end(&self) -> Option<End> {
        self.end_reason.map(|reason| End { reason, fence: self.end_fence })
    }
}

/// Rarely used lease fields: additional deadlines, the lock delay and previous holders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseExtras {
    /// The log time beyond which renewals cannot extend the lease.
    pub(crate) hold_until_ms: Option<u64>,
    pub(crate) stall: Option<Stall>,
    pub(crate) lock_delay_ms: u64,
    /// Previous holders to report. Their unknown operations are looked up on read.
    pub(crate) previous: Vec<Previous>,
}

/// Progress tracking for a lease with a stall timeout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stall {
    pub(crate) stall_ms: u64,
    /// The log time at which the lease ends unless progress is reported.
    pub(crate) until_ms: u64,
    /// The greatest progress reported so far.
    pub(crate) progress: Option<u64>,
}

/// A queued lease request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaiterRecord {
    pub(crate) tenant: Tenant,
    pub(crate) run: RunId,
    pub(crate) seq: Seq,
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) terms: Terms,
    pub(crate) attributes: LeaseAttributes,
    pub(crate) key: Option<KeyId>,
    pub(crate) arrived_ms: u64,
    pub(crate) arrived_at: Timestamp,
    /// The log time at which `wait_ms` elapses.
    pub(crate) wait_until_ms: u64,
    /// The keepalive deadline, at which the waiter is dropped unless a client is still waiting. It is
    /// `u64::MAX` while a node reports the waiter's presence, because that node then has the deadline.
    pub(crate) present_until_ms: u64,
    /// Whether the client is disconnected. The waiter keeps its position until the keepalive deadline, but is
    /// not granted.
    pub(crate) is_absent: bool,
}

impl WaiterRecord {
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.wait_until_ms.min(self.present_until_ms)
    }

    /// Returns the fixed entries and the members of the pool.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &WriteSetEntry> {
        self.write_set.iter().chain(self.attributes.pool.iter())
    }

    pub(crate) fn entry_count(&self) -> usize {
        self.write_set.len() + self.attributes.pool.len()
    }
}

/// A wait that ended without a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitRecord {
    pub(crate) waiter: WaiterRecord,
    pub(crate) why: WaitEnd,
    /// The final 1-based queue position.
    pub(crate) position: u64,
}

/// The leases with an active lock delay on one scope.
pub(crate) type ScopeDelays = BTreeMap<LeaseId, (RunId, Mode)>;

/// An ended lease whose lock delay is active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayRecord {
    pub(crate) tenant: Tenant,
    pub(crate) run: RunId,
    pub(crate) fence: Fence,
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) purpose: Option<Reason>,
    pub(crate) granted_at: Timestamp,
    /// The reason the lease ended.
    pub(crate) reason: EndReason,
    pub(crate) until_ms: u64,
}

/// The end reason and end fence of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) reason: EndReason,
    /// The fence issued for an unclean end.
    pub(crate) fence: Option<Fence>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenRecord {
    pub(crate) tenant: Tenant,
    pub(crate) role: TokenRole,
    pub(crate) name: Name,
    pub(crate) created_at: Timestamp,
    pub(crate) secret_hash: [u8; 32],
    pub(crate) revoked: bool,
}

impl TokenRecord {
    pub(crate) fn principal(&self) -> Principal {
        Principal::new(self.role.principal_role(), &self.name)
    }
}

/// The fingerprint and result recorded for an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRecord {
    /// The tenant whose quota is charged; `None` for the operator.
    pub(crate) tenant: Option<Tenant>,
    /// The request fingerprint, truncated to 128 bits.
    pub(crate) meaning: Digest,
    pub(crate) made: RecordedResult,
}

/// The recorded result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RecordedResult {
    Run(RunId),
    Lease(LeaseId),
    /// The lease has ended and was evicted.
    LeaseOver(LeaseId, EndReason),
    /// Requests with this key are rejected as canceled.
    Canceled,
    Token(TokenId),
    Operation(OperationId),
    Approval(ApprovalId),
}

/// A task scheduled for a log time.
///
/// Variant order breaks ties. Runs end before leases, so that a lease cut short by its run reports that
/// reason. Scopes are freed before waits time out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Timer {
    EndRun(RunId),
    EndLease(LeaseId),
    EndDelay(LeaseId),
    EndWait(LeaseId),
    ForgetToken(TokenId),
    ForgetKey(KeyId),
    EndTicket(LeaseId),
    Settle(OperationId),
    EndIdleRun(RunId),
    EndReporter(ReporterId),
}
