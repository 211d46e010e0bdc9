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
    /// The scopes that exist: others are refused with `scope_unknown`; absent: any exists.
    #[serde(default)]
    pub registered: Option<Vec<Scope>>,
    /// For how many days (1 to 3,660) audit records of each class are kept at least; at most 32 classes. Rules name them. The one
    /// called `default` is that of all records for which no rule names one.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u16>))]
    pub retention_days: BTreeMap<Name, u16>,
}

/// Requirements for the leases and operations within a scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PolicyRule))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PolicyRuleV2 {
    /// What it is about.
    pub scope: Scope,
    /// Which actions it is about; absent: any.
    #[serde(default)]
    pub actions: Actions,
    /// Who has to say yes before an operation begins; absent: nobody, but for a rollback, which waits for an approver.
    #[serde(default)]
    pub approval: Option<ApprovalRule>,
    /// For how long an operation waits for that yes, in milliseconds: then it is canceled. Absent: 10 minutes.
    #[serde(default)]
    pub approve_within_ms: Option<u64>,
    /// Whether there are leases that keep others away.
    #[serde(default)]
    pub lease: LeaseRule,
    /// Whether a new operation is refused while an earlier one on the resource isn't over, `unknown` included.
    #[serde(default)]
    pub one_at_a_time: bool,
    /// What a wish for a lease has to name.
    #[serde(default)]
    pub require: Vec<RequiredBound>,
    /// The longest life of a lease without a renewal.
    #[serde(default)]
    pub max_ttl_ms: Option<u64>,
    /// The least segments of the resource id in a scope.
    #[serde(default)]
    pub min_segments: Option<u32>,
    /// JSON pointers (RFC 6901) into the command that hold a digest, a full commit id or an exact version.
    #[serde(default)]
    pub immutable: Vec<String>,
    /// JSON pointers into the command that hold an integer or a decimal string.
    #[serde(default)]
    pub exact: Vec<String>,
    /// Whether an operation has to name a business key.
    #[serde(default)]
    pub business_key: BusinessKeyRule,
    /// Whether it can be taken back: what an approver is told.
    #[serde(default)]
    pub reversible: Option<bool>,
    /// JSON pointers into the command that have to be there for an approver to see.
    #[serde(default)]
    pub show: Vec<String>,
    /// The class of the audit records about this: one of `retention_days`.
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
        Self { rules: rules.into_iter().enumerate().map(upgrade).collect(), registered, retention_days }
    }

    /// The inverse of [`Self::from_parts`].
    #[must_use]
    pub fn into_parts(self) -> (Policies, Vec<usize>) {
        let Self { rules, registered, retention_days } = self;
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
