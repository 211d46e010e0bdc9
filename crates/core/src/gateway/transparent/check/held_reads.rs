//! The check of a write against the results of its run's reads, of which a basis describes only one.
//!
//! A run is not sequential: its tasks and tools read by themselves, and retry with an old body. So a later read does not
//! vouch for an earlier one, and the run's own write can outdate a read result.
use super::{lookup::Owner, verdict::Candidate};
use crate::{
    gateway::state::{
        bases::Basis,
        change_log::{ChangeRecord, Reach},
        held_reads::HeldReads,
        object_state::{FieldKey, StoredState},
    },
    job::state::records::CallState,
    state::State,
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    OperationState, ResourceId, RunId,
    gateway::{Extent, ObjectState, ToolResult, WriteKind},
    refusal::Change,
};

/// Whether two states are known to differ.
fn differs(one: &StoredState, other: &StoredState) -> bool {
    let is_comparable =
        one.has_comparable_fields(other) || (one.validator().is_some() && other.validator().is_some());
    is_comparable && one != other
}

/// Whether a change came after the state of a basis, which therefore may not include its result.
const fn is_missing_from(basis: &Basis, record: &ChangeRecord) -> bool {
    record.version > basis.state_version && record.altered.is_none()
}

/// Whether all `changes` since the last read can come from writes that overlapped it.
///
/// That read may have shown their results. A correct client then reads the same again, and sends the same body.
fn overlapped_last_read(run: RunId, held_reads: &HeldReads, changes: &[ChangeRecord]) -> bool {
    changes.len() <= usize::from(held_reads.overlapping_writes)
        && changes.iter().all(|it| it.change.run != run)
}

/// Whether a write changes only members that still have the value from `source`, the state behind its body.
fn keeps_other_changes(write: &Candidate<'_>, position: u16, source: Option<&StoredState>) -> bool {
    let members = write.inspection.filter(|_| position == 0).and_then(|it| it.changed_members.as_deref());
    let Some((members, found)) = members.zip(write.inspected(position)) else { return false };
    let current = StoredState::from(&found.state);

    let source = source.filter(|source| source.has_comparable_fields(&current));
    let is_unchanged = |field| source.is_some_and(|source| source.field(field) == current.field(field));
    FieldKey::of_all(members).into_iter().all(is_unchanged)
}

impl State {
    /// Whether a run works for an agent's job, whose conversations are checked against their own reads.
    pub(in crate::gateway::transparent) fn has_conversations(&self, run: RunId) -> bool {
        self.job_of(run).is_some_and(|(_, history)| history.reads.has_windows || history.reads.tool.is_some())
    }

    /// Whether a basis comes from an earlier attempt of the run's job.
    fn is_inherited(&self, run: RunId, basis: &Basis) -> bool {
        self.job_of(run).is_some_and(|(_, history)| basis.serial <= history.reads.inherited)
    }

    /// The read results of an earlier attempt ended with its process, except for those that a step has pinned.
    pub(super) fn held_reads_of(&self, run: RunId, basis: &Basis) -> HeldReads {
        if self.is_inherited(run, basis) { HeldReads::default() } else { basis.held_reads.clone() }
    }

    /// Whether the history of a job shows that its reads come from one task.
    fn is_sequential(&self, run: RunId) -> bool {
        self.has_conversations(run)
            || self.job_of(run).is_some_and(|(_, history)| {
                let mut running = history.calls.values().filter(|call| call.state == CallState::Running);
                !history.steps.is_empty() && running.nth(1).is_none()
            })
    }

    /// Terraform reads a state again under each lock, and drops its earlier read result.
    pub(super) fn holds_lock(&self, (tenant, run): Owner<'_>, resource: &ResourceId) -> bool {
        self.gateway.lock(tenant, resource).is_some_and(|lock| {
            lock.run == run && self.lessor.lease(lock.lease).is_some_and(|lease| lease.is_held())
        })
    }

    /// Whether a read must leave the basis where it is, because the run may still write from an earlier read result.
    pub(super) fn keeps_basis(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        old: &Basis,
        (new, result): (&Basis, Option<&ToolResult>),
    ) -> bool {
        let run = owner.1;
        let has_read = (old.read_version.is_some() || old.is_written) && !self.is_inherited(run, old);
        // A job records which read each of its steps and conversations has used.
        let has_steps = self.job_of(run).is_some_and(|(_, history)| !history.steps.is_empty());
        let is_fetch = matches!(new.state, StoredState::Commits(_));
        if !has_read || old.is_rejected || is_fetch || has_steps || self.has_conversations(run) {
            return false;
        }

        // A part may have no route that reads it alone.
        let prefix = format!("{resource}/");
        let mut parts = self.gateway.bases().of(run).into_iter().flat_map(|bases| bases.with_prefix(&prefix));
        if old.covers_parts && parts.any(|(_, part)| part.is_rejected && part.read_version.is_none()) {
            return false;
        }

        let changes = self.changes_since(owner, resource, Extent::Nested, old.version);
        let mut others = changes.iter().filter(|record| record.change.run != run).peekable();
        if others.peek().is_some() {
            // Runs that have only written may overwrite each other in any case.
            return !old.is_blind()
                || others.any(|record| record.is_informed || record.reach == Reach::Fields);
        }
        // A rejection can name several calls, which the run repeats one after another.
        let result = result.filter(|_| !old.follows_conflict).map_or(&[][..], core::slice::from_ref);
        let has_other_result = old.tool_calls.iter().any(|call| call.differs_from(result));
        (differs(&old.state, &new.state) || has_other_result)
            && !changes.iter().any(|record| is_missing_from(old, record))
    }

