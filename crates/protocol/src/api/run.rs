//! Request and response bodies for runs.
use crate::{Principal, Reason, RunId, Scope, Tenant, Timestamp, api::Lease, name::LabelKey};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of labels on a run.
pub const MAX_LABELS: usize = 32;

/// Whether a run's grants authorize writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Authority {
    /// The run's grants authorize writes.
    #[default]
    Write,
    /// The run's grants do not authorize writes. Use this if its write set cannot be determined.
    Propose,
}

/// Request body of `POST /v1/runs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateRun {
    /// Display name of the run.
    pub name: Reason,
    /// Labels for display and search. At most 32.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub labels: BTreeMap<LabelKey, Reason>,
    /// Scopes within which the run can acquire leases, use operations and call the gateway. Default:
    /// restricted only by policy.
    #[serde(default)]
    pub allow: Option<Vec<Scope>>,
    /// Whether the run's grants authorize writes. Default: `write`.
    #[serde(default)]
    pub authority: Authority,
    /// Lifetime of the run in milliseconds, from 1,000 to 2,592,000,000 (30 days). Default: 3,600,000 (1
    /// hour).
    #[serde(default)]
    pub lifetime_ms: Option<u64>,
}

/// Request body of `POST /v1/shared-runs`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct JoinRun {
    /// The name under which the principal shares the run.
    pub name: Reason,
    /// The `allow` list of a new run. An existing run keeps its own, which must contain these scopes.
    #[serde(default)]
    pub allow: Option<Vec<Scope>>,
    /// A run that the caller has created for one process. It is not shared, and ends 3 days after the last such request.
    #[serde(default)]
    pub own: Option<RunId>,
    /// The random ID of a command that needs the run to itself. It has it if the run's label `exec_command` is that ID.
    /// `own` is then the run that the command already uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Reason>,
    /// Identifies the agent of that command, instead of `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<Reason>,
    /// Whether that command has ended, so that the next one can use the run.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[cfg_attr(feature = "openapi", schema(required = false))]
    pub has_ended: bool,
}

impl JoinRun {
    /// The label with the ID of the command that uses a run.
    pub const COMMAND_LABEL: &str = "exec_command";
    /// The value of that label between two commands.
    pub const NO_COMMAND: &str = "none";

    /// Creates a request for a run that any commands use at the same time.
    #[must_use]
    pub const fn new(name: Reason, allow: Option<Vec<Scope>>, own: Option<RunId>) -> Self {
        Self { name, allow, own, command: None, agent: None, has_ended: false }
    }

    /// Returns the value of [`Self::COMMAND_LABEL`].
    #[must_use]
    pub fn command_in(labels: &BTreeMap<LabelKey, Reason>) -> Option<&str> {
        labels.iter().find(|(key, _)| key.as_str() == Self::COMMAND_LABEL).map(|(_, value)| value.as_str())
    }
}

/// Request body of `POST /v1/runs/{run}/end` and `…/revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EndRun {
    /// Reason for ending or revoking the run.
    pub reason: Reason,
}

/// Request body of `POST /v1/runs/{run}/extend`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ExtendRun {
    /// Time to add to the run's lifetime, in milliseconds. The lifetime can reach at most 30 days.
    pub by_ms: u64,
}

impl ExtendRun {
    /// Creates a request that adds `by_ms` to the lifetime.
    #[must_use]
    pub const fn new(by_ms: u64) -> Self {
        Self { by_ms }
    }
}

/// State of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// The run is active.
    Active,
    /// The run was ended.
    Ended,
    /// The run was revoked.
    Revoked,
    /// The run's lifetime expired.
    Expired,
}

impl RunState {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Ended => "ended",
            Self::Revoked => "revoked",
            Self::Expired => "expired",
        }
    }
}

impl core::fmt::Display for RunState {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.as_str())
    }
}

impl core::str::FromStr for RunState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Active, Self::Ended, Self::Revoked, Self::Expired]
            .into_iter()
            .find(|state| state.as_str() == text)
            .ok_or("expected active, ended, revoked or expired")
    }
}

/// A run and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Run {
    /// Run ID.
    pub id: RunId,
    /// The owning tenant.
    pub tenant: Tenant,
    /// Display name of the run.
    pub name: Reason,
    /// The run's labels.
    pub labels: BTreeMap<LabelKey, Reason>,
    /// Scopes within which the run can acquire leases, use operations and call the gateway, or `null` if
    /// restricted only by policy.
    pub allow: Option<Vec<Scope>>,
    /// Whether the run's grants authorize writes.
    pub authority: Authority,
    /// Current state.
    pub state: RunState,
    /// The principal that created the run.
    pub created_by: Principal,
    /// Creation time.
    pub created_at: Timestamp,
    /// Approximate wall-clock expiry time.
    pub expires_at: Timestamp,
    /// Remaining lifetime as of the response, in milliseconds.
    pub expires_in_ms: u64,
    /// Reason the run was ended or revoked.
    pub reason: Option<Reason>,
    /// The run's live leases. Returned only when a single run is requested.
    pub leases: Option<Vec<Lease>>,
    /// The run credential. Returned only by the create request.
    pub token: Option<String>,
}

impl Run {
    /// Creates an active run whose other fields are unset or zero.
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        id: RunId,
        tenant: Tenant,
        name: Reason,
        created_by: Principal,
        created_at: Timestamp,
    ) -> Self {
        Self {
            id,
            tenant,
            name,
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::default(),
            state: RunState::Active,
            created_by,
            created_at,
            expires_at: created_at,
            expires_in_ms: 0,
            reason: None,
            leases: None,
            token: None,
        }
    }
}
