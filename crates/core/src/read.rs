//! Read-only state queries.
//!
//! The caller supplies the leader's current log time, which may be ahead of the last entry, so that a lease's
//! remaining time is never overstated.
use crate::{
    access::Subject,
    collections::OrdSet,
    lease::lessor::records::TenantRecord,
    limits,
    outcome::{ObjectKind, Refusal},
    permission::Permission,
    state::{Now, State},
};
use alloc::{boxed::Box, format, vec::Vec};
use core::{iter::from_fn, ops::Bound};
use ringfence_protocol::{
    Action, Fence, LeaseId, ResourceId, RunId, Scope, Tenant, TokenId,
    api::{Lease, LeaseState, Resource, Run, RunState, Token, Verdict},
    problem::EndReason,
};

/// A filter for listing leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// Matches leases of this run.
    pub run: Option<RunId>,
    /// Matches leases that overlap this scope.
    pub scope: Option<Scope>,
    /// Matches leases in this state.
    pub state: Option<LeaseState>,
}

/// A query for runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunQuery {
    /// Matches runs in this state.
    pub state: Option<RunState>,
    /// Matches only these runs.
    pub ids: Option<Vec<RunId>>,
    /// Matches runs whose name contains this text, in any case.
    pub name: Option<alloc::string::String>,
    /// Whether to list in descending ID order.
    pub newest_first: bool,
}

/// A grant and the write to verify it for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantQuery {
    /// The tenant in the grant.
    pub tenant: Tenant,
    /// The lease in the grant.
    pub lease: LeaseId,
    /// The fence in the grant.
    pub fence: Fence,
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
}

