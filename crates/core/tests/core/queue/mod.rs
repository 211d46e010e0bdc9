//! Wait queue and lease termination rules, tested with a manual clock.
mod backlog;
mod bounds;
mod break_glass;
mod collection;
mod day;
mod deadlocks;
mod extension;
mod freeze;
mod jobs;
mod judged;
mod keys;
mod leaders;
mod lifetimes;
mod lock_delay;
mod long_waits;
mod members;
mod order;
mod pool_histories;
mod pools;
mod presence;
mod support;
mod why;

use crate::world::{World, entry};
use ringfence_core::{
    Actor, BreakGlassRequest, Event, HeartbeatResult, Now, Refusal, Reply, Request, RequestKind, Success,
    Terms, WaitEnd,
};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId, Timestamp,
    api::{Lease, LeaseState, WriteSetEntry},
    problem::EndReason,
};

const HOUR: u64 = 3_600_000;

/// A cluster with an orchestrator, an admin, and runs of the orchestrator.
struct Stage {
    world: World,
    planner: Actor,
    admin: Actor,
    runs: Vec<RunId>,
}

fn stage(runs: usize) -> Stage {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let admin = world.token("default", "admin", "root");
    let runs = (0..runs).map(|_| world.create_run(planner, HOUR)).collect();
    Stage { world, planner, admin, runs }
}

fn exclusive(scopes: &[&str]) -> Vec<WriteSetEntry> {
    scopes.iter().map(|scope| entry(scope, Mode::Exclusive)).collect()
}

const fn terms(ttl_ms: u64, wait_ms: u64) -> Terms {
    Terms { wait_ms, ..Terms::ttl(ttl_ms) }
}

impl Stage {
    /// Sends an acquire request for a run, with an optional idempotency key.
    fn ask(
        &mut self,
        run: usize,
        entries: &[WriteSetEntry],
        terms: Terms,
        key: Option<&str>,
    ) -> Result<Success, Refusal> {
        let operation = RequestKind::Acquire {
            id: LeaseId::from_bits(self.world.id()),
            run: None,
            write_set: entries.to_vec(),
            terms,
            attributes: Default::default(),
            break_glass: None,
        };
        let key = key.map(|key| crate::world::key(key, 1));
        self.world.ask(Actor::Run(self.runs[run]), key, operation).reply
    }

    fn holds(&mut self, run: usize, scopes: &[&str], terms: Terms) -> Lease {
        held(self.ask(run, &exclusive(scopes), terms, None).unwrap())
    }

    fn waits(&mut self, run: usize, scopes: &[&str], wait_ms: u64) -> LeaseId {
        waiting(self.ask(run, &exclusive(scopes), terms(5000, wait_ms), None).unwrap()).id
    }

    fn refused(&mut self, run: usize, scopes: &[&str], terms: Terms) -> Refusal {
        self.ask(run, &exclusive(scopes), terms, None).unwrap_err()
    }

    /// Sends a keepalive for these waiters.
    fn attend(&mut self, leases: &[LeaseId]) -> Vec<Event> {
        self.world.apply(Request::Attend(leases.to_vec())).events
    }

    /// Records these waiters as disconnected.
    fn step_away(&mut self, leases: &[LeaseId]) -> Vec<Event> {
        self.world.apply(Request::Absent(leases.to_vec())).events
    }

    /// Advances time in small steps, keeping these waiters alive. Returns the events with their times.
    fn pass(&mut self, ms: u64, waiting: &[LeaseId]) -> Vec<(u64, Event)> {
        let until = self.world.log_ms + ms;
        let mut seen = Vec::new();
        while self.world.log_ms < until {
            self.world.log_ms = until.min(self.world.log_ms + 50);
            let events = self.attend(waiting);
            seen.extend(events.into_iter().map(|event| (self.world.log_ms, event)));
        }
        seen
    }

    fn release(&mut self, run: usize, lease: LeaseId) -> Vec<Event> {
        let outcome = self.world.ask(Actor::Run(self.runs[run]), None, RequestKind::Release { lease });
        outcome.reply.unwrap();
        outcome.events
    }

    fn renew(&mut self, run: usize, lease: LeaseId, progress: Option<u64>) -> Result<Lease, Refusal> {
        let operation = RequestKind::Renew { lease, progress };
        self.world.ask(Actor::Run(self.runs[run]), None, operation).reply.map(held)
    }

