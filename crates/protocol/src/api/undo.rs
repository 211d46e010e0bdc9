//! The plan for undoing a run.
use crate::{OperationId, Reason, ResourceId, RunId, Timestamp};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The plan for one object that a run has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UndoItem {
    /// The object.
    pub resource: ResourceId,
    /// The resource under which the run created it, if the upstream chose its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<ResourceId>,
    /// The planned treatment.
    pub verdict: UndoVerdict,
    /// The run's last write of the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// The combined effect of the run's writes, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<ObjectEffect>,
    /// The time of the last write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_at: Option<Timestamp>,
    /// Another run that has written the object since the run's first write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_writer: Option<LaterWriter>,
    /// The reason that the object is left as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The parts that stay lost even if the object is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// A command that reverts the change in another way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The effect of the undo, in the lines of a unified diff.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<String>,
    /// Whether the object could go back on its own, and is left because of another. `--include-held` undoes it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_held: bool,
    /// Whether `--print-copy` can print the earlier content of an object that is not restored.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_copy: bool,
}

impl UndoItem {
    /// Creates an item that has only a verdict.
    #[must_use]
    pub const fn new(resource: ResourceId, verdict: UndoVerdict) -> Self {
        Self {
            resource,
            collection: None,
            verdict,
            operation: None,
            effect: None,
            written_at: None,
            later_writer: None,
            reason: None,
            lost: None,
            command: None,
            diff: Vec::new(),
            is_held: false,
            has_copy: false,
        }
    }

    /// Leaves the object as it is.
    #[doc(hidden)]
    pub fn leave(&mut self, verdict: UndoVerdict, reason: impl Into<String>) {
        (self.verdict, self.reason) = (verdict, Some(reason.into()));
        self.diff.clear();
    }
}

/// The treatment of an object in an undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum UndoVerdict {
    /// Its earlier state is written back.
    Restore,
    /// The run created it, so it is deleted.
    Delete,
    /// It already has its earlier state.
    AsBefore,
    /// Another writer has changed it.
    Changed,
    /// It cannot be undone.
    Irreversible,
}

impl UndoVerdict {
    /// Whether the undo writes the object.
    #[must_use]
    pub const fn writes(self) -> bool {
        matches!(self, Self::Restore | Self::Delete)
    }

    /// Returns the words with which a plan states the verdict.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Delete => "delete",
            Self::AsBefore => "already as before",
            Self::Changed => "changed since",
            Self::Irreversible => "cannot be undone",
        }
    }
}

/// The effect of a run on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ObjectEffect {
    /// The object did not exist before.
    Created,
    /// It existed before and after.
    Replaced,
    /// It did not exist afterwards.
    Deleted,
}

/// A write of another run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LaterWriter {
    /// The run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// Its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_name: Option<Reason>,
    /// The operation.
    pub operation: OperationId,
    /// Its start time.
    pub at: Timestamp,
}

impl core::fmt::Display for LaterWriter {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match (self.run, &self.run_name) {
            (Some(run), Some(name)) => write!(f, "{run} {:?}", name.as_str()),
            (Some(run), None) => write!(f, "{run}"),
            (None, _) => write!(f, "{}", self.operation),
        }
    }
}
