//! A minimal reference model. It uses lists and full scans, and shares no logic with the code under test.
mod operations;
mod overlap;
pub(crate) mod pools;
mod queue;
mod requests;
mod upkeep;

pub(crate) use operations::{Claim, Made, Work};
pub(crate) use overlap::{Entry, Mode, common, inside, together};
pub(crate) use requests::{Found, ModelRequest};
use ringfence_protocol::OperationState;
use std::collections::BTreeMap;
pub(crate) use upkeep::Beats;

/// Retention of ended leases and canceled keys.
const REMEMBER: u64 = 600_000;
/// Time beyond the grace period for which a waiter without keepalives is retained.
const KEEPALIVE_MS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Released,
    Expired,
    Revoked,
    Stalled,
    MaxHold,
    RunEnded,
    BreakGlass,
}

/// Reason for leaving the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Left {
    TimedOut,
    Canceled,
    Abandoned,
    RunEnded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) ttl: u64,
    pub(crate) wait: u64,
    pub(crate) max_hold: Option<u64>,
    pub(crate) stall: Option<u64>,
    pub(crate) delay: u64,
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting { until: u64, present: u64, away: bool },
    Held { deadline: u64, hold_end: Option<u64>, stall_end: Option<u64>, progress: Option<u64> },
    Over { end: End, at: u64, delaying: bool },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) id: u128,
    pub(crate) run: u128,
    pub(crate) entries: Vec<Entry>,
    pub(crate) terms: Terms,
    pub(crate) since: u64,
    /// `None` if the lease was never granted.
    pub(crate) fence: Option<u64>,
    pub(crate) stage: Stage,
}

impl Lease {
    pub(crate) fn held(&self) -> bool {
        matches!(self.stage, Stage::Held { .. })
    }

    pub(crate) fn waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    /// Returns whether the lease has ended and its lock delay is active.
    fn delaying(&self) -> bool {
        matches!(self.stage, Stage::Over { delaying: true, .. })
    }

    /// Returns whether the run may reacquire ahead of waiters: the lease expired and its lock delay is
    /// active.
    fn lost(&self) -> bool {
        matches!(self.stage, Stage::Over { end: End::Expired, delaying: true, .. })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Over {
    Ended,
    Revoked,
    Expired,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) id: u128,
    pub(crate) tenant: usize,
    pub(crate) owner: usize,
    pub(crate) allow: Option<Vec<String>>,
    pub(crate) deadline: u64,
    pub(crate) over: Option<Over>,
}

/// An orchestrator or admin token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) tenant: usize,
    pub(crate) admin: bool,
    pub(crate) revoked: bool,
}

/// The actor of a request: a token index or a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Who {
    Token(usize),
    Run(u128),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum No {
    Unauthenticated,
    Revoked,
    CredentialExpired,
    RunEnded,
    Forbidden,
    NotFound,
    Outside,
    AlreadyHeld,
    AlreadyWaiting,
    Conflict,
    Deadlock,
    Canceled,
    LeaseEnded,
    Fingerprint,
    StaleFence,
    Transition,
    OutOfScope,
    NotPermitted,
    InProgress,
    Unknown,
}

/// Outcome of an acquire request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Got {
    /// Lease ID, fence, remaining TTL and replay flag.
    Held(u128, u64, u64, bool),
    /// Lease ID, queue position, maximum wait and replay flag.
    Waits(u128, u64, u64, bool),
    /// ID of an ended lease, and its fence if it was granted.
    Over(u128, Option<u64>),
}

/// An emitted event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Emitted {
    Granted(u128, u64),
    Queued(u128),
    Left(u128, Left),
    Ended(u128, u64, End, Option<u64>),
    RunOver(u128, Over),
    Work(u128, OperationState),
}

/// Owner of an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Run(u128),
    Token(usize),
}

/// Use of an idempotency key, with the request's fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Key {
    Lease(u8, u128),
    EndOfRun(u8),
    Canceled(u64),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) now: u64,
    grace: u64,
    pub(crate) fence: u64,
    pub(crate) runs: Vec<Run>,
    /// Leases in request order.
    pub(crate) leases: Vec<Lease>,
    keys: BTreeMap<(Owner, u8), Key>,
    pub(crate) tokens: Vec<Token>,
    pub(crate) works: Vec<Work>,
    /// Leases with extended retention.
    needed_until: BTreeMap<u128, u64>,
    /// Events emitted since the last drain.
    pub(crate) emitted: Vec<Emitted>,
}

impl Model {
    pub(crate) fn new(grace: u64) -> Self {
        Self { grace, ..Self::default() }
    }

    /// Advances time monotonically and processes deadlines in order. Ties are broken by kind (runs, leases,
    /// lock delays, waiters), then by ID.
    pub(crate) fn pass(&mut self, to: u64) {
        self.now = self.now.max(to);
        while let Some((_, kind, id)) = self.next_due().filter(|(at, ..)| *at <= self.now) {
            match kind {
                0 => self.end_run(id, Over::Expired),
                1 => self.end_lease(id, self.due_reason(id)),
                2 => self.end_delay(id),
                _ => self.leave(id, self.due_leave(id)),
            }
            self.look();
        }
        self.remember_doubts();
    }

    /// Retains leases with unknown operations until those are resolved. Retention is rechecked every ten
    /// minutes.
    fn remember_doubts(&mut self) {
        let doubted = self.works.iter().filter(|work| work.state == OperationState::Unknown);
        let leases = doubted.filter_map(|work| Some(work.executor?.1));
        let again: Vec<u128> = leases.filter(|lease| self.is_forgotten(*lease)).collect();
        self.needed_until.extend(again.into_iter().map(|lease| (lease, self.now + REMEMBER)));
    }

