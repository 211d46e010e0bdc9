//! Conflict detection: the holders, lock delays and earlier waiters that block a lease request.
use crate::{
    command::{LeaseRequest, Request, RequestKind},
    outcome::{MAX_CONFLICTS, Refusal},
    state::{State, records::TenantRecord, wait_queue::Seq},
};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Scope, Tenant,
    api::{Conflict, LeaseState, WriteSetEntry},
    problem::EndReason,
};

/// A borrowed lease request, for conflict detection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseRequestRef<'a> {
    pub(crate) tenant: &'a Tenant,
    pub(crate) run: RunId,
    /// The fixed entries.
    pub(crate) write_set: &'a [WriteSetEntry],
    pub(crate) pool: &'a [WriteSetEntry],
    /// The arrival sequence number; `None` for a new request, which is behind all waiters.
    pub(crate) place: Option<Seq>,
}

impl<'a> LeaseRequestRef<'a> {
    pub(crate) fn arriving(tenant: &'a Tenant, run: RunId, request: &'a LeaseRequest) -> Self {
        Self { pool: &request.attributes.pool, ..Self::fixed(tenant, run, &request.write_set) }
    }

    /// Describes a new request without a pool.
    pub(crate) const fn fixed(tenant: &'a Tenant, run: RunId, write_set: &'a [WriteSetEntry]) -> Self {
        Self { tenant, run, write_set, pool: &[], place: None }
    }

    /// Describes the same request as if it asked only for one member of its pool.
    pub(super) const fn for_member(self, member: &'a WriteSetEntry) -> Self {
        Self { write_set: core::slice::from_ref(member), pool: &[], ..self }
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

impl State {
    /// Returns the blockers of a request's fixed entries: holders first, then lock delays, then earlier waiters.
    pub(crate) fn blockers_of<'a>(
        &'a self,
        request: LeaseRequestRef<'a>,
    ) -> impl Iterator<Item = Blocker<'a>> + 'a {
        let tenant = self.tenants.get(request.tenant);
        let holds = tenant.into_iter().flat_map(move |tenant| holds(tenant, request));
        let delays = tenant.into_iter().flat_map(move |tenant| delays(tenant, request));
        let ahead = tenant.into_iter().flat_map(move |tenant| ahead(tenant, request));
        let ahead = ahead.filter(move |blocker| !self.may_bypass(request, blocker));
        holds.chain(delays).chain(ahead)
    }

    /// Returns whether a request would queue behind other waiters, in which case briefly delaying its
    /// proposal adds no latency.
    #[must_use]
    pub fn would_queue(&self, request: &Request) -> bool {
        let Request::Client(client) = request else { return false };
        let RequestKind::Acquire { run, write_set, terms, break_glass: None, .. } = &client.operation else {
            return false;
        };
        let has_waiter_ahead = || {
            let who = self.identify(&client.actor)?;
            let spec = LeaseRequestRef::fixed(&who.tenant, run.or(who.run)?, write_set);
            ahead(self.tenants.get(&who.tenant)?, spec).next().map(drop)
        };
        terms.wait_ms > 0 && has_waiter_ahead().is_some()
    }

    /// Returns whether a new request may bypass a waiter.
    ///
    /// Only below [`FIDELITY`](crate::level::FIDELITY), because a holder that keeps expiring starves the waiter:
    /// a run can then reacquire the scopes of its expired lease during its own lock delay. This does not apply to other scopes or other end reasons, or while the
    /// run is itself waiting, which could create an undetected deadlock.
    fn may_bypass(&self, request: LeaseRequestRef<'_>, blocker: &Blocker<'_>) -> bool {
        if self.level >= crate::level::FIDELITY {
            return false;
        }
        let Some(tenant) = self.tenants.get(request.tenant).filter(|tenant| !tenant.delays.is_empty()) else {
            return false;
        };
        let Some(waiter) = self.waiters.get(&blocker.lease) else {
            return false;
        };
        let waits = self.runs.get(&request.run).is_none_or(|run| !run.waiting.is_empty());
        if request.place.is_some() || waits {
            return false;
        }
        let of_run = |delayed: &LeaseId| {
            let delay = self.delays.get(delayed);
            delay.filter(|delay| delay.run == request.run && delay.reason == EndReason::Expired)
        };
        let keeps_back = |entry: &WriteSetEntry| {
            let nodes = tenant.delays.overlapping(&entry.scope);
            let mut delayed = nodes.flat_map(|(_, delayed)| delayed);
            delayed.any(|(lease, (_, mode))| !mode.is_compatible(entry.mode) && of_run(lease).is_some())
        };
        let had = |scope: &Scope| {
            let nodes = tenant.delays.overlapping(scope);
            let delays = nodes.flat_map(|(_, delayed)| delayed.keys()).filter_map(of_run);
            let mut entries = delays.flat_map(|delay| &*delay.write_set);
            entries.any(|entry| entry.scope.contains(scope))
        };
        had(&blocker.entry.scope) && waiter.write_set.iter().any(keeps_back)
    }

    /// Returns a lease that a run has acquired itself on an overlapping scope.
    pub(crate) fn own_overlap<'a>(
        &'a self,
        tenant: &Tenant,
        run: RunId,
        scope: &'a Scope,
    ) -> Option<(LeaseId, &'a Scope)> {
        self.index(tenant)?.held().overlapping(scope).find_map(|(held, holders)| {
            Some((holders.of(run).find(|lease| !self.is_automatic(*lease))?, held))
        })
    }

