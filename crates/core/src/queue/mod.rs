//! The fair wait queue.
//!
//! A waiter never overtakes an earlier conflicting waiter, holds no part of its write set while waiting, and
//! waits only for overlapping scopes. When a lease, wait or lock delay ends, the waiters that it unblocks are
//! granted in the same command.
pub(crate) mod blockers;
pub(crate) mod cancel;
pub(crate) mod deadlock;
mod handoff;
pub(crate) mod outcome;
mod overtaking;
pub(crate) mod pools;
mod presence;

use crate::{
    auth::{RequestContext, done},
    command::LeaseRequest,
    limits,
    outcome::{Event, Refusal, Success, WaitEnd},
    state::{
        ApplyContext, State,
        digest::{Digest, KeyId},
        records::{Owner, RecordedResult, RequestRecord, Timer, WaitRecord, WaiterRecord},
        wait_queue::{QueueEntry, Seq},
    },
};
use blockers::LeaseRequestRef;
use ringfence_protocol::{
    LeaseId, RunId, Scope, Tenant,
    planted::{self, Bug},
    refusal::Limit,
};

impl WaiterRecord {
    pub(crate) fn as_request(&self) -> LeaseRequestRef<'_> {
        LeaseRequestRef {
            tenant: &self.tenant,
            run: self.run,
            write_set: &self.write_set,
            pool: &self.attributes.pool,
            place: Some(self.seq),
        }
    }

    fn to_request(&self, id: LeaseId) -> LeaseRequest {
        LeaseRequest {
            id,
            write_set: self.write_set.clone(),
            terms: self.terms,
            attributes: self.attributes.clone(),
        }
    }
}

impl State {
    /// Queues a blocked request, unless that would cause a deadlock.
    pub(crate) fn join_queue(
        &mut self,
        context: &RequestContext,
        run: RunId,
        request: LeaseRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant = self.runs.get(&run).map(|record| record.tenant.clone()).ok_or(Refusal::RunEnded(run))?;
        let arriving = LeaseRequestRef::arriving(&tenant, run, &request);
        self.may_wait(arriving)?;
        if let Some(cycle) = self.find_cycle(arriving) {
            return Err(Refusal::Deadlock(cycle));
        }
        let id = request.id;
        let key = self.record_key(context, &Owner::Run(run), RecordedResult::Lease(id));
        self.add_waiter(tenant, run, request, key, apply);
        Ok(done(self.waiting_reply(id, apply.wall).expect("the lease was just queued")))
    }

    pub(crate) fn add_waiter(
        &mut self,
        tenant: Tenant,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        apply: &mut ApplyContext,
    ) {
        let LeaseRequest { id, write_set, terms, attributes } = request;
        let seq = if planted::has(Bug::QueueOvertaking) { Seq::MAX - self.next_seq } else { self.next_seq };
        self.next_seq += 1;
        let waiter = WaiterRecord {
            tenant,
            run,
            seq,
            write_set,
            terms,
            attributes,
            key,
            arrived_ms: self.log_ms,
            arrived_at: apply.wall,
            wait_until_ms: self.log_ms.saturating_add(terms.wait_ms),
            present_until_ms: self.present_until_ms(self.log_ms),
            is_absent: false,
        };
        apply.events.push(Event::Queued {
            tenant: waiter.tenant.clone(),
            lease: id,
            run,
            write_set: waiter.write_set.clone(),
        });
        self.enqueue(id, waiter);
        self.note_pool_change(run, apply);
    }

    pub(crate) fn may_wait(&self, request: LeaseRequestRef<'_>) -> Result<(), Refusal> {
        let waiting = self.runs.get(&request.run).map_or(0, |run| run.waiting.len());
        if waiting >= limits::MAX_WAITERS_PER_RUN {
            return Err(Limit::WaitersPerRun(limits::MAX_WAITERS_PER_RUN).into());
        }
        if self.waiters.len() >= limits::MAX_WAITERS {
            return Err(Limit::Waiters(limits::MAX_WAITERS).into());
        }
        let lines = self.tenants.get(request.tenant).map(|tenant| &tenant.lines);
        let is_full = |scope: &Scope| {
            let line = lines.and_then(|lines| lines.get(scope));
            line.is_some_and(|line| line.len() >= limits::MAX_WAITERS_PER_SCOPE)
        };
        let is_full_member = |scope: &Scope| {
            let queue = self.pool_waiters.of(request.tenant, scope);
            queue.is_some_and(|queue| queue.len() >= limits::MAX_WAITERS_PER_SCOPE)
        };
        let fixed = request.write_set.iter().find(|entry| is_full(&entry.scope));
        match fixed.or_else(|| request.pool.iter().find(|member| is_full_member(&member.scope))) {
            Some(entry) => {
                Err(Limit::WaitersPerScope(limits::MAX_WAITERS_PER_SCOPE, entry.scope.clone()).into())
            }
            None => self.check_waiter_quota(request.tenant),
        }
    }