    /// Returns the time, kind and ID of the next deadline.
    pub(crate) fn next_due(&self) -> Option<(u64, u8, u128)> {
        let runs = self.runs.iter().filter(|run| run.over.is_none()).map(|run| (run.deadline, 0, run.id));
        let leases = self.leases.iter().filter_map(|lease| match lease.stage {
            Stage::Held { deadline, .. } => Some((deadline, 1, lease.id)),
            Stage::Over { at, delaying: true, .. } => Some((at + lease.terms.delay, 2, lease.id)),
            Stage::Waiting { until, present, .. } => Some((until.min(present), 3, lease.id)),
            Stage::Over { .. } => None,
        });
        runs.chain(leases).min()
    }

    fn due_reason(&self, id: u128) -> End {
        let Stage::Held { deadline, hold_end, stall_end, .. } = self.lease(id).stage else { panic!("{id}") };
        if hold_end == Some(deadline) {
            End::MaxHold
        } else if stall_end == Some(deadline) {
            End::Stalled
        } else {
            End::Expired
        }
    }

    fn due_leave(&self, id: u128) -> Left {
        let Stage::Waiting { until, present, .. } = self.lease(id).stage else { panic!("{id}") };
        if until <= present { Left::TimedOut } else { Left::Abandoned }
    }

    pub(crate) fn lease(&self, id: u128) -> &Lease {
        self.leases.iter().find(|lease| lease.id == id).unwrap()
    }

    fn lease_mut(&mut self, id: u128) -> &mut Lease {
        self.leases.iter_mut().find(|lease| lease.id == id).unwrap()
    }

    pub(crate) fn run(&self, id: u128) -> &Run {
        self.runs.iter().find(|run| run.id == id).unwrap()
    }

    /// Ends a held lease without promoting waiters.
    fn end_lease(&mut self, id: u128, end: End) {
        let clean = end == End::Released;
        if !clean {
            self.fence += 1;
        }
        let (now, end_fence) = (self.now, (!clean).then_some(self.fence));
        let lease = self.lease_mut(id);
        let delaying = !clean && lease.terms.delay > 0;
        lease.stage = Stage::Over { end, at: now, delaying };
        let event = Emitted::Ended(id, lease.fence.unwrap(), end, end_fence);
        self.emitted.push(event);
        self.lose(id);
    }

    fn end_delay(&mut self, id: u128) {
        let Stage::Over { delaying, .. } = &mut self.lease_mut(id).stage else { panic!("{id}") };
        *delaying = false;
    }

    /// Ends a run, its waits and its leases without promoting waiters.
    fn end_run(&mut self, id: u128, over: Over) {
        self.runs.iter_mut().find(|run| run.id == id).unwrap().over = Some(over);
        let of_run = |model: &Self, which: fn(&Lease) -> bool| {
            let leases = model.leases.iter().filter(|lease| lease.run == id && which(lease));
            let mut ids: Vec<u128> = leases.map(|lease| lease.id).collect();
            ids.sort_unstable();
            ids
        };
        for waiter in of_run(self, Lease::waiting) {
            self.leave(waiter, Left::RunEnded);
        }
        for lease in of_run(self, Lease::held) {
            self.end_lease(lease, End::RunEnded);
        }
        self.emitted.push(Emitted::RunOver(id, over));
    }

    /// Returns whether the lease has been evicted: ten minutes after it ends, or later if still needed.
    pub(crate) fn is_forgotten(&self, id: u128) -> bool {
        self.is_key_forgotten(id) && self.needed_until.get(&id).is_none_or(|until| *until <= self.now)
    }

    /// Returns whether the lease's key has been evicted: after ten minutes, or later if a holder unaware of
    /// the end may still have a valid grant.
    fn is_key_forgotten(&self, id: u128) -> bool {
        let Lease { stage, terms, fence, .. } = self.lease(id);
        let Stage::Over { end, at, .. } = stage else { return false };
        let needs_no_slack = *end == End::Released || fence.is_none();
        let good_for = if needs_no_slack { 0 } else { terms.ttl + 60_000 };
        at + REMEMBER.max(good_for) <= self.now
    }

    /// Returns the actor's tenant.
    fn tenant(&self, who: Who) -> Result<usize, No> {
        match who {
            Who::Token(number) => {
                let token = &self.tokens[number];
                if token.revoked { Err(No::Revoked) } else { Ok(token.tenant) }
            }
            Who::Run(id) => {
                let run = self.runs.iter().find(|run| run.id == id).ok_or(No::Unauthenticated)?;
                match run.over {
                    None => Ok(run.tenant),
                    Some(Over::Ended) => Err(No::RunEnded),
                    Some(Over::Revoked) => Err(No::Revoked),
                    Some(Over::Expired) => Err(No::CredentialExpired),
                }
            }
        }
    }

    fn is_admin(&self, who: Who) -> bool {
        matches!(who, Who::Token(number) if self.tokens[number].admin)
    }

    /// Returns the run if the actor may act for it.
    fn run_for(&self, who: Who, id: u128) -> Result<&Run, No> {
        let tenant = self.tenant(who)?;
        let run = self.runs.iter().find(|run| run.id == id && run.tenant == tenant).ok_or(No::NotFound)?;
        let may = match who {
            Who::Token(number) => run.owner == number || self.tokens[number].admin,
            Who::Run(own) => own == id,
        };
        if may { Ok(run) } else { Err(No::Forbidden) }
    }

    /// Returns the run if the actor may hold leases for it. An admin may do so only for its break-glass runs.
    fn own_run_for(&self, who: Who, id: u128) -> Result<&Run, No> {
        let run = self.run_for(who, id)?;
        let stranger = matches!(who, Who::Token(number) if run.owner != number);
        if stranger { Err(No::Forbidden) } else { Ok(run) }
    }
}
