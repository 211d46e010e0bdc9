//! The state that the cluster keeps for a run at an upstream: its locks and its MCP sessions.
use super::GatewayClaim;
use crate::{LeaseId, OperationId, Reason, ResourceId};
use alloc::{boxed::Box, string::String};
use serde::{Deserialize, Serialize};

/// Maximum size of a key that is forwarded to an upstream, and of the description of a session.
pub const MAX_UPSTREAM_TEXT_BYTES: usize = 4096;

/// Changes the record of a lock that a client takes in its own protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayLock {
    /// The locked resource.
    pub resource: ResourceId,
    /// The client's ID for the lock.
    pub name: Reason,
    /// The change.
    pub change: LockChange,
}

/// An event in the life of a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LockChange {
    /// The client has taken the lock. This is rejected if its writes need an approval that it lacks.
    Take {
        /// The lease that the run holds on the resource.
        lease: LeaseId,
        /// Whether the lease was acquired for the lock, so that it may be acquired again.
        is_resumable: bool,
        /// A claim that stands for the writes under the lock, if the client will make any.
        writes: Option<Box<GatewayClaim>>,
        /// The operation with which that claim was approved.
        approved: Option<OperationId>,
    },
    /// Acquires the lease again if it has expired, and no other has been granted on the resource since.
    Resume,
    /// The client has released the lock.
    Release,
}

/// Reads a run's session with an upstream, after replacing `old` with `new` if they differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewaySession {
    /// The name of the upstream.
    pub upstream: Reason,
    /// The description that the gateway has read. Any other stays as it is.
    pub old: Option<String>,
    /// The description to store, which only gateways interpret.
    pub new: Option<String>,
}
