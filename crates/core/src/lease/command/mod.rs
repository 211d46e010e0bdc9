//! The parts of the requests about leases. The requests themselves are variants of [`crate::RequestKind`].
pub(crate) mod pool;
pub(crate) mod presence;

use crate::{fields::check_range, limits, outcome::Refusal};
use alloc::{sync::Arc, vec::Vec};
pub use pool::Pool;
use ringfence_protocol::{
    LeaseId, Reason, RunId,
    api::{AcquireLease, Lease, WriteSetEntry},
};
use serde::{Deserialize, Serialize};

/// The time limits of a lease, in milliseconds of log time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// Time until the lease expires unless it is renewed.
    pub ttl_ms: u64,
    /// Maximum time to wait in the queue; 0 fails immediately on conflict.
    pub wait_ms: u64,
    /// Maximum time the lease can be held, including renewals.
    pub max_hold_ms: Option<u64>,
    /// Maximum time without reported progress.
    pub stall_ms: Option<u64>,
    /// Time for which the scopes are withheld from other runs after an unclean end.
    pub lock_delay_ms: u64,
}

impl Terms {
    /// Creates terms with only a TTL.
    #[must_use]
    pub const fn ttl(ttl_ms: u64) -> Self {
        Self { ttl_ms, wait_ms: 0, max_hold_ms: None, stall_ms: None, lock_delay_ms: 0 }
    }
}

/// The optional properties that a request gives to its lease. They pass unchanged through the wait queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseAttributes {
    /// A description shown to conflicting clients.
    pub purpose: Option<Reason>,
    /// The entries from which the lease needs some. Once it is granted, only those that it has.
    pub pool: Pool,
}

impl LeaseAttributes {
    /// Takes the attributes from an API request.
    #[must_use]
    pub fn of(request: &AcquireLease) -> Self {
        Self {
            purpose: request.purpose.clone(),
            pool: Pool::of(&request.write_set, &request.pool, request.pool_count),
        }
    }

    /// Copies the attributes into an API response.
    pub(crate) fn describe(&self, lease: &mut Lease) {
        let Self { purpose, pool } = self;
        lease.purpose.clone_from(purpose);
        if lease.fence.is_some() {
            lease.chosen = pool.first().map(|member| member.scope.clone());
            if pool.len() > 1 {
                lease.members = pool.iter().map(|member| member.scope.clone()).collect();
            }
        } else {
            (lease.pool, lease.pool_count) = (pool.to_vec(), pool.explicit_count());
            lease.skipped = pool.skipped().to_vec();
        }
    }
}

/// The parameters of a break-glass acquire request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakGlassRequest {
    /// The justification.
    pub reason: Reason,
    /// ID of the run to create if the request names none.
    pub new_run: RunId,
}

/// A request for a lease.
pub(crate) struct LeaseRequest {
    pub(crate) id: LeaseId,
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) terms: Terms,
    pub(crate) attributes: LeaseAttributes,
}

impl LeaseRequest {
    /// Returns the fixed entries and the members of the pool.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &WriteSetEntry> {
        self.write_set.iter().chain(self.attributes.pool.iter())
    }

    pub(crate) fn entry_count(&self) -> u64 {
        (self.write_set.len() + self.attributes.pool.len()) as u64
    }

    /// Makes this an ordinary request for its fixed entries and these members of its pool.
    pub(crate) fn choose(&mut self, members: Vec<WriteSetEntry>) {
        self.write_set = self.write_set.iter().chain(&members).cloned().collect();
        self.attributes.pool = members.into();
    }
}

/// The result of a search for deadlocks that was too large for a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadlockReport {
    /// Number of incomplete searches in the state that was searched.
    pub searches: u64,
    /// The waiters to reject.
    pub victims: Vec<LeaseId>,
}

pub(crate) fn check_terms(terms: &Terms) -> Result<(), Refusal> {
    let Terms { ttl_ms, wait_ms, max_hold_ms, stall_ms, lock_delay_ms } = *terms;
    check_range("ttl_ms", ttl_ms, &limits::TTL_MS)?;
    check_range("wait_ms", wait_ms, &(0..=limits::MAX_WAIT_MS))?;
    max_hold_ms.map_or(Ok(()), |hold_ms| check_range("max_hold_ms", hold_ms, &limits::MAX_HOLD_MS))?;
    stall_ms.map_or(Ok(()), |stall_ms| check_range("stall_ms", stall_ms, &limits::STALL_MS))?;
    check_range("lock_delay_ms", lock_delay_ms, &(0..=limits::MAX_LOCK_DELAY_MS))
}
