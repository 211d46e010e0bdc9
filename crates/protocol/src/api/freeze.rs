//! The freeze, which stops the writes of a tenant's agents.
use crate::{Reason, Scope, Timestamp};
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of a tenant's freezes that have a scope.
pub const MAX_FREEZES: usize = 256;

/// Request body of `POST /v1/freeze`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetFreeze {
    /// Whether to begin the freeze or to lift it.
    pub frozen: bool,
    /// The reason, shown to agents and recorded in the audit journal.
    pub reason: Reason,
    /// The scopes to freeze, or whose freezes to lift. Default: freeze the whole tenant, or lift every freeze.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(max_items = 256))]
    pub scopes: Vec<Scope>,
}

impl SetFreeze {
    /// Creates a request.
    #[must_use]
    pub const fn new(frozen: bool, reason: Reason, scopes: Vec<Scope>) -> Self {
        Self { frozen, reason, scopes }
    }
}

/// A freeze that is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Freeze {
    /// Increases with each freeze of the tenant. A grant whose claim `last_freeze` is lower was signed before this one.
    pub number: u64,
    /// The frozen scope, or `null` for the whole tenant.
    pub scope: Option<Scope>,
    /// The reason.
    pub reason: Reason,
    /// The time at which it began.
    pub since: Timestamp,
}

impl Freeze {
    /// Creates a freeze.
    #[must_use]
    pub const fn new(number: u64, scope: Option<Scope>, reason: Reason, since: Timestamp) -> Self {
        Self { number, scope, reason, since }
    }

    /// Returns whether this stops a lease that may write these scopes.
    pub fn stops<'a>(&self, mut written: impl Iterator<Item = &'a Scope>) -> bool {
        self.scope.as_ref().is_none_or(|frozen| written.any(|scope| frozen.overlaps(scope)))
    }

    /// Returns the command that lifts this freeze.
    #[must_use]
    pub fn remedy(&self) -> String {
        match &self.scope {
            Some(scope) => format!("ringfence unfreeze --scope '{scope}'"),
            None => "ringfence unfreeze".into(),
        }
    }
}

/// Response to `GET /v1/freeze` and `POST /v1/freeze`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FreezeStatus {
    /// The freezes in force, oldest first.
    pub freezes: Vec<Freeze>,
    /// The reason for a freeze of gateway calls alone, if there is one.
    pub gateway: Option<Reason>,
}
