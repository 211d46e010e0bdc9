//! Request and response bodies for tokens, which authenticate principals.
use crate::{Name, Principal, Role, Tenant, Timestamp, TokenId};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The principal's name within its role. Tokens with the same role and name authenticate the same
    /// principal.
    pub name: Name,
    /// The role that determines the token's permissions.
    pub role: Role,
    /// The tenant. Required for an operator and optional for an admin.
    #[serde(default)]
    pub tenant: Option<Tenant>,
}

/// A token. Its secret is returned only once, at creation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Token {
    /// Token ID.
    pub id: TokenId,
    /// The owning tenant.
    pub tenant: Tenant,
    /// The role that determines the token's permissions.
    pub role: Role,
    /// The principal's name.
    pub name: Name,
    /// The principal, as `role:name`.
    pub principal: Principal,
    /// Creation time.
    pub created_at: Timestamp,
    /// The secret. Returned only once, at creation.
    pub secret: Option<String>,
}

/// The role of a new token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RoleV2 {
    /// The `operator` role.
    Operator,
    /// The `admin` role.
    Admin,
    /// The `orchestrator` role.
    Orchestrator,
    /// The `target` role.
    Target,
    /// The `approver` role.
    Approver,
    /// The `auditor` role.
    Auditor,
    /// Executes operations on behalf of runs.
    Gateway,
}

impl RoleV2 {
    /// Returns the 0.1.0 role, if there is one.
    #[must_use]
    pub const fn to_v1(self) -> Option<Role> {
        match self {
            Self::Operator => Some(Role::Operator),
            Self::Admin => Some(Role::Admin),
            Self::Orchestrator => Some(Role::Orchestrator),
            Self::Target => Some(Role::Target),
            Self::Approver => Some(Role::Approver),
            Self::Auditor => Some(Role::Auditor),
            Self::Gateway => None,
        }
    }
}

/// A request to create a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = CreateToken))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct CreateTokenV2 {
    /// The principal's name within its role. Tokens with the same role and name authenticate the same
    /// principal.
    pub name: Name,
    /// The role that determines the token's permissions.
    pub role: RoleV2,
    /// The tenant. Required for an operator and optional for an admin.
    #[serde(default)]
    pub tenant: Option<Tenant>,
}

impl CreateTokenV2 {
    /// Creates the request.
    #[must_use]
    pub const fn new(name: Name, role: RoleV2, tenant: Option<Tenant>) -> Self {
        Self { name, role, tenant }
    }
}

/// A token. A gateway token reports the role `target`, so that 0.1.0 clients can decode it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Token))]
#[non_exhaustive]
pub struct TokenV2 {
    /// Token ID.
    pub id: TokenId,
    /// The owning tenant.
    pub tenant: Tenant,
    /// The role that determines the token's permissions.
    pub role: Role,
    /// The principal's name.
    pub name: Name,
    /// The principal, as `role:name`.
    pub principal: Principal,
    /// Creation time.
    pub created_at: Timestamp,
    /// The secret. Returned only once, at creation.
    pub secret: Option<String>,
    /// Present if the token has the permissions of the `gateway` role.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub gateway: bool,
}

impl TokenV2 {
    /// Extends a 0.1.0 token.
    #[must_use]
    pub fn new(
        Token { id, tenant, role, name, principal, created_at, secret }: Token,
        gateway: bool,
    ) -> Self {
        Self { id, tenant, role, name, principal, created_at, secret, gateway }
    }
}
