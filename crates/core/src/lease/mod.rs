//! The lease lifecycle: acquisition, release and revocation.
pub(crate) mod break_glass;
pub(crate) mod lock_delay;
pub(crate) mod renewals;

use crate::{
    auth::{RequestContext, done, effective_run},
    command::{LeaseRequest, Terms},
    level, limits,
    outcome::{Event, GrantedLease, ObjectKind, Refusal, Reply, Success, WaitEnd, operation::OperationReply},
    queue::{blockers::LeaseRequestRef, pools::Availability},
    state::{
        ApplyContext, Now, State,
        digest::KeyId,
        ended_leases::EvictionClass,
        private_scopes::requested_entries,
        records::{LeaseExtras, LeaseRecord, Owner, RecordedResult, RunRecord, Stall, Timer},
    },
};
use alloc::{boxed::Box, format, vec::Vec};
use ringfence_protocol::{
    Fence, LeaseId, Mode, Reason, RunId, Scope, Timestamp,
    api::{Lease, LeaseState, Previous, RunState, WriteSetEntry},
    problem::EndReason,
    refusal::Limit,
};

/// Maximum number of previous holders listed in a response.
const MAX_PREVIOUS: usize = 100;

impl State {
    /// Grants the whole write set under one fence, queues the request, or rejects it.
    pub(crate) fn acquire(
        &mut self,
        context: &RequestContext,
        run: Option<RunId>,
        mut request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = effective_run(context, run)?;
        let tenant = self.owned_run(&context.subject, run)?.tenant.clone();
        if let Some(done) = self.replay(context, &Owner::Run(run))? {
            if let Reply::Waiting(waiting) = &done.reply {
                self.mark_reconnected(&[waiting.lease.id], apply);
            }
            return Ok(done);
        }
        self.check_admitted(Some(run))?;
        self.may_lease(run, &request)?;
        self.check_lease_quota(&tenant, &request)?;
        self.check_lease_policy(&tenant, &request)?;
        let arriving = LeaseRequestRef::arriving(&tenant, run, &request);
        self.check_self_overlap(arriving)?;

        match self.availability(arriving) {
            Availability::Free => {}
            Availability::FreeWith(member) => request.choose(member),
            Availability::Blocked if request.terms.wait_ms > 0 => {
                return self.join_queue(context, run, request, apply);
            }
            Availability::Blocked => return Err(self.conflicts_of(arriving, None)),
        }
        Ok(self.grant_now(context, &Owner::Run(run), run, request, apply))
    }

