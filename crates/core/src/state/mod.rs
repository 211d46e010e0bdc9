//! The replicated state and command dispatch.
pub(crate) mod access;
pub(crate) mod archive;
pub(crate) mod archive_cache;
pub(crate) mod assignments;
pub(crate) mod bases;
pub(crate) mod change_log;
pub(crate) mod changes;
pub(crate) mod commit_owners;
pub(crate) mod finished_keys;
pub(crate) mod gateway_calls;
pub(crate) mod job_index;
pub(crate) mod job_reads;
pub(crate) mod jobs;
pub(crate) mod object_state;
pub(crate) mod operation_tables;
pub(crate) mod private_scopes;
pub(crate) mod read_positions;
pub(crate) mod records;
pub(crate) mod run_history;
pub(crate) mod sessions;
pub(crate) mod transparent_writes;
pub(crate) mod versions;

pub(crate) use crate::stored::digest;
pub use crate::time::Now;
use crate::{
    collections::{OrdMap, OrdSet},
    command::{Genesis, retention::Retention},
    lessor::{LeaseContext, Lessor, handoff::Rechecks},
    outcome::{ArchiveRecord, Event, Reply, Success},
    time::Deadlines,
};
use access::Access;
use alloc::vec::Vec;
use archive_cache::ArchiveCache;
use bases::Bases;
use change_log::ChangeLog;
use changes::Changes;
use digest::{Digest, KeyId};
use gateway_calls::Calls;
use operation_tables::OperationTables;
use ringfence_protocol::{ApprovalId, Name, OperationId, Reason, RunId, Tenant, Timestamp};
use run_history::RunHistories;
use transparent_writes::TransparentWrites;
use versions::Versions;

/// The replicated cluster state. Replicas that have applied the same commands encode identically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) genesis: Option<Genesis>,
    pub(crate) log_ms: u64,
    pub(crate) term: u64,
    pub(crate) lessor: Lessor,
    pub(crate) access: Access,
    pub(crate) deadlines: Deadlines,
    /// IDs of removed nodes.
    pub(crate) retired: OrdSet<u64>,
    pub(crate) level: u32,
    /// Operations, approvals and policies, from feature level [`OPERATIONS`](crate::level::OPERATIONS).
    pub(crate) tables: OperationTables,
    /// Withdrawn approvals, with the Unix time in milliseconds by which their statements have expired.
    pub(crate) withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
    /// The keys of `withdrawals`, by the log time at which they are evicted.
    pub(crate) withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,
    /// Gateway operations that have not finished.
    pub(crate) calls: Calls,
    /// Versions of the resources written through the gateway.
    pub(crate) versions: Versions,
    /// Tenants whose gateway calls are frozen, with the reason.
    pub(crate) freezes: OrdMap<Tenant, Reason>,
    /// Entries of the most recently archived operations.
    pub(crate) archive_cache: ArchiveCache,
    /// Key and expiry of the keyed requests for each operation in memory.
    pub(crate) operation_requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
    /// The shortest and longest retention that any policy sets.
    pub(crate) retention_bounds: Option<(Retention, Retention)>,
    /// For each webhook, the audit record up to which it has nothing left to deliver.
    pub(crate) webhook_cursors: OrdMap<Name, u64>,
    /// Queued writes and holds.
    pub(crate) writes: TransparentWrites,
    /// The counter of changes, and the changes from below feature level 10.
    pub(crate) changes: Changes,
    /// The tracked reads, lost leases and undelivered responses of active runs.
    pub(crate) run_histories: RunHistories,
    /// The states of objects that active runs have seen.
    pub(crate) bases: Bases,
    /// The changes that can conflict with a basis.
    pub(crate) change_logs: OrdMap<Tenant, ChangeLog>,
    /// The Terraform locks of active runs.
    pub(crate) locks: OrdMap<Tenant, OrdMap<ringfence_protocol::ResourceId, transparent_writes::LockRecord>>,
    /// The sessions of each active run, by the name of the upstream.
    pub(crate) upstream_sessions: OrdMap<RunId, OrdMap<Digest, alloc::string::String>>,
    /// The read positions of each active run without a job.
    pub(crate) read_positions: OrdMap<RunId, read_positions::PositionLog>,
    /// The active runs that may have read without a record: below feature level 15, or through an older gateway.
    pub(crate) runs_without_positions: OrdSet<RunId>,

    /// Assignments, for as long as their runs are retained.
    pub(crate) assignments: assignments::Assignments,
    /// The attempts and histories of their jobs.
    pub(crate) jobs: jobs::Jobs,
    /// The jobs that are open, paused or stuck, and those on their way back from the archive.
    pub(crate) job_index: job_index::JobIndex,
    /// The approvals for which jobs have paused, by the latest assignment. They stay here while a job is archived.
    pub(crate) job_waits: OrdMap<RunId, job_index::JobWait>,
    /// The job of each earlier ID in the histories that are in memory.
    pub(crate) earlier_job_ids: OrdMap<RunId, Digest>,
    /// The private scopes of each tenant's optimistic jobs.
    pub(crate) private_scopes: OrdMap<Tenant, private_scopes::PrivateScopes>,
    /// The operations that were canceled because their approval expired, for as long as their keys are known.
    pub(crate) unapproved: OrdMap<KeyId, OperationId>,
    /// The agents that have pushed the latest commits of each tenant.
    pub(crate) commit_owners: OrdMap<Tenant, commit_owners::CommitOwners>,
    /// The latest approved undo plan of each active run.
    pub(crate) approved_undos: OrdMap<RunId, (u64, operation_tables::Decision)>,
    /// The objects that each active run has created or copied.
    pub(crate) origins: OrdMap<RunId, OrdMap<Digest, transparent_writes::Origin>>,
    /// The objects that each active run has written under each rule with `approval_after`.
    pub(crate) budgets: OrdMap<RunId, OrdMap<Digest, u64>>,

    /// The archive entries read from disk for the current request. Empty between requests.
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
    pub(crate) rechecks: Rechecks,
    /// Assignments that may have lost their lease or their run.
    pub(crate) interrupted: Vec<RunId>,
    /// Operations and jobs to archive.
    pub(crate) archived: Vec<ArchiveRecord>,
}