    fn enqueue(&mut self, lease: LeaseId, waiter: WaiterRecord) {
        let place = QueueEntry { run: waiter.run, lease };
        let tenant = self.tenant(&waiter.tenant);
        tenant.leases.insert(lease);
        tenant.count_lease(waiter.entry_count());
        tenant.uses.waiting += 1;
        for entry in &*waiter.write_set {
            tenant.lines.update(&entry.scope, |line| line.join(waiter.seq, entry.mode, place));
        }
        if let Some(run) = self.runs.get_mut(&waiter.run) {
            run.waiting.insert(lease);
        }
        self.deadlines.insert((waiter.deadline_ms(), Timer::EndWait(lease)));
        self.live_entries += waiter.entry_count() as u64;
        self.pool_waiters.join(&waiter.tenant, &waiter.attributes.pool, waiter.seq, lease);
        self.waiters.insert(lease, waiter);
    }

    /// Removes a waiter for good.
    fn dequeue(&mut self, lease: LeaseId) -> Option<WaiterRecord> {
        let waiter = self.unlist(lease)?;
        self.presence.remove_waiter(lease);
        Some(waiter)
    }

    /// Reverses [`Self::enqueue`].
    fn unlist(&mut self, lease: LeaseId) -> Option<WaiterRecord> {
        let waiter = self.waiters.remove(&lease)?;
        self.pool_waiters.leave(&waiter.tenant, &waiter.attributes.pool, waiter.seq);
        self.live_entries -= waiter.entry_count() as u64;
        self.deadlines.remove(&(waiter.deadline_ms(), Timer::EndWait(lease)));
        let tenant = self.tenant(&waiter.tenant);
        tenant.leases.remove(&lease);
        tenant.discount_lease(waiter.entry_count());
        tenant.uses.waiting -= 1;
        for entry in &*waiter.write_set {
            tenant.lines.change(&entry.scope, |line| {
                line.leave(waiter.seq, entry.mode);
                line.len() == 0
            });
        }
        if let Some(run) = self.runs.get_mut(&waiter.run) {
            run.waiting.remove(&lease);
        }
        Some(waiter)
    }

    /// Ends a wait without granting the lease.
    pub(crate) fn leave_queue(&mut self, lease: LeaseId, why: WaitEnd, apply: &mut ApplyContext) {
        let position = self.queue_position(lease);
        let Some(waiter) = self.dequeue(lease) else {
            return;
        };
        self.release_key(&waiter, why);
        self.note_pool_change(waiter.run, apply);
        apply.interrupted.extend(self.assignments.of_run(waiter.run));
        self.writes.leases.remove(&lease);
        apply.freed.push((waiter.tenant.clone(), waiter.write_set.clone()));
        apply.events.push(Event::LeftQueue {
            tenant: waiter.tenant.clone(),
            lease,
            run: waiter.run,
            write_set: waiter.write_set.clone(),
            why,
        });
        // Leave eviction to the next entry even if over the limit, because the response still needs this
        // record.
        let forget_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
        self.ended_waits_by_time.insert((forget_ms, lease));
        self.ended_wait_entries += waiter.entry_count() as u64;
        self.ended_waits.insert(lease, WaitRecord { waiter, why, position });
    }

    /// Frees the idempotency key of a failed wait. A canceled key is retained so that a retry is rejected.
    fn release_key(&mut self, waiter: &WaiterRecord, why: WaitEnd) {
        let Some(key) = &waiter.key else {
            return;
        };
        if why == WaitEnd::Canceled {
            if let Some(request) = self.keys.get_mut(key) {
                request.made = RecordedResult::Canceled;
            }
            let forget_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
            self.deadlines.insert((forget_ms, Timer::ForgetKey(*key)));
        } else {
            self.drop_key(*key);
        }
    }

    /// Stores a tombstone that rejects a later request with this key.
    pub(crate) fn tombstone_key(&mut self, key: KeyId, tenant: Option<Tenant>) {
        let forget_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
        self.put_key(key, RequestRecord { tenant, meaning: Digest::NONE, made: RecordedResult::Canceled });
        self.deadlines.insert((forget_ms, Timer::ForgetKey(key)));
    }
}
