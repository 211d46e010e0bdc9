//! Decides whether a write of one object would replace a change that its run has not seen.
use super::{
    effects::is_setting,
    lookup::{Owner, first_listing},
};
use crate::{
    gateway::state::{
        Gateway,
        bases::Basis,
        change_log::{ChangeRecord, Reach},
        object_state::{FieldKey, StoredState},
    },
    state::State,
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    ResourceId, RunId,
    api::ChangeOrigin,
    gateway::{CheckRules, Extent, InspectedObject, WriteKind},
    planted::{self, WriteBug},
    refusal::Change,
};

/// A change that a write would replace.
pub(super) struct Conflict {
    pub(super) origin: ChangeOrigin,
    pub(super) change: Option<Change>,
    /// Whether another run made it after this one read the object. The upstream's `unseen_changes` decides the others.
    pub(super) is_after_read: bool,
    pub(super) fields: Vec<FieldKey>,
}

impl Conflict {
    /// Stands for a rejection that concerns no change of another writer.
    pub(super) const STRICT: Self =
        Self { origin: ChangeOrigin::Unknown, change: None, is_after_read: true, fields: Vec::new() };

    pub(super) const OUTSIDE: Self =
        Self { origin: ChangeOrigin::Outside, change: None, is_after_read: false, fields: Vec::new() };

    fn of_run(record: &ChangeRecord, read_version: Option<u64>) -> Self {
        Self {
            origin: if record.is_certain { ChangeOrigin::Run } else { ChangeOrigin::FailedCall },
            change: Some(record.change),
            is_after_read: record.is_certain && read_version.is_some_and(|read| record.version > read),
            fields: Vec::new(),
        }
    }
}

/// Returns the first conflict that is always rejected, or else the first.
fn strictest(conflicts: impl IntoIterator<Item = Conflict>) -> Option<Conflict> {
    conflicts.into_iter().min_by_key(|conflict| !conflict.is_after_read)
}

/// A basis, and what has happened to its object since.
struct Comparison<'a> {
    run: RunId,
    basis: &'a Basis,
    /// Newest first.
    changes: Vec<ChangeRecord>,
    current: StoredState,
    /// Whether the runs merely overwrite each other, because none of them has read or listed the object.
    is_blind: bool,
}

