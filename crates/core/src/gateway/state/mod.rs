//! The state that the cluster keeps for gateways. The other files of `gateway/` have its transitions.
pub(crate) mod bases;
pub(crate) mod calls;
pub(crate) mod change_log;
pub(crate) mod changes;
pub(crate) mod commands;
pub(crate) mod commit_owners;
pub(crate) mod held_reads;
mod invariants;
mod invocation_records;
pub(crate) mod invocations;
mod latest;
pub(crate) mod locks;
pub(crate) mod object_state;
pub(crate) mod read_positions;
pub(crate) mod records;
mod rejected_bodies;
pub(crate) mod run_history;
pub(crate) mod runs;
pub(crate) mod tool_calls;
pub(crate) mod transparent_writes;
pub(crate) mod upgrade;
pub(crate) mod versions;

use crate::{
    collections::{OrdMap, OrdSet},
    operation::state::tables::Decision,
    stored::{digest::Digest, tables::stored_tables},
};
use alloc::{string::String, vec::Vec};
use bases::Bases;
use calls::{CallRecord, Calls};
use change_log::ChangeLog;
use changes::Changes;
use commands::Commands;
use commit_owners::CommitOwners;
use invocation_records::Invocations;
use read_positions::PositionLog;
use records::{LockRecord, Origin, RejectedBody};
use ringfence_protocol::{OperationId, Reason, ResourceId, RunId, Tenant};
use run_history::RunHistories;
use transparent_writes::TransparentWrites;
use versions::Versions;

/// The gateways' unfinished calls, the changes that they have made, and what each active run has seen through them.
///
/// A table whose own type keeps it consistent is lent for changes, as in [`Self::bases_mut`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Gateway {
    /// Gateway operations that have not finished.
    calls: Calls,
    /// Queued writes and holds.
    writes: TransparentWrites,
    /// Tenants whose gateway calls are frozen, with the reason.
    freezes: OrdMap<Tenant, Reason>,

    /// Versions of the resources written through the gateway.
    versions: Versions,
    /// The counter of changes, and the changes that predate the change logs.
    changes: Changes,
    /// The changes that can conflict with a basis.
    change_logs: OrdMap<Tenant, ChangeLog>,
    /// The agents that have pushed the latest commits of each tenant.
    commit_owners: OrdMap<Tenant, CommitOwners>,

    /// The tracked reads, lost leases and undelivered responses of active runs.
    run_histories: RunHistories,
    /// The states of objects that active runs have seen.
    bases: Bases,
    /// The latest command of each active run that an agent's commands share.
    commands: Commands,
    /// The calls of `retry_on_conflict` of each active run.
    invocations: OrdMap<RunId, Invocations>,
    /// The latest bodies of each active run that were rejected for a guarded upstream, oldest first.
    rejected_bodies: OrdMap<RunId, Vec<RejectedBody>>,
    /// The objects that each active run has created or copied.
    origins: OrdMap<RunId, OrdMap<Digest, Origin>>,
    /// The read positions of each active run without a job.
    read_positions: OrdMap<RunId, PositionLog>,
    /// The active runs that may have read without a record, so that their first position would be too new.
    runs_without_positions: OrdSet<RunId>,
    /// The Terraform locks of active runs.
    locks: OrdMap<Tenant, OrdMap<ResourceId, LockRecord>>,
    /// The sessions of each active run, by the name of the upstream.
    upstream_sessions: OrdMap<RunId, OrdMap<Digest, String>>,
    /// The latest approved undo plan of each active run.
    approved_undos: OrdMap<RunId, (u64, Decision)>,
}

stored_tables! {
    Gateway {
        calls: Calls,
        writes: TransparentWrites,
        freezes: OrdMap<Tenant, Reason>,
        versions: Versions,
        changes: Changes,
        change_logs: OrdMap<Tenant, ChangeLog>,
        commit_owners: OrdMap<Tenant, CommitOwners>,
        run_histories: RunHistories,
        bases: Bases,
        commands: Commands,
        invocations: OrdMap<RunId, Invocations>,
        rejected_bodies: OrdMap<RunId, Vec<RejectedBody>>,
        origins: OrdMap<RunId, OrdMap<Digest, Origin>>,
        read_positions: OrdMap<RunId, PositionLog>,
        runs_without_positions: OrdSet<RunId>,
        locks: OrdMap<Tenant, OrdMap<ResourceId, LockRecord>>,
        upstream_sessions: OrdMap<RunId, OrdMap<Digest, String>>,
        approved_undos: OrdMap<RunId, (u64, Decision)>,
    }
    derived {}
}

impl Gateway {
    pub(crate) fn call(&self, id: OperationId) -> Option<&CallRecord> {
        self.calls.get(id)
    }

    /// Whether an operation belongs to a gateway and has not finished.
    pub(crate) fn is_call(&self, id: OperationId) -> bool {
        self.call(id).is_some()
    }

    pub(crate) const fn calls(&self) -> &Calls {
        &self.calls
    }

    pub(crate) const fn calls_mut(&mut self) -> &mut Calls {
        &mut self.calls
    }

    pub(crate) const fn writes(&self) -> &TransparentWrites {
        &self.writes
    }

    pub(crate) const fn writes_mut(&mut self) -> &mut TransparentWrites {
        &mut self.writes
    }

    /// Returns the tenants whose gateway calls are frozen, with the reason.
    pub(crate) const fn freezes(&self) -> &OrdMap<Tenant, Reason> {
        &self.freezes
    }

    pub(crate) fn freeze(&mut self, tenant: Tenant, reason: Reason) {
        self.freezes.insert(tenant, reason);
    }

    pub(crate) fn unfreeze(&mut self, tenant: &Tenant) {
        self.freezes.remove(tenant);
    }

    pub(crate) const fn versions(&self) -> &Versions {
        &self.versions
    }

    pub(crate) const fn versions_mut(&mut self) -> &mut Versions {
        &mut self.versions
    }

    pub(crate) const fn changes(&self) -> &Changes {
        &self.changes
    }

    pub(crate) const fn changes_mut(&mut self) -> &mut Changes {
        &mut self.changes
    }

    /// Invalidates every version after up to `lost` log entries were lost. The new ones start at `floor` or later.
    pub(crate) fn invalidate_versions(&mut self, lost: u64, floor: u64) {
        self.versions.invalidate(lost, floor);
        self.changes.invalidate(lost);
    }

    /// Returns a tenant's change log, which exists from its first read or write through a gateway.
    pub(crate) fn change_log(&self, tenant: &Tenant) -> Option<&ChangeLog> {
        self.change_logs.get(tenant)
    }

    /// Returns a tenant's change log, and creates it if necessary.
    pub(crate) fn open_change_log(&mut self, tenant: &Tenant) -> &mut ChangeLog {
        self.change_logs.get_or_default(tenant)
    }

    pub(crate) fn commit_owners(&self, tenant: &Tenant) -> Option<&CommitOwners> {
        self.commit_owners.get(tenant)
    }

    pub(crate) fn commit_owners_mut(&mut self, tenant: &Tenant) -> &mut CommitOwners {
        self.commit_owners.get_or_default(tenant)
    }
}
