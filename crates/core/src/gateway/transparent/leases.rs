//! Automatic leases: ordinary leases that the cluster requests for a write, and releases when it can no longer land.
use super::Step;
use crate::{
    fields::{check_breadth, check_min_segments},
    gateway::state::transparent_writes::WriteRecord,
    lease::{
        command::{LeaseAttributes, LeaseRequest, Terms},
        lessor::blockers::{BlockerKind, LeaseRequestRef},
    },
    limits,
    outcome::{Refusal, WaitEnd},
    state::{ApplyContext, State},
    stored::text,
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    LeaseId, Mode, OperationId, ResourceId, RunId, Scope,
    api::{Actions, Authority, Operation, WriteSetEntry},
    planted::{self, WriteBug},
    problem::EndReason,
    refusal::{WriteCause, WriteRefusal},
};

/// The terms that policy sees. The lease lasts as long as its write, so rules about a holder's renewals are met.
const POLICY_TERMS: Terms = Terms { max_hold_ms: Some(1000), stall_ms: Some(1000), ..Terms::ttl(1000) };
/// Time by which the lease outlasts the deadline that normally releases it.
const SLACK_MS: u64 = 1000;

fn subtree(resource: &ResourceId) -> Option<Scope> {
    format!("{resource}/**").parse().ok()
}

fn request_for(id: LeaseId, write_set: &[WriteSetEntry], terms: Terms) -> LeaseRequest {
    LeaseRequest { id, write_set: write_set.into(), terms, attributes: LeaseAttributes::default() }
}

/// Adds an entry unless another contains it, and removes those that it contains.
fn add_entry(entries: &mut Vec<WriteSetEntry>, entry: WriteSetEntry) {
    if !entries.iter().any(|other| other.scope.contains(&entry.scope)) {
        entries.retain(|other| !entry.scope.contains(&other.scope));
        entries.push(entry);
    }
}

impl State {
    /// Returns a write's automatic lease, if it is waiting or held.
    pub(super) fn automatic_lease(&self, id: OperationId) -> Option<LeaseId> {
        self.gateway.write_record(id)?.progress.lease.filter(|lease| self.lessor.is_automatic(*lease))
    }