impl State {
    pub(crate) fn record_of<'a>(
        &'a self,
        subject: &'a Subject,
        permission: Permission,
    ) -> Result<(&'a Tenant, Option<&'a TenantRecord>), Refusal> {
        subject.require_permission(permission)?;
        let tenant = subject.tenant()?;
        Ok((tenant, self.lessor.tenant(tenant)))
    }

    /// Returns a run with its held leases. A very long lease list is truncated.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn read_run(&self, subject: &Subject, run: RunId, now: Now) -> Result<Run, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::ReadTenant)?;
        let record = self.lessor.run(run).filter(|record| record.tenant == *tenant);
        let record = record.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        let mut view = self.lessor.run_view(run, now.log_ms).ok_or(Refusal::NotFound(ObjectKind::Run))?;
        let mut entries = 0;
        let leases = record.leases.iter().filter_map(|lease| self.read_view(*lease, now));
        let leases = leases.take_while(|lease| {
            let has_room = entries < limits::MAX_RUN_VIEW_ENTRIES;
            entries += lease.write_set.len();
            has_room
        });
        view.leases = Some(leases.collect());
        Ok(view)
    }

    /// Lists the tenant's runs that follow `after` in the query's order.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_runs(
        &self,
        subject: &Subject,
        query: &RunQuery,
        after: Option<RunId>,
        limit: usize,
        now: Now,
    ) -> Result<Vec<Run>, Refusal> {
        let (_, record) = self.record_of(subject, Permission::ReadTenant)?;
        let Some(record) = record else {
            return Ok(Vec::new());
        };
        let name = query.name.as_deref().map(str::to_lowercase);
        let wanted = |run: &&RunId| {
            self.lessor.runs().get(*run).is_some_and(|run| {
                query.state.is_none_or(|state| run.state == state)
                    && name.as_ref().is_none_or(|name| run.name.as_str().to_lowercase().contains(name))
            })
        };
        let own = |ids: &Vec<RunId>| ids.iter().copied().filter(|id| record.runs.contains(id)).collect();
        let named: Option<OrdSet<RunId>> = query.ids.as_ref().map(own);
        let candidates = named.as_ref().unwrap_or(&record.runs);
        let runs: Box<dyn Iterator<Item = &RunId>> = if query.newest_first {
            Box::new(candidates.iter_backwards().skip_while(|id| after.is_some_and(|after| **id >= after)))
        } else {
            Box::new(candidates.range((start_after(after), Bound::Unbounded)))
        };
        Ok(runs.filter(wanted).take(limit).filter_map(|run| self.lessor.run_view(*run, now.log_ms)).collect())
    }

    /// Returns a lease, including an ended one that is still retained.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn read_lease(&self, subject: &Subject, lease: LeaseId, now: Now) -> Result<Lease, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::ReadTenant)?;
        let ours = self.lessor.owner_of(lease).is_some_and(|(owner, _)| owner == tenant);
        self.read_view(lease, now).filter(|_| ours).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Returns whether a lease is in the wait queue.
    #[must_use]
    pub fn is_waiting(&self, lease: LeaseId) -> bool {
        self.lessor.is_waiting(lease)
    }

    /// Returns whether a lease was granted or its wait has ended. A lease that this state does not know has done neither.
    #[must_use]
    pub fn has_left_queue(&self, lease: LeaseId) -> bool {
        self.lessor.leases().contains_key(&lease) || self.lessor.ended_wait(lease).is_some()
    }

    /// Returns whether a waiter's client counts as disconnected.
    #[must_use]
    pub fn is_absent(&self, lease: LeaseId) -> bool {
        self.lessor.waiter(lease).is_some_and(|waiter| waiter.is_absent)
    }

    /// Returns whether a held or waiting lease belongs to the subject or a run it created. Polling by such a
    /// subject keeps a waiter queued.
    #[must_use]
    pub fn owns_lease(&self, subject: &Subject, lease: LeaseId) -> bool {
        let waits = self.lessor.waiter(lease).map(|waiter| waiter.run);
        let held = || self.lessor.lease(lease).filter(|record| record.is_held()).map(|record| record.run);
        waits.or_else(held).is_some_and(|run| self.owned_run(subject, run).is_ok())
    }

    /// Returns whether a lease has ended because its run reached the end of its lifetime.
    #[must_use]
    pub fn has_ended_with_lifetime(&self, lease: LeaseId) -> bool {
        let record = self.lessor.lease(lease).filter(|record| record.end_reason == Some(EndReason::RunEnded));
        record.is_some_and(|record| {
            let run = self.lessor.run(record.run);
            run.is_some_and(|run| run.state == RunState::Expired && run.deadline_ms == record.deadline_ms)
        })
    }

    /// Returns a lease without checking access.
    #[must_use]
    pub fn view(&self, lease: LeaseId, now: Now) -> Option<Lease> {
        self.lease_view(lease, now.log_ms, now.wall)
    }

    /// Lists the tenant's leases with IDs above `after`, in ID order. Each view is built when it is needed.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_leases<'a>(
        &'a self,
        subject: &Subject,
        filter: &'a LeaseFilter,
        mut after: Option<LeaseId>,
        now: Now,
    ) -> Result<impl Iterator<Item = Lease> + use<'a>, Refusal> {
        let (tenant, record) = self.record_of(subject, Permission::ReadTenant)?;
        let candidates = record.map_or_else(OrdSet::default, |record| {
            self.candidate_leases(tenant, record, filter).unwrap_or_else(|| record.leases.clone())
        });
        Ok(from_fn(move || {
            let mut later = candidates.range((start_after(after), Bound::Unbounded));
            let lease = *later.find(|lease| self.matches(**lease, filter))?;
            after = Some(lease);
            self.read_view(lease, now)
        }))
    }

    /// Returns candidate leases from an index, if the filter names a run or scope.
    fn candidate_leases(
        &self,
        tenant: &Tenant,
        record: &TenantRecord,
        filter: &LeaseFilter,
    ) -> Option<OrdSet<LeaseId>> {
        let wanted = |state| filter.state.is_none_or(|only| only == state);
        let (held, ended) = (wanted(LeaseState::Held), wanted(LeaseState::Ended));
        let waiting = wanted(LeaseState::Waiting);
        let mut found = OrdSet::default();
        if let Some(run) = filter.run {
            // Runs of other tenants are not visible.
            if let Some(run) = self.lessor.run(run).filter(|_| record.runs.contains(&run)) {
                found.extend(run.leases.iter().copied().filter(|_| held));
                found.extend(run.waiting.iter().copied().filter(|_| waiting));
                found.extend(run.ended.iter().copied().filter(|_| ended));
            }
            return Some(found);
        }
        let scope = filter.scope.as_ref()?;
        for (_, holders) in record.index.held().overlapping(scope).filter(|_| held) {
            found.extend(holders.iter().map(|(_, lease)| lease));
        }
        for (_, past) in record.index.history().overlapping(scope).filter(|_| ended) {
            found.extend(past.ended());
        }
        for (_, queue) in record.queues.overlapping(scope).filter(|_| waiting) {
            found.extend(queue.iter().map(|(_, _, queued)| queued.lease));
        }
        for (_, queue) in self.lessor.member_queues(tenant, scope).filter(|_| waiting) {
            found.extend(queue.values().copied());
        }
        Some(found)
    }

    fn matches(&self, lease: LeaseId, filter: &LeaseFilter) -> bool {
        let (run, state, write_set) = match (self.lessor.lease(lease), self.lessor.waiter(lease)) {
            (Some(held), _) if held.is_held() => (held.run, LeaseState::Held, &held.write_set),
            (Some(ended), _) => (ended.run, LeaseState::Ended, &ended.write_set),
            (None, Some(waiter)) => (waiter.run, LeaseState::Waiting, &waiter.write_set),
            (None, None) => return false,
        };
        let pool = self.lessor.waiter(lease).map_or(&[][..], |waiter| &waiter.attributes.pool);
        filter.run.is_none_or(|wanted| wanted == run)
            && filter.state.is_none_or(|wanted| wanted == state)
            && filter
                .scope
                .as_ref()
                .is_none_or(|scope| write_set.iter().chain(pool).any(|entry| entry.scope.overlaps(scope)))
    }

    fn read_view(&self, lease: LeaseId, now: Now) -> Option<Lease> {
        self.lease_view(lease, now.log_ms, now.wall)
    }

    /// Returns a resource's holders, waiters and highest fence.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_resource(
        &self,
        subject: &Subject,
        resource: &ResourceId,
        now: Now,
    ) -> Result<Resource, Refusal> {
        let (tenant, record) = self.record_of(subject, Permission::ReadTenant)?;
        let mut response = Resource {
            resource: resource.clone(),
            highest_fence: None,
            holders: Vec::new(),
            waiting: Vec::new(),
        };
        let Some(record) = record else { return Ok(response) };
        let asked = resource.scope();
        for (scope, holders) in record.index.held().overlapping(&asked) {
            response
                .holders
                .extend(holders.iter().filter_map(|(_, lease)| self.lessor.holder(scope, lease, now)));
        }
        let past = record.index.history().overlapping(&asked).map(|(_, past)| past.highest());
        response.highest_fence =
            past.chain(response.holders.iter().map(|holder| Some(holder.fence))).max().flatten();
        response.waiting = self.lessor.waiting_for(tenant, record, &asked);
        Ok(response)
    }

    /// Lists tokens in ID order. An admin sees its own tenant; the operator sees `tenant`, or all tenants if
    /// it is `None`.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_tokens(
        &self,
        subject: &Subject,
        tenant: Option<&Tenant>,
        after: Option<TokenId>,
        limit: usize,
    ) -> Result<Vec<Token>, Refusal> {
        subject.require_permission(Permission::ManageTokens)?;
        if let (Some(own), Some(named)) = (&subject.tenant, tenant)
            && own != named
        {
            return Err(Refusal::Forbidden(
                format!(
                    "this admin can only list the tokens of tenant {own}; use the operator token for other \
                 tenants"
                )
                .into(),
            ));
        }
        let of = subject.tenant.as_ref().or(tenant);
        let tokens = self.access.tokens().range((start_after(after), Bound::Unbounded));
        let live = tokens.filter(|(_, token)| !token.revoked && of.is_none_or(|of| token.tenant == *of));
        Ok(live.take(limit).filter_map(|(id, _)| self.access.token_view(*id)).collect())
    }

    /// Checks that a grant currently permits a write. The caller must have verified its signature.
    ///
    /// # Errors
    /// [`Refusal::LeaseEnded`], [`Refusal::StaleFence`], [`Refusal::OutOfScope`] or
    /// [`Refusal::ActionNotPermitted`]; [`Refusal::NotFound`] if the lease was evicted or belongs to another
    /// tenant.
    pub fn verify(&self, subject: &Subject, question: &GrantQuery, now: Now) -> Result<Verdict, Refusal> {
        let (tenant, _) = self.record_of(subject, Permission::Verify)?;
        let lease = question.lease;
        let record =
            self.lessor.lease(lease).filter(|record| record.tenant == *tenant && question.tenant == *tenant);
        let record = record.ok_or(Refusal::NotFound(ObjectKind::Lease))?;
        if let Some(end) = record.end() {
            return Err(Refusal::LeaseEnded { lease, reason: end.reason });
        }
        if record.fence != question.fence {
            return Err(Refusal::StaleFence { fence: question.fence, current: Some(record.fence) });
        }
        let expires_in_ms = record.deadline_ms.saturating_sub(now.log_ms);
        if expires_in_ms == 0 {
            // The next log entry will expire the lease, so reject writes now.
            return Err(Refusal::LeaseEnded { lease, reason: EndReason::Expired });
        }
        crate::freeze::check_unfrozen(self.freeze_of_lease(lease))?;
        let entry = record.write_set.iter().find(|entry| entry.scope.covers(&question.resource));
        let entry = entry.ok_or_else(|| Refusal::OutOfScope(question.resource.clone()))?;
        let authority = self.lessor.run(record.run).map(|run| run.authority);
        let writes = authority == Some(ringfence_protocol::api::Authority::Write);
        if !(writes && entry.mode.may_write() && entry.actions.allows(&question.action)) {
            return Err(Refusal::ActionNotPermitted {
                resource: question.resource.clone(),
                action: question.action.clone(),
            });
        }
        Ok(Verdict::new(record.run, lease, record.fence, entry.mode, expires_in_ms))
    }
}

pub(crate) fn start_after<T>(after: Option<T>) -> Bound<T> {
    after.map_or(Bound::Unbounded, Bound::Excluded)
}
