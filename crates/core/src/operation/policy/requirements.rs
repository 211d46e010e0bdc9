//! The result of evaluating a policy for an operation.
use alloc::{string::String, vec::Vec};
use ringfence_protocol::{ResourceId, Scope, api::ApprovalRule};
use serde::Serialize;

/// The policy requirements for a permitted operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Requirements {
    /// The strictest approval rule of any part of the operation.
    pub approval: ApprovalRule,
    /// The shortest decision timeout of any part, in milliseconds.
    pub approve_within_ms: u64,
    /// The resources that allow only one operation at a time.
    pub alone: Vec<ResourceId>,
    /// Whether the whole operation is reversible, if policy specifies it.
    pub reversible: Option<bool>,
    /// A one-line summary of the effect.
    pub effect: String,
    /// The indexes of the rules that applied.
    pub rules: Vec<usize>,
    #[serde(skip)]
    pub(crate) holds: Vec<Hold>,
    /// The part of `approval` that no budget waives.
    #[serde(skip)]
    pub(crate) by_default: ApprovalRule,
}

pub(super) const fn stricter(a: ApprovalRule, b: ApprovalRule) -> ApprovalRule {
    match (a, b) {
        (ApprovalRule::PerOperation, _) | (_, ApprovalRule::PerOperation) => ApprovalRule::PerOperation,
        (ApprovalRule::PerRun, _) | (_, ApprovalRule::PerRun) => ApprovalRule::PerRun,
        (ApprovalRule::None, ApprovalRule::None) => ApprovalRule::None,
    }
}

/// A rule that requires approval, and the objects for which it does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hold {
    pub(crate) rule: usize,
    pub(crate) approval: ApprovalRule,
    pub(crate) regions: Vec<Scope>,
    /// The number of objects, which is the maximum for the contents of a container.
    pub(crate) objects: u32,
    /// The objects that the write names and deletes.
    pub(crate) deleted: Vec<ResourceId>,
}
