//! Policies: what a tenant asks of leases and operations, by scope and action.
use super::Actions;
use crate::{Name, Scope};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The most rules of a tenant.
pub const MAX_RULES: usize = 256;
/// The most registered scopes of a tenant.
pub const MAX_REGISTERED: usize = 1024;
/// The most JSON pointers in one list of a rule.
pub const MAX_POINTERS: usize = 32;

/// `PUT /v1/policies`, and the answer to `GET`. The first rule that matches wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Policies {
    /// The rules, in order.
    #[serde(default)]
    pub rules: Vec<PolicyRule>,
    /// The scopes that exist: others are refused with `scope_unknown`; absent: any exists.
    #[serde(default)]
    pub registered: Option<Vec<Scope>>,
    /// For how many days (1 to 3,660) audit records of each class are kept at least; at most 32 classes. Rules name them. The one
    /// called `default` is that of all records for which no rule names one.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u16>))]
    pub retention_days: BTreeMap<Name, u16>,
}

/// One rule. What it does not name, it does not ask for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PolicyRule {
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
}

/// Who has to say yes before an operation begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApprovalRule {
    /// Nobody.
    None,
    /// An approver, once for bounded work of a run, or for the operation.
    PerRun,
    /// An approver, for each operation.
    PerOperation,
}

/// Whether there are leases that keep others away.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LeaseRule {
    /// Yes.
    #[default]
    Allowed,
    /// No: versions protect this well enough. `optimistic` entries are still granted, as they keep nobody away.
    Forbidden,
}

/// Whether an operation has to name a business key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BusinessKeyRule {
    /// It may.
    #[default]
    Optional,
    /// It has to.
    Required,
}

/// A bound that a wish for a lease has to name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RequiredBound {
    /// `stall_ms`.
    StallMs,
    /// `max_hold_ms`.
    MaxHoldMs,
}
