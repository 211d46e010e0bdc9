//! The state, and the one way to change it.
use crate::{
    command::{ClientRequest, Command, Genesis, Operation, Request},
    digest::KeyId,
    ended::EndedLeases,
    extensions::Extensions,
    index::ScopeIndex,
    intents::Intents,
    line::Seq,
    ordered::{OrdMap, OrdSet},
    outcome::{Done, Event, Outcome, Refusal, Reply},
    records::{
        DelayRecord, Due, LeaseRecord, RequestRecord, RunRecord, TenantRecord, TokenRecord, WaitRecord,
        WaiterRecord,
    },
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{
    Fence, LeaseId, RunId, Tenant, Timestamp, TokenId,
    body::{self, WriteSetEntry},
    planted::{self, Bug},
};
use serde::{Deserialize, Serialize};

/// All that the cluster knows. Two that have applied the same commands are equal, byte for byte.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub(crate) genesis: Option<Genesis>,
    pub(crate) log_ms: u64,
    pub(crate) term: u64,
    pub(crate) last_fence: u64,
    pub(crate) live_leases: u64,
    /// The entries of the write sets of all leases that are held or wait.
    pub(crate) live_entries: u64,
    pub(crate) tenants: OrdMap<Tenant, TenantRecord>,
    pub(crate) runs: OrdMap<RunId, RunRecord>,
    /// Those that are held, and those that are over and still remembered.
    pub(crate) leases: OrdMap<LeaseId, LeaseRecord>,
    pub(crate) waiters: OrdMap<LeaseId, WaiterRecord>,
    /// The place of the next one who waits.
    pub(crate) next_seq: Seq,
    pub(crate) ended_waits: OrdMap<LeaseId, WaitRecord>,
    /// In the order in which they ended, and until when they are remembered.
    pub(crate) ended_waits_by_time: OrdSet<(u64, LeaseId)>,
    pub(crate) ended_wait_entries: u64,
    pub(crate) delays: OrdMap<LeaseId, DelayRecord>,
    pub(crate) tokens: OrdMap<TokenId, TokenRecord>,
    pub(crate) secrets: OrdMap<[u8; 32], TokenId>,
    pub(crate) keys: OrdMap<KeyId, RequestRecord>,
    pub(crate) deadlines: OrdSet<(u64, Due)>,
    pub(crate) ended_leases: EndedLeases,
    /// Ended runs that are still remembered, and until when: in the order in which they ended.
    pub(crate) ended_runs: OrdSet<(u64, RunId)>,
    /// The entries of the write sets of all ended leases.
    pub(crate) ended_entries: u64,
    /// The numbers of nodes that were removed from the cluster.
    pub(crate) retired: OrdSet<u64>,
    pub(crate) level: u32,
    /// From feature level [`INTENTS`](crate::level::INTENTS) on.
    pub(crate) intents: Intents,
    /// Fields added after 0.1.0, encoded separately.
    #[serde(skip)]
    pub(crate) extensions: Extensions,
}

/// How much there is of everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Leases that are held.
    pub live_leases: u64,
    /// Leases that are over and still remembered.
    pub ended_leases: usize,
    /// Leases that wait.
    pub waiters: usize,
    /// Runs that may act.
    pub active_runs: u64,
    /// Tokens, revoked ones that are still remembered included.
    pub tokens: usize,
    /// Remembered idempotency keys.
    pub request_records: usize,
    /// The last fence that was taken.
    pub last_fence: u64,
    /// Number of fence counter jumps after a truncated log.
    pub fence_skips: u64,
}

/// One command on its way through the state: what it has caused so far.
pub(crate) struct Turn {
    /// Wall time, for records and answers only.
    pub(crate) wall: Timestamp,
    pub(crate) events: Vec<Event>,
    /// What has become free and the queue has not been looked at for yet.
    pub(crate) freed: Vec<(Tenant, Arc<[WriteSetEntry]>)>,
    /// Operations that have left memory.
    pub(crate) archived: Vec<Arc<body::Operation>>,
}

impl Turn {
    pub(crate) const fn at(wall: Timestamp) -> Self {
        Self { wall, events: Vec::new(), freed: Vec::new(), archived: Vec::new() }
    }
}

impl State {
    /// The state before the first command.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one entry of the log.
    ///
    /// Time moves first, and what is due ends; then the request is judged. A refused one changes nothing else.
    pub fn apply(&mut self, command: Command) -> Outcome {
        let mut turn = Turn::at(command.wall);
        if let Request::Attend(leases) = &command.request {
            self.attend(leases, self.log_ms.max(command.log_ms));
        }
        // Before time advances, because an expiry takes a fence.
        if command.request == Request::SkipFences {
            self.skip_fences(command.wall);
        }
        self.advance(command.log_ms, &mut turn);
        let reply = match command.request {
            request if request.level() > self.level => self.expect_level(&request).map(|()| nothing()),
            Request::Tick
            | Request::SkipFences
            | Request::Compare
            | Request::JournalHead(_)
            | Request::AdmitNode(_)
            | Request::Denied(_)
            | Request::DeniedApproval(..) => Ok(nothing()),
            Request::Attend(leases) => {
                self.come_back(&leases, &mut turn);
                Ok(nothing())
            }
            Request::Absent(leases) => {
                self.step_away(&leases);
                Ok(nothing())
            }
            Request::Genesis(genesis) => self.begin(genesis),
            Request::Client(request) => self.serve(request, &mut turn),
            Request::RetireNode(node) => self.retire_node(node),
            Request::RaiseLevel(level) => Ok(self.raise_level(level)),
            Request::Retain(retention) => Ok(self.retain(retention)),
        };
        self.move_up(&mut turn);
        Outcome { reply, events: turn.events, archived: turn.archived }
    }