impl Comparison<'_> {
    /// Compares each field that the write would alter.
    fn conflict_in_fields(&self, altered: Option<Vec<FieldKey>>) -> Option<Conflict> {
        let candidates: BTreeSet<FieldKey> = match altered {
            Some(altered) => altered.into_iter().collect(),
            // The write could alter any field.
            None => self.known_fields(),
        };

        let mut fields = Vec::new();
        let mut conflicts = Vec::new();
        for field in candidates {
            if let Some(conflict) = self.conflict_in_field(field) {
                fields.push(field);
                conflicts.push(conflict);
            }
        }
        strictest(conflicts).map(|conflict| Conflict { fields, ..conflict })
    }

    /// Returns the fields that no longer have the value of the basis, if both states have fields.
    fn differing_fields(&self) -> Vec<FieldKey> {
        let (read, current) = (&self.basis.state, &self.current);
        if !read.has_comparable_fields(current) {
            return Vec::new();
        }
        self.known_fields().into_iter().filter(|field| read.field(*field) != current.field(*field)).collect()
    }

    /// Returns the fields of the basis, of the current state and of the changes between them.
    fn known_fields(&self) -> BTreeSet<FieldKey> {
        let present = self.basis.state.fields().iter().chain(self.current.fields()).map(|(key, _)| *key);
        let recorded = self.changes.iter().filter_map(|record| record.altered.as_deref()).flatten().copied();
        present.chain(recorded).collect()
    }

    fn conflict_in_field(&self, field: FieldKey) -> Option<Conflict> {
        let Self { run, basis, changes, current, is_blind } = self;
        let is_comparable = basis.state.has_comparable_fields(current);
        let differs = is_comparable && basis.state.field(field) != current.field(field);

        // An own write with unknown fields may not have replaced this one.
        let last =
            changes.iter().find(|it| it.alters(field) && (it.change.run != *run || it.altered.is_some()));
        // Whether the field still has the value that the last gateway write gave it.
        let is_as_left = last
            .filter(|it| it.state.has_comparable_fields(current))
            .map(|it| it.state.field(field) == current.field(field));

        match last {
            // Another run's write conflicts unless the field is back at the value that this run has seen. A state
            // that was taken after that write cannot show this.
            Some(record) if record.change.run != *run && !is_blind => {
                let is_restored = is_comparable && !differs && record.version > basis.state_version;
                (!is_restored).then(|| Conflict::of_run(record, basis.read_version))
            }
            // Blind runs may overwrite each other, so only a proven change after the other run's write counts.
            Some(record) if record.change.run != *run => {
                (differs && is_as_left == Some(false)).then_some(Conflict::OUTSIDE)
            }
            // A difference that the run's own write does not explain comes from outside.
            Some(_) | None => (differs && is_as_left != Some(true)).then_some(Conflict::OUTSIDE),
        }
    }

    /// Finds a change of another run. An equal validator proves nothing, because it can survive a change.
    fn conflict_with_other_runs(&self) -> Option<Conflict> {
        if self.is_blind {
            return None;
        }

        let others = self.changes.iter().filter(|record| record.change.run != self.run);
        strictest(others.map(|record| Conflict::of_run(record, self.basis.read_version)))
    }

    /// Whether the validator differs from the last that is known. `recorded` returns that of the last recorded change.
    fn has_outside_change(
        &self,
        modified_s: Option<u64>,
        recorded: impl Fn() -> Option<StoredState>,
    ) -> bool {
        if self.current.validator().is_none() || planted::has_write_bug(WriteBug::IgnoreOutsideChange) {
            return false;
        }

        let later = self.changes.first().filter(|record| record.version > self.basis.state_version);
        match later.map_or(&self.basis.state, |record| &record.state) {
            // The basis has only a time. A later change is from outside unless a gateway write has left this state.
            StoredState::AsOf(listed_s) => {
                modified_s > Some(*listed_s) && recorded().as_ref() != Some(&self.current)
            }
            expected @ (StoredState::Missing | StoredState::Version(_)) => *expected != self.current,
            StoredState::Unknown | StoredState::Fields(..) | StoredState::Commits(_) => false,
        }
    }
}

impl State {
    /// `found` is the gateway's inspection. Without one, every change of another run is a conflict.
    pub(super) fn find_conflict(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        basis: &Basis,
        rules: &CheckRules,
        found: Option<&InspectedObject>,
    ) -> Option<Conflict> {
        let run = owner.1;
        let current = found.map(|found| StoredState::from(&found.state)).unwrap_or_default();
        let is_missing = current == StoredState::Missing;
        let deletes = rules.kind == WriteKind::Delete;

        // A missing object conflicts only if the write would undo a deletion that the run has not seen.
        let saw_missing = basis.state == StoredState::Missing && basis.state_version <= basis.version;
        if is_missing && (deletes || saw_missing || basis.is_guess) {
            return None;
        }

        // A write that alters nothing cannot replace a change.
        let altered = found.and_then(|found| found.altered.as_deref()).map(FieldKey::of_all);
        if altered.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }

        let mut changes = self.changes_since(owner, resource, rules.extent, basis.version);
        self.drop_seen_settings(owner, resource, rules, &mut changes);
        // A patch is a correction, which a manifest must not revert. Patches may still overwrite each other, as heartbeats do.
        let is_correction = |record: &ChangeRecord| {
            record.reach == Reach::Fields && record.change.run != run && rules.kind != WriteKind::Patch
        };
        let is_blind =
            basis.is_blind() && !deletes && !changes.iter().any(|it| it.is_informed || is_correction(it));
        let has_fields = basis.state.has_comparable_fields(&current);
        let comparison = Comparison { run, basis, changes, current, is_blind };
        let is_structured = has_fields || matches!(comparison.current, StoredState::Fields(..));
        let is_partial_view = rules.edit.is_partial_view;
        let recorded = if (is_partial_view || !is_structured)
            && let Some(conflict) = comparison.conflict_with_other_runs()
        {
            Some(Conflict { fields: comparison.differing_fields(), ..conflict })
        } else if is_structured {
            comparison.conflict_in_fields(altered)
        } else {
            let modified_s = found.and_then(|found| found.modified_s);
            let is_outside =
                comparison.has_outside_change(modified_s, || self.recorded_state(owner, resource));
            is_outside.then_some(Conflict::OUTSIDE)
        };

