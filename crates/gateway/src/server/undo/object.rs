//! The part of one object's plan that stays in memory while the whole run is judged and undone.
use crate::check::{
    record::CopySource,
    relations::{DryRun, Relations},
};
use ringfence_protocol::{
    OperationId,
    api::{ObjectEffect, UndoItem, UndoVerdict},
    gateway::{RuleDecision, Validators},
};

/// A write of the plan.
pub(super) struct Planned {
    /// The digest of its object.
    pub(super) state: u64,
    pub(super) rules: RuleDecision,
    /// Whether it discards content that no later undo can restore.
    pub(super) is_final: bool,
    /// Whether it discards a copy of the earlier state of another of the run's objects.
    pub(super) replaces_moved: bool,
    pub(super) dry_run: DryRun,
}

/// The address of an object that has a record, and its state before the run.
pub(super) struct Recorded {
    pub(super) upstream: String,
    pub(super) url: String,
    pub(super) target: String,
    pub(super) before: Validators,
    pub(super) has_copy: bool,
    pub(super) is_file: bool,
    /// The object from which the run has copied this one.
    pub(super) source: Option<Box<CopySource>>,
}

pub(super) struct Object {
    pub(super) item: UndoItem,
    /// The cursor of the page that has its history.
    pub(super) cursor: Option<String>,
    pub(super) first_write: Option<OperationId>,
    pub(super) is_in_scope: bool,
    pub(super) recorded: Option<Recorded>,
    pub(super) relations: Option<Box<Relations>>,
    pub(super) write: Option<Planned>,
    /// The way back for a person, if the undo does not take it.
    pub(super) command: Option<String>,
}

impl Object {
    pub(super) fn is_as_before(&self) -> bool {
        self.item.verdict == UndoVerdict::AsBefore
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.write.is_some() && self.item.verdict == UndoVerdict::Delete
    }

    pub(super) fn is_file(&self) -> bool {
        self.recorded.as_ref().is_some_and(|it| it.is_file)
    }

    /// Whether the object keeps what the run did to it.
    pub(super) fn stays(&self) -> bool {
        self.write.is_none()
            && !self.is_as_before()
            && !self.relations.as_ref().is_some_and(|it| it.is_disposable)
    }

    /// Whether the run has removed content from the object, which it may have put into another.
    pub(super) const fn has_lost_content(&self) -> bool {
        matches!(self.item.effect, Some(ObjectEffect::Deleted | ObjectEffect::Replaced))
    }

    /// Whether its write could remove the last copy of such content.
    pub(super) fn may_remove_last_copy(&self) -> bool {
        self.write.as_ref().is_some_and(|write| write.is_final || write.replaces_moved)
            || (self.is_deleted() && self.is_file())
    }

    pub(super) fn leave(&mut self, reason: String) {
        if self.write.take().is_some() {
            self.item.leave(UndoVerdict::Irreversible, reason);
        }
    }

    /// Leaves an object that could go back on its own.
    pub(super) fn hold(&mut self, reason: String) {
        self.item.is_held |= self.write.is_some();
        self.leave(reason);
    }

    /// Returns the final entry of the plan.
    pub(super) fn take_item(&mut self) -> UndoItem {
        let mut item = self.item.clone();
        self.item.diff = Vec::new();
        if self.write.is_none() && !self.is_as_before() {
            item.command.clone_from(&self.command);
            item.has_copy = self.recorded.as_ref().is_some_and(|it| it.has_copy);
        }
        item
    }
}
