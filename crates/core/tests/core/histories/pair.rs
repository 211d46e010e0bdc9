//! The state under test, a replica that is periodically restored from its serialized form, and the model.
use super::{
    seen,
    steps::{By, LEASES, Move, RUNS, SCOPES, Step},
};
use crate::{
    model::{Entry, Got, Model, ModelRequest, No, Token, Who, common},
    world::{GRACE_MS, World, key, run_operation},
};
use ringfence_core::{
    Actor, BreakGlassRequest, ClientRequest, Event, Outcome, Refusal, Reply, Request, RequestKey,
    RequestKind, State, Success, Terms,
};
use ringfence_protocol::{
    Fence, LeaseId, RunId,
    api::{Actions, WriteSetEntry},
};
use std::collections::BTreeMap;

/// ID of a run or lease that does not exist.
pub(super) const UNKNOWN_ID: u128 = 999_999;
pub(super) const TENANTS: [&str; 2] = ["t1", "t2"];

pub(super) struct Pair {
    pub(super) world: World,
    pub(super) twin: State,
    pub(super) model: Model,
    tokens: Vec<Actor>,
    runs: Vec<u128>,
    leases: Vec<u128>,
    term: u64,
}

impl Pair {
    /// Two tenants with two orchestrators and an admin each.
    pub(super) fn new() -> Self {
        let mut world = World::new();
        let roles = [(0, false), (0, false), (1, false), (1, false), (0, true), (1, true)];
        let mut model = Model::new(GRACE_MS);
        let mut tokens = Vec::new();
        for (number, (tenant, admin)) in roles.into_iter().enumerate() {
            let role = if admin { "admin" } else { "orchestrator" };
            tokens.push(world.token(TENANTS[tenant], role, &format!("o{number}")));
            model.tokens.push(Token { tenant, admin, revoked: false });
        }
        let twin = State::from_bytes(&world.state.to_bytes()).unwrap();
        let mut pair = Self { world, twin, model, tokens, runs: Vec::new(), leases: Vec::new(), term: 0 };
        // Start with enough runs to cause conflicts.
        for (by, lifetime) in [(0, 2), (1, 2), (2, 2), (0, 1), (1, 2), (0, 2)] {
            pair.create_run(by, None, lifetime);
        }
        pair
    }

