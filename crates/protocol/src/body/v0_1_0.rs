//! Structs that callers can build with a literal, and that therefore cannot gain fields.
//!
//! Each has a successor of the same name in [`api`]. A conversion from the successor drops the newer fields.
use crate::{
    Action, Fence, LeaseId, Mode, Name, Principal, Reason, ResourceId, Role, RunId, Scope, Tenant, Timestamp,
    TokenId,
    api::{self, Authority, BreakGlass, Conflict, LeaseState, Previous, RunState, WriteSetEntry},
    name::LabelKey,
    problem::EndReason,
};
#[cfg(feature = "json")]
use crate::{
    ApprovalId, Fingerprint, OperationId, OperationState,
    api::{
        Actions, ApprovalRule, BusinessKeyRule, ClaimOutcome, Executor, Json, LeaseRule, OperationResult,
        RequiredBound, Step, StepKeys,
    },
    name::{BusinessKey, Version},
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Defines a frozen struct. With `from`, also converts it to and from its successor, whose newer fields come from the
/// given expression.
macro_rules! frozen {
    ($(#[$attribute:meta])* $name:ident { $($(#[$field_attribute:meta])* $field:ident: $type:ty,)* }) => {
        #[doc = concat!("The fields that [`api::", stringify!($name), "`] had when it was first released.")]
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        $(#[$attribute])*
        pub struct $name {
            $(
                #[doc = concat!("See [`api::", stringify!($name), "::", stringify!($field), "`].")]
                $(#[$field_attribute])*
                pub $field: $type,
            )*
        }
    };
    ($(#[$attribute:meta])* $name:ident { $($(#[$field_attribute:meta])* $field:ident: $type:ty,)* } from |$old:ident| $rest:expr) => {
        frozen! { $(#[$attribute])* $name { $($(#[$field_attribute])* $field: $type,)* } }

        impl From<$name> for api::$name {
            fn from($old: $name) -> Self {
                let mut current = $rest;
                $(current.$field = $old.$field;)*
                current
            }
        }

        impl From<api::$name> for $name {
            fn from(current: api::$name) -> Self {
                Self { $($field: current.$field,)* }
            }
        }
    };
}

frozen! {
    #[serde(deny_unknown_fields)]
    AcquireLease {
        #[serde(default)]
        run: Option<RunId>,
        write_set: Vec<WriteSetEntry>,
        #[serde(default)]
        ttl_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        wait_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        max_hold_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stall_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lock_delay_ms: Option<u64>,
        #[serde(default)]
        purpose: Option<Reason>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        break_glass: Option<BreakGlass>,
    }
    from |old| Self::new(Vec::new())
}

frozen! {
    #[derive(Default)]
    #[serde(deny_unknown_fields)]
    RenewLease {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        progress: Option<u64>,
    }
    from |old| Self::new(None)
}

frozen! {
    Lease {
        id: LeaseId,
        run: RunId,
        state: LeaseState,
        reason: Option<EndReason>,
        fence: Option<Fence>,
        end_fence: Option<Fence>,
        write_set: Vec<WriteSetEntry>,
        ttl_ms: u64,
        waited_ms: u64,
        expires_in_ms: u64,
        expires_at: Timestamp,
        granted_at: Option<Timestamp>,
        queue_position: Option<u64>,
        purpose: Option<Reason>,
        grant: Option<String>,
        previous: Vec<Previous>,
    }
    from |old| Self::new(old.id, old.run, old.state, old.expires_at)
}

frozen! {
    QueuedLease {
        lease: Lease,
        blockers: Vec<Conflict>,
        truncated: bool,
    }
}

frozen! {
    Run {
        id: RunId,
        tenant: Tenant,
        name: Reason,
        labels: BTreeMap<LabelKey, Reason>,
        allow: Option<Vec<Scope>>,
        authority: Authority,
        state: RunState,
        created_by: Principal,
        created_at: Timestamp,
        expires_at: Timestamp,
        expires_in_ms: u64,
        reason: Option<Reason>,
        leases: Option<Vec<Lease>>,
        token: Option<String>,
    }
}

frozen! {
    #[serde(deny_unknown_fields)]
    CreateToken {
        name: Name,
        role: Role,
        #[serde(default)]
        tenant: Option<Tenant>,
    }
}

frozen! {
    Token {
        id: TokenId,
        tenant: Tenant,
        role: Role,
        name: Name,
        principal: Principal,
        created_at: Timestamp,
        secret: Option<String>,
    }
    from |old| Self::of(old.id, old.tenant.clone(), old.role.into(), old.name.clone(), old.created_at)
}

frozen! {
    #[serde(deny_unknown_fields)]
    Verify {
        grant: String,
        resource: ResourceId,
        action: Action,
    }
    from |old| Self::new(String::new(), old.resource.clone(), old.action.clone())
}

frozen! {
    Verdict {
        allowed: bool,
        run: RunId,
        lease: LeaseId,
        fence: Fence,
        mode: Mode,
        expires_in_ms: u64,
    }
    from |old| Self::new(old.run, old.lease, old.fence, old.mode, 0)
}

#[cfg(feature = "json")]
frozen! {
    #[derive(Default)]
    #[serde(deny_unknown_fields)]
    Policies {
        #[serde(default)]
        rules: Vec<PolicyRule>,
        #[serde(default)]
        registered: Option<Vec<Scope>>,
        #[serde(default)]
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u16>))]
        retention_days: BTreeMap<Name, u16>,
    }
}

#[cfg(feature = "json")]
frozen! {
    #[serde(deny_unknown_fields)]
    PolicyRule {
        scope: Scope,
        #[serde(default)]
        actions: Actions,
        #[serde(default)]
        approval: Option<ApprovalRule>,
        #[serde(default)]
        approve_within_ms: Option<u64>,
        #[serde(default)]
        lease: LeaseRule,
        #[serde(default)]
        one_at_a_time: bool,
        #[serde(default)]
        require: Vec<RequiredBound>,
        #[serde(default)]
        max_ttl_ms: Option<u64>,
        #[serde(default)]
        min_segments: Option<u32>,
        #[serde(default)]
        immutable: Vec<String>,
        #[serde(default)]
        exact: Vec<String>,
        #[serde(default)]
        business_key: BusinessKeyRule,
        #[serde(default)]
        reversible: Option<bool>,
        #[serde(default)]
        show: Vec<String>,
        #[serde(default)]
        retention: Option<Name>,
    }
    from |old| Self::new(old.scope.clone())
}

#[cfg(feature = "json")]
frozen! {
    #[serde(deny_unknown_fields)]
    CreateOperation {
        resource: ResourceId,
        action: Action,
        #[serde(default)]
        command: Option<Json>,
        #[serde(default)]
        expected_version: Option<Version>,
        #[serde(default)]
        business_key: Option<BusinessKey>,
        #[serde(default)]
        lease: Option<LeaseId>,
        #[serde(default, deserialize_with = "api::null_as_default")]
        #[cfg_attr(feature = "openapi", schema(nullable))]
        steps: Vec<Step>,
        #[serde(default)]
        undoes: Option<OperationId>,
    }
    from |old| Self::new(old.resource.clone(), old.action.clone(), None)
}

#[cfg(feature = "json")]
frozen! {
    Operation {
        id: OperationId,
        outcome: Option<ClaimOutcome>,
        state: OperationState,
        fingerprint: Fingerprint,
        approval: Option<ApprovalId>,
        key: String,
        tenant: Tenant,
        resource: ResourceId,
        action: Action,
        command: Option<Json>,
        expected_version: Option<Version>,
        business_key: Option<BusinessKey>,
        steps: Vec<Step>,
        step_keys: Vec<StepKeys>,
        undoes: Option<OperationId>,
        created_by: Principal,
        run: Option<RunId>,
        lease: Option<LeaseId>,
        executor: Option<Executor>,
        result: Option<OperationResult>,
        detail: Option<Reason>,
        evidence: Option<Json>,
        resolved_by: Option<Principal>,
        created_at: Timestamp,
        started_at: Option<Timestamp>,
        ended_at: Option<Timestamp>,
    }
    from |old| Self::new(
        old.id,
        (old.tenant.clone(), old.created_by.clone()),
        (String::new(), old.fingerprint),
        api::CreateOperation::new(old.resource.clone(), old.action.clone(), None),
        old.created_at,
    )
}

impl From<api::Run> for Run {
    fn from(run: api::Run) -> Self {
        Self {
            id: run.id,
            tenant: run.tenant,
            name: run.name,
            labels: run.labels,
            allow: run.allow,
            authority: run.authority,
            state: run.state,
            created_by: run.created_by,
            created_at: run.created_at,
            expires_at: run.expires_at,
            expires_in_ms: run.expires_in_ms,
            reason: run.reason,
            leases: run.leases.map(|leases| leases.into_iter().map(Lease::from).collect()),
            token: run.token,
        }
    }
}

impl From<CreateToken> for api::CreateToken {
    fn from(CreateToken { name, role, tenant }: CreateToken) -> Self {
        Self::new(name, role.into(), tenant)
    }
}

#[cfg(feature = "json")]
impl CreateOperation {
    /// See [`api::CreateOperation::from_json`].
    ///
    /// # Errors
    /// A [`Problem`](crate::Problem) that names the invalid field.
    pub fn from_json(bytes: &[u8]) -> Result<Self, crate::Problem> {
        api::CreateOperation::from_json(bytes).map(Self::from)
    }
}

#[cfg(feature = "json")]
impl Operation {
    /// Returns whether the operation can still be canceled.
    #[must_use]
    pub const fn has_not_begun(&self) -> bool {
        matches!(self.state, OperationState::AwaitingApproval | OperationState::Queued)
    }

    /// Returns the operation's own resource and those of its steps.
    pub fn resources(&self) -> impl Iterator<Item = &ResourceId> {
        core::iter::once(&self.resource).chain(self.steps.iter().map(|step| &step.resource))
    }

    /// Returns each resource that has an expected version, with that version.
    pub fn versions_seen(&self) -> impl Iterator<Item = (&ResourceId, &Version)> {
        Step::versions_seen(&self.resource, self.expected_version.as_ref(), &self.steps)
    }
}