    fn begin(&mut self, genesis: Genesis) -> Result<Done, Refusal> {
        if self.genesis.is_some() {
            return Err(Refusal::AlreadyBegun);
        }
        self.genesis = Some(genesis);
        Ok(nothing())
    }

    fn serve(&mut self, request: ClientRequest, turn: &mut Turn) -> Result<Done, Refusal> {
        if self.genesis.is_none() {
            return Err(Refusal::NotReady);
        }
        let subject = self.subject(&request.actor)?;
        subject.need(request.operation.right())?;
        request.operation.check()?;
        let ask = crate::ask::Ask::new(subject, turn.wall, request.key);
        match request.operation {
            Operation::CreateRun { id, name, labels, allow, authority, lifetime_ms } => {
                let wish = crate::runs::RunWish { id, name, labels, allow, authority, lifetime_ms };
                self.create_run(&ask, wish)
            }
            Operation::EndRun { run, revoke, reason } => self.end_run(&ask, run, revoke, &reason, turn),
            Operation::Acquire { id, run, write_set, terms, purpose, break_glass } => {
                let wish = crate::leases::LeaseWish { id, write_set: write_set.into(), terms, purpose };
                match break_glass {
                    None => self.acquire(&ask, run, wish, turn),
                    Some(emergency) => self.break_glass(&ask, run, wish, emergency, turn),
                }
            }
            Operation::Renew { lease, progress } => self.renew(&ask, lease, progress),
            Operation::RenewMany { leases } => Ok(self.renew_many(&ask, leases)),
            Operation::Heartbeat { run, progress } => self.heartbeat(&ask, run, &progress),
            Operation::Release { lease } => self.release(&ask, lease, turn),
            Operation::Cancel { run, key } => self.cancel(&ask, run, &key, turn),
            Operation::RevokeLease { lease, fence, reason } => self.revoke(&ask, lease, fence, reason, turn),
            Operation::CreateToken { id, tenant, role, name, secret_hash } => {
                let wish = crate::tokens::TokenWish { id, tenant, role, name, secret_hash };
                self.create_token(&ask, wish)
            }
            Operation::RevokeToken { id } => self.revoke_token(&ask, id, turn),
            Operation::Intent(intent) => self.intend(&ask, *intent, turn),
            Operation::Receipt(receipt) => {
                self.overtake_by_write(ask.subject.tenant()?, &receipt, turn);
                Ok(nothing())
            }
        }
    }

    /// Takes the next fence.
    pub(crate) fn take_fence(&mut self) -> Fence {
        if planted::has(Bug::FenceFromRows) {
            self.last_fence = self.greatest_held_fence();
        }
        self.last_fence += 1;
        Fence::new(self.last_fence)
            .expect("grants stop 2^32 fences before the greatest, and ends are fewer than that")
    }

    pub(crate) fn tenant(&mut self, tenant: &Tenant) -> &mut TenantRecord {
        self.tenants.get_or_default(tenant)
    }

    pub(crate) fn index(&self, tenant: &Tenant) -> Option<&ScopeIndex> {
        self.tenants.get(tenant).map(|tenant| &tenant.index)
    }

    /// How the cluster began; `None` before its first command.
    #[must_use]
    pub const fn identity(&self) -> Option<&Genesis> {
        self.genesis.as_ref()
    }

    /// The greatest log time that an entry has carried, in milliseconds.
    #[must_use]
    pub const fn log_ms(&self) -> u64 {
        self.log_ms
    }

    /// The term of the leader whose entries are being applied.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// When something is due next, in log time.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let ends = self.deadlines.first().map(|(at, _)| *at);
        let leases = self.ended_leases.next_ms();
        let runs = self.ended_runs.first().map(|(at, _)| *at);
        let waits = self.ended_waits_by_time.first().map(|(at, _)| *at);
        ends.into_iter().chain(leases).chain(runs).chain(waits).chain(self.intents.next_due_ms()).min()
    }

    /// How much there is of everything.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            live_leases: self.live_leases,
            ended_leases: self.ended_leases.len(),
            waiters: self.waiters.len(),
            active_runs: self.tenants.values().map(|tenant| tenant.active_runs).sum(),
            tokens: self.tokens.len(),
            request_records: self.keys.len(),
            last_fence: self.last_fence,
            fence_skips: self.extensions.fence_skips,
        }
    }
}

pub(crate) const fn nothing() -> Done {
    Done { reply: Reply::Nothing, replayed: false }
}
