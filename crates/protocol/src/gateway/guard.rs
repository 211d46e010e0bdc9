//! Messages about a write for which the upstream's guard decides what must be leased and approved.
use crate::{
    Action, Fence, Fingerprint, Scope,
    api::{ChangeSummary, Json},
};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The most that a write can need besides its own resource and action, as its guard has published it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GuardedRoute {
    /// The further actions that a command of the route can have.
    pub actions: Vec<Action>,
    /// The scopes that the route covers.
    pub scopes: Vec<Scope>,
}

/// The reason for a guard's rejection, if the cluster can provide what is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GuardDemand {
    /// The lease lacks these scopes.
    Lease(Vec<Scope>),
    /// The write needs an approval.
    Approval(GuardRequest),
}

/// The members of a guard's `409 approval_required`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct GuardRequest {
    /// The command as the guard derives it.
    pub command: Option<Json>,
    /// The further actions of this command.
    pub further_actions: Vec<Action>,
    /// The scopes that the approval must cover.
    pub covers: Vec<Scope>,
    /// The rows that the write changes.
    pub summary: Option<ChangeSummary>,
    /// The fingerprint of `command`, which the gateway adds to a request with a summary.
    pub fingerprint: Option<Fingerprint>,
}

/// The terms of an attempt at a guarded upstream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GuardedAttempt {
    /// Whether policy holds the write, so that its grant must make the guard require a statement.
    pub is_held: bool,
    /// The attempts that may reach the guard, ending with this one. The grant of each has a scope of its own.
    pub attempts: Vec<u64>,
    /// The fence of a grant for a lookup, which fences out the earlier attempts.
    pub lookup_fence: Option<Fence>,
    /// The guard's fingerprint of the command, if it has named one with a summary.
    pub fingerprint: Option<Fingerprint>,
}
