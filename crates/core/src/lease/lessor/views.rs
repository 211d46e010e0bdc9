//! Runs, holders and waiters as clients see them.
use super::{
    Lessor,
    records::{TenantRecord, WaiterRecord},
};
use crate::{
    outcome::{Reply, WaitEnd, WaitingLease},
    time::Now,
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    LeaseId, RunId, Scope, Tenant, Timestamp,
    api::{Holder, Lease, LeaseState, Run, RunState, Waiter},
};

impl Lessor {
    pub(crate) fn run_view(&self, run: RunId, log_ms: u64) -> Option<Run> {
        let record = self.run(run)?;
        let active = record.state == RunState::Active;
        let (tenant, name) = (record.tenant.clone(), record.name.clone());
        let mut view = Run::new(run, tenant, name, record.created_by.clone(), record.created_at);
        view.labels = record.labels.clone();
        view.allow = record.allow.as_ref().map(|scopes| scopes.to_vec());
        view.authority = record.authority;
        view.state = record.state;
        view.expires_at = record.expires_at;
        view.expires_in_ms = if active { record.deadline_ms.saturating_sub(log_ms) } else { 0 };
        view.reason = record.reason.clone();
        Some(view)
    }

    pub(crate) fn holder(&self, scope: &Scope, lease: LeaseId, now: Now) -> Option<Holder> {
        let record = self.lease(lease)?;
        let entry = record.write_set.iter().find(|entry| entry.scope == *scope)?;
        Some(Holder {
            lease,
            run: record.run,
            fence: record.fence,
            scope: scope.clone(),
            mode: entry.mode,
            actions: entry.actions.clone(),
            purpose: record.attributes.purpose.clone(),
            expires_in_ms: record.deadline_ms.saturating_sub(now.log_ms),
        })
    }

    /// Returns the waiters whose scopes or members cover a resource, in arrival order.
    pub(crate) fn waiting_for(
        &self,
        tenant: &Tenant,
        record: &TenantRecord,
        resource: &Scope,
    ) -> Vec<Waiter> {
        let waiter =
            |lease, run, scope: &Scope, mode| Waiter { lease, run, scope: scope.clone(), mode, position: 0 };
        let mut waiters = Vec::new();
        for (scope, queue) in record.queues.overlapping(resource) {
            waiters.extend(queue.iter().map(|(seq, mode, it)| (seq, waiter(it.lease, it.run, scope, mode))));
        }
        for (scope, queue) in self.member_queues(tenant, resource) {
            waiters.extend(queue.iter().filter_map(|(seq, lease)| {
                let record = self.waiter(*lease)?;
                Some((*seq, waiter(*lease, record.run, scope, record.member(scope)?.mode)))
            }));
        }

        waiters.sort_unstable_by_key(|(seq, _)| *seq);
        (1..).zip(waiters).map(|(position, (_, waiter))| Waiter { position, ..waiter }).collect()
    }

    /// Returns whether at most `limit` holders and waiters cover a resource. It visits no more than that.
    pub(crate) fn has_few_leases(&self, tenant: &Tenant, resource: &Scope, limit: usize) -> bool {
        let Some(record) = self.tenant(tenant) else { return true };
        let holders = record.index.held().overlapping(resource).flat_map(|(_, it)| it.iter().map(drop));
        let waiters = record.queues.overlapping(resource).flat_map(|(_, it)| it.iter().map(drop));
        let members = self.member_queues(tenant, resource).flat_map(|(_, it)| it.iter().map(drop));
        holders.chain(waiters).chain(members).nth(limit).is_none()
    }

    /// Builds the API view of a lease that is waiting or was never granted.
    pub(crate) fn waiter_view(&self, lease: LeaseId, log_ms: u64, wall: Timestamp) -> Option<Lease> {
        if let Some(waiter) = self.waiter(lease) {
            let mut view = view_of(lease, waiter, wall);
            view.waited_ms = log_ms.saturating_sub(waiter.arrived_ms);
            // A wait ends with its run.
            let mut ends_ms = waiter.wait_until_ms;
            if self.rules.explains_waits
                && let Some(run) = self.run(waiter.run)
            {
                ends_ms = ends_ms.min(run.deadline_ms);
            }
            view.expires_in_ms = ends_ms.saturating_sub(log_ms);
            view.expires_at = wall.plus_ms(view.expires_in_ms);
            view.queue_position = Some(self.queue_position(lease).unwrap_or(0));
            return Some(view);
        }
        let ended = self.ended_wait(lease)?;
        let mut view = view_of(lease, &ended.waiter, wall);
        view.state = LeaseState::Ended;
        view.reason = Some(ended.why.as_reason());
        view.abandoned = ended.why == WaitEnd::Abandoned && self.rules.explains_waits;
        Some(view)
    }

    pub(crate) fn waiting_reply(&self, lease: LeaseId, wall: Timestamp, log_ms: u64) -> Option<Reply> {
        let view = self.waiter_view(lease, log_ms, wall)?;
        Some(Reply::Waiting(Box::new(WaitingLease { lease: view, log_ms })))
    }
}

fn view_of(lease: LeaseId, waiter: &WaiterRecord, wall: Timestamp) -> Lease {
    let mut view = Lease::new(lease, waiter.run, LeaseState::Waiting, wall);
    view.write_set = waiter.write_set.to_vec();
    view.ttl_ms = waiter.terms.ttl_ms;
    waiter.attributes.describe(&mut view);
    view
}
