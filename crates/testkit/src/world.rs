//! Test fixtures: names, tokens and request builders.
use ringfence_core::{
    Actor, ClientRequest, Command, Genesis, Outcome, Refusal, Reply, Request, RequestKey, RequestKind, State,
    Terms, level,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Timestamp, TokenId,
    api::{Actions, Authority, Lease, WriteSetEntry},
    id::{ClusterId, Incarnation},
};
use std::collections::BTreeMap;

pub const GRACE_MS: u64 = 1000;

/// A state machine with manual clocks and an ID counter.
#[derive(Clone)]
pub struct World {
    pub state: State,
    pub log_ms: u64,
    pub wall_ms: u64,
    pub next: u128,
    /// The applied commands, if they are recorded.
    pub log: Option<Vec<Command>>,
}

pub fn entry(scope: &str, mode: Mode) -> WriteSetEntry {
    WriteSetEntry { scope: scope.parse().unwrap(), mode, actions: Actions::ANY }
}

pub fn key(text: &str, fingerprint: u8) -> RequestKey {
    RequestKey { key: text.to_owned(), fingerprint: [fingerprint; 32] }
}

impl World {
    /// Creates a bootstrapped cluster with all features enabled.
    pub fn new() -> Self {
        let mut world = Self::young();
        world.apply(Request::RaiseLevel(level::ARCHIVE)).reply.unwrap();
        world
    }

    /// Creates a bootstrapped cluster whose feature level has not been raised.
    pub fn young() -> Self {
        Self::bootstrap(None)
    }

    /// Like [`Self::young`], but records the log.
    pub fn recording() -> Self {
        Self::bootstrap(Some(Vec::new()))
    }

    fn bootstrap(log: Option<Vec<Command>>) -> Self {
        let mut world = Self { state: State::new(), log_ms: 0, wall_ms: 1_700_000_000_000, next: 1, log };
        let genesis = Genesis {
            cluster: ClusterId::from_bits(1),
            incarnation: Incarnation::from_bits(1),
            grace_ms: GRACE_MS,
        };
        world.apply(Request::Genesis(genesis)).reply.unwrap();
        world
    }

    pub fn id(&mut self) -> u128 {
        self.next += 1;
        self.next
    }

    pub fn apply(&mut self, request: Request) -> Outcome {
        let wall = Timestamp::from_unix_ms(self.wall_ms);
        let command = Command { log_ms: self.log_ms, wall, request };
        let command = Command::from_bytes(&command.to_bytes()).unwrap();
        if let Some(log) = &mut self.log {
            log.push(command.clone());
        }
        self.state.apply(command)
    }

    pub fn ask(&mut self, actor: Actor, key: Option<RequestKey>, operation: RequestKind) -> Outcome {
        self.apply(Request::Client(ClientRequest { actor, key, operation, request_id: None, lookup: None }))
    }

    pub fn tick(&mut self, ms: u64) -> Outcome {
        self.log_ms += ms;
        self.apply(Request::Tick)
    }

    /// A token of a role in a tenant.
    pub fn token(&mut self, tenant: &str, role: &str, name: &str) -> Actor {
        let id = TokenId::from_bits(self.id());
        let mut secret_hash = [0; 32];
        secret_hash[..16].copy_from_slice(&id.bits().to_be_bytes());
        let operation = RequestKind::CreateToken {
            id,
            tenant: Some(tenant.parse().unwrap()),
            role: role.parse::<ringfence_protocol::Role>().unwrap().into(),
            name: name.parse().unwrap(),
            secret_hash,
        };
        self.ask(Actor::Operator, None, operation).reply.unwrap();
        Actor::Token(id)
    }

    pub fn create_run(&mut self, by: Actor, lifetime_ms: u64) -> RunId {
        let id = RunId::from_bits(self.id());
        self.ask(by, None, run_operation(id, None, lifetime_ms)).reply.unwrap();
        id
    }

    pub fn acquire(&mut self, run: RunId, entries: &[WriteSetEntry], ttl_ms: u64) -> Result<Lease, Refusal> {
        let id = LeaseId::from_bits(self.id());
        self.ask(Actor::Run(run), None, acquire_operation(id, None, entries, ttl_ms))
            .reply
            .map(|done| lease_of(done.reply))
    }

    pub fn exclusive(&mut self, run: RunId, scope: &str, ttl_ms: u64) -> Result<Lease, Refusal> {
        self.acquire(run, &[entry(scope, Mode::Exclusive)], ttl_ms)
    }

    pub fn renew(&mut self, actor: Actor, lease: LeaseId) -> Result<Lease, Refusal> {
        self.ask(actor, None, RequestKind::Renew { lease, progress: None })
            .reply
            .map(|done| lease_of(done.reply))
    }

    pub fn release(&mut self, actor: Actor, lease: LeaseId) -> Result<Lease, Refusal> {
        self.ask(actor, None, RequestKind::Release { lease }).reply.map(|done| lease_of(done.reply))
    }
}

pub fn run_operation(id: RunId, allow: Option<&[&str]>, lifetime_ms: u64) -> RequestKind {
    RequestKind::CreateRun {
        id,
        name: "test".parse().unwrap(),
        labels: BTreeMap::new(),
        allow: allow.map(|scopes| scopes.iter().map(|scope| scope.parse().unwrap()).collect()),
        authority: Authority::Write,
        lifetime_ms,
    }
}

pub fn acquire_operation(
    id: LeaseId,
    run: Option<RunId>,
    entries: &[WriteSetEntry],
    ttl_ms: u64,
) -> RequestKind {
    RequestKind::Acquire {
        id,
        run,
        write_set: entries.to_vec(),
        terms: Terms::ttl(ttl_ms),
        attributes: Default::default(),
        break_glass: None,
    }
}

pub fn lease_of(reply: Reply) -> Lease {
    match reply {
        Reply::Lease(granted) => granted.lease,
        Reply::Waiting(waiting) => waiting.lease,
        other @ (Reply::Nothing
        | Reply::Operation(_)
        | Reply::Run(_)
        | Reply::Renewals(_)
        | Reply::Beats(_)
        | Reply::Each(_)
        | Reply::History(_)
        | Reply::Cancelled(..)
        | Reply::Token(_)
        | Reply::Gateway(_)) => panic!("no lease: {other:?}"),
    }
}
