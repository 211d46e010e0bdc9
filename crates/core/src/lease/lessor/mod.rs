//! The lessor: which run holds which scopes, under which fence, and who waits for them.
//!
//! This file has the life of a lease: [`Lessor::grant`], [`Lessor::end`], and the counter from which both take their
//! fences. Everything rests on two rules. Held leases never conflict, and each fence is higher than all before it. So
//! if two leases conflict, the one with the higher fence was granted after the other had ended.
//!
//! The lessor authenticates no caller, and calls none of the features that are built on leases. It reports what has
//! happened as values, and the rest of `lease/` passes those on.
//!
//! | File | Subject |
//! | --- | --- |
//! | `renewals.rs` | Moving a lease's deadline |
//! | `blockers.rs`, `pools.rs` | Whether a request can be granted now |
//! | `reserved_members.rs` | Collecting several members of a pool |
//! | `queue.rs`, `handoff.rs` | Waiting in order of arrival, and who is next |
//! | `chains.rs`, `roots.rs` | Who keeps a waiter waiting, for people |
//! | `deadlock/`, `overtaking.rs` | Waits that would never end |
//! | `presence.rs`, `collection.rs` | Whether a waiter's client is still there |
//! | `lock_delay.rs` | Keeping scopes free after a lease was lost |
//! | `runs.rs` | The holders of leases |
//! | `reads.rs`, `views.rs` | Lookups, and their results as clients see them |
//! | `capacity.rs`, `eviction.rs` | Limits on memory |
//! | `work.rs`, `backlog.rs` | The limit on the work of one log entry |
mod backlog;
pub(crate) mod blockers;
mod capacity;
mod chains;
mod collection;
mod deadlock;
mod eviction;
pub(crate) mod handoff;
pub(crate) mod index;
mod invariants;
mod lock_delay;
mod overtaking;
pub(crate) mod pools;
mod postponement;
mod presence;
mod queue;
mod reads;
pub(crate) mod rechecks;
pub(crate) mod records;
mod recovery;
mod renewals;
mod reserved_members;
pub(crate) mod roots;
mod runs;
mod tables;
pub(crate) mod upgrade;
mod views;
pub(crate) mod work;

use super::command::LeaseRequest;
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
    outcome::Event,
    stored::digest::KeyId,
    time::{Deadlines, Now, Timer},
};
use alloc::{sync::Arc, vec::Vec};
use index::{
    ended_leases::{EndedLeases, EvictionClass},
    pool_waiters::{PoolWaiters, ReservedMembers},
    presence::PresenceTable,
    wait_queue::Seq,
};
use rechecks::{Backlog, Rechecks};
use records::{
    DelayRecord, LeaseExtras, LeaseRecord, RunRecord, TenantRecord, WaitRecord, WaiterRecord, ceiling_ms,
};
use ringfence_protocol::{
    Fence, LeaseId, OperationId, Reason, RunId, Tenant,
    api::{Previous, WriteSetEntry},
    planted::{self, Bug},
    problem::EndReason,
};
use upgrade::Rules;
use work::Meter;

/// The leases of all tenants, the runs that hold them, and the wait queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lessor {
    /// The latest fence. One counter serves all scopes, so any two fences can be compared.
    last_fence: u64,
    /// Number of times that the counter jumped because the end of the only log was truncated.
    fence_skips: u64,

    /// Each tenant's leases by scope. The scopes of different tenants never conflict.
    tenants: OrdMap<Tenant, TenantRecord>,
    /// Active runs, and ended runs that are still retained.
    runs: OrdMap<RunId, RunRecord>,
    /// Held leases, and ended leases that are still retained.
    leases: OrdMap<LeaseId, LeaseRecord>,
    /// The held and waiting leases that the cluster has requested for one operation of a run. It also releases them,
    /// so they need no renewal and cannot be part of a deadlock.
    automatic: OrdMap<LeaseId, OperationId>,
    /// Ended leases whose scopes are still withheld from other runs.
    delays: OrdMap<LeaseId, DelayRecord>,

    waiters: OrdMap<LeaseId, WaiterRecord>,
    /// The arrival number of the next waiter.
    next_seq: Seq,
    /// The waiters that have a pool, by its members.
    pool_waiters: PoolWaiters,
    /// The free members that waiters for several keep from later requests.
    reserved: ReservedMembers,
    /// The nodes on which the waiters' clients are waiting.
    presence: PresenceTable,
    /// The held leases that were granted from the queue, and must soon be renewed.
    uncollected: OrdSet<LeaseId>,
    backlog: Backlog,

    /// Waits that ended without a lease. They are retained so that a client can learn why.
    ended_waits: OrdMap<LeaseId, WaitRecord>,
    // Retained records, by eviction time.
    ended_waits_by_time: OrdSet<(u64, LeaseId)>,
    ended_leases: EndedLeases,
    ended_runs: OrdSet<(u64, RunId)>,

    /// Number of held leases.
    live_leases: u64,
    // Numbers of write set entries, which determine the memory in use: in held and waiting leases, in retained
    // leases, and in retained waits.
    live_entries: u64,
    ended_entries: u64,
    ended_wait_entries: u64,

    // These are not stored.
    rules: Rules,
    meter: Meter,
}

