//! The replicated state and command dispatch.
pub(crate) mod archive;
pub(crate) mod archive_cache;
pub(crate) mod assignments;
pub(crate) mod bases;
pub(crate) mod change_log;
pub(crate) mod changes;
pub(crate) mod commit_owners;
pub(crate) mod ended_leases;
pub(crate) mod finished_keys;
pub(crate) mod gateway_calls;
pub(crate) mod holders;
pub(crate) mod job_index;
pub(crate) mod job_reads;
pub(crate) mod jobs;
pub(crate) mod object_state;
pub(crate) mod operation_tables;
pub(crate) mod pool_waiters;
pub(crate) mod presence;
pub(crate) mod private_scopes;
pub(crate) mod read_positions;
pub(crate) mod records;
pub(crate) mod run_history;
pub(crate) mod scope_index;
pub(crate) mod sessions;
pub(crate) mod transparent_writes;
pub(crate) mod versions;
pub(crate) mod wait_queue;

pub(crate) use crate::stored::digest;
use crate::{
    collections::{OrdMap, OrdSet},
    command::{Genesis, retention::Retention},
    outcome::{ArchiveRecord, Event, Reply, Success},
};
use alloc::{sync::Arc, vec::Vec};
use archive_cache::ArchiveCache;
use bases::Bases;
use change_log::ChangeLog;
use changes::Changes;
use digest::{Digest, KeyId};
use ended_leases::EndedLeases;
use finished_keys::FinishedKeys;
use gateway_calls::Calls;
use operation_tables::OperationTables;
use records::{
    DelayRecord, LeaseRecord, RequestRecord, RunRecord, TenantRecord, Timer, TokenRecord, WaitRecord,
    WaiterRecord,
};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Name, OperationId, Reason, RunId, Tenant, Timestamp, TokenId,
    api::WriteSetEntry,
    planted::{self, Bug},
};
use run_history::RunHistories;
use scope_index::ScopeIndex;
use serde::{Deserialize, Serialize};
use sessions::Sessions;
use smallvec::SmallVec;
use transparent_writes::TransparentWrites;
use versions::Versions;
use wait_queue::Seq;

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
    pub(crate) tables: OperationTables,

    // The tables below are stored under the tags in `format/state.rs`.
    /// Number of times the fence counter jumped because the end of the only log was truncated.
    #[serde(skip)]
    pub(crate) fence_skips: u64,
    /// Withdrawn approvals, with the Unix time in milliseconds by which their statements have expired.
    #[serde(skip)]
    pub(crate) withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
    /// The keys of `withdrawals`, by the log time at which they are evicted.
    #[serde(skip)]
    pub(crate) withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,
    /// Gateway operations that have not finished.
    #[serde(skip)]
    pub(crate) calls: Calls,
    /// Versions of the resources written through the gateway.
    #[serde(skip)]
    pub(crate) versions: Versions,
    /// Tenants whose gateway calls are frozen, with the reason.
    #[serde(skip)]
    pub(crate) freezes: OrdMap<Tenant, Reason>,
    /// Entries of the most recently archived operations.
    #[serde(skip)]
    pub(crate) archive_cache: ArchiveCache,
    /// Key and expiry of the keyed requests for each operation in memory.
    #[serde(skip)]
    pub(crate) operation_requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
    /// The shortest and longest retention that any policy sets.
    #[serde(skip)]
    pub(crate) retention_bounds: Option<(Retention, Retention)>,
    /// Sessions and one-time sign-in codes.
    #[serde(skip)]
    pub(crate) sessions: Sessions,
    /// For each webhook, the audit record up to which it has nothing left to deliver.
    #[serde(skip)]
    pub(crate) webhook_cursors: OrdMap<Name, u64>,
    /// Automatic leases, queued writes and holds.
    #[serde(skip)]
    pub(crate) writes: TransparentWrites,
    /// The counter of changes, and the changes from below feature level 10.
    #[serde(skip)]
    pub(crate) changes: Changes,
    /// The tracked reads, lost leases and undelivered responses of active runs.
    #[serde(skip)]
    pub(crate) run_histories: RunHistories,
    /// The states of objects that active runs have seen.
    #[serde(skip)]
    pub(crate) bases: Bases,
    /// The changes that can conflict with a basis.
    #[serde(skip)]
    pub(crate) change_logs: OrdMap<Tenant, ChangeLog>,
    /// Shared runs by tenant, principal and name, each with the log time at which it ends if it stays idle.
    #[serde(skip)]
    pub(crate) joined_runs: OrdMap<Digest, (RunId, u64)>,
    /// The Terraform locks of active runs.
    #[serde(skip)]
    pub(crate) locks: OrdMap<Tenant, OrdMap<ringfence_protocol::ResourceId, transparent_writes::LockRecord>>,
    /// The sessions of each active run, by the name of the upstream.
    #[serde(skip)]
    pub(crate) upstream_sessions: OrdMap<RunId, OrdMap<Digest, alloc::string::String>>,
    /// The read positions of each active run without a job.
    #[serde(skip)]
    pub(crate) read_positions: OrdMap<RunId, read_positions::PositionLog>,
    /// The active runs that may have read without a record: below feature level 15, or through an older gateway.
    #[serde(skip)]
    pub(crate) runs_without_positions: OrdSet<RunId>,

    /// Assignments, for as long as their runs are retained.
    #[serde(skip)]
    pub(crate) assignments: assignments::Assignments,
    /// The attempts and histories of their jobs.
    #[serde(skip)]
    pub(crate) jobs: jobs::Jobs,
    /// The jobs that are open, paused or stuck, and those on their way back from the archive.
    #[serde(skip)]
    pub(crate) job_index: job_index::JobIndex,
    /// The approvals for which jobs have paused, by the latest assignment. They stay here while a job is archived.
    #[serde(skip)]
    pub(crate) job_waits: OrdMap<RunId, job_index::JobWait>,
    /// The job of each earlier ID in the histories that are in memory.
    #[serde(skip)]
    pub(crate) earlier_job_ids: OrdMap<RunId, Digest>,
    /// The private scopes of each tenant's optimistic jobs.
    #[serde(skip)]
    pub(crate) private_scopes: OrdMap<Tenant, private_scopes::PrivateScopes>,
    /// The operations that were canceled because their approval expired, for as long as their keys are known.
    #[serde(skip)]
    pub(crate) unapproved: OrdMap<KeyId, OperationId>,
    /// The agents that have pushed the latest commits of each tenant.
    #[serde(skip)]
    pub(crate) commit_owners: OrdMap<Tenant, commit_owners::CommitOwners>,
    /// The latest approved undo plan of each active run.
    #[serde(skip)]
    pub(crate) approved_undos: OrdMap<RunId, (u64, operation_tables::Decision)>,
    /// The objects that each active run has created or copied.
    #[serde(skip)]
    pub(crate) origins: OrdMap<RunId, OrdMap<Digest, transparent_writes::Origin>>,
    /// The objects that each active run has written under each rule with `approval_after`.
    #[serde(skip)]
    pub(crate) budgets: OrdMap<RunId, OrdMap<Digest, u64>>,
    /// The waiters that have a pool, by its members.
    #[serde(skip)]
    pub(crate) pool_waiters: pool_waiters::PoolWaiters,
    /// The nodes on which the waiters' clients are waiting.
    #[serde(skip)]
    pub(crate) presence: presence::PresenceTable,
    /// The keys of evicted leases, which follow the tagged tables.
    #[serde(skip)]
    pub(crate) finished_keys: FinishedKeys,

    /// The archive entries read from disk for the current request. Empty between requests.
    #[serde(skip)]
    pub(crate) looked_up: Vec<crate::ArchiveEntry>,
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
    pub(crate) freed: SmallVec<[FreedScopes; 1]>,
    /// Waiting runs that may have become part of a wait-for cycle without a new request.
    pub(crate) may_deadlock: Vec<RunId>,
    /// Assignments that may have lost their lease or their run.
    pub(crate) interrupted: Vec<RunId>,
    /// Operations and jobs to archive.
    pub(crate) archived: Vec<ArchiveRecord>,
}

type FreedScopes = (Tenant, Arc<[WriteSetEntry]>);

impl ApplyContext {
    pub(crate) fn at(wall: Timestamp) -> Self {
        Self {
            wall,
            events: Vec::new(),
            freed: SmallVec::new(),
            may_deadlock: Vec::new(),
            interrupted: Vec::new(),
            archived: Vec::new(),
        }
    }
}

impl State {
    /// Creates an empty, uninitialized state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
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
        ends.into_iter()
            .chain(leases)
            .chain(runs)
            .chain(waits)
            .chain(self.next_job_deadline_ms())
            .chain(self.finished_keys.next_ms())
            .chain(self.calls.next_deadline().map(|(at, _)| at))
            .chain(self.tables.due.first().map(|(at, _)| *at))
            .chain(self.next_retention_ms())
            .min()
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
            request_records: self.key_count(),
            last_fence: self.last_fence,
            fence_skips: self.fence_skips,
        }
    }
}

pub(crate) const fn empty_reply() -> Success {
    Success { reply: Reply::Nothing, replayed: false }
}

/// The time of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The leader's log time, in milliseconds.
    pub log_ms: u64,
    /// Wall time, for display.
    pub wall: Timestamp,
}