        // Equal fields prove that nothing is lost, whatever the records have dropped.
        let is_proven =
            has_fields && !is_partial_view && basis.state_version <= basis.version && recorded.is_none();
        let ignores_gaps = is_missing || is_blind || is_proven;
        let unrecorded = self.gateway.unrecorded_conflict(owner, resource, basis);
        let unrecorded = unrecorded.filter(|conflict| conflict.change.is_some() || !ignores_gaps);

        strictest(recorded.into_iter().chain(unrecorded))
    }

    /// A write of a setting is also a change of its object. For the next such write, a read of the setting has shown it.
    fn drop_seen_settings(
        &self,
        owner: Owner<'_>,
        object: &ResourceId,
        rules: &CheckRules,
        changes: &mut Vec<ChangeRecord>,
    ) {
        let Some([own, setting]) = rules.objects.as_deref() else { return };
        if self.features().tracks_settings() && own == object && is_setting(setting.as_str()) {
            let read = self.bases_of(owner.1, setting, rules).first().and_then(|basis| basis.read_version);
            let of_setting = self.changes_since(owner, setting, Extent::Object, 0);
            changes.retain(|it| {
                Some(it.version) > read || of_setting.iter().all(|other| other.version != it.version)
            });
        }
    }

    /// Returns the state in which the last recorded change left an object.
    pub(super) fn recorded_state(&self, owner: Owner<'_>, resource: &ResourceId) -> Option<StoredState> {
        self.changes_since(owner, resource, Extent::Object, 0).into_iter().next().map(|record| record.state)
    }

    /// Checks a push of one ref. It conflicts if it drops a commit that the run has not fetched, and that another run
    /// has pushed since this one began, or an outside writer since this one first listed the ref.
    pub(super) fn find_push_conflict(
        &self,
        owner: Owner<'_>,
        (repository, resource): (&ResourceId, &ResourceId),
        found: &InspectedObject,
    ) -> Option<Conflict> {
        let run = owner.1;
        let old = StoredState::from(&found.state);
        let bases = self.gateway.bases().of(run);
        let fetched = bases.and_then(|bases| bases.of_object(repository.as_str()).next());
        let is_fetched = |state| fetched.is_some_and(|basis| basis.state.has_commit(state));

        let drops_nothing = old == StoredState::Missing || found.altered.as_ref().is_some_and(Vec::is_empty);
        if drops_nothing || is_fetched(&old) {
            return None;
        }

        let accepted = bases.and_then(|bases| bases.acceptance(resource)).map_or(0, |basis| basis.version);
        let changes = self.changes_since(owner, resource, Extent::Object, accepted);
        let began = self.lessor.run(run)?.created_at;
        match changes.first() {
            Some(last) if last.change.run != run && last.change.at > began && !is_fetched(&last.state) => {
                Some(Conflict::of_run(last, fetched.and_then(|basis| basis.read_version)))
            }
            // The run's own push was recorded without its commit, or that has been evicted.
            Some(last) if last.change.run == run && [&old, &StoredState::Unknown].contains(&&last.state) => {
                None
            }
            // A commit that was not in the run's first listing counts as an outside change.
            Some(_) | None => {
                let listed = &first_listing(bases?, resource)?.state;
                let has_moved = matches!(listed, StoredState::Commits(_)) && !listed.has_commit(&old);
                has_moved.then_some(Conflict::OUTSIDE)
            }
        }
    }
}

impl Gateway {
    /// Finds a change that predates the change log, or the possibility of one that was evicted or lost.
    fn unrecorded_conflict(
        &self,
        (tenant, run): Owner<'_>,
        resource: &ResourceId,
        basis: &Basis,
    ) -> Option<Conflict> {
        let has_gap = self.change_log(tenant).is_some_and(|log| log.has_gap(run, basis.version));
        let change = match self.changes().check(tenant, resource, run, basis.version) {
            Err(change) => change,
            Ok(()) if has_gap => None,
            Ok(()) => return None,
        };

        let origin = if change.is_some() { ChangeOrigin::Run } else { ChangeOrigin::Unknown };
        Some(Conflict { origin, change, is_after_read: basis.read_version.is_some(), fields: Vec::new() })
    }
}
