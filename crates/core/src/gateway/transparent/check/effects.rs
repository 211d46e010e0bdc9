//! The effect of a write on the change log, and on the bases of its own run.
use super::lookup::{Owner, objects_of};
use crate::{
    gateway::state::{
        Gateway,
        bases::{Basis, BasisKey},
        calls::CallRecord,
        change_log::{ChangeRecord, Reach},
        held_reads::HeldReads,
        object_state::{FieldKey, StoredState},
    },
    state::{ApplyContext, State},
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
fn basis_after_write(mut basis: Basis, record: &ChangeRecord, replaces_all: bool) -> Basis {
    // A write of some fields advances only those, because the run has not seen changes of the others.
    let is_partial = record.altered.is_some() && !replaces_all;
    if is_partial && let Some(merged) = basis.state.with_fields(&record.state, |field| record.alters(field)) {
        basis.state = merged;
    } else {
        basis.state = record.state.clone();
        basis.state_version = record.version;
    }

    if replaces_all {
        basis.version = record.version;
        if basis.read_version.is_some() {
            basis.read_version = Some(record.version);
        }
        basis.is_rejected = false;
        basis.is_guess = false;
    }

    Basis { is_written: true, follows_conflict: basis.is_rejected, ..basis }
}

/// Returns the read results after the run's own write. `basis` is the one from before it.
fn held_reads_after_write(
    basis: &Basis,
    record: &ChangeRecord,
    rules: &CheckRules,
    has_passed: bool,
) -> HeldReads {
    let mut held_reads = basis.held_reads.clone();
    held_reads.add_write();
    held_reads.has_action |=
        rules.edit.is_action && (record.state == StoredState::Unknown || record.state != basis.state);

    // The only task has moved on from its rejected write.
    if has_passed && !held_reads.is_shared {
        held_reads.clear_stale_bodies();
    }
    held_reads
}

/// Keeps the earlier state after a write of unknown outcome, because any other could be an outside change.
fn basis_after_unknown_outcome(basis: Basis, version: u64) -> Basis {
    let state_version = if basis.state.fields().is_empty() { version } else { basis.state_version };
    Basis { is_written: true, state_version, ..basis }
}

/// The hash that replaces the end of a long name has the same marker as a setting.
pub(super) fn is_setting(path: &str) -> bool {
    path.rsplit_once("/~~")
        .is_some_and(|(_, name)| name.len() != 32 || !name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a write changes only some fields of its object.
fn is_structured(rules: &CheckRules, written: &WrittenObjects) -> bool {
    let has_effect = rules.max_depth == InspectionDepth::Effect
        && matches!(rules.kind, WriteKind::Overwrite | WriteKind::Patch);
    has_effect || (rules.edit.is_partial_view && written.altered.is_some())
}

/// Whether a write builds on a read of its object. A deletion leaves no edit that a later write could lose.
fn is_edit(rules: &CheckRules, bases: &[Basis]) -> bool {
    rules.kind != WriteKind::Delete && bases.iter().any(|it| it.read_version.is_some() && !it.is_guess)
}

/// Returns the place of a write's change, relative to each of its objects.
fn reach_of_write(rules: &CheckRules, creates: bool) -> Reach {
    // A create that names no object adds a member to the claimed collection, and leaves the others as they are.
    if creates && rules.objects.is_none() {
        return Reach::Below;
    }

    match rules.extent {
        Extent::Object if rules.kind == WriteKind::Patch => Reach::Fields,
        Extent::Object => Reach::Object,
        Extent::Nested | Extent::Container => Reach::Subtree,
    }
}

/// The write of one object, as its own run has made it.
struct OwnWrite<'a> {
    operation: &'a Operation,
    call: Option<&'a CallRecord>,
    rules: &'a CheckRules,
    written: &'a WrittenObjects,
    record: &'a ChangeRecord,
    is_checked: bool,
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
            || self.gateway.change_log(&operation.tenant).is_some()
            || self.gateway.run_histories().has_reads();
        if !is_tracked {
            return;
        }
        let Some(run) = operation.executor.map(|executor| executor.run) else { return };
        let owner = (&operation.tenant, run);

        let write = call.and_then(|call| call.write.as_deref());
        let check = call.and_then(|call| call.check.as_deref());
        let default_rules = CheckRules::default();
        let rules = check.map_or(&default_rules, |check| &check.rules);
        let creates = write.is_some_and(|write| write.creates());
        let reach = reach_of_write(rules, creates);

        // Without the gateway's report, the new states are unknown and any field may have been altered.
        let unreported = WrittenObjects::default();
        let effect = check.and_then(|check| check.effect.as_ref());
        let written = if let Some(AttemptEffect::Written(written)) = effect { written } else { &unreported };

        let is_certain = operation.state != OperationState::Failed;
        let has_bases = write.is_some() && is_certain && self.lessor.is_active_in(owner.0, run);
        let is_checked = write.is_some_and(|write| write.rules.read_check != ReadCheck::Off);
        let invocation = call.and_then(|call| call.invocation);

        let version = self.gateway.changes_mut().advance();
        let change = Change { operation: operation.id, run, at: apply.wall };
        for (position, resource) in objects_of(rules, operation.resources()).into_iter().enumerate() {
            let bases = self.bases_of(run, resource, rules);
            let of_invocation =
                invocation.map(|it| self.bases_of(it.reader, resource, rules)).unwrap_or_default();
            let record = ChangeRecord {
                version,
                change,
                reach,
                is_certain,
                // A new member, or a write that bypasses the check, is never a mere overwrite.
                is_informed: !is_checked || bases.iter().any(|basis| basis.is_informed),
                state: written.states.get(position).map(Into::into).unwrap_or_default(),
                altered: written.altered.as_deref().map(|names| FieldKey::of_all(names).into()),
                follows_read: self.features().tracks_held_reads()
                    && (is_edit(rules, &bases) || is_edit(rules, &of_invocation)),
            };

            // A new member does not advance the basis of its collection. A push advances that of its repository, below.
            if has_bases && reach != Reach::Below && rules.repository.is_none() {
                let own = OwnWrite { operation, call, rules, written, record: &record, is_checked };
                self.advance_bases(owner, resource, &own, (bases, of_invocation));
            }

            // A write that has altered nothing is not a change for other runs.
            if record.altered.as_ref().is_none_or(|altered| !altered.is_empty()) {
                self.gateway.open_change_log(owner.0).record(resource, record);
            }
        }

        if has_bases {
            self.record_reported_objects(owner, operation, (rules, creates), written, version);
        }
    }

    /// Moves the bases of a written object past the write: those of its run, and those of its invocation.
    fn advance_bases(
        &mut self,
        owner: Owner<'_>,
        resource: &ResourceId,
        own: &OwnWrite<'_>,
        (mut bases, of_invocation): (Vec<Basis>, Vec<Basis>),
    ) {
        let &OwnWrite { operation, call, rules, written, record, is_checked } = own;
        let (run, version) = (owner.1, record.version);
        let has_passed = is_checked && operation.state == OperationState::Succeeded;
        let is_partial = is_structured(rules, written);
        let is_reported = call.and_then(|call| call.check.as_deref()).is_some_and(|it| it.effect.is_some());
        let invocation = call.and_then(|call| call.invocation);

        if bases.is_empty() {
            let serial = self.gateway.bases_mut().next_serial(run);
            bases.push(Basis::at(version, StoredState::Unknown, serial));
        }
        let advanced = |basis: Basis| {
            let replaces_all = has_passed && (!is_partial || basis.state == StoredState::Missing);
            if operation.is_settled && !is_reported {
                return basis_after_unknown_outcome(basis, version);
            }
            let tool_calls = basis.tool_calls.after_write(&written.tool_results);
            Basis { tool_calls, ..basis_after_write(basis, record, replaces_all) }
        };
        if is_checked && !rules.kind.is_conditional() && invocation.is_none_or(|it| it.uses_drafts) {
            self.advance_pins(run, resource, advanced);
        } else {
            let advanced = |pin| basis_after_write(pin, record, false);
            // The serials of an invocation are not those of its run.
            let read: Vec<_> = of_invocation.iter().map(|it| Basis { serial: 0, ..it.clone() }).collect();
            let checked = if invocation.is_some() { &read } else { &bases };
            let is_partial = record.altered.is_some();
            self.advance_current_pins(run, resource, (checked, version, is_partial), advanced);
        }
        for basis in bases {
            let mut held_reads = held_reads_after_write(&basis, record, rules, has_passed);
            held_reads.has_invocation_write |= invocation.is_some();
            self.gateway.bases_mut().put_object(owner, resource, Basis { held_reads, ..advanced(basis) });
        }
        // A resend must not conflict with this send.
        if let Some(invocation) = invocation {
            for basis in of_invocation {
                let basis = Basis { version, ..basis_after_unknown_outcome(basis, version) };
                self.gateway.bases_mut().put_object((owner.0, invocation.reader), resource, basis);
            }
        }
        if rules.extent == Extent::Container {
            self.gateway.clear_states_below(owner, resource);
        }
    }

    /// Records the commits, probes and origins in the gateway's report of a write.
    fn record_reported_objects(
        &mut self,
        owner: Owner<'_>,
        operation: &Operation,
        (rules, creates): (&CheckRules, bool),
        written: &WrittenObjects,
        version: u64,
    ) {
        if let Some(repository) = &rules.repository {
            self.gateway.record_pushed_commits(owner, repository, &written.states, version);
        }
        for probe in &written.probes {
            self.observe(owner, version, probe);
        }
        if self.features().tracks_origins() {
            self.record_origins(owner, operation, rules, written, creates);
            self.gateway.clear_settings(owner, &objects_of(rules, operation.resources()), operation);
        }
    }
}

impl Gateway {
    /// Adds the commits that a run has pushed to those that it has seen.
    fn record_pushed_commits(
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
            self.bases().of(owner.1).and_then(|bases| bases.of_object(repository.as_str()).next()).cloned();
        let basis = own.unwrap_or_else(|| {
            Basis::at(version, StoredState::Unknown, self.bases_mut().next_serial(owner.1))
        });
        let state = basis.state.with_commits(&commits);
        self.bases_mut().put_object(owner, repository, Basis { state, follows_conflict: false, ..basis });
    }

    /// Replacing an object resets its settings, such as its tags. That must not look like an outside change of them.
    fn clear_settings(&mut self, owner: Owner<'_>, objects: &[&ResourceId], operation: &Operation) {
        if operation.action.as_str() == "configure"
            || objects.iter().any(|object| is_setting(object.as_str()))
        {
            return;
        }
        for resource in objects {
            let prefix = format!("{resource}/~~");
            let below = self.bases().of(owner.1).into_iter().flat_map(|bases| bases.with_prefix(&prefix));
            let settings: Vec<_> = below
                .filter(|(key, _)| is_setting(key.path()))
                .map(|(key, basis)| (key.clone(), basis.clone()))
                .collect();
            for (key, basis) in settings {
                self.bases_mut().put(owner, key, Basis { state: StoredState::Unknown, ..basis });
            }
        }
    }

    /// Keeps the objects that a run has deleted with their container from looking like outside changes.
    fn clear_states_below(&mut self, owner: Owner<'_>, container: &ResourceId) {
        let prefix = format!("{container}/");
        let version = self.changes_mut().sample();
        let records = self.bases().of(owner.1).into_iter().flat_map(|bases| bases.iter());
        let below =
            records.filter(|(key, _)| matches!(key, BasisKey::Object(path, _) if path.starts_with(&prefix)));
        let members: Vec<_> = below.map(|(key, basis)| (key.clone(), basis.clone())).collect();

        for (key, basis) in members {
            let state = StoredState::Unknown;
            self.bases_mut().put(owner, key, Basis { state, version, state_version: version, ..basis });
        }
    }
}