    /// Rejects a request that overlaps a held or waiting lease of the same run, in any mode. An automatic lease ends by
    /// itself, so a request can wait for it. Of a pool, one member without such an overlap is enough.
    pub(crate) fn check_self_overlap(&self, request: LeaseRequestRef<'_>) -> Result<(), Refusal> {
        if let Some(first) = request.pool.first()
            && self.usable_members(request).next().is_none()
        {
            return self.check_self_overlap(request.for_member(first));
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
            for (scope, line) in tenant.lines.overlapping(&entry.scope) {
                if let Some((_, _, place)) = line
                    .iter()
                    .find(|(_, _, place)| place.run == request.run && !self.is_automatic(place.lease))
                {
                    return Err(Refusal::AlreadyWaiting { lease: place.lease, scope: scope.clone() });
                }
            }
        }
        Ok(())
    }

    /// Builds the conflict error that lists a request's blockers.
    pub(crate) fn conflicts_of(&self, request: LeaseRequestRef<'_>, queue_position: Option<u64>) -> Refusal {
        let mut blockers = self.all_blockers_of(request);
        let listed = blockers.by_ref().take(MAX_CONFLICTS);
        let conflicts = listed.filter_map(|blocker| self.conflict(blocker)).collect();
        Refusal::Conflict { conflicts, truncated: blockers.next().is_some(), queue_position }
    }

    pub(crate) fn conflict(&self, blocker: Blocker<'_>) -> Option<Conflict> {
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
            expires_in_ms: until_ms.saturating_sub(self.log_ms),
        })
    }
}

fn holds<'a>(
    tenant: &'a TenantRecord,
    request: LeaseRequestRef<'a>,
) -> impl Iterator<Item = Blocker<'a>> + 'a {
    request.write_set.iter().flat_map(move |entry| {
        tenant.index.held().overlapping(&entry.scope).flat_map(move |(scope, holders)| {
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

fn delays<'a>(
    tenant: &'a TenantRecord,
    request: LeaseRequestRef<'a>,
) -> impl Iterator<Item = Blocker<'a>> + 'a {
    let entries = request.write_set.iter().filter(|_| !tenant.delays.is_empty());
    entries.flat_map(move |entry| {
        tenant.delays.overlapping(&entry.scope).flat_map(move |(scope, delayed)| {
            let others = delayed.iter().filter(move |(_, (run, _))| *run != request.run);
            others.filter(|(_, (_, mode))| !mode.is_compatible(entry.mode)).map(move |(lease, (_, mode))| {
                Blocker { entry, kind: BlockerKind::Delayed, scope, mode: *mode, lease: *lease }
            })
        })
    })
}

pub(super) fn ahead<'a>(
    tenant: &'a TenantRecord,
    request: LeaseRequestRef<'a>,
) -> impl Iterator<Item = Blocker<'a>> + 'a {
    let place = request.place.unwrap_or(Seq::MAX);
    let entries = request.write_set.iter().filter(|_| !tenant.lines.is_empty());
    entries.flat_map(move |entry| {
        tenant.lines.overlapping(&entry.scope).flat_map(move |(scope, line)| {
            line.ahead(place, entry.mode).map(move |(mode, place)| Blocker {
                entry,
                kind: BlockerKind::Ahead,
                scope,
                mode,
                lease: place.lease,
            })
        })
    })
}
