//! The replicated state, which consists of one part for each owner. `format/` decides how their tables are stored.
//!
//! A part's fields are private. Its methods keep its tables and their indexes consistent, and its `check_invariants`
//! states what that means. A transition that needs one part is a method of that part, and so cannot reach the others.
//! One that concerns several is a method of [`State`].

pub(crate) use crate::stored::digest;
pub use crate::time::Now;
use crate::{
    access::state::Access,
    collections::{OrdMap, OrdSet},
    command::Genesis,
    freeze::state::Freezes,
    gateway::state::Gateway,
    job::state::Jobs,
    lease::lessor::{LeaseContext, Lessor, rechecks::Rechecks},
    operation::state::Operations,
    outcome::{ArchiveRecord, Event, Reply, Success},
    time::Deadlines,
};
use alloc::vec::Vec;
use ringfence_protocol::{Name, RunId, Timestamp};

/// The replicated cluster state. Replicas that have applied the same commands encode identically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) genesis: Option<Genesis>,
    pub(crate) level: u32,
    pub(crate) term: u64,
    /// IDs of removed nodes.
    pub(crate) retired: OrdSet<u64>,

    pub(crate) log_ms: u64,
    pub(crate) deadlines: Deadlines,

    // A cluster that only grants leases needs these two parts.
    pub(crate) lessor: Lessor,
    pub(crate) access: Access,

    // The features that are built on leases.
    pub(crate) operations: Operations,
    pub(crate) jobs: Jobs,
    pub(crate) gateway: Gateway,
    pub(crate) freezes: Freezes,
    /// For each webhook, the audit record up to which it has nothing left to deliver.
    pub(crate) webhook_cursors: OrdMap<Name, u64>,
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
    /// Jobs that may have lost their lease or their run.
    pub(crate) interrupted: Vec<RunId>,
    /// Operations and jobs to archive.
    pub(crate) archived: Vec<ArchiveRecord>,
    pub(crate) permanent_keys: Vec<ArchiveRecord>,
}

impl ApplyContext {
    pub(crate) fn at(wall: Timestamp) -> Self {
        Self {
            wall,
            events: Vec::new(),
            rechecks: Rechecks::default(),
            interrupted: Vec::new(),
            archived: Vec::new(),
            permanent_keys: Vec::new(),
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
            .chain(self.lessor.has_backlog().then_some(self.log_ms))
            .chain(self.lessor.next_eviction_ms())
            .chain(self.jobs.next_deadline_ms(self.features(), self.log_ms))
            .chain(self.access.next_eviction_ms())
            .chain(self.gateway.calls().next_deadline().map(|(at, _)| at))
            .chain(self.operations.next_timer_ms())
            .chain(self.operations.next_retention_ms(self.log_ms))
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
