//! Successors of the frozen policy types, with the options added after 0.1.0.
use super::{Actions, ApprovalRule, BusinessKeyRule, LeaseRule, Policies, PolicyRule, RequiredBound};
use crate::{Name, Scope};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The policies of a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Policies))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PoliciesV2 {
    /// The rules, in order.
    #[serde(default)]
    pub rules: Vec<PolicyRuleV2>,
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

/// Requirements for the leases and operations within a scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PolicyRule))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PolicyRuleV2 {
    /// The scope that the rule applies to.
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
    /// Limits that a lease request must set. Default: none.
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
    /// When the approval statement is issued. Default: `at_approval`.
    #[serde(default, skip_serializing_if = "StatementRule::is_default")]
    pub statement: StatementRule,
}

/// The earliest point at which the cluster signs an approval statement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StatementRule {
    /// As soon as the operation is approved.
    #[default]
    AtApproval,
    /// Only after the operation has started, so that no statement exists while it can still be cancelled.
    AtStart,
}

impl StatementRule {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl PoliciesV2 {
    /// Combines 0.1.0 policies with the indexes of the rules that set `statement: at_start`.
    #[must_use]
    pub fn from_parts(policies: Policies, at_start: &[usize]) -> Self {
        let upgrade = |(index, rule): (usize, PolicyRule)| PolicyRuleV2 {
            scope: rule.scope,
            actions: rule.actions,
            approval: rule.approval,
            approve_within_ms: rule.approve_within_ms,
            lease: rule.lease,
            one_at_a_time: rule.one_at_a_time,
            require: rule.require,
            max_ttl_ms: rule.max_ttl_ms,
            min_segments: rule.min_segments,
            immutable: rule.immutable,
            exact: rule.exact,
            business_key: rule.business_key,
            reversible: rule.reversible,
            show: rule.show,
            retention: rule.retention,
            statement: if at_start.contains(&index) {
                StatementRule::AtStart
            } else {
                StatementRule::AtApproval
            },
        };
        let Policies { rules, registered, retention_days } = policies;
        Self {
            rules: rules.into_iter().enumerate().map(upgrade).collect(),
            registered,
            retention_days,
            operation_retention_days: None,
        }
    }

    /// The inverse of [`Self::from_parts`]. Drops `operation_retention_days`.
    #[must_use]
    pub fn into_parts(self) -> (Policies, Vec<usize>) {
        let Self { rules, registered, retention_days, .. } = self;
        let at_start =
            (0..rules.len()).filter(|index| rules[*index].statement == StatementRule::AtStart).collect();
        let downgrade = |rule: PolicyRuleV2| PolicyRule {
            scope: rule.scope,
            actions: rule.actions,
            approval: rule.approval,
            approve_within_ms: rule.approve_within_ms,
            lease: rule.lease,
            one_at_a_time: rule.one_at_a_time,
            require: rule.require,
            max_ttl_ms: rule.max_ttl_ms,
            min_segments: rule.min_segments,
            immutable: rule.immutable,
            exact: rule.exact,
            business_key: rule.business_key,
            reversible: rule.reversible,
            show: rule.show,
            retention: rule.retention,
        };
        (Policies { rules: rules.into_iter().map(downgrade).collect(), registered, retention_days }, at_start)
    }
}
