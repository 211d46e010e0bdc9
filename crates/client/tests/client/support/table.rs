//! Lease table of the fake cluster, with its own clock. Supports one run and exclusive scopes, which overlap
//! only if equal.
use super::queue::{Queue, Waiter};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, Problem, RunId, Timestamp,
    api::{AcquireLease, Cancellation, CancelledLease, Lease, LeaseState, WriteSetEntry},
    problem::EndReason,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

#[derive(Debug)]
struct Entry {
    lease: Lease,
    /// Expiry time unless renewed.
    ends: Instant,
    /// Deadline beyond which renewals cannot extend the lease.
    hold_end: Option<Instant>,
    stall: Option<Duration>,
    stall_end: Option<Instant>,
    progress: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    entries: BTreeMap<LeaseId, Entry>,
    keys: BTreeMap<String, LeaseId>,
    cancelled: BTreeSet<String>,
    live: BTreeSet<LeaseId>,
    pub(crate) queue: Queue,
    ids: u128,
    fence: u64,
    grants: u64,
}

/// Outcome of an acquire request.
pub(crate) enum Acquired {
    Granted(Box<Lease>, bool),
    /// The request is queued and will be polled again.
    Waits,
}

impl Table {
    /// Handles an acquire request.
    pub(crate) fn acquire(&mut self, key: &str, request: &AcquireLease) -> Result<Acquired, Problem> {
        self.advance();
        if self.cancelled.contains(key) {
            return Err(Problem::new(ErrorCode::Canceled, "it was cancelled"));
        }
        if let Some(entry) = self.keys.get(key).and_then(|id| self.entries.get(id)) {
            let granted = || Ok(Acquired::Granted(Box::new(entry.now()), true));
            return over(&entry.lease).map_or_else(granted, Err);
        }
        if self.queue.holds(key) {
            return Ok(Acquired::Waits);
        }
        let in_the_way = self.holder(&request.write_set).or_else(|| self.queue.first(&request.write_set));
        match in_the_way {
            None => {
                let id = self.new_id();
                let lease = self.grant(id, key, request);
                Ok(Acquired::Granted(Box::new(lease), false))
            }
            Some(_) if request.wait_ms.is_some_and(|wait_ms| wait_ms > 0) => {
                let id = self.new_id();
                self.queue.join(Waiter::new(id, key, request));
                Ok(Acquired::Waits)
            }
            Some(other) => Err(conflict(other)),
        }
    }

    pub(crate) fn cancel(&mut self, key: &str) -> CancelledLease {
        self.advance();
        let waited = self.queue.leave(key).map(|waiter| waiter.id);
        let id = waited.or_else(|| self.keys.get(key).copied());
        let held = id.is_some_and(|id| self.live.contains(&id));
        let outcome = match (waited, id) {
            (Some(_), _) => Cancellation::LeftQueue,
            (None, None) => Cancellation::Prevented,
            (None, Some(_)) if held => Cancellation::Released,
            (None, Some(_)) => Cancellation::Over,
        };
        if let Some(id) = id.filter(|_| held) {
            self.end(id, EndReason::Released).unwrap();
        }
        if !held {
            self.cancelled.insert(key.to_owned());
        }
        self.advance();
        CancelledLease { outcome, lease: id }
    }

    /// Renews a lease. Call [`advance`](Self::advance) first, once per batch.
    pub(crate) fn renew(&mut self, id: LeaseId, progress: Option<u64>) -> Result<Lease, Problem> {
        let grant = self.grants + 1;
        let entry = self.entry(id)?;
        if let Some(problem) = over(&entry.lease) {
            return Err(problem);
        }
        entry.renew(progress);
        entry.lease.grant = Some(format!("grant-{id}-{grant}"));
        let lease = entry.now();
        self.grants = grant;
        Ok(lease)
    }

    pub(crate) fn end(&mut self, id: LeaseId, reason: EndReason) -> Result<Lease, Problem> {
        self.advance();
        let held = self.live.remove(&id);
        let entry = self.entry(id)?;
        if held {
            entry.end(reason);
        }
        let lease = entry.now();
        self.advance();
        Ok(lease)
    }

    pub(crate) fn forget(&mut self, id: LeaseId) {
        self.live.remove(&id);
        self.entries.remove(&id);
    }

    pub(crate) fn held(&mut self) -> Vec<LeaseId> {
        self.advance();
        self.live.iter().copied().collect()
    }

    pub(crate) fn lease(&mut self, id: LeaseId) -> Option<Lease> {
        self.advance();
        self.entries.get(&id).map(Entry::now)
    }

