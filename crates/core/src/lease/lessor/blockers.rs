//! Conflict detection: the holders, lock delays and earlier waiters that block a lease request.
use super::{
    Lessor,
    index::wait_queue::{Seq, WaitQueue},
    records::{TenantRecord, WaiterRecord},
    work::SCANNED_PER_STEP,
};
use crate::{
    lease::command::{LeaseRequest, Pool},
    outcome::{MAX_CONFLICTS, Refusal},
};
use alloc::vec::Vec;
use ringfence_protocol::{
    LeaseId, Mode, RunId, Scope, Tenant,
    api::{Conflict, LeaseState, WriteSetEntry},
};

/// A borrowed lease request, for conflict detection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseRequestRef<'a> {
    pub(crate) tenant: &'a Tenant,
    pub(crate) run: RunId,
    /// The fixed entries.
    pub(crate) write_set: &'a [WriteSetEntry],
    pub(crate) pool: &'a [WriteSetEntry],
    /// The number of members that it needs, which is 0 without a pool.
    pub(crate) count: usize,
    /// The members that it must not choose, sorted.
    pub(crate) skipped: &'a [Scope],
    /// The arrival sequence number; `None` for a new request, which is behind all waiters.
    pub(crate) seq: Option<Seq>,
}

impl<'a> LeaseRequestRef<'a> {
    pub(crate) fn arriving(tenant: &'a Tenant, run: RunId, request: &'a LeaseRequest) -> Self {
        Self::fixed(tenant, run, &request.write_set).with_pool(&request.attributes.pool)
    }

    pub(crate) fn with_pool(self, pool: &'a Pool) -> Self {
        Self { pool, count: pool.count(), skipped: pool.skipped(), ..self }
    }

    /// Returns whether too many members are skipped. No release can then unblock the request.
    pub(crate) const fn lacks_members(self) -> bool {
        self.pool.len() < self.count + self.skipped.len()
    }

    /// Describes a new request without a pool.
    pub(crate) const fn fixed(tenant: &'a Tenant, run: RunId, write_set: &'a [WriteSetEntry]) -> Self {
        Self { tenant, run, write_set, pool: &[], count: 0, skipped: &[], seq: None }
    }

    /// Describes the same request as if it asked only for one member of its pool.
    pub(super) const fn for_member(self, member: &'a WriteSetEntry) -> Self {
        Self { write_set: core::slice::from_ref(member), pool: &[], count: 0, skipped: &[], ..self }
    }
}

impl WaiterRecord {
    pub(crate) fn as_request(&self) -> LeaseRequestRef<'_> {
        let fixed = LeaseRequestRef::fixed(&self.tenant, self.run, &self.write_set);
        LeaseRequestRef { seq: Some(self.seq), ..fixed.with_pool(&self.attributes.pool) }
    }
}

/// The kind of a blocker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockerKind {
    /// A held lease.
    Held,
    /// An ended lease whose lock delay is active.
    Delayed,
    /// An earlier waiter.
    Ahead,
}

/// A lease that blocks one write set entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Blocker<'a> {
    pub(crate) entry: &'a WriteSetEntry,
    pub(crate) kind: BlockerKind,
    pub(crate) scope: &'a Scope,
    pub(crate) mode: Mode,
    pub(crate) lease: LeaseId,
}