    /// Returns the read results after a read. `new` is the basis that the response alone would set.
    pub(super) fn held_reads_after_read(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        old: &Basis,
        new: &Basis,
    ) -> HeldReads {
        let run = owner.1;
        let mut held_reads = self.held_reads_of(run, old);

        // A body that was rejected since the last read was chosen without this change.
        let changes = self.changes_since(owner, resource, Extent::Nested, held_reads.last_read);
        let has_changed = if new.state == StoredState::Unknown {
            !changes.is_empty()
        } else {
            !held_reads.has_shown(&new.state) || !overlapped_last_read(run, &held_reads, &changes)
        };
        if has_changed {
            held_reads.outdate_informed_body();
        }

        if self.features().doubts_shared_reads() && !self.is_sequential(run) {
            held_reads.oldest_read = self.oldest_read_after(run, &held_reads, old, new);
        }

        let has_action = held_reads.has_action;
        held_reads.add_read(
            new.version,
            &new.state,
            self.count_overlapping_writes(owner, resource, new.version),
        );

        // A write of the run has ended during this read.
        if old.is_written && new.version < old.state_version {
            (held_reads.is_shared, held_reads.has_action) = (true, has_action);
        }
        if self.is_sequential(run) {
            (held_reads.reads, held_reads.is_shared) = (1, self.held_reads_of(run, old).is_shared);
        }
        held_reads
    }

    /// Returns [`HeldReads::oldest_read`] after a read. The tasks of an earlier command have ended, and hold no read
    /// result.
    fn oldest_read_after(&self, run: RunId, held_reads: &HeldReads, old: &Basis, new: &Basis) -> u64 {
        if self.has_parallel_reads(run, held_reads) {
            return if old.is_rejected {
                held_reads.oldest_read.max(new.version)
            } else {
                held_reads.oldest_read
            };
        }

        if old.is_written && new.version < old.state_version {
            new.version
        } else if held_reads.reads > 0 && held_reads.last_read >= self.gateway.commands().start_version(run) {
            held_reads.last_read.min(new.version)
        } else {
            0
        }
    }

    /// Whether the run's present command has held two read results at once.
    fn has_parallel_reads(&self, run: RunId, held_reads: &HeldReads) -> bool {
        held_reads.oldest_read >= self.gateway.commands().start_version(run).max(1)
    }

    /// Counts the writes of other runs that have ended since a read began at `version`, or are still in progress.
    fn count_overlapping_writes(&self, owner: Owner<'_>, resource: &ResourceId, version: u64) -> usize {
        let (tenant, run) = owner;
        let ended = self.changes_since(owner, resource, Extent::Nested, version);
        let running =
            self.operations.overlapping(tenant, resource).filter(|it| it.state == OperationState::Running);
        ended.iter().filter(|it| it.change.run != run).count()
            + running.filter(|it| it.run != Some(run)).count()
    }

    /// Whether a further read of an unchanged object would add nothing to its read results.
    pub(super) fn has_counted_reads(&self, owner: Owner<'_>, resource: &ResourceId, basis: &Basis) -> bool {
        let held_reads = self.held_reads_of(owner.1, basis);
        held_reads.reads > 1
            && (!self.features().doubts_shared_reads() || self.has_parallel_reads(owner.1, &held_reads))
            && held_reads.has_shown(&basis.state)
            && !self.holds_lock(owner, resource)
            && self.changes_since(owner, resource, Extent::Nested, held_reads.last_read).is_empty()
    }

    /// Returns the read results of a write that arrived at `arrival_version`. It cannot build on one that ended later.
    pub(super) fn held_reads_at_arrival(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        captured: &Basis,
        arrival_version: u64,
    ) -> HeldReads {
        let mut held_reads = captured.held_reads.clone();
        if held_reads.last_read > 0 && arrival_version > 0 && !self.has_conversations(owner.1) {
            let later = self.changes_since(owner, resource, Extent::Object, arrival_version);
            held_reads.is_shared |= later.iter().any(|record| record.change.run == owner.1);
        }
        held_reads
    }