/// The time of a change, and the places to which the lessor reports its consequences.
pub(crate) struct LeaseContext<'a> {
    pub(crate) now: Now,
    pub(crate) deadlines: &'a mut Deadlines,
    pub(crate) events: &'a mut Vec<Event>,
    pub(crate) rechecks: &'a mut Rechecks,
}

/// A lease that has just ended. Pass it to [`Lessor::retain`], or its record is never evicted.
#[must_use]
pub(crate) struct EndedLease {
    pub(crate) run: RunId,
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) was_automatic: bool,
    id: LeaseId,
    tenant: Tenant,
    reason: EndReason,
    retain_until_ms: u64,
}

impl Lessor {
    /// Issues the next fence.
    ///
    /// The counter is replicated state of its own. Deriving it from the held leases would issue a fence again once
    /// the lease with the highest one has ended.
    pub(crate) fn take_fence(&mut self) -> Fence {
        if planted::has(Bug::FenceFromRows) {
            self.derive_counter_from_leases();
        }
        self.last_fence += 1;
        Fence::new(self.last_fence).expect("the last 2^32 fences are reserved for ending leases")
    }

    /// Grants a whole write set under one new fence. The request must have [no blocker](Self::availability).
    ///
    /// `previous` lists the [earlier holders](Self::previous_holders) of which the new one must know.
    pub(crate) fn grant(
        &mut self,
        run: RunId,
        request: LeaseRequest,
        key: Option<KeyId>,
        previous: Vec<Previous>,
        context: &mut LeaseContext<'_>,
    ) {
        let LeaseRequest { id, write_set, terms, attributes } = request;
        let now = context.now;
        let fence = self.take_fence();

        let holder = self.runs.get_mut(&run).expect("leases are only granted to active runs");
        holder.leases.insert(id);
        let (tenant, run_name) = (holder.tenant.clone(), holder.name.clone());

        // A lease outlasts neither its run nor its own limits, whatever its TTL.
        let extras = LeaseExtras::of(&terms, previous, now.log_ms);
        let latest_ms = holder.deadline_ms.min(ceiling_ms(extras.as_deref()));
        let deadline_ms = now.log_ms.saturating_add(terms.ttl_ms).min(latest_ms);
        context.deadlines.insert((deadline_ms, Timer::EndLease(id)));

        // From here on, the lease blocks conflicting requests.
        let of_tenant = self.tenants.get_or_default(&tenant);
        for entry in &*write_set {
            of_tenant.index.hold(&entry.scope, entry.mode, (run, id));
        }
        of_tenant.leases.insert(id);
        of_tenant.count_lease(write_set.len());
        self.live_leases += 1;
        self.live_entries += write_set.len() as u64;
        self.meter.add_lease(write_set.len());
        self.note_new_scopes(run, &write_set, context.rechecks);
        self.displace_reservations(&tenant, &write_set, None, context.rechecks);

        context.events.push(Event::Granted {
            tenant: tenant.clone(),
            lease: id,
            run,
            run_name,
            fence,
            write_set: write_set.clone(),
        });
        let record = LeaseRecord {
            tenant,
            run,
            fence,
            write_set,
            deadline_ms,
            granted_at: now.wall,
            attributes,
            // A TTL is at most one hour, so it fits.
            ttl_ms: u32::try_from(terms.ttl_ms).unwrap_or(u32::MAX),
            end_reason: None,
            end_fence: None,
            key,
            extras,
        };
        self.leases.insert(id, record);
    }

