//! The records from which a run can be undone, and the messages of an undo.
use crate::{
    Action, ApprovalId, OperationId, Problem, ResourceId, RunId, Scope,
    api::{UndoItem, UndoVerdict},
};
use alloc::{boxed::Box, format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The gateway's endpoint, which responds to an [`UndoRequest`] with one [`UndoEvent`] on each line.
pub const UNDO_PATH: &str = "/_ringfence/undo";

/// The record of one object of a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StoredChange {
    /// The object.
    pub resource: ResourceId,
    /// A `RecordedChange` in JSON. A node encrypts it before it enters the log.
    pub content: String,
}

/// Digests that each identify one state of an object, such as those of its `ETag` and its content. A missing object has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Validators(pub Vec<u64>);

impl Validators {
    /// Whether the object does not exist.
    #[must_use]
    pub const fn is_missing(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether both describe the same state.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self == other || self.0.iter().any(|digest| other.0.contains(digest))
    }
}

/// The way to return an object to its earlier state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Reversal {
    /// A write with this action.
    Action(Action),
    /// There is none, for this reason.
    Impossible(String),
}

/// The effect of a write on one object, in terms that need no knowledge of its protocol. This is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RecordedChange {
    /// The digest of the object's address. Different objects can share a resource ID.
    pub address: u64,
    /// The state before the write, if it was readable.
    pub before: Option<Validators>,
    /// The state after the write, if it is known.
    pub after: Option<Validators>,
    /// A digest that distinguishes earlier states with equal validators, such as that of a version ID.
    pub revision_before: Option<u64>,
    /// The same for the state after the write.
    pub revision_after: Option<u64>,
    /// Whether the write can have changed something that the validators do not cover.
    pub is_inexact: bool,
    /// The fields that the write altered, if they can be restored on their own.
    pub altered: Option<Vec<String>>,
    /// The way back while the object exists.
    pub if_present: Reversal,
    /// The way back once it has been deleted.
    pub if_missing: Reversal,
    /// Whether the way back counts as forced, for rules.
    pub is_forced: bool,
    /// The parts that the write has removed, and that no undo restores.
    pub lost: Option<String>,
    /// Two halves of a command: that of the first write and that of the last together revert them all.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub command: Option<(String, String)>,
    /// The start of the diff from the later state to the earlier one.
    pub diff: Vec<String>,
    /// The gateway's own data in JSON, including any copy.
    pub data: String,
}

/// A write's part in an undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UndoClaim {
    /// The operation that it rolls back.
    pub undoes: OperationId,
    /// A random number that the writes of one plan share. The approval of one covers the others of the same run.
    pub plan: u64,
}

/// Asks for the next objects that an ended run has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayUndo {
    /// The run.
    pub run: RunId,
    /// The scopes to which the objects are limited. Default: all.
    pub scopes: Vec<Scope>,
    /// The `next_cursor` of the previous page.
    pub cursor: Option<String>,
}

/// Everything that the cluster knows about undoing one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ObjectHistory {
    /// The plan according to the records.
    pub item: UndoItem,
    /// The records to compare with the object. Without them, the plan is final.
    pub records: Option<Box<ObjectRecords>>,
    /// The run's first write of the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_write: Option<OperationId>,
    /// The request of a write that has no record. The gateway's configuration shows the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unrecorded_request: Option<String>,
}

/// The records of one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ObjectRecords {
    /// The run's first write.
    pub first: RecordedChange,
    /// Its last, if that is another.
    pub last: Option<RecordedChange>,
    /// A later undo whose result the object should still have.
    pub undo: Option<RecordedChange>,
    /// Whether an undo has already reverted the run's writes.
    pub is_undone: bool,
    /// A write of unknown outcome that would explain another state.
    pub unknown: Option<OperationId>,
}

impl ObjectRecords {
    /// Returns the run's last write.
    #[must_use]
    pub fn last(&self) -> &RecordedChange {
        self.last.as_ref().unwrap_or(&self.first)
    }

    /// Returns the write whose result the object should have.
    #[must_use]
    pub fn latest(&self) -> &RecordedChange {
        self.undo.as_ref().unwrap_or_else(|| self.last())
    }

    /// Returns a command with which a person can revert the run's writes.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        let ((start, _), (_, end)) = self.first.command.as_ref().zip(self.last().command.as_ref())?;
        (!self.is_undone).then(|| format!("{start}{end}"))
    }

    /// Returns the way back from the state in which the run left the object.
    #[must_use]
    pub fn reversal(&self) -> &Reversal {
        if self.last().after.as_ref().is_some_and(Validators::is_missing) {
            &self.first.if_missing
        } else {
            &self.first.if_present
        }
    }
}

impl ObjectHistory {
    /// Creates a history without the details of its operations.
    #[must_use]
    pub const fn new(item: UndoItem, records: Option<Box<ObjectRecords>>) -> Self {
        Self { item, records, first_write: None, unrecorded_request: None }
    }

    /// Returns the item, with a command if the undo leaves the object to a person.
    #[must_use]
    pub fn into_item(mut self) -> UndoItem {
        if matches!(self.item.verdict, UndoVerdict::Changed | UndoVerdict::Irreversible) {
            self.item.command = self.records.and_then(|records| records.command());
        }
        self.item
    }
}

/// The policy's decision on a write that has not been claimed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleDecision {
    /// The reason that the write would be rejected.
    pub denial: Option<String>,
    /// Whether it needs approval, at least once the run's budgets are spent.
    pub may_need_approval: bool,
    /// Whether it needs approval only then.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_budget: bool,
}

/// Asks a gateway to plan an undo.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UndoRequest {
    /// The run to undo.
    pub run: RunId,
    /// The scopes to which the objects are limited. Default: all.
    pub scopes: Vec<Scope>,
    /// Whether to execute the plan.
    pub apply: bool,
    /// Whether to undo the objects that would be held back because of others.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub include_held: bool,
    /// Whether to execute a plan that undoes only some of the run's files. `include_held` implies that.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub partial: bool,
    /// An object whose earlier content to send in place of a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<ResourceId>,
}

/// The result of a planned write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoOutcome {
    /// The earlier state was written.
    Restored,
    /// The object was deleted.
    Deleted,
    /// It returned to its earlier state after the plan.
    AsBefore,
    /// It changed after the plan, or an earlier step has not succeeded.
    Skipped,
    /// The write was rejected, or its outcome is unknown.
    Failed,
}

/// The progress of an undo.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum UndoEvent {
    /// One object of the plan.
    Planned(Box<UndoItem>),
    /// The plan is complete.
    PlanEnded {
        /// A risk of the plan as a whole.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    },
    /// The response to `copy_of`.
    Copy {
        /// The earlier content.
        content: Vec<u8>,
    },
    /// The undo waits for a decision on the plan.
    Approval {
        /// The approval.
        approval: ApprovalId,
        /// The write that asked for it.
        operation: OperationId,
    },
    /// A planned write has ended.
    Applied {
        /// The object.
        resource: ResourceId,
        /// The result.
        outcome: UndoOutcome,
        /// The reason that the object is not as before.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// A command that reverts the change in another way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        command: Option<String>,
    },
    /// Nothing has happened for a while. This keeps the connection open.
    Waiting,
    /// The last event.
    Ended {
        /// The error that stopped the undo.
        problem: Option<Box<Problem>>,
    },
}
