//! The records of tenants, runs, leases, waiters and lock delays.
use super::index::{
    scopes::ScopeIndex,
    wait_queue::{Seq, WaitQueue},
};
use crate::{
    collections::{OrdSet, scope_map::ScopeMap},
    lease::command::{LeaseAttributes, LeaseRequest, Terms},
    outcome::WaitEnd,
    stored::digest::KeyId,
};
use alloc::{boxed::Box, collections::BTreeMap, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Fence, LeaseId, Mode, Principal, Reason, RunId, Scope, Tenant, Timestamp, TokenId,
    api::{Authority, Previous, RunState, WriteSetEntry},
    name::LabelKey,
    problem::EndReason,
};
use serde::{Deserialize, Serialize};

/// A tenant's indexes and usage counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TenantRecord {
    pub(crate) index: ScopeIndex,
    /// Wait queues by scope.
    pub(crate) queues: ScopeMap<WaitQueue>,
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

/// One attempt at a piece of work, and the holder of its leases.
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
    /// Whether the run may acquire no lease until it is admitted. `format/` stores it in a side table.
    #[serde(skip)]
    pub(crate) awaits_admission: bool,
}

/// A lease that was granted.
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
    pub(crate) extras: Option<Box<LeaseExtras>>,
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

impl LeaseExtras {
    /// Returns the extras of a lease that is granted at `now_ms`, or `None` if it needs none.
    pub(super) fn of(terms: &Terms, previous: Vec<Previous>, now_ms: u64) -> Option<Box<Self>> {
        let Terms { max_hold_ms, stall_ms, lock_delay_ms, .. } = *terms;
        let stall = stall_ms.map(|stall_ms| Stall {
            stall_ms,
            until_ms: now_ms.saturating_add(stall_ms),
            progress: None,
        });
        let hold_until_ms = max_hold_ms.map(|hold_ms| now_ms.saturating_add(hold_ms));
        let extras = Self { hold_until_ms, stall, lock_delay_ms, previous };
        (extras != Self::default()).then(|| Box::new(extras))
    }
}

/// Returns the latest deadline that the maximum hold time and stall timeout currently allow.
pub(super) fn ceiling_ms(extras: Option<&LeaseExtras>) -> u64 {
    let hold = extras.and_then(|extras| extras.hold_until_ms);
    let stall = extras.and_then(|extras| extras.stall.as_ref()).map(|stall| stall.until_ms);
    hold.into_iter().chain(stall).min().unwrap_or(u64::MAX)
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

    pub(crate) fn member(&self, scope: &Scope) -> Option<&WriteSetEntry> {
        self.attributes.pool.iter().find(|member| member.scope == *scope)
    }

    pub(crate) fn entry_count(&self) -> usize {
        self.write_set.len() + self.attributes.pool.len()
    }

    pub(crate) fn to_request(&self, id: LeaseId) -> LeaseRequest {
        LeaseRequest {
            id,
            write_set: self.write_set.clone(),
            terms: self.terms,
            attributes: self.attributes.clone(),
        }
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
