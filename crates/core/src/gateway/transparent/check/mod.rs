//! The check for lost updates: a write may replace only a state that its run has seen or made.
//!
//! Reads and the run's own writes set its *basis* for an object. Before a write starts, the cluster compares the basis
//! with the changes of other runs, and asks the gateway to inspect the object if that can add anything. The write
//! keeps its lease and its queue position meanwhile, and the next step decides and starts it in one log entry.
mod conflicts;
mod effects;
mod held_reads;
mod inheritance;
mod invocations;
mod jobs;
mod lookup;
mod observations;
mod origins;
mod tools;
mod unread;
mod verdict;

use super::Step;
use crate::{
    gateway::state::{
        Gateway, bases::Basis, held_reads::HeldReads, object_state::StoredState, tool_calls::ToolCalls,
        transparent_writes::CheckRecord,
    },
    outcome::Refusal,
    state::State,
};
use alloc::{boxed::Box, vec::Vec};
use core::{iter::once, ops::ControlFlow};
use lookup::objects_of;
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, RunId, Tenant,
    api::{Operation, WriteCheck},
    gateway::{
        CheckRules, CheckStatus, GatewayClaim, InspectionDepth, ObjectState, Observation, ReadCheck, ReadKind,
    },
    planted::{self, WriteBug},
    refusal::{WriteCause, WriteRefusal},
};
pub(super) use verdict::Inquiry;
use verdict::{Candidate, Verdict};

/// Continues with the findings to record, or breaks with what the gateway must find out first.
pub(super) type Checked = ControlFlow<Inquiry, Option<Box<WriteCheck>>>;

/// Rejects a write without a read, if its route requires one.
fn check_required_reads(
    step: &Step<'_>,
    write: &Candidate<'_>,
    operation: Option<OperationId>,
) -> Result<(), Refusal> {
    if step.write.rules.read_check != ReadCheck::Required {
        return Ok(());
    }

    for (position, resource) in (0..).zip(&write.objects) {
        // A guess stands in for evicted records, and does not prove that the run has read this object.
        let is_read = write
            .bases
            .iter()
            .any(|(own, basis)| *own == position && basis.read_version.is_some() && !basis.is_guess);
        if !is_read {
            let resource = (*resource).clone();
            return Err(WriteRefusal { operation, resource, cause: WriteCause::Unread }.into());
        }
    }
    Ok(())
}

impl Step<'_> {
    fn check_rules(&self) -> CheckRules {
        self.write.check.clone().unwrap_or_default()
    }

    fn is_checked(&self) -> bool {
        self.write.rules.read_check != ReadCheck::Off
            && self.write.check.as_ref().is_none_or(|rules| !rules.kind.is_conditional())
    }
}

impl State {
    fn current_bases(&self, run: RunId, objects: &[&ResourceId], rules: &CheckRules) -> Vec<(u16, Basis)> {
        // A push is compared with the commits that the run has fetched, and not with a basis for each ref.
        if rules.repository.is_some() {
            return Vec::new();
        }

        let mut bases = Vec::new();
        for (position, object) in (0..).zip(objects) {
            for basis in self.bases_of(run, object, rules) {
                bases.push((position, basis));
            }
        }
        bases
    }

    /// Whether a write is its run's first of an object after a rejection or `run accept`, if a rule can ask about that.
    #[must_use]
    pub fn follows_conflict(
        &self,
        (tenant, run): (&Tenant, RunId),
        write: &ringfence_protocol::gateway::GatewayWrite,
    ) -> bool {
        if self.policies(tenant).is_none_or(|policies| policies.rules.iter().all(|rule| rule.when.is_none()))
        {
            return false;
        }

        let rules = write.check.clone().unwrap_or_default();
        let claim = &write.claim;
        let objects = match &rules.repository {
            // The rejection of a push is recorded in the basis of its repository.
            Some(repository) => Vec::from([repository]),
            None => objects_of(&rules, once(&claim.resource).chain(&claim.other_resources)),
        };
        objects
            .into_iter()
            .flat_map(|object| self.bases_of(run, object, &rules))
            .any(|basis| basis.follows_conflict)
    }

