//! Holders and waiters of a resource.
use crate::{Fence, LeaseId, Mode, Reason, ResourceId, RunId, Scope, api::Actions};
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