    /// Returns a lease of the run that covers some of a write, and the resources that none covers.
    pub(super) fn coverage<'a>(
        &self,
        run: RunId,
        operation: &'a Operation,
    ) -> Result<(Option<LeaseId>, Vec<&'a ResourceId>), Refusal> {
        let needs_subtree = self.gateway.call(operation.id).is_some_and(|call| call.needs_subtree);
        let (mut covering, mut uncovered) = (None, Vec::new());
        for resource in operation.resources() {
            match self.lessor.covering_lease(
                &operation.tenant,
                run,
                resource,
                &operation.action,
                needs_subtree,
            ) {
                Ok((lease, _)) => covering = covering.or(Some(lease)),
                Err(Refusal::OutOfScope(_)) => uncovered.push(resource),
                Err(refusal) => return Err(refusal),
            }
        }
        Ok((covering, uncovered))
    }

    /// Returns the lease under which a write will run. It is still waiting if the write has a blocker.
    pub(super) fn secure_lease(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
        apply: &mut ApplyContext,
    ) -> Result<LeaseId, Refusal> {
        self.check_alias_policy(step, operation)?;
        // Their holds still keep other writes back.
        let twins = (!self.gateway.writes().holds().is_empty())
            .then(|| self.operations.overlapping(&operation.tenant, &operation.resource))
            .into_iter()
            .flatten();
        for twin in twins
            .filter(|it| self.gateway.is_unknown_twin(it, operation, self.features()))
            .map(|it| it.id)
            .collect::<Vec<_>>()
        {
            self.release_automatic_lease(twin, apply);
        }
        let (covering, uncovered) = self.coverage(step.run, operation)?;
        if let Some(lease) = covering.filter(|_| uncovered.is_empty()) {
            self.release_automatic_lease(operation.id, apply);
            return Ok(lease);
        }
        let write_set = self.automatic_write_set(step, operation, &uncovered)?;
        let current = self.automatic_lease(operation.id).filter(|lease| {
            let held = self.lessor.lease(*lease).map(|record| &record.write_set);
            let entries = held.or_else(|| self.lessor.waiter(*lease).map(|waiter| &waiter.write_set));
            entries.is_some_and(|entries| **entries == *write_set)
        });
        if let Some(lease) = current {
            self.lessor.note_reconnected(lease, &mut apply.rechecks);
            self.grant_waiters(apply);
            self.grant_despite_backlog(lease, apply);
            return Ok(lease);
        }
        self.release_automatic_lease(operation.id, apply);
        self.grant_waiters(apply);
        // The gateway limits the wait, and the ticket's keepalives end it if the gateway fails.
        let terms = Terms { wait_ms: limits::RECORD_RETENTION_MS, ..Terms::ttl(limits::WRITE_PICKUP_MS) };
        let (id, run, tenant) = (step.new_lease, step.run, &operation.tenant);
        let mut request = request_for(id, &write_set, terms);
        request.attributes.purpose = Some(text::automatic_lease_purpose(&step.write.route, operation.id));
        self.may_lease(run, &request)?;
        self.lessor.check_lease_quota(tenant, &request)?;
        let arriving = LeaseRequestRef::fixed(tenant, run, &write_set);
        let is_blocked = self.lessor.blockers_of(arriving).next().is_some();
        if is_blocked {
            self.lessor.may_wait(arriving)?;
        }
        self.lessor.set_automatic(id, operation.id);
        self.gateway.update_write(operation.id, |record| record.progress.lease = Some(id));
        if is_blocked {
            self.add_waiter(tenant.clone(), run, request, None, apply);
            if self.features().overtakes_own_waiters()
                && self
                    .lessor
                    .overtake_own_waiters(id, &mut apply.for_lessor(self.log_ms, &mut self.deadlines))
            {
                self.grant_waiters(apply);
                self.grant_despite_backlog(id, apply);
            }
        } else {
            self.grant(run, request, None, apply);
        }
        Ok(id)
    }

    /// Grants a write's lease if only its turn in the backlog is missing, because a write must start or name a blocker.
    fn grant_despite_backlog(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        if self.lessor.has_backlog() {
            self.grant_if_unblocked(lease, apply);
        }
    }

    /// An alias needs no lease, but a rule that forbids one must still stop the write.
    fn check_alias_policy(&self, step: &Step<'_>, operation: &Operation) -> Result<(), Refusal> {
        operation.aliases.iter().try_for_each(|alias| {
            let actions = Actions::new(Vec::from([operation.action.clone()])).unwrap_or(Actions::ANY);
            let entry = WriteSetEntry { scope: alias.scope(), mode: Mode::Optimistic, actions };
            self.operations.check_lease_policy(
                &operation.tenant,
                &request_for(step.new_lease, &[entry], POLICY_TERMS),
                self.features(),
            )
        })
    }

    fn automatic_write_set(
        &self,
        step: &Step<'_>,
        operation: &Operation,
        resources: &[&ResourceId],
    ) -> Result<Vec<WriteSetEntry>, Refusal> {
        let (mut actions, scopes) = self.gateway.guarded_reach(operation);
        actions.retain(|action| *action != operation.action);
        actions.insert(0, operation.action.clone());
        let actions = Actions::new(actions).unwrap_or(Actions::ANY);

        let mut entries: Vec<WriteSetEntry> = Vec::new();
        for resource in resources {
            add_entry(&mut entries, self.automatic_entry(step, operation, resource, &actions)?);
        }
        for scope in scopes {
            let entry = WriteSetEntry { scope, mode: Mode::Optimistic, actions: actions.clone() };
            if self.may_add_scope(step, operation, &entry) {
                add_entry(&mut entries, entry);
            }
        }
        Ok(entries)
    }

    /// Whether a lease may include a scope that the write's guard can need. If not, the guard rejects a change there.
    fn may_add_scope(&self, step: &Step<'_>, operation: &Operation, entry: &WriteSetEntry) -> bool {
        let request = request_for(step.new_lease, core::slice::from_ref(entry), POLICY_TERMS);
        // The lease would wait for the run's own.
        let is_held_by_run =
            self.lessor.own_overlap(&operation.tenant, step.run, &entry.scope).is_some_and(|(lease, _)| {
                let write_set =
                    self.lessor.lease(lease).into_iter().flat_map(|record| record.write_set.iter());
                write_set
                    .filter(|own| own.scope.overlaps(&entry.scope))
                    .any(|own| own.mode != Mode::Optimistic)
            });

        !is_held_by_run
            && check_breadth(&entry.scope, entry.mode).is_ok()
            && self.gateway.run_histories().lost(step.run, &entry.scope).is_none()
            && self.may_lease(step.run, &request).is_ok()
            && self.operations.check_lease_policy(&operation.tenant, &request, self.features()).is_ok()
    }

    /// Returns the strongest entry for a resource that the run's `allow` list and the policies permit.
    fn automatic_entry(
        &self,
        step: &Step<'_>,
        operation: &Operation,
        resource: &ResourceId,
        actions: &Actions,
    ) -> Result<WriteSetEntry, Refusal> {
        let (run, action) = (step.run, &operation.action);
        if self.lessor.run(run).is_none_or(|run| run.authority != Authority::Write) {
            return Err(Refusal::ActionNotPermitted { resource: resource.clone(), action: action.clone() });
        }
        check_min_segments(&resource.scope())?;
        let needs_subtree = step.write.claim.needs_subtree;
        let whole = subtree(resource).filter(|_| needs_subtree || step.write.rules.covers_children);
        // Otherwise a paused holder could resume and write.
        if let Some(lost) =
            self.gateway.run_histories().lost(run, whole.as_ref().unwrap_or(&resource.scope()))
            && !planted::has_write_bug(WriteBug::LeaseAfterLoss)
        {
            let cause = WriteCause::LeaseLost(lost.lease, lost.reason);
            return Err(
                WriteRefusal { operation: Some(operation.id), resource: resource.clone(), cause }.into()
            );
        }
        // The lease would wait for the run's own. `check_children` then protects the others.
        let whole = whole.filter(|scope| {
            needs_subtree || self.lessor.own_overlap(&operation.tenant, run, scope).is_none()
        });
        let scopes: Vec<_> = whole.into_iter().chain((!needs_subtree).then(|| resource.scope())).collect();
        let creates = self.gateway.write_record(operation.id).is_some_and(WriteRecord::creates);
        let modes = [(!creates).then_some(Mode::Exclusive), (!needs_subtree).then_some(Mode::Optimistic)];
        let mut refusal = Refusal::OutOfScope(resource.clone());
        for (mode, scope) in
            modes.into_iter().flatten().flat_map(|mode| scopes.iter().map(move |it| (mode, it)))
        {
            let entry = WriteSetEntry { scope: scope.clone(), mode, actions: actions.clone() };
            let request = request_for(step.new_lease, core::slice::from_ref(&entry), POLICY_TERMS);
            match self.may_lease(run, &request).and_then(|()| {
                self.operations.check_lease_policy(&operation.tenant, &request, self.features())
            }) {
                Ok(()) => return Ok(entry),
                Err(other) => refusal = other,
            }
        }
        Err(refusal)
    }

    /// Rejects a write that would change a child on which another run has a lease.
    pub(super) fn check_children(&self, run: RunId, operation: &Operation) -> Result<(), Refusal> {
        let covers_children =
            self.gateway.write_record(operation.id).is_some_and(|it| it.rules.covers_children);
        for resource in operation.resources().filter(|_| covers_children) {
            let Some(scope) = subtree(resource) else { continue };
            let write_set = [WriteSetEntry { scope, mode: Mode::Optimistic, actions: Actions::ANY }];
            let request = LeaseRequestRef::fixed(&operation.tenant, run, &write_set);
            let held = self.lessor.blockers_of(request).filter(|blocker| {
                blocker.kind != BlockerKind::Ahead && !self.lessor.is_automatic(blocker.lease)
            });
            if let Some(conflict) =
                held.filter_map(|it| self.lessor.conflict(it, self.log_ms)).find(|it| it.run != run)
            {
                return Err(self.lease_refusal(operation, conflict).into());
            }
        }
        Ok(())
    }

    /// Makes a held automatic lease last until shortly after `until_ms`, or until its run ends.
    pub(super) fn keep_automatic_lease(&mut self, id: OperationId, until_ms: u64) {
        let Some(lease) = self.automatic_lease(id) else { return };
        self.lessor.set_automatic_deadline(lease, until_ms.saturating_add(SLACK_MS), &mut self.deadlines);
    }

    pub(super) fn release_automatic_lease(&mut self, id: OperationId, apply: &mut ApplyContext) {
        if let Some(lease) = self.automatic_lease(id) {
            self.drop_automatic_lease(lease, apply);
        }
    }

    pub(super) fn drop_automatic_lease(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        self.leave_queue(lease, WaitEnd::Canceled, apply);
        self.end_lease(lease, EndReason::Released, None, apply);
    }
}
