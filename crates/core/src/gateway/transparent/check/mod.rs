//! The check for lost updates, from feature level 10: a write may replace only a state that its run has seen or made.
//!
//! Reads and the run's own writes set its *basis* for an object. Before a write starts, the cluster compares the basis
//! with the changes of other runs, and asks the gateway to inspect the object if that can add anything. The write
//! keeps its lease and its queue position meanwhile, and the next step decides and starts it in one log entry.
mod conflicts;
mod effects;
mod lookup;
mod observations;
mod verdict;

use super::Step;
use crate::{
    outcome::Refusal,
    state::{State, bases::Basis, object_state::StoredState, transparent_writes::CheckRecord},
};
use alloc::{boxed::Box, vec::Vec};
use core::{iter::once, ops::ControlFlow};
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, RunId, Tenant,
    api::{Operation, UnseenChange, WriteCheck},
    gateway::{
        CheckRules, CheckStatus, GatewayClaim, InspectionDepth, InspectionRequest, ObjectState, Observation,
        ReadCheck, ReadKind, WriteKind,
    },
    planted::{self, WriteBug},
    refusal::{WriteCause, WriteRefusal},
};
use verdict::{Candidate, Verdict};

/// A run and its tenant.
type Owner<'a> = (&'a Tenant, RunId);

/// Continues with the findings to record, or breaks with what the gateway must find out first.
pub(super) type Checked = ControlFlow<InspectionRequest, Option<Box<WriteCheck>>>;

fn objects_of<'a>(
    rules: &'a CheckRules,
    resources: impl Iterator<Item = &'a ResourceId>,
) -> Vec<&'a ResourceId> {
    rules.objects.as_ref().map_or_else(|| resources.collect(), |objects| objects.iter().collect())
}

fn rejection(operation: Option<OperationId>, change: Box<UnseenChange>) -> Refusal {
    WriteRefusal { operation, resource: change.resource.clone(), cause: WriteCause::Unseen(change) }.into()
}

/// Rejects a write without a read, if its route requires one.
fn check_required(
    step: &Step<'_>,
    write: &Candidate<'_>,
    operation: Option<OperationId>,
) -> Result<(), Refusal> {
    let is_read = |position| {
        write.bases.iter().any(|(own, it)| *own == position && it.read_version.is_some() && !it.is_guess)
    };
    let mut required =
        (0..).zip(&write.objects).filter(|_| step.write.rules.read_check == ReadCheck::Required);
    required.find(|(position, _)| !is_read(*position)).map_or(Ok(()), |(_, resource)| {
        Err(WriteRefusal { operation, resource: (*resource).clone(), cause: WriteCause::Unread }.into())
    })
}

impl Step<'_> {
    fn check_rules(&self) -> CheckRules {
        self.write.check.clone().unwrap_or_default()
    }

    fn is_checked(&self) -> bool {
        self.write.rules.read_check != ReadCheck::Off
            && self.write.check.as_ref().is_none_or(|rules| rules.kind != WriteKind::Conditional)
    }
}

impl State {
    pub(super) fn check_record(&self, id: OperationId) -> Option<&CheckRecord> {
        self.calls.get(id)?.check.as_deref()
    }

    pub(in crate::gateway) fn update_check(
        &mut self,
        id: OperationId,
        change: impl FnOnce(&mut CheckRecord),
    ) {
        if self.check_record(id).is_some() {
            self.calls.update(id, |call| call.check.as_deref_mut().map_or((), change));
        }
    }

