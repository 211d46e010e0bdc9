//! The replicated state and command dispatch.
use crate::{
    command::{ClientRequest, Command, Genesis, Request, RequestKind},
    digest::KeyId,
    ended::EndedLeases,
    extensions::Extensions,
    index::ScopeIndex,
    intents::OperationTables,
    line::Seq,
    ordered::{OrdMap, OrdSet},
    outcome::{Event, Outcome, Refusal, Reply, Success},
    records::{
        DelayRecord, LeaseRecord, RequestRecord, RunRecord, TenantRecord, Timer, TokenRecord, WaitRecord,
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

/// The replicated cluster state. Replicas that have applied the same commands encode identically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub(crate) genesis: Option<Genesis>,
    pub(crate) log_ms: u64,
    pub(crate) term: u64,
    pub(crate) last_fence: u64,
    pub(crate) live_leases: u64,
    /// Number of write set entries in held and waiting leases.
    pub(crate) live_entries: u64,
    pub(crate) tenants: OrdMap<Tenant, TenantRecord>,
    pub(crate) runs: OrdMap<RunId, RunRecord>,
    /// Held and retained ended leases.
    pub(crate) leases: OrdMap<LeaseId, LeaseRecord>,
    pub(crate) waiters: OrdMap<LeaseId, WaiterRecord>,
    /// The sequence number of the next waiter.
    pub(crate) next_seq: Seq,
    pub(crate) ended_waits: OrdMap<LeaseId, WaitRecord>,
    /// Ended waits, ordered by eviction time.
    pub(crate) ended_waits_by_time: OrdSet<(u64, LeaseId)>,
    pub(crate) ended_wait_entries: u64,
    pub(crate) delays: OrdMap<LeaseId, DelayRecord>,
    pub(crate) tokens: OrdMap<TokenId, TokenRecord>,
    pub(crate) secrets: OrdMap<[u8; 32], TokenId>,
    pub(crate) keys: OrdMap<KeyId, RequestRecord>,
    pub(crate) deadlines: OrdSet<(u64, Timer)>,
    pub(crate) ended_leases: EndedLeases,
    /// Retained ended runs, ordered by eviction time.
    pub(crate) ended_runs: OrdSet<(u64, RunId)>,
    /// Number of write set entries in retained ended leases.
    pub(crate) ended_entries: u64,
    /// IDs of removed nodes.
    pub(crate) retired: OrdSet<u64>,
    pub(crate) level: u32,
    /// Operations, approvals and policies, from feature level [`OPERATIONS`](crate::level::OPERATIONS).
    pub(crate) intents: OperationTables,
    /// Fields added after 0.1.0, encoded separately.
    #[serde(skip)]
    pub(crate) extensions: Extensions,
}

/// Counters that summarize the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Number of held leases.
    pub live_leases: u64,
    /// Number of retained ended leases.
    pub ended_leases: usize,
    /// Number of waiting leases.
    pub waiters: usize,
    /// Number of active runs.
    pub active_runs: u64,
    /// Number of tokens, including retained revoked tokens.
    pub tokens: usize,
    /// Number of retained idempotency keys.
    pub request_records: usize,
    /// The last fence issued.
    pub last_fence: u64,
    /// Number of fence counter jumps after a truncated log.
    pub fence_skips: u64,
}

/// The effects accumulated while applying one command.
pub(crate) struct ApplyContext {
    /// Wall time, used in records and responses.
    pub(crate) wall: Timestamp,
    pub(crate) events: Vec<Event>,
    /// Freed scopes whose wait queues have not been checked yet.
    pub(crate) freed: Vec<(Tenant, Arc<[WriteSetEntry]>)>,
    /// Operations to archive.
    pub(crate) archived: Vec<Arc<body::Operation>>,
}

impl ApplyContext {
    pub(crate) const fn at(wall: Timestamp) -> Self {
        Self { wall, events: Vec::new(), freed: Vec::new(), archived: Vec::new() }
    }
}

impl State {
    /// Creates an empty, uninitialized state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a log entry.
    ///
    /// Log time advances and due deadlines are processed before the request is evaluated. A rejected request
    /// has no other effect.
    pub fn apply(&mut self, command: Command) -> Outcome {
        let mut turn = ApplyContext::at(command.wall);
        if let Request::Attend(leases) = &command.request {
            self.keep_waiters_alive(leases, self.log_ms.max(command.log_ms));
        }
        // Before time advances, because an expiry takes a fence.
        if command.request == Request::SkipFences {
            self.skip_fences(command.wall);
        }
        self.advance(command.log_ms, &mut turn);
        let reply = match command.request {
            request if request.level() > self.level => self.expect_level(&request).map(|()| empty_reply()),
            Request::Tick
            | Request::SkipFences
            | Request::Compare
            | Request::JournalHead(_)
            | Request::AdmitNode(_)
            | Request::Denied(_)
            | Request::DeniedApproval(..) => Ok(empty_reply()),
            Request::Attend(leases) => {
                self.mark_reconnected(&leases, &mut turn);
                Ok(empty_reply())
            }
            Request::Absent(leases) => {
                self.mark_disconnected(&leases);
                Ok(empty_reply())
            }
            Request::Genesis(genesis) => self.begin(genesis),
            Request::Client(request) => self.serve(request, &mut turn),
            Request::RetireNode(node) => self.retire_node(node),
            Request::RaiseLevel(level) => Ok(self.raise_level(level)),
            Request::Retain(retention) => Ok(self.set_retention(retention)),
        };
        self.grant_waiters(&mut turn);
        Outcome { reply, events: turn.events, archived: turn.archived }
    }