impl Lessor {
    /// Returns the blockers of a request's fixed entries: holders first, then lock delays, then earlier waiters.
    pub(crate) fn blockers_of<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let tenant = self.tenants.get(request.tenant);
        let holds = tenant.into_iter().flat_map(move |tenant| self.holds(tenant, request));
        let delays = tenant.into_iter().flat_map(move |tenant| self.delays(tenant, request));
        let ahead = tenant.into_iter().flat_map(move |tenant| self.ahead_in(tenant, request));
        let ahead = ahead.filter(move |blocker| !self.may_bypass(request, blocker));
        holds
            .chain(delays)
            .chain(ahead)
            .chain(self.reserved_ahead(request))
            .chain(self.postponed_ahead(request))
    }

    /// Returns whether an earlier waiter conflicts with a request's fixed entries.
    pub(crate) fn has_waiter_ahead(&self, request: LeaseRequestRef<'_>) -> bool {
        self.ahead(request).next().is_some()
    }

    /// Returns a lease that a run has acquired itself on an overlapping scope.
    pub(crate) fn own_overlap<'a>(
        &'a self,
        tenant: &Tenant,
        run: RunId,
        scope: &'a Scope,
    ) -> Option<(LeaseId, &'a Scope)> {
        self.meter.overlapping(self.index(tenant)?.held(), scope).find_map(|(held, holders)| {
            Some((holders.of(run).find(|lease| !self.is_automatic(*lease))?, held))
        })
    }

    /// Rejects a request that overlaps a held or waiting lease of the same run, in any mode. An automatic lease ends by
    /// itself, so a request can wait for it. A pool only needs enough members without such an overlap.
    pub(crate) fn check_self_overlap(&self, request: LeaseRequestRef<'_>) -> Result<(), Refusal> {
        if self.has_too_few_usable_members(request) {
            let refusal = request
                .pool
                .iter()
                .try_for_each(|member| self.check_self_overlap(request.for_member(member)));
            if self.rules.explains_waits
                && let Err(Refusal::AlreadyHeld { lease, scope } | Refusal::AlreadyWaiting { lease, scope }) =
                    refusal
            {
                return Err(Refusal::PoolHeld { lease, scope });
            }
            return refusal;
        }
        let (Some(tenant), Some(run)) = (self.tenants.get(request.tenant), self.runs.get(&request.run))
        else {
            return Ok(());
        };
        for entry in request.write_set {
            if let Some((lease, scope)) = self.own_overlap(request.tenant, request.run, &entry.scope) {
                return Err(Refusal::AlreadyHeld { lease, scope: scope.clone() });
            }
        }
        // Most runs have no waiting leases, so the queue scan can be skipped.
        for entry in request.write_set.iter().filter(|_| !run.waiting.is_empty()) {
            for (scope, queue) in self.meter.overlapping(&tenant.queues, &entry.scope) {
                if let Some(lease) = self.own_waiter_in(queue, request.run, run.waiting.len()) {
                    return Err(Refusal::AlreadyWaiting { lease, scope: scope.clone() });
                }
            }
            let mut reserved = self.reserved_before(request.tenant, &entry.scope, request.seq);
            if let Some(own) = reserved.find(|it| it.run == request.run) {
                return Err(Refusal::AlreadyWaiting { lease: own.lease, scope: own.member.scope.clone() });
            }
        }
        Ok(())
    }

    /// Returns the request that a run with this many waiters has in a queue. It goes through the shorter of the two.
    fn own_waiter_in(&self, queue: &WaitQueue, run: RunId, waiters: usize) -> Option<LeaseId> {
        if waiters * SCANNED_PER_STEP < queue.len() {
            return self
                .waiters_of(run)
                .find(|(_, waiter)| queue.contains(waiter.seq))
                .map(|(lease, _)| lease);
        }
        self.meter.add(queue.len() / SCANNED_PER_STEP);
        let mut queued = queue.iter().map(|(_, _, queued)| queued);
        queued.find(|it| it.run == run && !self.is_automatic(it.lease)).map(|it| it.lease)
    }

    /// Builds the conflict error that lists a request's blockers.
    pub(crate) fn conflicts_of(
        &self,
        request: LeaseRequestRef<'_>,
        queue_position: Option<u64>,
        now_ms: u64,
    ) -> Refusal {
        let (conflicts, truncated) = self.list_conflicts(request, now_ms);
        Refusal::Conflict { conflicts, truncated, queue_position }
    }

    /// Returns a request's first blockers, and whether it has more.
    pub(crate) fn list_conflicts(&self, request: LeaseRequestRef<'_>, now_ms: u64) -> (Vec<Conflict>, bool) {
        let mut blockers = self.all_blockers_of(request);
        let listed = blockers.by_ref().take(MAX_CONFLICTS);
        let conflicts = listed.filter_map(|blocker| self.conflict(blocker, now_ms)).collect();
        (conflicts, blockers.next().is_some())
    }

    /// Describes a blocker for a client.
    pub(crate) fn conflict(&self, blocker: Blocker<'_>, now_ms: u64) -> Option<Conflict> {
        let Blocker { entry, kind, scope, mode, lease } = blocker;
        let (state, run, fence, purpose, held_since, until_ms) = match kind {
            BlockerKind::Held => {
                let held = self.leases.get(&lease)?;
                let (purpose, since) = (held.attributes.purpose.clone(), held.granted_at);
                (LeaseState::Held, held.run, Some(held.fence), purpose, since, held.deadline_ms)
            }
            BlockerKind::Delayed => {
                let delay = self.delays.get(&lease)?;
                let (purpose, since) = (delay.purpose.clone(), delay.granted_at);
                (LeaseState::Ended, delay.run, Some(delay.fence), purpose, since, delay.until_ms)
            }
            BlockerKind::Ahead => {
                let waiter = self.waiters.get(&lease)?;
                let (purpose, since) = (waiter.attributes.purpose.clone(), waiter.arrived_at);
                (LeaseState::Waiting, waiter.run, None, purpose, since, waiter.wait_until_ms)
            }
        };
        Some(Conflict {
            scope: entry.scope.clone(),
            mode: entry.mode,
            held_scope: scope.clone(),
            held_mode: mode,
            lease,
            state,
            run,
            fence,
            purpose,
            held_since,
            expires_in_ms: until_ms.saturating_sub(now_ms),
        })
    }
}

