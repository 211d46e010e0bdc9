//! Request and response bodies for tokens, which authenticate principals.
use crate::{Name, Principal, Role, Tenant, Timestamp, TokenId};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The role of a new token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = RoleV2))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TokenRole {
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
    /// The `worker` role.
    Worker,
}

impl TokenRole {
    /// Returns the role in the token's principal. That of a gateway token is `target`.
    #[must_use]
    pub const fn principal_role(self) -> Role {
        match self {
            Self::Operator => Role::Operator,
            Self::Admin => Role::Admin,
            Self::Orchestrator => Role::Orchestrator,
            Self::Target | Self::Gateway => Role::Target,
            Self::Approver => Role::Approver,
            Self::Auditor => Role::Auditor,
            Self::Worker => Role::Worker,
        }
    }
}

impl From<Role> for TokenRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Operator => Self::Operator,
            Role::Admin => Self::Admin,
            Role::Orchestrator => Self::Orchestrator,
            Role::Target => Self::Target,
            Role::Approver => Self::Approver,
            Role::Auditor => Self::Auditor,
            Role::Worker => Self::Worker,
        }
    }
}

/// A request to create a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The principal's name within its role. Tokens with the same role and name authenticate the same
    /// principal.
    pub name: Name,
    /// The role that determines the token's permissions.
    pub role: TokenRole,
    /// The tenant. Required for an operator and optional for an admin.
    #[serde(default)]
    pub tenant: Option<Tenant>,
}

impl CreateToken {
    /// Creates the request.
    #[must_use]
    pub const fn new(name: Name, role: TokenRole, tenant: Option<Tenant>) -> Self {
        Self { name, role, tenant }
    }
}

/// A token. A gateway token reports the role `target`, and sets `gateway`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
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
    /// Present if the token has the permissions of the `gateway` role.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub gateway: bool,
}

impl Token {
    /// Creates a token without its secret.
    #[doc(hidden)]
    #[must_use]
    pub fn of(id: TokenId, tenant: Tenant, role: TokenRole, name: Name, created_at: Timestamp) -> Self {
        let (gateway, role) = (role == TokenRole::Gateway, role.principal_role());
        Self {
            id,
            tenant,
            role,
            principal: Principal::new(role, &name),
            name,
            created_at,
            secret: None,
            gateway,
        }
    }
}

/// Omits the secret.
impl core::fmt::Debug for Token {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Token")
            .field("id", &self.id)
            .field("principal", &self.principal)
            .finish_non_exhaustive()
    }
}