    /// Keeps the bases from the arrival of a request, because a later read cannot have influenced its body.
    ///
    /// A write that waits for approval arrives again after the decision, and its body is still the first one. The bases
    /// from then therefore stay, but as probes: the client may instead have read the object and chosen the same body.
    pub(super) fn capture_bases(&mut self, step: &Step<'_>, operation: &Operation) {
        let id = operation.id;
        let rules = step.check_rules();
        self.inherit_for_write((&operation.tenant, step.run), &rules, operation.resources());
        let mut bases = self.current_bases(step.run, &objects_of(&rules, operation.resources()), &rules);

        let earlier = self
            .gateway
            .check_record(id)
            .filter(|it| it.rules.objects == rules.objects && operation.approval.is_some());
        let first_bases = match earlier.filter(|it| it.run == step.run && !it.first_bases.is_empty()) {
            Some(earlier) => earlier.first_bases.clone(),
            None if operation.state == OperationState::AwaitingApproval => bases.clone(),
            None => Vec::new(),
        };

        // A first basis that a later response has replaced still counts, but only as a probe.
        let is_replaced = |(position, first): &&(u16, Basis)| {
            bases.iter().all(|(own, it)| (own, it.serial) != (position, first.serial))
        };
        let replaced: Vec<_> = first_bases.iter().filter(is_replaced).cloned().collect();
        for (position, basis) in replaced {
            bases.push((position, Basis { read_version: None, ..basis }));
        }

        let pin = self.gateway.check_record(id).and_then(|earlier| earlier.pin.clone());
        let arrival_version =
            if self.features().tracks_held_reads() { self.gateway.changes_mut().sample() } else { 0 };
        let record =
            CheckRecord { run: step.run, rules, bases, first_bases, pin, effect: None, arrival_version };
        self.gateway.calls_mut().update(id, |call| call.check = Some(Box::new(record)));
    }

    /// Returns the captured bases, advanced by the run's own writes since.
    fn captured_bases(
        &self,
        step: &Step<'_>,
        operation: &Operation,
        objects: &[&ResourceId],
        rules: &CheckRules,
    ) -> Vec<(u16, Basis)> {
        let (id, owner) = (operation.id, (&operation.tenant, step.run));
        let Some(record) = self.gateway.check_record(id) else {
            // The request arrived before the cluster checked objects.
            let legacy = (0..)
                .zip(self.gateway.write_record(id).into_iter().flat_map(|it| &it.basis))
                .take(objects.len());
            return legacy.filter_map(|(position, basis)| Some((position, basis.to_basis()?))).collect();
        };

        let mut bases = Vec::new();
        for (position, captured) in &record.bases {
            let Some(object) = objects.get(usize::from(*position)) else { continue };

            // The run's own writes keep the serial of a basis, whereas a later read replaces it.
            let is_advanced = |live: &Basis| {
                live.is_written && live.serial == captured.serial && live.tool == captured.tool
            };
            let mut basis = match self.bases_of(step.run, object, rules).into_iter().find(is_advanced) {
                Some(live) => Basis { read_version: live.read_version.or(captured.read_version), ..live },
                None => captured.clone(),
            };

            // A resend must not conflict with its own first send, which may have changed the object.
            if operation.has_not_begun() {
                basis.held_reads =
                    self.held_reads_at_arrival(owner, object, captured, record.arrival_version);
            } else {
                (basis.held_reads, basis.tool_calls) = (HeldReads::default(), ToolCalls::default());
                if rules.edit.is_partial_view {
                    basis.state = StoredState::Unknown;
                }
            }
            bases.push((*position, basis));
        }
        bases
    }

