//! The requests that begin and lift freezes.
use alloc::vec::Vec;
use ringfence_protocol::{Reason, Scope};
use serde::{Deserialize, Serialize};

/// A request to freeze scopes, or to lift all their freezes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeRequest {
    /// Whether to begin freezes or to lift them.
    pub frozen: bool,
    /// The reason.
    pub reason: Reason,
    /// The exact scopes. Without any, the request freezes the whole tenant, or lifts every freeze.
    pub scopes: Vec<Scope>,
}

/// A request to lift one freeze.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfreezeRequest {
    /// The number of the freeze.
    pub number: u64,
    /// The reason for lifting it.
    pub reason: Reason,
    /// What the freeze stops, for the audit record.
    pub extent: FreezeExtent,
}

/// The writes that a freeze stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezeExtent {
    /// Those of all agents.
    Tenant,
    /// Those to one scope.
    Scope(Scope),
    /// Gateway calls alone.
    Gateway,
}