    /// Finds a write of the run that the read result behind this one may lack. `has_changed_outside` is whether the
    /// object differs from its basis without a change of another run.
    pub(super) fn find_own_change(
        &self,
        write: &Candidate<'_>,
        (position, basis): (u16, &Basis),
        has_changed_outside: bool,
    ) -> Option<Change> {
        // The resource of an MCP tool often stands for many objects, so two reads need not be of the same object.
        let held_reads = self.held_reads_of(write.owner.1, basis);
        if held_reads.last_read == 0 || basis.tool.is_some() || write.is_undo {
            return None;
        }

        let (rules, found) = (write.rules, write.inspected(position));
        let altered = found.and_then(|found| found.altered.as_deref()).map(FieldKey::of_all);
        let is_unchanged = found.is_some_and(|it| {
            it.state != ObjectState::Unknown && StoredState::from(&it.state) == basis.state
        });
        let replaces_all = rules.edit.body.is_some() && !rules.edit.is_action;

        let is_outdated_by = |record: &ChangeRecord| {
            let overlaps = altered.as_ref().is_none_or(|all| all.iter().any(|field| record.alters(*field)));
            let is_parallel = held_reads.is_shared && rules.kind != WriteKind::Delete;
            // The latest read has shown this change, but perhaps to another task.
            if record.version <= held_reads.last_read {
                return overlaps && is_parallel && record.reach != Reach::Below;
            }

            // The gateway has not read the object since that write, which may be the cause of the difference.
            if has_changed_outside && rules.edit.is_partial_view && is_missing_from(basis, record) {
                return true;
            }
            if record.reach == Reach::Below {
                return replaces_all && record.version > basis.version && !is_unchanged;
            }
            overlaps
                && (is_parallel || held_reads.has_invocation_write || (replaces_all && held_reads.has_action))
        };
        let run = write.owner.1;
        let may_be_older = !rules.keeps_no_read && self.has_parallel_reads(run, &held_reads);
        let since = if may_be_older { held_reads.oldest_read } else { held_reads.last_read };
        let changes = self.changes_since(write.owner, write.object(position), rules.extent, since);
        let mut own =
            changes.into_iter().filter(|it| self.gateway.commands().have_same_agent(run, it.change.run));
        own.find(is_outdated_by).map(|record| record.change)
    }

    /// Whether the latest read has shown the object as it is now, even if that did not advance the basis.
    pub(super) fn has_seen_current(
        &self,
        write: &Candidate<'_>,
        position: u16,
        held_reads: &HeldReads,
    ) -> bool {
        self.changes_after_equal_read(write, position, held_reads).is_some_and(|changes| changes.is_empty())
    }

    /// Like [`Self::has_seen_current`], but the read may have overlapped the changes. The next read decides about those.
    pub(super) fn may_have_seen_current(
        &self,
        write: &Candidate<'_>,
        position: u16,
        held_reads: &HeldReads,
    ) -> bool {
        self.changes_after_equal_read(write, position, held_reads)
            .is_some_and(|changes| overlapped_last_read(write.owner.1, held_reads, &changes))
    }

    /// Returns the changes since the latest read began, unless there was none or the object is known to differ from it.
    fn changes_after_equal_read(
        &self,
        write: &Candidate<'_>,
        position: u16,
        held_reads: &HeldReads,
    ) -> Option<Vec<ChangeRecord>> {
        let current = write.inspected(position).map(|found| StoredState::from(&found.state));
        let is_equal = current.is_none_or(|it| it == StoredState::Unknown || held_reads.has_shown(&it));
        (held_reads.last_read > 0 && is_equal).then(|| {
            self.changes_since(write.owner, write.object(position), write.rules.extent, held_reads.last_read)
        })
    }

    /// Returns the position of an object for which this write's body was rejected before the run had seen a change that
    /// the body could overwrite.
    pub(super) fn find_stale_body(&self, write: &Candidate<'_>) -> Option<u16> {
        let body = write.rules.body().filter(|_| write.checks_body)?;
        let is_stale = |(position, basis): &&(u16, Basis)| {
            let held_reads = self.held_reads_of(write.owner.1, basis);
            held_reads.stale_bodies().contains(&body)
                && !keeps_other_changes(write, *position, held_reads.source_of(body))
        };
        write.bases.iter().find(is_stale).map(|(position, _)| *position)
    }

    /// Returns the state from which a rejected write was built. `has_seen` is whether its run had read the present one.
    pub(super) fn source_of_body(&self, write: &Candidate<'_>, position: u16, has_seen: bool) -> StoredState {
        let state = if has_seen {
            write.inspected(position).map(|found| StoredState::from(&found.state))
        } else {
            // The run's own write has moved the basis past the read result of another task.
            let is_outdated =
                |basis: &&Basis| self.find_own_change(write, (position, basis), false).is_none();
            let is_known = |basis: &&Basis| basis.state_version <= basis.version || basis.is_written;
            write
                .bases_at(position)
                .next()
                .filter(is_outdated)
                .filter(is_known)
                .map(|basis| basis.state.clone())
        };
        state.filter(|state| !state.fields().is_empty()).unwrap_or_default()
    }
}
