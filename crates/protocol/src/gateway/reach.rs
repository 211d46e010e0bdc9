//! Everything that a write can change, for policy.
use crate::{
    Scope,
    api::{Actions, RuleCondition},
};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of targets of one write.
pub const MAX_TARGETS: usize = 4 * super::MAX_WRITE_RESOURCES;

/// The effects of a write that its resources and its action do not state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WriteReach {
    /// Further objects whose rules apply, and the conditions of the write's own.
    pub targets: Vec<WriteTarget>,
    /// The digest of the state in the approver's view. A node replaces it with a keyed one before it enters the log.
    pub shown_state: Option<u64>,
    /// Whether the write follows a stale rejection. The cluster sets it.
    pub follows_conflict: bool,
}

impl WriteReach {
    /// The state of an object that the write would leave as it is.
    pub const UNCHANGED: u64 = 0;

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Objects that a write changes, or may change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WriteTarget {
    /// The objects. `*` stands for one segment.
    #[serde(deserialize_with = "crate::pattern::deserialize")]
    pub scope: Scope,
    /// The actions that would have the same effect on them.
    pub actions: Actions,
    /// The conditions that hold.
    pub conditions: Vec<RuleCondition>,
    /// The conditions that the gateway cannot rule out.
    pub possible: Vec<RuleCondition>,
    /// Whether there can be any number of objects, which exceeds every budget and allowance.
    pub is_unbounded: bool,
    /// A rule whose scope has fewer segments does not apply.
    pub min_rule_segments: u8,
}

impl WriteTarget {
    /// Creates a target without conditions.
    #[must_use]
    pub const fn new(scope: Scope, actions: Actions) -> Self {
        Self {
            scope,
            actions,
            conditions: Vec::new(),
            possible: Vec::new(),
            is_unbounded: false,
            min_rule_segments: 0,
        }
    }
}

/// The amount that a gateway has found out for policy. The cluster asks for more only if a rule makes that matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReviewDepth {
    /// The targets are the widest that the request could have.
    Request,
    /// The upstream has nothing more to say about them.
    Targets,
    /// The view also shows the objects before and after.
    Preview,
}
