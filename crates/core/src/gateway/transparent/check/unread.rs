//! The check of a write whose run has not read its object. Its body can still come from the read of an earlier run.
use super::{conflicts::Conflict, verdict::Candidate};
use crate::{
    gateway::state::{Gateway, bases::Basis, object_state::StoredState},
    state::State,
};
use ringfence_protocol::gateway::{CheckRules, Extent, InspectionDepth, ObjectState, WriteKind};

impl Candidate<'_> {
    pub(super) fn bases_at(&self, position: u16) -> impl Iterator<Item = &Basis> {
        self.bases.iter().filter(move |(own, _)| *own == position).map(|(_, basis)| basis)
    }

    /// Whether the write may change an existing object that its run has not read.
    pub(super) fn is_unread(&self, position: u16) -> bool {
        let is_harmless = self.inspected(position).is_some_and(|found| {
            found.state == ObjectState::Missing || found.altered.as_ref().is_some_and(|all| all.is_empty())
        });
        !self.is_undo && !is_harmless && self.bases_at(position).all(|basis| basis.read_version.is_none())
    }

    const fn replaces_readable_content(&self) -> bool {
        let CheckRules { kind, edit, .. } = self.rules;
        matches!(kind, WriteKind::Overwrite | WriteKind::Patch) && edit.is_readable && !edit.is_action
    }
}

impl State {
    /// Finds the latest edits of runs that had read the object. A blind write ends the search, so uploads stay free.
    pub(super) fn find_unread_edit(&self, write: &Candidate<'_>, position: u16) -> Option<Conflict> {
        let (run, resource) = (write.owner.1, write.object(position));
        let accepted = self.gateway.accepted_version(write, position).unwrap_or(0);
        let changes = self.changes_since(write.owner, resource, Extent::Object, accepted);

        // The run's own write of some fields says nothing about the others.
        let edits = changes.iter().filter(|record| record.change.run != run || record.altered.is_none());
        let oldest = edits.take_while(|record| record.change.run != run && record.follows_read).last()?;

        let basis = Basis::at(oldest.version - 1, StoredState::Unknown, 0);
        self.find_conflict(write.owner, resource, &basis, write.rules, write.inspected(position))
    }

    /// Whether the write comes from a conversation, which can remember the object from before its job.
    pub(super) fn must_read_first(&self, write: &Candidate<'_>, position: u16) -> bool {
        self.replaces_unknown_content(write, position)
            && self.job_of(write.owner.1).is_some_and(|(_, history)| history.reads.tool.is_some())
    }

    /// Whether the write may come from a listing, so that nothing would show a change of the object since then.
    pub(super) fn follows_only_listing(&self, write: &Candidate<'_>, position: u16) -> bool {
        let rules = write.rules;
        let is_listed = |basis: &Basis| basis.is_informed && basis.state == StoredState::Unknown;
        // If the gateway cannot read the object, it may be new, and the run's read would fail as well.
        let may_exist = rules.max_depth > InspectionDepth::None
            && write.inspected(position).is_none_or(|found| found.state != ObjectState::Unknown);

        rules.may_follow_listing
            && rules.rejects_unseen
            && may_exist
            && write.bases_at(position).any(is_listed)
            && self.replaces_unknown_content(write, position)
    }

    fn replaces_unknown_content(&self, write: &Candidate<'_>, position: u16) -> bool {
        write.replaces_readable_content()
            && !write.bases_at(position).any(|basis| basis.is_written)
            && self.gateway.accepted_version(write, position).is_none()
    }
}

impl Gateway {
    /// Returns the version of the latest `run accept` that covers an object.
    fn accepted_version(&self, write: &Candidate<'_>, position: u16) -> Option<u64> {
        Some(self.bases().of(write.owner.1)?.acceptance(write.object(position))?.version)
    }
}
