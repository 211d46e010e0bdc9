//! The state of operations, approvals and policies. `operation/`, `approval/` and `policy/` have its transitions.
pub(crate) mod archive;
pub(crate) mod archive_cache;
pub(crate) mod tables;

use crate::{
    collections::{OrdMap, OrdSet},
    command::retention::Retention,
    stored::{
        archive_entry::ArchiveEntry,
        digest::{Digest, KeyId},
    },
};
use alloc::vec::Vec;
use archive_cache::ArchiveCache;
use ringfence_protocol::{ApprovalId, OperationId, RunId, Tenant};
use tables::OperationTables;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Operations {
    /// Operations, approvals and policies, from feature level [`OPERATIONS`](crate::level::OPERATIONS).
    pub(crate) tables: OperationTables,
    /// Key and expiry of the keyed requests for each operation in memory.
    pub(crate) requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
    /// The operations that were canceled because their approval expired, for as long as their keys are known.
    pub(crate) unapproved: OrdMap<KeyId, OperationId>,
    /// The objects that each active run has written under each rule with `approval_after`.
    pub(crate) budgets: OrdMap<RunId, OrdMap<Digest, u64>>,

    /// Withdrawn approvals, with the Unix time in milliseconds by which their statements have expired.
    pub(crate) withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
    /// The keys of `withdrawals`, by the log time at which they are evicted.
    pub(crate) withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,

    /// Entries of the most recently archived operations.
    pub(crate) archive_cache: ArchiveCache,
    /// The shortest and longest retention that any policy sets.
    pub(crate) retention_bounds: Option<(Retention, Retention)>,
    /// The archive entries read from disk for the current request. Empty between requests.
    pub(crate) looked_up: Vec<ArchiveEntry>,
}