    /// Grants a lease immediately and builds the response.
    pub(crate) fn grant_now(
        &mut self,
        context: &RequestContext,
        owner: &Owner,
        run: RunId,
        request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Success {
        let lease = request.id;
        let key = self.record_key(context, owner, RecordedResult::Lease(lease));
        self.grant(run, request, key, apply);
        done(self.lease_reply(lease, apply.wall).expect("the lease was just granted"))
    }

    /// Checks that the run is active and that the request is within its `allow` list and the limits.
    pub(crate) fn may_lease(&self, run: RunId, request: &LeaseRequest) -> Result<(), Refusal> {
        let record = self.runs.get(&run).ok_or(Refusal::NotFound(ObjectKind::Run))?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        if let Some(allow) = &record.allow {
            let outside = |entry: &&WriteSetEntry| !allow.iter().any(|bound| bound.contains(&entry.scope));
            if let Some(entry) = request.entries().find(outside) {
                return Err(Refusal::OutsideAllowance(entry.scope.clone()));
            }
        }
        self.check_job_lease(run, request.entries())?;
        // Waiters count because they will become holders.
        if record.leases.len() + record.waiting.len() >= limits::MAX_LEASES_PER_RUN {
            return Err(Limit::LeasesPerRun(limits::MAX_LEASES_PER_RUN).into());
        }
        self.may_grant(request)
    }

    /// Checks that the lease ID is unused and that the cluster-wide limits allow another lease.
    pub(crate) fn may_grant(&self, request: &LeaseRequest) -> Result<(), Refusal> {
        let id = request.id;
        if self.leases.contains_key(&id)
            || self.waiters.contains_key(&id)
            || self.ended_waits.contains_key(&id)
        {
            return Err(Refusal::IdTaken);
        }
        if self.live_leases + self.waiters.len() as u64 >= limits::MAX_LIVE_LEASES {
            return Err(Limit::Leases(limits::MAX_LIVE_LEASES).into());
        }
        if self.live_entries + request.entry_count() > limits::MAX_LIVE_ENTRIES {
            return Err(Limit::Entries(limits::MAX_LIVE_ENTRIES).into());
        }
        if self.last_fence >= Fence::MAX - limits::RESERVED_FENCES {
            return Err(Limit::Fences.into());
        }
        Ok(())
    }

    /// Returns the earlier leases on overlapping scopes to report to a new holder: all with operations of
    /// unknown outcome, and the most recent if it ended uncleanly.
    fn previous(&self, run: RunId, write_set: &[WriteSetEntry]) -> Vec<Previous> {
        let Some(index) = self.runs.get(&run).and_then(|run| self.index(&run.tenant)) else {
            return Vec::new();
        };
        let previous_of = |scope: &Scope, lease: LeaseId| {
            let record = self.leases.get(&lease)?;
            let (scope, run, ended) = (scope.clone(), record.run, record.end()?.reason);
            Some(Previous { scope, lease, run, ended, unknown_operations: Vec::new() })
        };
        let (mut in_doubt, mut unclean) = (Vec::new(), Vec::new());
        for (scope, left) in write_set.iter().flat_map(|entry| index.predecessors().overlapping(&entry.scope))
        {
            let doubtful = left.in_doubt().filter(|lease| self.is_in_doubt(*lease));
            in_doubt.extend(doubtful.filter_map(|lease| previous_of(scope, lease)).take(MAX_PREVIOUS));
            if in_doubt.len() >= MAX_PREVIOUS {
                break;
            }
            let last = left.last().filter(|lease| !self.is_in_doubt(*lease));
            let last =
                last.filter(|_| unclean.len() < MAX_PREVIOUS).and_then(|lease| previous_of(scope, lease));
            unclean.extend(last);
        }
        in_doubt.append(&mut unclean);
        in_doubt.truncate(MAX_PREVIOUS);
        in_doubt
    }

    /// Grants a request that has no blockers.
    pub(crate) fn grant(
        &mut self,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        apply: &mut ApplyContext,
    ) {
        let mut previous = Vec::new();
        if !self.is_automatic(request.id) {
            previous = self.previous(run, requested_entries(&request.write_set));
            request.write_set.iter().for_each(|entry| self.run_histories.record_grant(run, &entry.scope));
        }
        self.displace_locks(run, &request.write_set);
        let fence = self.take_fence();
        let LeaseRequest { id, write_set, terms, attributes } = request;
        let record = self.runs.get_mut(&run).expect("leases are only granted to active runs");
        record.leases.insert(id);
        let tenant = record.tenant.clone();
        let rare = extras_of(&terms, previous, self.log_ms);
        let until_ms = self.log_ms.saturating_add(terms.ttl_ms);
        let deadline_ms = until_ms.min(record.deadline_ms).min(ceiling_ms(rare.as_deref()));
        let of_tenant = self.tenant(&tenant);
        of_tenant.leases.insert(id);
        of_tenant.count_lease(write_set.len());
        for entry in &*write_set {
            of_tenant.index.hold(&entry.scope, entry.mode, (run, id));
        }
        self.live_leases += 1;
        self.live_entries += write_set.len() as u64;
        self.deadlines.insert((deadline_ms, Timer::EndLease(id)));
        apply.events.push(Event::Granted {
            tenant: tenant.clone(),
            lease: id,
            run,
            fence,
            write_set: write_set.clone(),
        });
        let record = LeaseRecord {
            tenant,
            run,
            fence,
            write_set,
            deadline_ms,
            granted_at: apply.wall,
            attributes,
            // A TTL is at most one hour, so it fits.
            ttl_ms: u32::try_from(terms.ttl_ms).unwrap_or(u32::MAX),
            end_reason: None,
            end_fence: None,
            key,
            rare,
        };
        self.leases.insert(id, record);
        self.note_pool_change(run, apply);
    }

    /// Releases or dequeues a lease, or reports how it already ended. The lease is identified by ID, so a
    /// later holder is never affected.
    pub(crate) fn release(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.acts_for(context, lease, run)?;
        self.leave_queue(lease, WaitEnd::Canceled, apply);
        self.end_lease(lease, EndReason::Released, None, apply);
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Revokes a lease if `fence` matches. An ended lease is left unchanged.
    pub(crate) fn revoke(
        &mut self,
        context: &RequestContext,
        lease: LeaseId,
        fence: Fence,
        reason: Reason,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let run = self.run_of_lease(context, lease)?;
        self.accessible_run(&context.subject, run)?;
        // A lease that was never granted has no fence.
        let current = self.leases.get(&lease).map(|record| record.fence);
        if current != Some(fence) {
            return Err(Refusal::StaleFence { fence, current });
        }
        self.end_lease(lease, EndReason::Revoked, Some(reason), apply);
        self.lease_reply(lease, context.wall).map(done).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Returns the run of a held, waiting or ended lease in the caller's tenant.
    pub(crate) fn run_of_lease(&self, context: &RequestContext, lease: LeaseId) -> Result<RunId, Refusal> {
        let tenant = context.subject.tenant()?;
        let held = self.leases.get(&lease).map(|record| (&record.tenant, record.run));
        let waits = || self.waiters.get(&lease).map(|waiter| (&waiter.tenant, waiter.run));
        let waited = || self.ended_waits.get(&lease).map(|wait| (&wait.waiter.tenant, wait.waiter.run));
        let found = held.or_else(waits).or_else(waited).filter(|(owner, _)| *owner == tenant);
        found.map(|(_, run)| run).ok_or(Refusal::NotFound(ObjectKind::Lease))
    }

    /// Checks that the caller may hold leases for the lease's run.
    pub(crate) fn acts_for(
        &self,
        context: &RequestContext,
        lease: LeaseId,
        run: RunId,
    ) -> Result<&RunRecord, Refusal> {
        match self.owned_run(&context.subject, run) {
            // A run is evicted before its last lease only when no caller can act for it.
            Ok(record) => Ok(record),
            Err(Refusal::Forbidden(_)) => Err(Refusal::Forbidden(
                format!("{lease} belongs to another run; use that run's credential or its creator's token")
                    .into(),
            )),
            Err(other) => Err(other),
        }
    }

    /// Ends a held lease.
    ///
    /// An unclean end is issued its own fence before any waiter is granted, so a target that learns of it
    /// rejects the old holder even before a new holder writes.
    pub(crate) fn end_lease(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        note: Option<Reason>,
        apply: &mut ApplyContext,
    ) {
        if self.leases.get(&lease).is_none_or(|record| !record.is_held()) {
            return;
        }
        let end_fence = (!reason.is_clean()).then(|| self.take_fence());
        let Some(record) = self.leases.get_mut(&lease) else {
            return;
        };
        // The last grant may remain valid for one TTL. Until then, a restarting target must learn of the end,
        // because the holder may be unaware of it.
        let good_for_ms =
            if reason.is_clean() { 0 } else { u64::from(record.ttl_ms) + limits::GRANT_SLACK_MS };
        let remember_until = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS.max(good_for_ms));
        (record.end_reason, record.end_fence) = (Some(reason), end_fence);
        let delay_ms = record.rare.as_ref().map_or(0, |rare| rare.lock_delay_ms);
        self.deadlines.remove(&(record.deadline_ms, Timer::EndLease(lease)));
        if let Some(key) = record.key {
            self.deadlines.insert((remember_until, Timer::ForgetKey(key)));
        }
        let (run, fence, tenant) = (record.run, record.fence, record.tenant.clone());
        let write_set = record.write_set.clone();
        if let Some(of_tenant) = self.tenants.get_mut(&tenant) {
            of_tenant.discount_lease(write_set.len());
            for entry in &*write_set {
                of_tenant.index.end(&entry.scope, (run, lease), fence, end_fence);
            }
        }
        if let Some(run) = self.runs.get_mut(&run) {
            run.leases.remove(&lease);
            run.ended.insert(lease);
        }
        self.note_end(lease, (run, &write_set), reason);
        self.live_leases -= 1;
        self.live_entries -= write_set.len() as u64;
        self.ended_entries += write_set.len() as u64;
        if delay_ms > 0 && !reason.is_clean() {
            self.begin_delay(lease, reason, delay_ms);
        }
        apply.freed.push((tenant.clone(), write_set.clone()));
        self.note_pool_change(run, apply);
        apply.interrupted.extend(self.assignments.of_run(run));
        let event = Event::Ended {
            tenant: tenant.clone(),
            lease,
            run,
            fence,
            reason,
            end_fence,
            write_set: write_set.clone(),
            note,
        };
        apply.events.push(event);
        let is_in_doubt = self.mark_unknown_under(lease, reason, apply);
        if is_in_doubt && let Some(of_tenant) = self.tenants.get_mut(&tenant) {
            write_set.iter().for_each(|entry| of_tenant.index.mark_in_doubt(&entry.scope, lease));
        }
        let ending = match reason.is_clean() {
            _ if is_in_doubt => EvictionClass::InDoubt,
            true => EvictionClass::Clean,
            false => EvictionClass::Unclean,
        };
        self.ended_leases.insert(remember_until, lease, ending);
    }

    /// Records the loss of a lease that an active run acquired itself, which keeps it from automatic leases there.
    fn note_end(&mut self, lease: LeaseId, (run, write_set): (RunId, &[WriteSetEntry]), reason: EndReason) {
        let was_automatic = self.writes.leases.remove(&lease).is_some();
        if !reason.is_clean()
            && reason != EndReason::RunEnded
            && !was_automatic
            && self.level >= level::FIDELITY
        {
            write_set
                .iter()
                .for_each(|entry| self.run_histories.record_loss(run, &entry.scope, lease, reason));
        }
    }

    /// Builds the API view of a held, waiting or ended lease.
    pub(crate) fn lease_view(&self, lease: LeaseId, log_ms: u64, wall: Timestamp) -> Option<Lease> {
        let Some(record) = self.leases.get(&lease) else {
            return self.waiter_view(lease, log_ms, wall);
        };
        let expires_in_ms = if record.is_held() { record.deadline_ms.saturating_sub(log_ms) } else { 0 };
        let state = if record.is_held() { LeaseState::Held } else { LeaseState::Ended };
        let mut view = Lease::new(lease, record.run, state, wall.plus_ms(expires_in_ms));
        view.reason = record.end_reason;
        view.fence = Some(record.fence);
        view.end_fence = record.end().and_then(|end| end.fence);
        view.write_set = requested_entries(&record.write_set).to_vec();
        view.ttl_ms = record.ttl_ms.into();
        view.expires_in_ms = expires_in_ms;
        view.granted_at = Some(record.granted_at);
        view.previous = self.previous_of(record);
        record.attributes.describe(&mut view);
        Some(view)
    }

    /// Returns a lease's previous holders, with their operations that are still unknown.
    fn previous_of(&self, record: &LeaseRecord) -> Vec<Previous> {
        let previous = record.rare.iter().flat_map(|rare| &rare.previous);
        previous
            .map(|previous| Previous {
                unknown_operations: self.unknown_under(previous.lease),
                ..previous.clone()
            })
            .collect()
    }

    /// Returns a held or ended lease with the additional claims for its grant.
    #[must_use]
    pub fn granted(&self, lease: LeaseId, now: Now) -> Option<GrantedLease> {
        let mut lease = self.lease_view(lease, now.log_ms, now.wall)?;
        // Unlike a view, a grant has a job's private scope.
        if lease.write_set.iter().all(|entry| entry.mode != Mode::Exclusive)
            && let Some(record) = self.leases.get(&lease.id)
        {
            lease.write_set.extend_from_slice(&record.write_set[lease.write_set.len()..]);
        }
        let run = self.runs.get(&lease.run)?;
        Some(GrantedLease {
            tenant: run.tenant.clone(),
            principal: run.created_by.clone(),
            authority: run.authority,
            lease,
        })
    }

    pub(crate) fn lease_reply(&self, lease: LeaseId, wall: Timestamp) -> Option<Reply> {
        self.granted(lease, Now { log_ms: self.log_ms, wall }).map(|granted| self.grant_reply(granted))
    }

    /// Builds a lease response, including any actions that require approval.
    fn grant_reply(&self, granted: GrantedLease) -> Reply {
        let wanted = self.required_approvals(&granted);
        if wanted.is_empty() {
            return Reply::Lease(Box::new(granted));
        }
        Reply::Intent(Box::new(OperationReply::Lease(granted, wanted)))
    }
}

fn extras_of(terms: &Terms, previous: Vec<Previous>, now_ms: u64) -> Option<Box<LeaseExtras>> {
    let Terms { max_hold_ms, stall_ms, lock_delay_ms, .. } = *terms;
    let stall = stall_ms.map(|stall_ms| Stall {
        stall_ms,
        until_ms: now_ms.saturating_add(stall_ms),
        progress: None,
    });
    let hold_until_ms = max_hold_ms.map(|hold_ms| now_ms.saturating_add(hold_ms));
    let rare = LeaseExtras { hold_until_ms, stall, lock_delay_ms, previous };
    (rare != LeaseExtras::default()).then(|| Box::new(rare))
}

/// Returns the latest deadline that the maximum hold time and stall timeout currently allow.
pub(crate) fn ceiling_ms(rare: Option<&LeaseExtras>) -> u64 {
    let hold = rare.and_then(|rare| rare.hold_until_ms);
    let stall = rare.and_then(|rare| rare.stall.as_ref()).map(|stall| stall.until_ms);
    hold.into_iter().chain(stall).min().unwrap_or(u64::MAX)
}