    fn current_bases(&self, run: RunId, objects: &[&ResourceId], rules: &CheckRules) -> Vec<(u16, Basis)> {
        let numbered = (0..).zip(objects).filter(|_| rules.repository.is_none());
        numbered
            .flat_map(|(position, it)| {
                self.bases_of(run, it, rules).into_iter().map(move |it| (position, it))
            })
            .collect()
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
        let (rules, claim) = (write.check.clone().unwrap_or_default(), &write.claim);
        let objects = rules.repository.as_ref().map_or_else(
            || objects_of(&rules, once(&claim.resource).chain(&claim.other_resources)),
            |it| Vec::from([it]),
        );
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
        let (id, rules) = (operation.id, step.check_rules());
        let mut bases = self.current_bases(step.run, &objects_of(&rules, operation.resources()), &rules);
        let earlier = self
            .check_record(id)
            .filter(|it| it.rules.objects == rules.objects && operation.approval.is_some());
        let first_bases = match earlier.filter(|it| it.run == step.run && !it.first_bases.is_empty()) {
            Some(earlier) => earlier.first_bases.clone(),
            None if operation.state == OperationState::AwaitingApproval => bases.clone(),
            None => Vec::new(),
        };
        let is_replaced = |(position, first): &&(u16, Basis)| {
            bases.iter().all(|(own, it)| (own, it.serial) != (position, first.serial))
        };
        let replaced: Vec<_> = first_bases.iter().filter(is_replaced).cloned().collect();
        bases.extend(
            replaced.into_iter().map(|(position, basis)| (position, Basis { read_version: None, ..basis })),
        );
        let pin = self.check_record(id).and_then(|earlier| earlier.pin.clone());
        let record = CheckRecord { run: step.run, rules, bases, first_bases, pin, effect: None };
        self.calls.update(id, |call| call.check = Some(Box::new(record)));
    }

    /// Returns the captured bases, advanced by the run's own writes since.
    fn captured_bases(
        &self,
        step: &Step<'_>,
        id: OperationId,
        objects: &[&ResourceId],
        rules: &CheckRules,
    ) -> Vec<(u16, Basis)> {
        let Some(record) = self.check_record(id) else {
            // The request arrived below feature level 10.
            let legacy =
                (0..).zip(self.write_record(id).into_iter().flat_map(|it| &it.basis)).take(objects.len());
            return legacy
                .filter_map(|(position, basis)| Some((position, lookup::of_legacy(*basis)?)))
                .collect();
        };
        let advanced = |(position, captured): &(u16, Basis)| {
            let mut live = self.bases_of(step.run, objects.get(usize::from(*position))?, rules).into_iter();
            let same =
                live.find(|it| it.is_written && (it.serial, &it.tool) == (captured.serial, &captured.tool));
            let same = same.map(|it| Basis { read_version: it.read_version.or(captured.read_version), ..it });
            Some((*position, same.unwrap_or_else(|| captured.clone())))
        };
        record.bases.iter().filter_map(advanced).collect()
    }