impl ApplyContext {
    pub(crate) fn at(wall: Timestamp) -> Self {
        Self {
            wall,
            events: Vec::new(),
            rechecks: Rechecks::default(),
            interrupted: Vec::new(),
            archived: Vec::new(),
        }
    }

    /// Lends the lessor the part that it reports to.
    pub(crate) const fn for_lessor<'a>(
        &'a mut self,
        log_ms: u64,
        deadlines: &'a mut Deadlines,
    ) -> LeaseContext<'a> {
        LeaseContext {
            now: Now { log_ms, wall: self.wall },
            deadlines,
            events: &mut self.events,
            rechecks: &mut self.rechecks,
        }
    }
}

impl State {
    /// Creates an empty, uninitialized state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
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
        ends.into_iter()
            .chain(self.lessor.next_eviction_ms())
            .chain(self.next_job_deadline_ms())
            .chain(self.access.next_eviction_ms())
            .chain(self.calls.next_deadline().map(|(at, _)| at))
            .chain(self.tables.due.first().map(|(at, _)| *at))
            .chain(self.next_retention_ms())
            .min()
    }

    /// Returns counters that summarize the state.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            live_leases: self.lessor.live_leases(),
            ended_leases: self.lessor.ended_lease_count(),
            waiters: self.lessor.waiters().len(),
            active_runs: self.lessor.tenants().values().map(|tenant| tenant.active_runs).sum(),
            tokens: self.access.tokens().len(),
            request_records: self.access.key_count(),
            last_fence: self.lessor.last_fence(),
            fence_skips: self.lessor.fence_skips(),
        }
    }
}

pub(crate) const fn empty_reply() -> Success {
    Success { reply: Reply::Nothing, replayed: false }
}
