//! What is in the way of a wish: who holds part of its write set, who came first, and what a lock delay keeps back.
use crate::{
    command::{Operation, Request},
    line::Seq,
    outcome::{MAX_CONFLICTS, Refusal},
    records::TenantRecord,
    state::State,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Scope, Tenant,
    body::{Conflict, LeaseState, WriteSetEntry},
    problem::EndReason,
};

/// Somebody who wants a write set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wish<'a> {
    pub(crate) tenant: &'a Tenant,
    pub(crate) run: RunId,
    pub(crate) write_set: &'a [WriteSetEntry],
    /// Its place in the order of arrival; `None`: it has just arrived, behind all others.
    pub(crate) place: Option<Seq>,
}

/// How something is in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hindrance {
    /// It is held.
    Held,
    /// It was held, and its lock delay runs.
    Delayed,
    /// It is waited for, and was so first.
    Ahead,
}

/// One thing that is in the way of one entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Obstacle<'a> {
    pub(crate) entry: &'a WriteSetEntry,
    pub(crate) hindrance: Hindrance,
    pub(crate) scope: &'a Scope,
    pub(crate) mode: Mode,
    pub(crate) lease: LeaseId,
}

impl State {
    /// Everything in the way of a wish: holds first, then lock delays, then those who came first.
    pub(crate) fn obstacles<'a>(&'a self, wish: Wish<'a>) -> impl Iterator<Item = Obstacle<'a>> + 'a {
        let tenant = self.tenants.get(wish.tenant);
        let holds = tenant.into_iter().flat_map(move |tenant| holds(tenant, wish));
        let delays = tenant.into_iter().flat_map(move |tenant| delays(tenant, wish));
        let ahead = tenant.into_iter().flat_map(move |tenant| ahead(tenant, wish));
        let ahead = ahead.filter(move |obstacle| !self.is_passed_over(wish, obstacle));
        holds.chain(delays).chain(ahead)
    }

    /// Whether a request is a wish that would wait behind others who wait: it loses nothing by coming into the log a moment later.
    #[must_use]
    pub fn would_line_up(&self, request: &Request) -> bool {
        let Request::Client(client) = request else { return false };
        let Operation::Acquire { run, write_set, terms, break_glass: None, .. } = &client.operation else {
            return false;
        };
        let has_somebody_ahead = || {
            let who = self.identify(&client.actor)?;
            let wish = Wish { tenant: &who.tenant, run: run.or(who.run)?, write_set, place: None };
            ahead(self.tenants.get(&who.tenant)?, wish).next().map(drop)
        };
        terms.wait_ms > 0 && has_somebody_ahead().is_some()
    }

    /// Whether a wish that arrives passes over one who waits: the rightful holder comes back at once to what it had and
    /// let expire, as whom its lock delay keeps back could not go first anyway.
    ///
    /// Not for more than it had, not after its lease was ended for a reason, and not while it waits itself: it could
    /// close a circle that nobody looks for.
    fn is_passed_over(&self, wish: Wish<'_>, obstacle: &Obstacle<'_>) -> bool {
        let Some(tenant) = self.tenants.get(wish.tenant).filter(|tenant| !tenant.delays.is_empty()) else {
            return false;
        };
        let Some(waiter) = self.waiters.get(&obstacle.lease) else {
            return false;
        };
        let waits = self.runs.get(&wish.run).is_none_or(|run| !run.waiting.is_empty());
        if wish.place.is_some() || waits {
            return false;
        }
        let of_run = |delayed: &LeaseId| {
            let delay = self.delays.get(delayed);
            delay.filter(|delay| delay.run == wish.run && delay.reason == EndReason::Expired)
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
        had(&obstacle.entry.scope) && waiter.write_set.iter().any(keeps_back)
    }

    /// Refuses what the run itself holds, or waits for, whatever the modes.
    pub(crate) fn refuse_own(&self, wish: Wish<'_>) -> Result<(), Refusal> {
        let (Some(tenant), Some(run)) = (self.tenants.get(wish.tenant), self.runs.get(&wish.run)) else {
            return Ok(());
        };
        for entry in wish.write_set {
            for (scope, holders) in tenant.index.held().overlapping(&entry.scope) {
                if let Some(lease) = holders.of(wish.run) {
                    return Err(Refusal::AlreadyHeld { lease, scope: scope.clone() });
                }
            }
        }
        // Most runs wait for nothing: those lines need not be walked.
        for entry in wish.write_set.iter().filter(|_| !run.waiting.is_empty()) {
            for (scope, line) in tenant.lines.overlapping(&entry.scope) {
                if let Some((_, _, place)) = line.iter().find(|(_, _, place)| place.run == wish.run) {
                    return Err(Refusal::AlreadyWaiting { lease: place.lease, scope: scope.clone() });
                }
            }
        }
        Ok(())
    }

    /// The refusal that says what is in the way of a wish.
    pub(crate) fn conflicts_of(&self, wish: Wish<'_>, queue_position: Option<u64>) -> Refusal {
        let mut obstacles = self.obstacles(wish);
        let listed = obstacles.by_ref().take(MAX_CONFLICTS);
        let conflicts = listed.filter_map(|obstacle| self.conflict(obstacle)).collect();
        Refusal::Conflict { conflicts, truncated: obstacles.next().is_some(), queue_position }
    }

    fn conflict(&self, obstacle: Obstacle<'_>) -> Option<Conflict> {
        let Obstacle { entry, hindrance, scope, mode, lease } = obstacle;
        let (state, run, fence, purpose, held_since, until_ms) = match hindrance {
            Hindrance::Held => {
                let held = self.leases.get(&lease)?;
                let (purpose, since) = (held.purpose.clone(), held.granted_at);
                (LeaseState::Held, held.run, Some(held.fence), purpose, since, held.deadline_ms)
            }
            Hindrance::Delayed => {
                let delay = self.delays.get(&lease)?;
                let (purpose, since) = (delay.purpose.clone(), delay.granted_at);
                (LeaseState::Ended, delay.run, Some(delay.fence), purpose, since, delay.until_ms)
            }
            Hindrance::Ahead => {
                let waiter = self.waiters.get(&lease)?;
                let (purpose, since) = (waiter.purpose.clone(), waiter.arrived_at);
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

fn holds<'a>(tenant: &'a TenantRecord, wish: Wish<'a>) -> impl Iterator<Item = Obstacle<'a>> + 'a {
    wish.write_set.iter().flat_map(move |entry| {
        tenant.index.held().overlapping(&entry.scope).flat_map(move |(scope, holders)| {
            holders.incompatible(entry.mode).map(move |(mode, (_, lease))| Obstacle {
                entry,
                hindrance: Hindrance::Held,
                scope,
                mode,
                lease,
            })
        })
    })
}

fn delays<'a>(tenant: &'a TenantRecord, wish: Wish<'a>) -> impl Iterator<Item = Obstacle<'a>> + 'a {
    let entries = wish.write_set.iter().filter(|_| !tenant.delays.is_empty());
    entries.flat_map(move |entry| {
        tenant.delays.overlapping(&entry.scope).flat_map(move |(scope, delayed)| {
            let others = delayed.iter().filter(move |(_, (run, _))| *run != wish.run);
            others.filter(|(_, (_, mode))| !mode.is_compatible(entry.mode)).map(move |(lease, (_, mode))| {
                Obstacle { entry, hindrance: Hindrance::Delayed, scope, mode: *mode, lease: *lease }
            })
        })
    })
}

fn ahead<'a>(tenant: &'a TenantRecord, wish: Wish<'a>) -> impl Iterator<Item = Obstacle<'a>> + 'a {
    let place = wish.place.unwrap_or(Seq::MAX);
    let entries = wish.write_set.iter().filter(|_| !tenant.lines.is_empty());
    entries.flat_map(move |entry| {
        tenant.lines.overlapping(&entry.scope).flat_map(move |(scope, line)| {
            line.ahead(place, entry.mode).map(move |(mode, place)| Obstacle {
                entry,
                hindrance: Hindrance::Ahead,
                scope,
                mode,
                lease: place.lease,
            })
        })
    })
}
