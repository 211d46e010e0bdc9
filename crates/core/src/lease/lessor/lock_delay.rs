//! Lock delays: after an unclean end, a lease's scopes are temporarily withheld from other runs.
//!
//! This protects targets that cannot check fences, by letting the old holder's delayed writes arrive before a
//! new holder starts (Burrows, "The Chubby lock service for loosely-coupled distributed systems", OSDI 2006,
//! §2.4).
use super::{LeaseContext, Lessor, rechecks::Rechecks, records::DelayRecord};
use crate::time::Timer;
use ringfence_protocol::{LeaseId, problem::EndReason};

impl Lessor {
    /// Starts the lock delay of a lease that has just ended.
    pub(super) fn begin_delay(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        delay_ms: u64,
        context: &mut LeaseContext<'_>,
    ) {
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
            until_ms: context.now.log_ms.saturating_add(delay_ms),
        };
        let tenant = self.tenants.get_or_default(&delay.tenant);
        for entry in &*delay.write_set {
            tenant.delays.update(&entry.scope, |delayed| {
                delayed.insert(lease, (delay.run, entry.mode));
            });
        }
        context.deadlines.insert((delay.until_ms, Timer::EndDelay(lease)));
        self.meter.add_lease(delay.write_set.len());
        self.delays.insert(lease, delay);
    }

    /// Ends a lock delay and frees its scopes.
    pub(crate) fn end_delay(&mut self, lease: LeaseId, rechecks: &mut Rechecks) {
        let Some(delay) = self.delays.remove(&lease) else {
            return;
        };
        let tenant = self.tenants.get_or_default(&delay.tenant);
        for entry in &*delay.write_set {
            tenant.delays.change(&entry.scope, |delayed| {
                delayed.remove(&lease);
                delayed.is_empty()
            });
        }
        self.meter.add_lease(delay.write_set.len());
        rechecks.free(delay.tenant, delay.write_set);
    }
}
