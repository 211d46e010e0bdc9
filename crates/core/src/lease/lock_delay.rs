//! Lock delays: after an unclean end, a lease's scopes are temporarily withheld from other runs.
//!
//! This protects targets that cannot check fences, by letting the old holder's delayed writes arrive before a
//! new holder starts (Burrows, "The Chubby lock service for loosely-coupled distributed systems", OSDI 2006,
//! §2.4).
use crate::state::{
    ApplyContext, State,
    records::{DelayRecord, Timer},
};
use ringfence_protocol::{LeaseId, problem::EndReason};

impl State {
    /// Starts the lock delay of a lease that has just ended.
    pub(crate) fn begin_delay(&mut self, lease: LeaseId, reason: EndReason, delay_ms: u64) {
        let Some(record) = self.leases.get(&lease) else {
            return;
        };
        let delay = DelayRecord {
            tenant: record.tenant.clone(),
            run: record.run,
            fence: record.fence,
            write_set: record.write_set.clone(),
            purpose: record.attributes.purpose.clone(),
            granted_at: record.granted_at,
            reason,
            until_ms: self.log_ms.saturating_add(delay_ms),
        };
        let tenant = self.tenant(&delay.tenant);
        for entry in &*delay.write_set {
            tenant.delays.update(&entry.scope, |delayed| {
                delayed.insert(lease, (delay.run, entry.mode));
            });
        }
        self.deadlines.insert((delay.until_ms, Timer::EndDelay(lease)));
        self.delays.insert(lease, delay);
    }

    /// Ends a lock delay and frees its scopes.
    pub(crate) fn end_delay(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        let Some(delay) = self.delays.remove(&lease) else {
            return;
        };
        let tenant = self.tenant(&delay.tenant);
        for entry in &*delay.write_set {
            tenant.delays.change(&entry.scope, |delayed| {
                delayed.remove(&lease);
                delayed.is_empty()
            });
        }
        apply.freed.push((delay.tenant, delay.write_set));
    }
}
