//! The state of jobs. `assignment/` has its transitions.
pub(crate) mod assignments;
pub(crate) mod index;
pub(crate) mod private_scopes;
pub(crate) mod reads;
pub(crate) mod records;

use crate::{collections::OrdMap, stored::digest::Digest};
use assignments::Assignments;
use index::{JobIndex, JobWait};
use private_scopes::PrivateScopes;
use records::JobRecords;
use ringfence_protocol::{RunId, Tenant};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Jobs {
    /// Assignments, for as long as their runs are retained.
    pub(crate) assignments: Assignments,
    /// The attempts and histories of their jobs.
    pub(crate) records: JobRecords,
    /// The jobs that are open, paused or stuck, and those on their way back from the archive.
    pub(crate) index: JobIndex,
    /// The approvals for which jobs have paused, by the latest assignment. They stay here while a job is archived.
    pub(crate) waits: OrdMap<RunId, JobWait>,
    /// The job of each earlier ID in the histories that are in memory.
    pub(crate) earlier_ids: OrdMap<RunId, Digest>,
    /// The private scopes of each tenant's optimistic jobs.
    pub(crate) private_scopes: OrdMap<Tenant, PrivateScopes>,
}
