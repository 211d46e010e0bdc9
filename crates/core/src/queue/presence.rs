//! The presence of waiters: whether a client is still there to use the lease that it waits for.
//!
//! A waiter whose client is disconnected keeps its position for a while, but is not granted, because the lease would
//! be orphaned for its whole TTL (kazoo issue 760).
//!
//! Each node [reports](crate::PresenceReport) the changes among its waiters, and one deadline per node covers all of
//! them. A waiter that no node reports has a deadline of its own, which a keepalive (`Request::Attend`) extends. Below
//! feature level 16, that is every waiter.
use crate::{
    command::presence::{PresenceReport, ReporterId},
    limits,
    outcome::{Refusal, Success, WaitEnd},
    state::{ApplyContext, State, empty_reply, records::Timer},
};
use ringfence_protocol::LeaseId;

impl State {
    fn grace_ms(&self) -> u64 {
        self.genesis.as_ref().map_or(0, |genesis| genesis.grace_ms)
    }

    pub(super) fn present_until_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.grace_ms()).saturating_add(limits::KEEPALIVE_SLACK_MS)
    }

    /// Records that clients are still waiting at `now_ms`. Called before time advances, so that a brief
    /// leader stall does not drop waiters.
    pub(crate) fn keep_waiters_alive(&mut self, leases: &[LeaseId], now_ms: u64) {
        for lease in leases {
            self.keep_waiter_alive(*lease, now_ms);
            self.keep_ticket_alive(*lease, now_ms);
        }
    }

    /// Extends a waiter's keepalive deadline.
    pub(crate) fn keep_waiter_alive(&mut self, lease: LeaseId, now_ms: u64) {
        if let Some(waiter) = self.waiters.get(&lease) {
            self.set_keepalive_deadline(lease, waiter.present_until_ms.max(self.present_until_ms(now_ms)));
        }
    }

    fn set_keepalive_deadline(&mut self, lease: LeaseId, until_ms: u64) {
        let Some(waiter) = self.waiters.get_mut(&lease) else { return };
        let old_ms = waiter.deadline_ms();
        waiter.present_until_ms = until_ms;
        let new_ms = waiter.deadline_ms();
        if new_ms != old_ms {
            self.deadlines.remove(&(old_ms, Timer::EndWait(lease)));
            self.deadlines.insert((new_ms, Timer::EndWait(lease)));
        }
    }

    pub(crate) fn mark_disconnected(&mut self, leases: &[LeaseId]) {
        for lease in leases {
            // The closed connection may be one of two. The node of the other would not report the waiter again.
            if !self.is_reported_connected(*lease)
                && let Some(waiter) = self.waiters.get_mut(lease)
            {
                waiter.is_absent = true;
            }
            self.shorten_ticket(*lease);
        }
    }

    /// Marks waiters as reconnected and schedules a recheck, because they may have been unblocked meanwhile.
    pub(crate) fn mark_reconnected(&mut self, leases: &[LeaseId], apply: &mut ApplyContext) {
        for lease in leases {
            if self.waiters.get(lease).is_some_and(|waiter| waiter.is_absent)
                && let Some(waiter) = self.waiters.get_mut(lease)
            {
                waiter.is_absent = false;
                apply.freed.push((waiter.tenant.clone(), waiter.entries().cloned().collect()));
            }
        }
    }

    /// Removes a waiter whose wait timeout or keepalive deadline has passed.
    pub(crate) fn expire_wait(&mut self, lease: LeaseId, apply: &mut ApplyContext) {
        if let Some(waiter) = self.waiters.get(&lease) {
            let timed_out = waiter.wait_until_ms <= waiter.present_until_ms;
            self.leave_queue(lease, if timed_out { WaitEnd::TimedOut } else { WaitEnd::Abandoned }, apply);
        }
    }

    /// Extends the deadline of a known reporter. Like [`Self::keep_waiters_alive`], this precedes the advance of time.
    pub(crate) fn keep_reporter_alive(&mut self, id: ReporterId, now_ms: u64) {
        let until_ms = now_ms.saturating_add(self.grace_ms()).saturating_add(limits::PRESENCE_SLACK_MS);
        if let Some(reporter) = self.presence.reporter(id) {
            self.deadlines.remove(&(reporter.until_ms, Timer::EndReporter(id)));
            reporter.until_ms = reporter.until_ms.max(until_ms);
            self.deadlines.insert((reporter.until_ms, Timer::EndReporter(id)));
        }
    }

    pub(crate) fn apply_presence(
        &mut self,
        report: &PresenceReport,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let id = report.reporter;
        let latest = self.presence.reporter(id).map(|reporter| reporter.sequence);
        // Changes apply only on top of the report before them, and a delayed copy must not undo later ones.
        let is_in_order = if report.is_complete {
            latest < Some(report.sequence)
        } else {
            latest.is_some() && latest == report.sequence.checked_sub(1)
        };
        if !is_in_order {
            return Err(Refusal::InvalidTransition(
                "the report is out of sequence; send a complete one".into(),
            ));
        }
        self.presence.record_report(id, report.sequence);
        self.keep_reporter_alive(id, self.log_ms);

        let replaced = if report.is_complete { self.presence.waiters_of(id) } else { [].into() };
        for lease in &replaced {
            self.presence.set(*lease, id, None);
        }
        for (lease, presence) in &report.changes {
            if self.waiters.contains_key(lease) {
                self.presence.set(*lease, id, *presence);
            }
        }
        for lease in replaced.into_iter().chain(report.changes.iter().map(|(lease, _)| *lease)) {
            self.follow_reports(lease, self.present_until_ms(self.log_ms), apply);
        }
        Ok(empty_reply())
    }

    /// Treats the waiters of a node that has stopped reporting as disconnected from it.
    pub(crate) fn expire_reporter(&mut self, id: ReporterId, apply: &mut ApplyContext) {
        for lease in self.presence.waiters_of(id) {
            let is_batched = self.presence.set(lease, id, None).is_some_and(|presence| presence.is_batched);
            // The node's silence has already lasted for the grace period.
            let grace_ms = if is_batched { limits::NODE_FAILURE_GRACE_MS } else { 0 };
            self.follow_reports(lease, self.log_ms.saturating_add(grace_ms), apply);
            self.mark_disconnected(&[lease]);
        }
        self.presence.remove_reporter(id);
    }

    fn is_reported_connected(&self, lease: LeaseId) -> bool {
        self.presence.of(lease).any(|(_, presence)| presence.is_connected)
    }

    /// Updates a waiter after its reports have changed. If the last node has dropped it, it stays until `until_ms`.
    fn follow_reports(&mut self, lease: LeaseId, until_ms: u64, apply: &mut ApplyContext) {
        if self.presence.of(lease).next().is_none() {
            if self.waiters.get(&lease).is_some_and(|waiter| waiter.present_until_ms == u64::MAX) {
                self.set_keepalive_deadline(lease, until_ms);
            }
            return;
        }

        self.set_keepalive_deadline(lease, u64::MAX);
        if self.is_reported_connected(lease) {
            self.mark_reconnected(&[lease], apply);
        } else {
            self.mark_disconnected(&[lease]);
        }
    }
}