    /// Returns the API representation of a waiting lease.
    pub(crate) fn waiting(&self, which: impl Fn(&Waiter) -> bool) -> Option<Lease> {
        let waiter = self.queue.in_order().into_iter().find(which)?;
        let mut shown = granted(waiter.id, 1, &waiter.spec);
        (shown.state, shown.fence, shown.granted_at, shown.grant) = (LeaseState::Waiting, None, None, None);
        Some(shown)
    }

    pub(crate) fn granted(&self) -> usize {
        self.entries.len()
    }

    /// Expires due leases, removes departed waiters and grants free scopes in arrival order.
    pub(crate) fn advance(&mut self) {
        let entries = &mut self.entries;
        self.live.retain(|id| {
            let entry = entries.get_mut(id).unwrap();
            let due = entry.ends <= Instant::now();
            if due {
                entry.end(entry.reason_when_due());
            }
            !due
        });
        self.queue.let_go();
        for waiter in self.queue.in_order() {
            let first = self.queue.first(&waiter.spec.write_set) == Some(waiter.id);
            if first && self.holder(&waiter.spec.write_set).is_none() {
                self.queue.leave(&waiter.key);
                self.grant(waiter.id, &waiter.key, &waiter.spec);
            }
        }
    }

    fn holder(&self, write_set: &[WriteSetEntry]) -> Option<LeaseId> {
        self.live.iter().copied().find(|id| self.entries[id].lease.write_set == write_set)
    }

    fn new_id(&mut self) -> LeaseId {
        self.ids += 1;
        LeaseId::from_bits(self.ids)
    }

    fn grant(&mut self, id: LeaseId, key: &str, request: &AcquireLease) -> Lease {
        self.fence += 1;
        let entry = Entry::granted(granted(id, self.fence, request), request);
        let response = entry.now();
        self.entries.insert(id, entry);
        self.keys.insert(key.to_owned(), id);
        self.live.insert(id);
        response
    }

    fn entry(&mut self, id: LeaseId) -> Result<&mut Entry, Problem> {
        self.entries.get_mut(&id).ok_or_else(|| Problem::new(ErrorCode::NotFound, "no such lease"))
    }
}

impl Entry {
    fn granted(lease: Lease, request: &AcquireLease) -> Self {
        let now = Instant::now();
        let stall = request.stall_ms.map(Duration::from_millis);
        let mut entry = Self {
            lease,
            ends: now,
            hold_end: request.max_hold_ms.map(|hold| now + Duration::from_millis(hold)),
            stall,
            stall_end: stall.map(|stall| now + stall),
            progress: None,
        };
        entry.renew(None);
        entry
    }

    /// Renews the lease.
    fn renew(&mut self, progress: Option<u64>) {
        let now = Instant::now();
        let moved = self.stall.is_none() || progress > self.progress;
        if let Some(stall) = self.stall.filter(|_| moved) {
            self.progress = progress;
            self.stall_end = Some(now + stall);
        }
        let ends = now + Duration::from_millis(self.lease.ttl_ms);
        let ends = [self.hold_end, self.stall_end].into_iter().flatten().fold(ends, Instant::min);
        self.ends = self.ends.max(ends);
    }

    fn reason_when_due(&self) -> EndReason {
        match self.ends {
            ends if Some(ends) == self.hold_end => EndReason::MaxHold,
            ends if Some(ends) == self.stall_end => EndReason::Stalled,
            _ => EndReason::Expired,
        }
    }

    fn end(&mut self, reason: EndReason) {
        self.lease.state = LeaseState::Ended;
        self.lease.reason = Some(reason);
    }

    /// Returns the lease as of the current time.
    fn now(&self) -> Lease {
        let left = self.ends.saturating_duration_since(Instant::now());
        let mut lease = self.lease.clone();
        lease.expires_in_ms = u64::try_from(left.as_millis()).unwrap();
        lease
    }
}

fn conflict(other: LeaseId) -> Problem {
    let mut problem = Problem::new(ErrorCode::WriteSetConflict, "held");
    problem.lease = Some(other);
    problem
}

fn over(lease: &Lease) -> Option<Problem> {
    let reason = lease.reason?;
    let mut problem = Problem::new(ErrorCode::LeaseEnded, "over");
    problem.reason = Some(reason);
    problem.lease = Some(lease.id);
    Some(problem)
}

fn granted(id: LeaseId, fence: u64, request: &AcquireLease) -> Lease {
    let mut lease = Lease::new(id, RunId::from_bits(1), LeaseState::Held, Timestamp::default());
    (lease.write_set, lease.ttl_ms) = (request.write_set.clone(), request.ttl_ms.unwrap());
    (lease.fence, lease.grant) = (Fence::new(fence), Some(format!("grant-{id}-0")));
    lease.granted_at = Some(Timestamp::default());
    lease
}
