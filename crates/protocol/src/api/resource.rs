//! Holders, waiters and latest writes of a resource.
use super::{Actions, WrittenResource};
use crate::{Action, Fence, LeaseId, Mode, OperationId, Reason, ResourceId, RunId, Scope, Timestamp};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/resources/{resource}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Resource {
    /// The requested resource.
    pub resource: ResourceId,
    /// The highest retained fence, including end fences, of any scope that covers the resource. `null` if
    /// there is none.
    pub highest_fence: Option<Fence>,
    /// Holders of scopes that cover the resource.
    pub holders: Vec<Holder>,
    /// Waiters for scopes that cover the resource.
    pub waiting: Vec<Waiter>,
}

/// One entry of a live lease that covers a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Holder {
    /// The lease.
    pub lease: LeaseId,
    /// The run that holds the lease.
    pub run: RunId,
    /// The lease's fencing token.
    pub fence: Fence,
    /// The scope in its write set that covers the resource.
    pub scope: Scope,
    /// The mode of that entry.
    pub mode: Mode,
    /// The actions of that entry.
    pub actions: Actions,
    /// Purpose of the lease.
    pub purpose: Option<Reason>,
    /// Time until the lease expires unless renewed, in milliseconds.
    pub expires_in_ms: u64,
}

/// One entry of a waiting lease that covers a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Waiter {
    /// The waiting lease.
    pub lease: LeaseId,
    /// The waiting run.
    pub run: RunId,
    /// The scope in its write set that covers the resource.
    pub scope: Scope,
    /// The mode of that entry.
    pub mode: Mode,
    /// Queue position, starting at 1.
    pub position: u64,
}

/// The latest writes to a resource that guards and gateways have reported. People's edits are not among them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LatestWrites {
    /// The writes, newest first.
    pub items: Vec<ReportedWrite>,
    /// Whether the audit journal may have older ones.
    pub is_truncated: bool,
}

/// A completed write to one resource, from its receipt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReportedWrite {
    /// Sequence number of the receipt in the audit journal.
    pub seq: u64,
    /// Time of the report.
    pub at: Timestamp,
    /// The run that made the write.
    pub run: Option<RunId>,
    /// Name of that run's job.
    pub job: Option<Reason>,
    /// The action of the write.
    pub action: Option<Action>,
    /// The operation that the write has executed.
    pub operation: Option<OperationId>,
    /// The changed fields, if the target has reported them for this resource.
    pub changed_fields: Vec<Reason>,
    /// The resulting `ETag`, if the target has reported one for this resource.
    pub version: Option<Reason>,
    /// The changed columns and rows, if the resource is in a protected table.
    pub change: Option<WrittenResource>,
}

impl ReportedWrite {
    /// Extracts the write to a resource from a receipt, unless the receipt does not name it as written.
    #[doc(hidden)]
    #[must_use]
    pub fn of(receipt: super::AuditRecord, resource: &ResourceId) -> Option<Self> {
        let is_own = receipt.resource == Some(resource.scope());
        let change = receipt.changes.into_iter().find(|change| change.resource == *resource);
        (is_own || change.is_some()).then(|| Self {
            seq: receipt.seq,
            at: receipt.at,
            run: receipt.run,
            job: receipt.job,
            action: receipt.action,
            operation: receipt.operation,
            changed_fields: if is_own { receipt.changed_fields } else { Vec::new() },
            version: receipt.resulting_etag.filter(|_| is_own),
            change,
        })
    }
}
