//! Policies: a tenant's requirements for leases and operations, by scope and action.
use super::Actions;
use crate::{Name, Scope};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of policy rules per tenant.
pub const MAX_RULES: usize = 256;
/// Maximum number of registered scopes per tenant.
pub const MAX_REGISTERED: usize = 1024;
/// Maximum number of JSON pointers in each list of a rule.
pub const MAX_POINTERS: usize = 32;

/// A tenant's policies, the body of `GET` and `PUT /v1/policies`. The first matching rule applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
#[non_exhaustive]
pub struct Policies {
    /// The rules, in order.
    #[serde(default)]
    pub rules: Vec<PolicyRule>,
    /// Registered scopes. Any other scope is rejected with `scope_unknown`. Default: all scopes are accepted.
    #[serde(default)]
    pub registered: Option<Vec<Scope>>,
    /// Minimum retention of audit records by class, in days (1 to 3,660). At most 32 classes. The class
    /// `default` applies to records for which no rule specifies one.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u16>))]
    pub retention_days: BTreeMap<Name, u16>,
    /// Retention of finished operations, in days (1 to 365). Default: the nodes' `operations.retention_days`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 365))]
    pub operation_retention_days: Option<u16>,
}

/// Requirements for the leases and operations within a scope. Omitted fields add no requirement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
#[non_exhaustive]
pub struct PolicyRule {
    /// The scope that the rule applies to, in which `*` stands for one segment.
    #[serde(deserialize_with = "crate::pattern::deserialize")]
    pub scope: Scope,
    /// The actions that the rule applies to. Default: any.
    #[serde(default)]
    pub actions: Actions,
    /// Approval required before an operation starts. Default: none, except that a rollback requires approval.
    #[serde(default)]
    pub approval: Option<ApprovalRule>,
    /// Time after which an operation awaiting approval is canceled, in milliseconds. Default: 600,000 (10
    /// minutes).
    #[serde(default)]
    pub approve_within_ms: Option<u64>,
    /// Whether exclusive and shared leases are allowed. Default: `allowed`.
    #[serde(default)]
    pub lease: LeaseRule,
    /// Whether to reject a new operation while an earlier one on the resource is unfinished or `unknown`.
    /// Default: `false`.
    #[serde(default)]
    pub one_at_a_time: bool,
    /// Limits that a lease request or a job must set. Default: none.
    #[serde(default)]
    pub require: Vec<RequiredBound>,
    /// Maximum lease TTL, in milliseconds. Default: no additional limit.
    #[serde(default)]
    pub max_ttl_ms: Option<u64>,
    /// Minimum number of segments in a scope's resource ID.
    #[serde(default)]
    pub min_segments: Option<u32>,
    /// JSON pointers (RFC 6901) to command fields that must contain a digest, full commit ID or exact
    /// version.
    #[serde(default)]
    pub immutable: Vec<String>,
    /// JSON pointers to command fields that must contain an integer or a decimal string.
    #[serde(default)]
    pub exact: Vec<String>,
    /// Whether an operation must have a business key. Default: `optional`.
    #[serde(default)]
    pub business_key: BusinessKeyRule,
    /// Whether the action is reversible. Shown to approvers.
    #[serde(default)]
    pub reversible: Option<bool>,
    /// JSON pointers to command fields that must be present and are shown to approvers.
    #[serde(default)]
    pub show: Vec<String>,
    /// Retention class of matching audit records. Must be a key of `retention_days`.
    #[serde(default)]
    pub retention: Option<Name>,
    /// When the approval statement is issued. It is always `at_start`.
    #[serde(default, skip_serializing_if = "StatementRule::is_default")]
    pub statement: StatementRule,
    /// Conditions, of which one must hold for the rule to apply. Default: it always applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_items = 1, max_items = 3))]
    pub when: Option<Vec<RuleCondition>>,
    /// Whether to reject the writes. Default: `false`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[cfg_attr(feature = "openapi", schema(required = false))]
    pub deny: bool,
    /// Number of objects that each run may write through the gateway before it needs approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval_after: Option<u32>,
    /// Carries a `scope` with `*` while the binary form is read, and is otherwise empty.
    #[serde(skip)]
    pub(crate) pattern: String,
}

impl PolicyRule {
    /// Creates a rule without requirements.
    #[must_use]
    pub fn new(scope: Scope) -> Self {
        Self {
            scope,
            actions: Actions::ANY,
            approval: None,
            approve_within_ms: None,
            lease: LeaseRule::default(),
            one_at_a_time: false,
            require: Vec::new(),
            max_ttl_ms: None,
            min_segments: None,
            immutable: Vec::new(),
            exact: Vec::new(),
            business_key: BusinessKeyRule::default(),
            reversible: None,
            show: Vec::new(),
            retention: None,
            statement: StatementRule::default(),
            when: None,
            deny: false,
            approval_after: None,
            pattern: String::new(),
        }
    }

    /// Returns the approval that a write needs once it exceeds any budget.
    #[must_use]
    pub fn required_approval(&self) -> Option<ApprovalRule> {
        self.approval.or(self.approval_after.map(|_| ApprovalRule::PerRun))
    }

    /// Whether a write needs a person, or is forbidden.
    #[must_use]
    pub fn holds_writes(&self) -> bool {
        self.deny || !matches!(self.required_approval(), None | Some(ApprovalRule::None))
    }
}

/// The earliest point at which the cluster signs an approval statement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StatementRule {
    /// The rule does not say, which means the same. Stored policies keep the difference.
    #[default]
    #[serde(skip)]
    Unset,
    /// Only after the operation has started, so that no statement exists while it can still be cancelled.
    AtStart,
}

impl StatementRule {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Approval required before an operation starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApprovalRule {
    /// No approval is required.
    None,
    /// Either an allowance for the run or an approval of the operation is required.
    PerRun,
    /// Each operation requires its own approval.
    PerOperation,
}

/// Whether exclusive and shared leases are allowed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LeaseRule {
    /// All modes are allowed.
    #[default]
    Allowed,
    /// Only `optimistic` entries are granted, because version checks are sufficient for this scope.
    Forbidden,
}

/// Whether an operation must have a business key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BusinessKeyRule {
    /// A business key is optional.
    #[default]
    Optional,
    /// A business key is required.
    Required,
}

/// A limit that a lease request or a job must set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RequiredBound {
    /// `stall_ms`.
    StallMs,
    /// `max_hold_ms`.
    MaxHoldMs,
    /// A job's `max_attempts`. Other leases are not affected.
    MaxAttempts,
}

/// A property of a write that a rule can single out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RuleCondition {
    /// The write drops commits from a ref, or moves a tag.
    Force,
    /// The write deletes the object.
    Delete,
    /// The write follows a stale rejection of the same object, or `run accept`.
    Conflict,
    /// The push drops or rewrites a commit of another agent, which the default branch does not contain.
    Discard,
}

impl PolicyRule {
    /// Whether `when` has the condition `discard`.
    #[doc(hidden)]
    #[must_use]
    pub fn names_discard(&self) -> bool {
        self.when.as_ref().is_some_and(|when| when.contains(&RuleCondition::Discard))
    }
}