    /// Leaves out an inspection that a gateway write has outdated.
    fn candidate<'a>(
        &self,
        step: &Step<'a>,
        rules: &'a CheckRules,
        objects: Vec<&'a ResourceId>,
        bases: Vec<(u16, Basis)>,
    ) -> Result<Candidate<'a>, Refusal> {
        let owner = (step.context.subject.tenant()?, step.run);
        let is_current = |version| {
            objects.iter().all(|it| self.changes_since(owner, it, rules.extent, version).is_empty())
        };
        let inspection = step.write.inspection.as_ref().filter(|it| it.version.is_none_or(is_current));
        Ok(Candidate { owner, rules, objects, bases, inspection })
    }

    /// Checks a write before its claim, so that no approver is asked about a stale one. The inspection is also a probe,
    /// which catches a change during the wait even if the run has not read the object.
    pub(super) fn check_before_approval(
        &mut self,
        step: &Step<'_>,
        claim: &GatewayClaim,
    ) -> Result<Option<InspectionRequest>, Refusal> {
        let (rules, resources) = (step.check_rules(), once(&claim.resource).chain(&claim.other_resources));
        resources
            .clone()
            .try_for_each(|resource| self.check_allowed(&step.context.subject, resource, &[]))?;
        let objects = objects_of(&rules, resources);
        let bases = self.current_bases(step.run, &objects, &rules);
        let write = self.candidate(step, &rules, objects, bases)?;
        check_required(step, &write, None)?;
        if !step.is_checked() {
            return Ok(None);
        }
        let is_unchanged = match self.decide(&write, true) {
            Verdict::Inspect(request) => return Ok(Some(request)),
            Verdict::Reject(change) => return Err(rejection(None, change)),
            Verdict::Pass(check) => check.unseen_change.is_none(),
        };
        let version = self.sample_version(write.owner.0);
        for (position, resource) in (0..).zip(&write.objects).filter(|_| rules.repository.is_none()) {
            let state = write.inspected(position).map(|found| found.state.clone()).unwrap_or_default();
            match write.bases.iter().find(|(own, _)| *own == position) {
                Some((_, basis)) if basis.is_blind() && is_unchanged => {
                    let probe = Basis::at(version, StoredState::from(&state), basis.serial);
                    self.bases.put_object(write.owner, resource, probe);
                }
                Some(_) if state == ObjectState::Unknown => {}
                Some(_) | None => self.observe(
                    write.owner,
                    version,
                    &Observation::new((*resource).clone(), ReadKind::Probe, state),
                ),
            }
        }
        Ok(None)
    }

    /// Checks a claimed write. Until it `is_starting`, a conflict counts only if no inspection could dismiss it.
    pub(super) fn check_write(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
        is_starting: bool,
    ) -> Result<Checked, Refusal> {
        let (id, rules) = (operation.id, step.check_rules());
        let objects = objects_of(&rules, operation.resources());
        let bases = self.captured_bases(step, id, &objects, &rules);
        let write = self.candidate(step, &rules, objects, bases)?;
        check_required(step, &write, Some(id))?;
        // The first copy may have changed the object, so a resend keeps its pin instead.
        if !step.is_checked()
            || self.has_pinned_copy(operation)
            || (!is_starting && rules.max_depth > InspectionDepth::None)
            || (planted::has_write_bug(WriteBug::StaleCheckOnArrivalOnly) && step.write.step > 0)
        {
            return Ok(ControlFlow::Continue(None));
        }
        match self.decide(&write, rules.always_inspects) {
            Verdict::Pass(check) => Ok(ControlFlow::Continue(Some(check))),
            Verdict::Inspect(request) => Ok(ControlFlow::Break(request)),
            Verdict::Reject(change) => {
                self.update_check(id, |record| record.first_bases.clear());
                Err(rejection(Some(id), change))
            }
        }
    }

    /// Whether a copy that is bound to one state of the object may have been sent.
    pub(super) fn has_pinned_copy(&self, operation: &Operation) -> bool {
        !operation.has_not_begun()
            && self.check_record(operation.id).is_some_and(|record| record.pin.is_some())
    }

    /// Records the findings of the check with which the first copy of a write has started.
    pub(super) fn record_check(&mut self, step: &Step<'_>, id: OperationId, check: Option<Box<WriteCheck>>) {
        let pin = step.write.inspection.as_ref().and_then(|inspection| inspection.pin.clone());
        self.update_check(id, |record| (record.pin, record.effect) = (pin, None));
        let check = check.filter(|check| **check != WriteCheck::default());
        if let Some(operation) = self.tables.operation(id).filter(|operation| operation.check != check) {
            let mut operation = operation.as_ref().clone();
            operation.check = check;
            self.tables.put(operation);
        }
    }

    /// Returns what a gateway needs to send a copy of a write, or to prove that one has landed.
    pub(in crate::gateway) fn check_status(&self, operation: &Operation) -> Option<CheckStatus> {
        let record =
            self.check_record(operation.id).filter(|it| it.rules.max_depth > InspectionDepth::None)?;
        let object = *objects_of(&record.rules, operation.resources())
            .first()
            .filter(|_| !operation.has_not_begun())?;
        let previous = self.recorded_state((&operation.tenant, record.run), object);
        Some(CheckStatus::Started {
            pin: record.pin.clone(),
            previous: previous.map(|it| it.validator().unwrap_or_default()),
        })
    }
}