// The three kinds of blocker.
impl Lessor {
    /// Returns the held leases that conflict with a request.
    fn holds<'a>(
        &'a self,
        tenant: &'a TenantRecord,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        request.write_set.iter().flat_map(move |entry| {
            self.meter.overlapping(tenant.index.held(), &entry.scope).flat_map(move |(scope, holders)| {
                holders.incompatible(entry.mode).map(move |(mode, (_, lease))| Blocker {
                    entry,
                    kind: BlockerKind::Held,
                    scope,
                    mode,
                    lease,
                })
            })
        })
    }

    /// Returns the lock delays that conflict with a request.
    fn delays<'a>(
        &'a self,
        tenant: &'a TenantRecord,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let entries = request.write_set.iter().filter(|_| !tenant.delays.is_empty());
        entries.flat_map(move |entry| {
            self.meter.overlapping(&tenant.delays, &entry.scope).flat_map(move |(scope, delayed)| {
                self.meter.add(delayed.len() / SCANNED_PER_STEP);
                let conflicting = delayed.iter().filter(move |(_, (run, mode))| {
                    !mode.is_compatible(entry.mode)
                        && (*run != request.run || self.is_delayed_by_own_lease(request, scope))
                });
                conflicting.map(move |(lease, (_, mode))| Blocker {
                    entry,
                    kind: BlockerKind::Delayed,
                    scope,
                    mode: *mode,
                    lease: *lease,
                })
            })
        })
    }

    /// Returns the earlier waiters that conflict with a request.
    pub(super) fn ahead<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        self.tenants.get(request.tenant).into_iter().flat_map(move |tenant| self.ahead_in(tenant, request))
    }

    fn ahead_in<'a>(
        &'a self,
        tenant: &'a TenantRecord,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let seq = request.seq.unwrap_or(Seq::MAX);
        let entries = request.write_set.iter().filter(|_| !tenant.queues.is_empty());
        entries.flat_map(move |entry| {
            self.meter.overlapping(&tenant.queues, &entry.scope).flat_map(move |(scope, queue)| {
                queue.ahead(seq, entry.mode).map(move |(mode, queued)| Blocker {
                    entry,
                    kind: BlockerKind::Ahead,
                    scope,
                    mode,
                    lease: queued.lease,
                })
            })
        })
    }
}