    /// Ends a lease and frees its scopes. Returns `None`, and changes nothing, if the lease is not held.
    ///
    /// After an unclean end, such as an expiry, the holder may be paused and still believe in its lease. Such an end
    /// therefore gets a fence of its own, before any waiter is granted. A target that learns of it rejects the old
    /// holder even before a new one has written.
    pub(crate) fn end(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        note: Option<Reason>,
        context: &mut LeaseContext<'_>,
    ) -> Option<EndedLease> {
        if !self.leases.get(&lease)?.is_held() {
            return None;
        }
        let end_fence = (!reason.is_clean()).then(|| self.take_fence());
        let record = self.leases.get_mut(&lease)?;
        (record.end_reason, record.end_fence) = (Some(reason), end_fence);
        context.deadlines.remove(&(record.deadline_ms, Timer::EndLease(lease)));

        // The holder's last grant can stay valid for one TTL. Until then, a target that restarts must still be able
        // to learn of an unclean end.
        let valid_ms = if reason.is_clean() { 0 } else { u64::from(record.ttl_ms) + limits::GRANT_SLACK_MS };
        let retain_until_ms = context.now.log_ms.saturating_add(limits::LEASE_RETENTION_MS.max(valid_ms));
        if let Some(key) = record.key {
            context.deadlines.insert((retain_until_ms, Timer::ForgetKey(key)));
        }

        // From here on, the lease blocks no request, except during its lock delay.
        let (run, fence) = (record.run, record.fence);
        let (tenant, write_set) = (record.tenant.clone(), record.write_set.clone());
        let delay_ms = record.extras.as_ref().map_or(0, |extras| extras.lock_delay_ms);
        if let Some(of_tenant) = self.tenants.get_mut(&tenant) {
            for entry in &*write_set {
                of_tenant.index.end(&entry.scope, (run, lease), fence, end_fence);
            }
            of_tenant.discount_lease(write_set.len());
        }
        let was_collected = !self.uncollected.remove(&lease);
        if delay_ms > 0 && !reason.is_clean() && was_collected {
            self.begin_delay(lease, reason, delay_ms, context);
        }

        if let Some(holder) = self.runs.get_mut(&run) {
            holder.leases.remove(&lease);
            holder.ended.insert(lease);
        }
        let was_automatic = self.automatic.remove(&lease).is_some();
        self.live_leases -= 1;
        self.live_entries -= write_set.len() as u64;
        self.ended_entries += write_set.len() as u64;
        self.meter.add_lease(write_set.len());

        context.rechecks.free(tenant.clone(), write_set.clone());
        self.suspect_after_any_change(run, context.rechecks);
        context.events.push(Event::Ended {
            tenant: tenant.clone(),
            lease,
            run,
            fence,
            reason,
            end_fence,
            write_set: write_set.clone(),
            note,
        });
        Some(EndedLease { run, write_set, was_automatic, id: lease, tenant, reason, retain_until_ms })
    }

    /// Schedules the eviction of an ended lease's record.
    ///
    /// `is_in_doubt` says that a write under the lease may still take effect. The next holders of its scopes must
    /// then learn of it, so it is the last to be evicted.
    pub(crate) fn retain(&mut self, ended: &EndedLease, is_in_doubt: bool) {
        if is_in_doubt && let Some(of_tenant) = self.tenants.get_mut(&ended.tenant) {
            for entry in &*ended.write_set {
                of_tenant.index.set_in_doubt(&entry.scope, ended.id);
            }
        }

        let class = if is_in_doubt {
            EvictionClass::InDoubt
        } else if ended.reason.is_clean() {
            EvictionClass::Clean
        } else {
            EvictionClass::Unclean
        };
        self.ended_leases.insert(ended.retain_until_ms, ended.id, class);
    }

    /// Records a lease that is about to be granted or queued as one that the cluster releases itself.
    pub(crate) fn set_automatic(&mut self, lease: LeaseId, operation: OperationId) {
        self.automatic.insert(lease, operation);
    }
}
