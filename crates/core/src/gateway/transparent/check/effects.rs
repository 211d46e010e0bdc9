//! The effect of a write on the change log, and on the bases of its own run.
use super::{Owner, objects_of};
use crate::state::{
    ApplyContext, State,
    bases::{Basis, BasisKey},
    change_log::{ChangeRecord, Reach},
    gateway_calls::CallRecord,
    object_state::{FieldKey, StoredState},
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    OperationState, ResourceId,
    api::Operation,
    gateway::{
        AttemptEffect, CheckRules, Extent, InspectionDepth, ObjectState, ReadCheck, WriteKind, WrittenObjects,
    },
    refusal::Change,
};

/// Returns the basis after the run's own write. `replaces_all` is whether nothing unseen can have survived it.
fn after_write(mut basis: Basis, record: &ChangeRecord, replaces_all: bool) -> Basis {
    let is_partial = record.altered.is_some() && !replaces_all;
    match basis.state.with_fields(&record.state, |field| record.alters(field)).filter(|_| is_partial) {
        Some(merged) => basis.state = merged,
        None => (basis.state, basis.state_version) = (record.state.clone(), record.version),
    }
    if replaces_all {
        (basis.version, basis.read_version) = (record.version, basis.read_version.and(Some(record.version)));
        (basis.is_rejected, basis.is_guess) = (false, false);
    }
    Basis { is_written: true, follows_conflict: basis.is_rejected, ..basis }
}

/// Keeps the earlier state after a write of unknown outcome, because any other could be an outside change.
fn after_unknown(basis: Basis, version: u64) -> Basis {
    let state_version = if basis.state.fields().is_empty() { version } else { basis.state_version };
    Basis { is_written: true, state_version, ..basis }
}

impl State {
    /// Records that an operation has taken effect, or may have. `call` is set for a write in transparent mode.
    pub(in crate::gateway::transparent) fn record_effect(
        &mut self,
        operation: &Operation,
        call: Option<&CallRecord>,
        apply: &ApplyContext,
    ) {
        let is_tracked = call.is_some()
            || self.change_logs.contains_key(&operation.tenant)
            || self.run_histories.has_reads();
        let Some(run) = operation.executor.map(|executor| executor.run).filter(|_| is_tracked) else {
            return;
        };
        let (write, check) =
            (call.and_then(|it| it.write.as_deref()), call.and_then(|it| it.check.as_deref()));
        let (owner, defaults) =
            ((&operation.tenant, run), (CheckRules::default(), WrittenObjects::default()));
        let rules = check.map_or(&defaults.0, |check| &check.rules);
        let effect = check.and_then(|check| check.effect.as_ref());
        let written = if let Some(AttemptEffect::Written(written)) = effect { written } else { &defaults.1 };
        let reach = match rules.extent {
            _ if rules.objects.is_none() && write.is_some_and(|write| write.creates()) => Reach::Below,
            Extent::Object => Reach::Object,
            Extent::Nested | Extent::Container => Reach::Subtree,
        };
        let is_certain = operation.state != OperationState::Failed;
        let has_bases = write.is_some() && is_certain && self.is_active_in(owner.0, run);
        let is_checked = write.is_some_and(|write| write.rules.read_check != ReadCheck::Off);
        let has_passed = is_checked && operation.state == OperationState::Succeeded;
        let is_structured = rules.max_depth == InspectionDepth::Effect && rules.kind == WriteKind::Overwrite;
        let (version, change) =
            (self.changes.advance(), Change { operation: operation.id, run, at: apply.wall });
        for (position, resource) in objects_of(rules, operation.resources()).into_iter().enumerate() {
            let mut bases = self.bases_of(run, resource, rules);
            let record = ChangeRecord {
                version,
                change,
                reach,
                is_certain,
                // A new member, or a write that bypasses the check, is never a mere overwrite.
                is_informed: !is_checked || bases.iter().any(|basis| basis.is_informed),
                state: written.states.get(position).map(Into::into).unwrap_or_default(),
                altered: written.altered.as_deref().map(|names| FieldKey::of_all(names).into()),
            };
            if has_bases && reach != Reach::Below && rules.repository.is_none() {
                if bases.is_empty() {
                    bases.push(Basis::at(version, StoredState::Unknown, self.bases.next_serial(run)));
                }
                for basis in bases {
                    let replaces_all = has_passed && (!is_structured || basis.state == StoredState::Missing);
                    let basis = if operation.is_settled && effect.is_none() {
                        after_unknown(basis, version)
                    } else {
                        after_write(basis, &record, replaces_all)
                    };
                    self.bases.put_object(owner, resource, basis);
                }
                if rules.extent == Extent::Container {
                    self.clear_states_below(owner, resource);
                }
            }
            if record.altered.as_ref().is_none_or(|altered| !altered.is_empty()) {
                self.change_logs.get_or_default(owner.0).record(resource, record);
            }
        }
        if has_bases {
            rules.repository.iter().for_each(|it| self.record_pushed(owner, it, &written.states, version));
            written.probes.iter().for_each(|probe| self.observe(owner, version, probe));
        }
    }

    fn record_pushed(
        &mut self,
        owner: Owner<'_>,
        repository: &ResourceId,
        states: &[ObjectState],
        version: u64,
    ) {
        let commit =
            |state: &ObjectState| if let ObjectState::Version(commit) = state { Some(*commit) } else { None };
        let commits: Vec<_> = states.iter().filter_map(commit).collect();
        let own =
            self.bases.of(owner.1).and_then(|bases| bases.of_object(repository.as_str()).next()).cloned();
        let basis =
            own.unwrap_or_else(|| Basis::at(version, StoredState::Unknown, self.bases.next_serial(owner.1)));
        let state = basis.state.with_commits(&commits);
        self.bases.put_object(owner, repository, Basis { state, follows_conflict: false, ..basis });
    }

    /// Keeps the objects that a run has deleted with their container from looking like outside changes.
    fn clear_states_below(&mut self, owner: Owner<'_>, container: &ResourceId) {
        let (prefix, version) = (format!("{container}/"), self.changes.sample());
        let records = self.bases.of(owner.1).into_iter().flat_map(|bases| bases.iter());
        let below =
            records.filter(|(key, _)| matches!(key, BasisKey::Object(path, _) if path.starts_with(&prefix)));
        for (key, basis) in below.map(|(key, basis)| (key.clone(), basis.clone())).collect::<Vec<_>>() {
            let state = StoredState::Unknown;
            self.bases.put(owner, key, Basis { state, version, state_version: version, ..basis });
        }
    }
}
