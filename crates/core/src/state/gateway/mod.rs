//! The state that the cluster keeps for gateways. `gateway/` has its transitions.
pub(crate) mod bases;
pub(crate) mod calls;
pub(crate) mod change_log;
pub(crate) mod changes;
pub(crate) mod commit_owners;
pub(crate) mod object_state;
pub(crate) mod read_positions;
pub(crate) mod run_history;
pub(crate) mod transparent_writes;
pub(crate) mod versions;

use super::operations::tables::Decision;
use crate::{
    collections::{OrdMap, OrdSet},
    stored::digest::Digest,
};
use alloc::string::String;
use bases::Bases;
use calls::Calls;
use change_log::ChangeLog;
use changes::Changes;
use commit_owners::CommitOwners;
use read_positions::PositionLog;
use ringfence_protocol::{Reason, ResourceId, RunId, Tenant};
use run_history::RunHistories;
use transparent_writes::{LockRecord, Origin, TransparentWrites};
use versions::Versions;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Gateway {
    /// Gateway operations that have not finished.
    pub(crate) calls: Calls,
    /// Queued writes and holds.
    pub(crate) writes: TransparentWrites,
    /// Tenants whose gateway calls are frozen, with the reason.
    pub(crate) freezes: OrdMap<Tenant, Reason>,

    /// Versions of the resources written through the gateway.
    pub(crate) versions: Versions,
    /// The counter of changes, and the changes from below feature level 10.
    pub(crate) changes: Changes,
    /// The changes that can conflict with a basis.
    pub(crate) change_logs: OrdMap<Tenant, ChangeLog>,
    /// The agents that have pushed the latest commits of each tenant.
    pub(crate) commit_owners: OrdMap<Tenant, CommitOwners>,

    /// The tracked reads, lost leases and undelivered responses of active runs.
    pub(crate) run_histories: RunHistories,
    /// The states of objects that active runs have seen.
    pub(crate) bases: Bases,
    /// The objects that each active run has created or copied.
    pub(crate) origins: OrdMap<RunId, OrdMap<Digest, Origin>>,
    /// The read positions of each active run without a job.
    pub(crate) read_positions: OrdMap<RunId, PositionLog>,
    /// The active runs that may have read without a record: below feature level 15, or through an older gateway.
    pub(crate) runs_without_positions: OrdSet<RunId>,
    /// The Terraform locks of active runs.
    pub(crate) locks: OrdMap<Tenant, OrdMap<ResourceId, LockRecord>>,
    /// The sessions of each active run, by the name of the upstream.
    pub(crate) upstream_sessions: OrdMap<RunId, OrdMap<Digest, String>>,
    /// The latest approved undo plan of each active run.
    pub(crate) approved_undos: OrdMap<RunId, (u64, Decision)>,
}