    fn heartbeat(&mut self, run: usize, progress: &[(LeaseId, u64)]) -> HeartbeatResult {
        let run = self.runs[run];
        let operation = RequestKind::Heartbeat { run, progress: progress.iter().copied().collect() };
        let done = self.world.ask(Actor::Run(run), None, operation).reply.unwrap();
        let Reply::Beats(beats) = done.reply else { panic!("no heartbeat: {done:?}") };
        *beats
    }

    fn cancel(&mut self, run: usize, key: &str) -> (Result<Success, Refusal>, Vec<Event>) {
        let operation = RequestKind::Cancel { run: None, key: key.to_owned() };
        let outcome = self.world.ask(Actor::Run(self.runs[run]), None, operation);
        (outcome.reply, outcome.events)
    }

    fn revoke(&mut self, lease: LeaseId, fence: Fence) -> (Result<Success, Refusal>, Vec<Event>) {
        let operation = RequestKind::RevokeLease { lease, fence, reason: "test".parse().unwrap() };
        let outcome = self.world.ask(self.admin, None, operation);
        (outcome.reply, outcome.events)
    }

    /// Acquires scopes as an admin with break-glass, preempting any holder.
    fn break_glass(&mut self, run: Option<usize>, scopes: &[&str]) -> (Result<Success, Refusal>, Vec<Event>) {
        let new_run = RunId::from_bits(self.world.id());
        let operation = RequestKind::Acquire {
            id: LeaseId::from_bits(self.world.id()),
            run: run.map(|run| self.runs[run]),
            write_set: exclusive(scopes),
            terms: Terms::ttl(5000),
            attributes: Default::default(),
            break_glass: Some(BreakGlassRequest { reason: "fire".parse().unwrap(), new_run }),
        };
        let outcome = self.world.ask(self.admin, None, operation);
        (outcome.reply, outcome.events)
    }

    /// Returns the holder's view of a lease `later_ms` after the last entry.
    fn granted(&self, lease: LeaseId, later_ms: u64) -> Lease {
        let now = Now { log_ms: self.world.log_ms + later_ms, ..self.now() };
        self.world.state.granted(lease, now).unwrap().lease
    }

    fn now(&self) -> Now {
        Now { log_ms: self.world.log_ms, wall: Timestamp::from_unix_ms(self.world.wall_ms) }
    }

    fn read(&self, lease: LeaseId) -> Lease {
        let reader = self.world.state.subject(&self.planner).unwrap();
        self.world.state.read_lease(&reader, lease, self.now()).unwrap()
    }

    fn state(&self, lease: LeaseId) -> LeaseState {
        self.read(lease).state
    }
}

fn held(done: Success) -> Lease {
    let Reply::Lease(granted) = done.reply else { panic!("no lease: {done:?}") };
    granted.lease
}

fn waiting(done: Success) -> Lease {
    let Reply::Waiting(waiting) = done.reply else { panic!("it does not wait: {done:?}") };
    waiting.lease
}

fn fence(lease: &Lease) -> Fence {
    lease.fence.unwrap()
}

/// The leases that were granted, in order.
fn granted<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<LeaseId> {
    let lease = |event: &Event| {
        let Event::Granted { lease, .. } = event else { return None };
        Some(*lease)
    };
    events.into_iter().filter_map(lease).collect()
}

/// The leases that ended, in order.
fn ended<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<(LeaseId, EndReason)> {
    let lease = |event: &Event| {
        let Event::Ended { lease, reason, .. } = event else { return None };
        Some((*lease, *reason))
    };
    events.into_iter().filter_map(lease).collect()
}

/// The waiters that left the queue without a grant, in order.
fn left<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<(LeaseId, WaitEnd)> {
    let lease = |event: &Event| {
        let Event::LeftQueue { lease, why, .. } = event else { return None };
        Some((*lease, *why))
    };
    events.into_iter().filter_map(lease).collect()
}

/// The granted leases with their grant times.
fn grants_at(seen: &[(u64, Event)]) -> Vec<(u64, LeaseId)> {
    seen.iter().flat_map(|(at, event)| granted([event]).into_iter().map(|lease| (*at, lease))).collect()
}

/// The blockers listed in a conflict error.
fn in_the_way(refusal: &Refusal) -> Vec<(LeaseId, LeaseState)> {
    let Refusal::Conflict { conflicts, .. } = refusal else { panic!("no conflict: {refusal:?}") };
    conflicts.iter().map(|conflict| (conflict.lease, conflict.state)).collect()
}
