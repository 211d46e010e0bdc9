//! Request and response bodies for sessions, which are short-lived credentials for people.
use crate::{Name, Principal, Role, Tenant, Timestamp};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Prefix of a session secret.
pub const SESSION_PREFIX: &str = "rfs_";
/// Prefix of a one-time sign-in code.
pub const SIGN_IN_CODE_PREFIX: &str = "rfl_";

/// Request body of `POST /v1/sessions`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct CreateSession {
    /// Whether to return a one-time code instead of a session. The code is valid for at most 10 minutes, and
    /// only as the credential of this request. Default: `false`.
    pub link: bool,
    /// Up to four further tokens of the same tenant, whose roles the session also gets.
    #[cfg_attr(feature = "openapi", schema(max_items = 4))]
    pub tokens: Vec<String>,
    /// The person to sign in, whom the caller has authenticated. Requires the operator token, and excludes
    /// `tokens`.
    pub person: Option<Person>,
    /// Lifetime in milliseconds (1,000 to 604,800,000). Default: 43,200,000.
    #[cfg_attr(feature = "openapi", schema(minimum = 1000, maximum = 604_800_000))]
    pub ttl_ms: Option<u64>,
}

/// A person whom an identity provider has authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Person {
    /// The tenant.
    pub tenant: Tenant,
    /// The name of the person's principals.
    pub name: Name,
    /// One to three of `approver`, `auditor` and `admin`.
    #[cfg_attr(feature = "openapi", schema(min_items = 1, max_items = 3))]
    pub roles: Vec<Role>,
}

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Session {
    /// The tenant, or `null` for the operator.
    pub tenant: Option<Tenant>,
    /// The roles. A request uses the first that has the permission it needs.
    pub roles: Vec<Role>,
    /// The principal for each role.
    pub principals: Vec<Principal>,
    /// Expiry time.
    pub expires_at: Timestamp,
    /// The session secret or one-time code. Returned only at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}
