//! Moving all limits of a run to a later time.
use super::Lessor;
use crate::time::{Deadlines, Timer};
use ringfence_protocol::{LeaseId, RunId};

/// A shorter wait only tries for a lease, and its client needs the response.
const MIN_EXTENDED_WAIT_MS: u64 = 1000;

impl Lessor {
    /// Adds time to an active run's lifetime, its waits, and its leases' stall and hold limits. If `is_unrenewed`, no
    /// client renews the leases, so their deadlines move too.
    pub(crate) fn postpone_limits(
        &mut self,
        run: RunId,
        by_ms: u64,
        is_unrenewed: bool,
        deadlines: &mut Deadlines,
    ) {
        let Some(record) = self.runs.get(&run) else { return };
        let (held, waiting) = (record.leases.clone(), record.waiting.clone());
        self.set_run_deadline(run, record.deadline_ms.saturating_add(by_ms), deadlines);

        for &lease in &held {
            let Some(record) = self.leases.get_mut(&lease) else { continue };
            if let Some(extras) = &mut record.extras {
                let stall = extras.stall.as_mut().map(|stall| &mut stall.until_ms);
                for limit_ms in extras.hold_until_ms.iter_mut().chain(stall) {
                    *limit_ms = limit_ms.saturating_add(by_ms);
                }
            }
            if is_unrenewed {
                deadlines.remove(&(record.deadline_ms, Timer::EndLease(lease)));
                record.deadline_ms = record.deadline_ms.saturating_add(by_ms);
                deadlines.insert((record.deadline_ms, Timer::EndLease(lease)));
            }
        }

        for &lease in &waiting {
            if self.can_extend_wait(lease)
                && let Some(waiter) = self.waiters.get_mut(&lease)
            {
                deadlines.remove(&(waiter.deadline_ms(), Timer::EndWait(lease)));
                waiter.wait_until_ms = waiter.wait_until_ms.saturating_add(by_ms);
                deadlines.insert((waiter.deadline_ms(), Timer::EndWait(lease)));
            }
        }
    }

    pub(crate) fn can_extend_wait(&self, lease: LeaseId) -> bool {
        !self.is_automatic(lease)
            && self.waiter(lease).is_some_and(|it| it.terms.wait_ms >= MIN_EXTENDED_WAIT_MS)
    }
}