    fn begin(&mut self, genesis: Genesis) -> Result<Success, Refusal> {
        if self.genesis.is_some() {
            return Err(Refusal::AlreadyBegun);
        }
        self.genesis = Some(genesis);
        Ok(empty_reply())
    }

    fn serve(&mut self, request: ClientRequest, turn: &mut ApplyContext) -> Result<Success, Refusal> {
        if self.genesis.is_none() {
            return Err(Refusal::NotReady);
        }
        let subject = self.subject(&request.actor)?;
        subject.require_permission(request.operation.required_permission())?;
        request.operation.check()?;
        let ask = crate::ask::RequestContext::new(subject, turn.wall, request.key);
        match request.operation {
            RequestKind::CreateRun { id, name, labels, allow, authority, lifetime_ms } => {
                let wish = crate::runs::RunRequest { id, name, labels, allow, authority, lifetime_ms };
                self.create_run(&ask, wish)
            }
            RequestKind::EndRun { run, revoke, reason } => self.end_run(&ask, run, revoke, &reason, turn),
            RequestKind::Acquire { id, run, write_set, terms, purpose, break_glass } => {
                let wish = crate::leases::LeaseRequest { id, write_set: write_set.into(), terms, purpose };
                match break_glass {
                    None => self.acquire(&ask, run, wish, turn),
                    Some(emergency) => self.break_glass(&ask, run, wish, emergency, turn),
                }
            }
            RequestKind::Renew { lease, progress } => self.renew(&ask, lease, progress),
            RequestKind::RenewMany { leases } => Ok(self.renew_many(&ask, leases)),
            RequestKind::Heartbeat { run, progress } => self.heartbeat(&ask, run, &progress),
            RequestKind::Release { lease } => self.release(&ask, lease, turn),
            RequestKind::Cancel { run, key } => self.cancel(&ask, run, &key, turn),
            RequestKind::RevokeLease { lease, fence, reason } => {
                self.revoke(&ask, lease, fence, reason, turn)
            }
            RequestKind::CreateToken { id, tenant, role, name, secret_hash } => {
                let wish = crate::tokens::TokenRequest { id, tenant, role, name, secret_hash };
                self.create_token(&ask, wish)
            }
            RequestKind::RevokeToken { id } => self.revoke_token(&ask, id, turn),
            RequestKind::Intent(intent) => self.apply_operation_request(&ask, *intent, turn),
            RequestKind::Receipt(receipt) => {
                self.supersede_by_write(ask.subject.tenant()?, &receipt, turn);
                Ok(empty_reply())
            }
        }
    }

    /// Issues the next fence.
    pub(crate) fn take_fence(&mut self) -> Fence {
        if planted::has(Bug::FenceFromRows) {
            self.last_fence = self.greatest_held_fence();
        }
        self.last_fence += 1;
        Fence::new(self.last_fence).expect("the last 2^32 fences are reserved for ending leases")
    }

    pub(crate) fn tenant(&mut self, tenant: &Tenant) -> &mut TenantRecord {
        self.tenants.get_or_default(tenant)
    }

    pub(crate) fn index(&self, tenant: &Tenant) -> Option<&ScopeIndex> {
        self.tenants.get(tenant).map(|tenant| &tenant.index)
    }

    /// Returns the cluster's initial parameters, or `None` before initialization.
    #[must_use]
    pub const fn identity(&self) -> Option<&Genesis> {
        self.genesis.as_ref()
    }

    /// Returns the highest applied log time, in milliseconds.
    #[must_use]
    pub const fn log_ms(&self) -> u64 {
        self.log_ms
    }

    /// The term of the leader whose entries are being applied.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Returns the next deadline, in log time.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let ends = self.deadlines.first().map(|(at, _)| *at);
        let leases = self.ended_leases.next_ms();
        let runs = self.ended_runs.first().map(|(at, _)| *at);
        let waits = self.ended_waits_by_time.first().map(|(at, _)| *at);
        ends.into_iter().chain(leases).chain(runs).chain(waits).chain(self.intents.next_due_ms()).min()
    }

    /// Returns counters that summarize the state.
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

pub(crate) const fn empty_reply() -> Success {
    Success { reply: Reply::Nothing, replayed: false }
}