    pub(super) fn go(&mut self, Move { step, attended, log_ms, wall_ms }: &Move) {
        if *attended {
            self.attend();
        }
        // Timestamps may go backwards, but not below zero.
        self.world.log_ms = self.world.log_ms.saturating_add_signed(*log_ms);
        self.world.wall_ms = self.world.wall_ms.saturating_add_signed(*wall_ms);
        if !matches!(step, Step::NewLeader | Step::Restart | Step::Attend) {
            self.model.pass(self.world.log_ms);
        }
        self.step(step);
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::CreateRun { by, allow, lifetime } => self.create_run(*by, allow.as_deref(), *lifetime),
            Step::FinishRun { by, run, revoke, key } => self.finish_run(*by, *run, *revoke, *key),
            Step::Acquire { by, run, entries, terms, key } => self.acquire(*by, *run, entries, *terms, *key),
            Step::BreakGlass { by, run, entries, terms, key } => {
                self.break_glass(*by, *run, entries, *terms, *key);
            }
            Step::Renew { by, lease, progress } => self.renew(*by, *lease, *progress),
            Step::RenewMany { by, leases } => self.renew_many(*by, leases),
            Step::Heartbeat { by, run, progress } => self.heartbeat(*by, *run, progress),
            Step::Release { by, lease } => self.release(*by, *lease),
            Step::Cancel { by, run, key } => self.cancel(*by, *run, *key),
            Step::Revoke { by, lease, own_fence } => self.revoke(*by, *lease, *own_fence),
            Step::RevokeToken { token } => self.revoke_token(*token),
            Step::Claim { by, run, key, meaning, lease } => self.claim(*by, *run, *key, *meaning, *lease),
            Step::Start { by, work, lease } => self.start(*by, *work, *lease),
            Step::Finish { by, work, how } => self.finish(*by, *work, *how),
            Step::NewLeader => {
                self.term += 1;
                self.world.state.begin_term(self.term);
                self.twin.begin_term(self.term);
                self.model.new_leader();
            }
            Step::Restart => {
                self.world.state = State::from_bytes(&self.world.state.to_bytes()).unwrap();
            }
            Step::Attend => self.attend(),
            Step::Leave { leases } => self.leave(leases),
            Step::Nothing => self.nothing(),
        }
    }

    fn apply(&mut self, request: &Request) -> Outcome {
        let World { log_ms, wall_ms, next, .. } = self.world;
        let mut other = World { state: std::mem::take(&mut self.twin), log_ms, wall_ms, next, log: None };
        let outcome = self.world.apply(request.clone());
        assert_eq!(outcome, other.apply(request.clone()), "two replicas differ");
        self.twin = other.state;
        outcome
    }

    pub(super) fn ask(&mut self, actor: Actor, key: Option<RequestKey>, operation: RequestKind) -> Outcome {
        self.apply(&Request::Client(ClientRequest { actor, key, operation, request_id: None, lookup: None }))
    }

    /// Advances time without a client request.
    fn nothing(&mut self) {
        let outcome = self.apply(&Request::Tick);
        self.hear(&outcome.events);
    }

    /// Reports all waiters as still connected.
    fn attend(&mut self) {
        let waiting = self.model.leases.iter().filter(|lease| lease.waiting());
        let ids: Vec<u128> = waiting.map(|lease| lease.id).chain([UNKNOWN_ID]).collect();
        let outcome = self.apply(&Request::Attend(ids.iter().copied().map(LeaseId::from_bits).collect()));
        // A stalled leader has advanced time, but the waiters were connected throughout.
        self.model.attend(&ids, self.world.log_ms);
        self.model.pass(self.world.log_ms);
        self.model.come_back(&ids);
        self.hear(&outcome.events);
    }

    /// Disconnects the waiters of these leases. They may reconnect.
    fn leave(&mut self, leases: &[usize]) {
        let ids: Vec<u128> = leases.iter().map(|lease| self.lease(*lease)).collect();
        let outcome = self.apply(&Request::Absent(ids.iter().copied().map(LeaseId::from_bits).collect()));
        self.model.step_away(&ids);
        self.hear(&outcome.events);
    }

    /// Checks that the events match the model's, in order.
    pub(super) fn hear(&mut self, events: &[Event]) {
        let seen: Vec<_> = events.iter().map(seen::emitted).collect();
        assert_eq!(seen, self.model.emitted, "other events, or in another order");
        self.model.emitted.clear();
        assert_eq!(self.world.state.stats().last_fence, self.model.fence);
    }

    /// Selects a run. The last index selects a nonexistent one.
    pub(super) fn run(&self, number: usize) -> u128 {
        if number + 1 == RUNS { UNKNOWN_ID } else { self.runs[number % self.runs.len()] }
    }

    /// Selects a lease, newest first, because recent leases are most likely to be held.
    pub(super) fn lease(&self, number: usize) -> u128 {
        let known = self.leases.len();
        if number + 1 == LEASES || known == 0 { UNKNOWN_ID } else { self.leases[known - 1 - number % known] }
    }

    fn run_of(&self, lease: u128) -> u128 {
        self.model.leases.iter().find(|other| other.id == lease).map_or(UNKNOWN_ID, |lease| lease.run)
    }

    pub(super) fn by(&self, by: By, run: u128) -> (Who, Actor) {
        match by {
            By::TheRun => (Who::Run(run), Actor::Run(RunId::from_bits(run))),
            By::ItsOwner => {
                let owner = self.model.runs.iter().find(|other| other.id == run).map_or(0, |run| run.owner);
                (Who::Token(owner), self.tokens[owner])
            }
            By::Anybody(number) => match self.runs.get(number.wrapping_sub(self.tokens.len())) {
                Some(run) => (Who::Run(*run), Actor::Run(RunId::from_bits(*run))),
                None => {
                    let number = number % self.tokens.len();
                    (Who::Token(number), self.tokens[number])
                }
            },
        }
    }

    fn create_run(&mut self, by: usize, allow: Option<&[usize]>, lifetime: usize) {
        let id = self.world.id();
        let lifetime = [2000, 20_000, 3_600_000][lifetime];
        let allow: Option<Vec<&str>> = allow.map(|allow| allow.iter().map(|scope| SCOPES[*scope]).collect());
        let operation = run_operation(RunId::from_bits(id), allow.as_deref(), lifetime);
        let outcome = self.ask(self.tokens[by], None, operation);
        let owned = allow.map(|allow| allow.into_iter().map(str::to_owned).collect());
        let expected = self.model.create_run(by, id, owned, lifetime);
        assert_eq!(outcome.reply.map(|_| ()).map_err(|no| seen::refusal(&no)), expected);
        if expected.is_ok() {
            self.runs.push(id);
        }
        self.hear(&outcome.events);
    }

    fn finish_run(&mut self, by: By, run: usize, revoke: bool, name: Option<u8>) {
        let run = self.run(run);
        let (who, actor) = self.by(by, run);
        let operation =
            RequestKind::EndRun { run: RunId::from_bits(run), revoke, reason: "test".parse().unwrap() };
        // Use a fingerprint distinct from every acquire and from the other way to end a run.
        let name = name.map(|name| (name, 8 + u8::from(revoke)));
        let request_key = name.map(|(name, fingerprint)| key(&name.to_string(), fingerprint));
        let outcome = self.ask(actor, request_key, operation);
        let expected = self.model.finish_run(who, run, revoke, name);
        assert_eq!(outcome.reply.map(|_| ()).map_err(|no| seen::refusal(&no)), expected);
        self.hear(&outcome.events);
    }

    fn acquire(
        &mut self,
        by: By,
        run: usize,
        entries: &[(usize, usize)],
        terms: crate::model::Terms,
        request: Option<(u8, u8)>,
    ) {
        let run = self.run(run);
        let (who, actor) = self.by(by, run);
        let (named, write_set) = both(entries);
        let id = self.world.id();
        let operation = RequestKind::Acquire {
            id: LeaseId::from_bits(id),
            run: Some(RunId::from_bits(run)),
            write_set,
            terms: wire(terms),
            attributes: Default::default(),
            break_glass: None,
        };
        let request_key = request.map(|(name, fingerprint)| key(&name.to_string(), fingerprint));
        let outcome = self.ask(actor, request_key, operation);
        let request = ModelRequest { id, entries: named.clone(), terms, key: request };
        let expected = self.model.acquire(who, run, request);
        self.compare(&outcome.reply, expected);
        if let Err(no) = &outcome.reply {
            self.check_refusal(run, &named, no);
        }
        if self.model.leases.last().is_some_and(|lease| lease.id == id) {
            self.leases.push(id);
        }
        self.hear(&outcome.events);
    }

    fn break_glass(
        &mut self,
        by: usize,
        run: Option<usize>,
        entries: &[(usize, usize)],
        terms: crate::model::Terms,
        request: Option<(u8, u8)>,
    ) {
        let run = run.map(|run| self.run(run));
        let (named, write_set) = both(entries);
        let (id, new_run) = (self.world.id(), self.world.id());
        let terms = crate::model::Terms { wait: 0, ..terms };
        let operation = RequestKind::Acquire {
            id: LeaseId::from_bits(id),
            run: run.map(RunId::from_bits),
            write_set,
            terms: wire(terms),
            attributes: Default::default(),
            break_glass: Some(BreakGlassRequest {
                reason: "fire".parse().unwrap(),
                new_run: RunId::from_bits(new_run),
            }),
        };
        let request_key = request.map(|(name, fingerprint)| key(&name.to_string(), fingerprint));
        let outcome = self.ask(self.tokens[by], request_key, operation);
        let request = ModelRequest { id, entries: named, terms, key: request };
        let expected = self.model.break_glass(Who::Token(by), run.ok_or(new_run), request);
        self.compare(&outcome.reply, expected);
        if self.model.leases.last().is_some_and(|lease| lease.id == id) {
            self.leases.push(id);
            if run.is_none() {
                self.runs.push(new_run);
            }
        }
        self.hear(&outcome.events);
    }

    fn compare(&self, reply: &Result<Success, Refusal>, expected: Result<Got, No>) {
        let seen = reply.as_ref().map(|done| seen::got(&done.reply, done.replayed)).map_err(seen::refusal);
        assert_eq!(seen, expected);
        if let Ok(Success { reply: Reply::Waiting(waiting), .. }) = reply {
            assert_eq!(waiting.log_ms, self.model.now);
        }
    }

    fn renew(&mut self, by: By, lease: usize, progress: Option<u64>) {
        let id = self.lease(lease);
        let (who, actor) = self.by(by, self.run_of(id));
        let outcome = self.ask(actor, None, RequestKind::Renew { lease: LeaseId::from_bits(id), progress });
        let expected = self.model.renew(who, id, progress);
        self.compare(&outcome.reply, expected);
        self.hear(&outcome.events);
    }

    fn renew_many(&mut self, by: By, leases: &[(usize, Option<u64>)]) {
        let named: BTreeMap<u128, Option<u64>> =
            leases.iter().map(|(lease, progress)| (self.lease(*lease), *progress)).collect();
        // Use an order that differs from both ID order and grant order.
        let named: Vec<(u128, Option<u64>)> = named.into_iter().rev().collect();
        let (who, actor) = self.by(by, named.first().map_or(UNKNOWN_ID, |(lease, _)| self.run_of(*lease)));
        let wire = named.iter().map(|(lease, progress)| (LeaseId::from_bits(*lease), *progress)).collect();
        let operation = RequestKind::RenewMany { leases: wire };
        if operation.check().is_err() {
            return self.nothing();
        }
        let outcome = self.ask(actor, None, operation);
        let expected = self.model.renew_many(who, &named);
        let seen = outcome.reply.map(|done| seen::renewals(&done.reply)).map_err(|no| seen::refusal(&no));
        assert_eq!(seen, expected);
        self.hear(&outcome.events);
    }

    fn heartbeat(&mut self, by: By, run: usize, progress: &[(usize, u64)]) {
        let run = self.run(run);
        let (who, actor) = self.by(by, run);
        let progress: BTreeMap<u128, u64> =
            progress.iter().map(|(lease, progress)| (self.lease(*lease), *progress)).collect();
        let wire = progress.iter().map(|(lease, progress)| (LeaseId::from_bits(*lease), *progress)).collect();
        let operation = RequestKind::Heartbeat { run: RunId::from_bits(run), progress: wire };
        let outcome = self.ask(actor, None, operation);
        let expected = self.model.heartbeat(who, run, &progress);
        let seen = outcome.reply.map(|done| seen::beats(&done.reply)).map_err(|no| seen::refusal(&no));
        assert_eq!(seen, expected);
        self.hear(&outcome.events);
    }

    fn release(&mut self, by: By, lease: usize) {
        let id = self.lease(lease);
        let (who, actor) = self.by(by, self.run_of(id));
        let outcome = self.ask(actor, None, RequestKind::Release { lease: LeaseId::from_bits(id) });
        let expected = self.model.release(who, id);
        self.compare(&outcome.reply, expected);
        self.hear(&outcome.events);
    }

    fn cancel(&mut self, by: By, run: usize, name: u8) {
        let run = self.run(run);
        let (who, actor) = self.by(by, run);
        let operation = RequestKind::Cancel { run: Some(RunId::from_bits(run)), key: name.to_string() };
        let outcome = self.ask(actor, None, operation);
        let expected = self.model.cancel(who, run, name);
        let seen = outcome.reply.map(|done| seen::found(&done.reply)).map_err(|no| seen::refusal(&no));
        assert_eq!(seen, expected);
        self.hear(&outcome.events);
    }

    fn revoke(&mut self, by: By, lease: usize, own_fence: bool) {
        let id = self.lease(lease);
        // No run has this permission, so use its owner instead.
        let by = if matches!(by, By::TheRun) { By::ItsOwner } else { by };
        let (who, actor) = self.by(by, self.run_of(id));
        let of_lease = self.model.leases.iter().find(|other| other.id == id).and_then(|lease| lease.fence);
        let fence = of_lease.filter(|_| own_fence).unwrap_or(self.model.fence + 7);
        let operation = RequestKind::RevokeLease {
            lease: LeaseId::from_bits(id),
            fence: Fence::new(fence).unwrap(),
            reason: "test".parse().unwrap(),
        };
        let outcome = self.ask(actor, None, operation);
        let expected = self.model.revoke(who, id, fence);
        self.compare(&outcome.reply, expected);
        self.hear(&outcome.events);
    }

    fn revoke_token(&mut self, number: usize) {
        let Some(Actor::Token(id)) = self.tokens.get(number).copied() else { return self.nothing() };
        let outcome = self.ask(Actor::Operator, None, RequestKind::RevokeToken { id });
        outcome.reply.unwrap();
        self.model.tokens[number].revoked = true;
        self.hear(&outcome.events);
    }
}

/// Builds a write set for both the model and the state machine. Omits entries that overlap an earlier one:
/// such write sets fail validation, which is tested separately.
fn both(entries: &[(usize, usize)]) -> (Vec<Entry>, Vec<WriteSetEntry>) {
    let mut named: Vec<Entry> = Vec::new();
    let mut write_set = Vec::new();
    for (scope, number) in entries {
        let (scope, (ours, mode)) = (SCOPES[*scope], seen::mode(*number));
        if !named.iter().any(|(other, _)| common(other, scope)) {
            named.push((scope.to_owned(), ours));
            write_set.push(WriteSetEntry { scope: scope.parse().unwrap(), mode, actions: Actions::ANY });
        }
    }
    (named, write_set)
}

const fn wire(terms: crate::model::Terms) -> Terms {
    Terms {
        ttl_ms: terms.ttl,
        wait_ms: terms.wait,
        max_hold_ms: terms.max_hold,
        stall_ms: terms.stall,
        lock_delay_ms: terms.delay,
    }
}
