//! The freeze, which stops the writes of a tenant's agents.
use crate::{Principal, Reason, Scope, Timestamp};
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of a tenant's freezes. The first freeze of the whole tenant can exceed it.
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
    /// The scopes to freeze, or whose freezes to lift. Each includes its descendants, also without `/**`. Default:
    /// freeze the whole tenant, or lift every freeze.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(max_items = 256))]
    pub scopes: Vec<Scope>,
    /// The numbers of the freezes to lift, instead of `scopes`. A freeze that has begun since you read them then stays
    /// in force. A number that is not in force is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numbers: Option<Vec<u64>>,
}

impl SetFreeze {
    /// Creates a request.
    #[must_use]
    pub const fn new(frozen: bool, reason: Reason, scopes: Vec<Scope>) -> Self {
        Self { frozen, reason, scopes, numbers: None }
    }

    /// Creates a request that lifts the freezes with these numbers, and no others.
    #[must_use]
    pub const fn lift(reason: Reason, numbers: Vec<u64>) -> Self {
        Self { frozen: false, reason, scopes: Vec::new(), numbers: Some(numbers) }
    }
}

/// A freeze that is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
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
    /// The principal that began it. Absent for the freeze of a restore, and for one from release 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<Principal>,
}

impl Freeze {
    /// Creates a freeze.
    #[must_use]
    pub const fn new(number: u64, scope: Option<Scope>, reason: Reason, since: Timestamp) -> Self {
        Self { number, scope, reason, since, created_by: None }
    }

    /// Returns whether this stops a lease that may write these scopes.
    pub fn stops<'a>(&self, mut written: impl Iterator<Item = &'a Scope>) -> bool {
        self.scope.as_ref().is_none_or(|frozen| written.any(|scope| frozen.overlaps(scope)))
    }

    /// Describes when the freeze began, and who began it.
    #[must_use]
    pub fn origin(&self) -> String {
        origin(Some(self.since), self.created_by.as_ref())
    }

    /// Returns the command that lifts this freeze.
    #[must_use]
    pub fn remedy(&self) -> String {
        remedy(self.number)
    }
}

/// A freeze of gateway calls alone that is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct GatewayOnlyFreeze {
    /// Differs from the number of every other freeze of the tenant. It is 0 for a freeze from release 0.2.0 or earlier.
    pub number: u64,
    /// The reason.
    pub reason: Reason,
    /// The time at which it began, or `null` if `number` is 0.
    pub since: Option<Timestamp>,
    /// The principal that began it, or `null` if `number` is 0.
    pub created_by: Option<Principal>,
}

impl GatewayOnlyFreeze {
    /// Creates a freeze without a time or a principal.
    #[must_use]
    pub const fn new(number: u64, reason: Reason) -> Self {
        Self { number, reason, since: None, created_by: None }
    }

    /// Describes when the freeze began, and who began it.
    #[must_use]
    pub fn origin(&self) -> String {
        origin(self.since, self.created_by.as_ref())
    }

    /// Returns the command that lifts this freeze.
    #[must_use]
    pub fn remedy(&self) -> String {
        remedy(self.number)
    }
}

fn origin(since: Option<Timestamp>, created_by: Option<&Principal>) -> String {
    let by = created_by.map(|principal| format!(", by {principal}")).unwrap_or_default();
    since.map_or_else(|| "since an unknown time".into(), |since| format!("since {since}{by}"))
}

fn remedy(number: u64) -> String {
    format!("ringfence unfreeze {number}")
}

/// Response to `GET /v1/freeze` and `POST /v1/freeze`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FreezeStatus {
    /// The freezes in force, oldest first.
    pub freezes: Vec<Freeze>,
    /// The reason for the oldest of `gateway_freezes`, if there is one.
    pub gateway: Option<Reason>,
    /// The freezes of gateway calls alone, oldest first.
    #[serde(default)]
    pub gateway_freezes: Vec<GatewayOnlyFreeze>,
}