    /// Leaves out an inspection that a gateway write has outdated.
    fn candidate<'a>(
        &self,
        step: &Step<'a>,
        rules: &'a CheckRules,
        objects: Vec<&'a ResourceId>,
        mut of_run: Vec<(u16, Basis)>,
    ) -> Result<Candidate<'a>, Refusal> {
        let mut bases = self.invocation_bases(step, &objects, rules);
        let invocation_bases = bases.len();
        of_run.retain(|(position, _)| {
            bases.iter().all(|(own, it)| own != position || it.read_version.is_none())
        });
        bases.append(&mut of_run);

        let of_job = self.job_bases(step.run, &self.pins_of(step.run, step.write), &objects, rules);
        // A job that has pinned a read has drafted its change again, or the check of that pin would have failed.
        let has_decided_again =
            !of_job.is_empty() || self.has_conversations(step.run) || step.write.invocation.is_some();
        let leaves_body_to_guard = self.features().compares_rejected_bodies()
            && (step.write.claim.read_positions.is_some()
                || self.first_positions_of_body(step.run, step.write).is_some());
        let is_of_tool = self.job_of(step.run).is_some_and(|(_, history)| history.reads.tool.is_some());
        let draft_bases = if is_of_tool { 0 } else { of_job.len() };
        bases.extend(of_job);

        let owner = (step.context.subject.tenant()?, step.run);
        let is_current = |version| {
            objects.iter().all(|it| self.changes_since(owner, it, rules.extent, version).is_empty())
        };
        let inspection = step.write.inspection.as_ref().filter(|it| it.version.is_none_or(is_current));
        Ok(Candidate {
            owner,
            reader: self.reader_of_write(step.run, step.write),
            rules,
            objects,
            bases,
            invocation_bases,
            draft_bases,
            inspection,
            is_undo: step.write.claim.undo.is_some(),
            checks_body: !(has_decided_again || leaves_body_to_guard),
        })
    }

    /// Checks a write before its claim, so that no approver is asked about a stale one. The inspection is also a probe,
    /// which catches a change during the wait even if the run has not read the object.
    pub(super) fn check_before_approval(
        &mut self,
        step: &Step<'_>,
        claim: &GatewayClaim,
    ) -> Result<Option<Inquiry>, Refusal> {
        let rules = step.check_rules();
        let resources = once(&claim.resource).chain(&claim.other_resources);
        for resource in resources.clone() {
            self.check_allowed(&step.context.subject, resource, &[])?;
        }

        self.inherit_for_write((step.context.subject.tenant()?, step.run), &rules, resources.clone());
        let objects = objects_of(&rules, resources);
        let bases = self.current_bases(step.run, &objects, &rules);
        let write = self.candidate(step, &rules, objects, bases)?;
        self.check_invocation(step, &write, None)?;
        check_required_reads(step, &write, None)?;
        if !step.is_checked() {
            return Ok(None);
        }

        let is_unchanged = match self.decide(&write, true) {
            Verdict::Inspect(inquiry) => return Ok(Some(inquiry)),
            Verdict::Reject(resource, cause) => {
                return Err(WriteRefusal { operation: None, resource, cause }.into());
            }
            Verdict::Pass(check) => check.unseen_change.is_none(),
        };

        self.record_inspection_as_probe(&write, is_unchanged);
        Ok(None)
    }

    /// `is_unchanged` is whether the check has found no unseen change.
    fn record_inspection_as_probe(&mut self, write: &Candidate<'_>, is_unchanged: bool) {
        // Sampling also starts the tenant's change log, so it comes before the return for a push.
        let version = self.gateway.sample_version(write.owner.0);
        if write.rules.repository.is_some() {
            return;
        }

        for (position, resource) in (0..).zip(&write.objects) {
            let state = write.inspected(position).map(|found| found.state.clone()).unwrap_or_default();
            match write.bases.iter().find(|(own, _)| *own == position) {
                // A blind basis would let the write replace another run's blind write from during the wait.
                Some((_, basis)) if basis.is_blind() && is_unchanged => {
                    let probe = Basis::at(version, StoredState::from(&state), basis.serial);
                    self.gateway.bases_mut().put_object(write.owner, resource, probe);
                }
                // The inspection has no state to add to the basis.
                Some(_) if state == ObjectState::Unknown => {}
                Some(_) | None => self.observe(
                    write.owner,
                    version,
                    &Observation::new((*resource).clone(), ReadKind::Probe, state),
                ),
            }
        }
    }

    /// Checks a claimed write. Until it `is_starting`, a conflict counts only if no inspection could dismiss it.
    pub(super) fn check_write(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
        is_starting: bool,
    ) -> Result<Checked, Refusal> {
        let id = operation.id;
        let rules = step.check_rules();
        let objects = objects_of(&rules, operation.resources());
        let bases = self.captured_bases(step, operation, &objects, &rules);
        let mut write = self.candidate(step, &rules, objects, bases)?;
        self.check_invocation(step, &write, Some(operation))?;
        check_required_reads(step, &write, Some(id))?;

        // As for a run, a resend must not conflict with its own first send.
        if !operation.has_not_begun() && rules.edit.is_partial_view {
            for (_, basis) in &mut write.bases[..write.invocation_bases] {
                basis.state = StoredState::Unknown;
            }
        }

        // The first send may have changed the object, so a resend keeps its pin instead.
        if !step.is_checked() || self.gateway.has_pinned_send(operation) {
            return Ok(ControlFlow::Continue(None));
        }

        let awaits_inspection = !is_starting && rules.max_depth > InspectionDepth::None;
        if awaits_inspection
            || (planted::has_write_bug(WriteBug::StaleCheckOnArrivalOnly) && step.write.step > 0)
        {
            return Ok(ControlFlow::Continue(None));
        }

        match self.decide(
            &write,
            rules.always_inspects
                || self.operations.needs_origin(
                    &operation.tenant,
                    &operation.resource,
                    &rules,
                    self.features(),
                ),
        ) {
            Verdict::Pass(check) => Ok(ControlFlow::Continue(Some(check))),
            Verdict::Inspect(inquiry) => Ok(ControlFlow::Break(inquiry)),
            Verdict::Reject(resource, cause) => {
                self.gateway.update_check(id, |record| record.first_bases.clear());
                Err(WriteRefusal { operation: Some(id), resource, cause }.into())
            }
        }
    }

    /// Records the findings of the check with which the first send of a write has started.
    pub(super) fn record_check(&mut self, step: &Step<'_>, id: OperationId, check: Option<Box<WriteCheck>>) {
        let pin = step.write.inspection.as_ref().and_then(|inspection| inspection.pin.clone());
        self.gateway.update_check(id, |record| {
            record.pin = pin;
            record.effect = None;
        });

        let check = check.filter(|check| **check != WriteCheck::default());
        if let Some(operation) = self.operations.get(id).filter(|operation| operation.check != check) {
            let mut operation = operation.as_ref().clone();
            operation.check = check;
            self.operations.put(operation);
        }
    }

    /// Returns what a gateway needs to send a write, or to prove that one has landed.
    pub(in crate::gateway) fn check_status(&self, operation: &Operation) -> Option<CheckStatus> {
        let record = self.gateway.check_record(operation.id)?;
        if record.rules.max_depth == InspectionDepth::None || operation.has_not_begun() {
            return None;
        }

        let object = *objects_of(&record.rules, operation.resources()).first()?;
        let previous = self.recorded_state((&operation.tenant, record.run), object);
        Some(CheckStatus::Started {
            pin: record.pin.clone(),
            previous: previous.map(|it| it.validator().unwrap_or_default()),
        })
    }
}

impl Gateway {
    pub(super) fn check_record(&self, id: OperationId) -> Option<&CheckRecord> {
        self.call(id)?.check.as_deref()
    }

    pub(in crate::gateway) fn update_check(
        &mut self,
        id: OperationId,
        change: impl FnOnce(&mut CheckRecord),
    ) {
        if self.check_record(id).is_some() {
            self.calls_mut().update(id, |call| call.check.as_deref_mut().map_or((), change));
        }
    }

    /// Whether a send that is bound to one state of the object may have been sent.
    pub(super) fn has_pinned_send(&self, operation: &Operation) -> bool {
        !operation.has_not_begun()
            && self.check_record(operation.id).is_some_and(|record| record.pin.is_some())
    }
}
