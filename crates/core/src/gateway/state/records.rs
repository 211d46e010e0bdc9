//! The records of the locks that active runs hold, of the objects that they have created, and of their rejected bodies.
use super::read_positions::Positions;
use crate::{operation::state::tables::Decision, stored::digest::Digest};
use ringfence_protocol::{Action, LeaseId, OperationId, Reason, ResourceId, RunId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RejectedBody {
    pub(super) resource: ResourceId,
    pub(super) body: (Digest, u64),
    pub(super) positions: Positions,
}

/// The latest lock on a resource, until it is released or another lease is granted there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockRecord {
    pub(crate) run: RunId,
    pub(crate) name: Reason,
    pub(crate) lease: LeaseId,
    /// The TTL and the purpose with which the lease may be acquired again.
    pub(crate) resumption: Option<(u64, Option<Reason>)>,
    /// The action that an approver has permitted under the lock.
    pub(crate) approval: Option<(Action, Decision)>,
    /// The ID that the latest write which named the lock has, if it is new.
    pub(crate) write: Option<OperationId>,
}

/// A run's part in the existence of an object. Versions are those of the change log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Whether the last write of the object that the run has started is a successful copy.
    pub(crate) is_copy: bool,
    /// The latest write that found the object missing.
    pub(crate) creating: Option<OperationId>,
    /// The version at which the run created it.
    pub(crate) created: Option<u64>,
    /// The version at which the run copied it, the digest of its content then, and the copy.
    pub(crate) copy: Option<(u64, u64, ResourceId)>,
}
