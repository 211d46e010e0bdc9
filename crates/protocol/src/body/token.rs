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
