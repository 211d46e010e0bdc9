//! The presence of waiters: whether a client is still there to use the lease that it waits for.
//!
//! A waiter whose client is disconnected keeps its position for a while, but is not granted, because the lease would
//! be orphaned for its whole TTL (kazoo issue 760).
//!
//! Each node [reports](crate::PresenceReport) the changes among its waiters, and one deadline per node covers all of
//! them. A waiter that no node reports has a deadline of its own, which a keepalive (`Request::Attend`) extends.
use super::{LeaseContext, Lessor, rechecks::Rechecks};
use crate::{
    lease::command::presence::{PresenceReport, ReporterId},
    limits,
    outcome::Refusal,
    time::{Deadlines, Timer},
};
use alloc::vec::Vec;
use ringfence_protocol::LeaseId;

impl Lessor {
    /// Extends a waiter's keepalive deadline.
    pub(crate) fn keep_waiter_alive(&mut self, lease: LeaseId, until_ms: u64, deadlines: &mut Deadlines) {
        if let Some(waiter) = self.waiters.get(&lease) {
            self.set_keepalive_deadline(lease, waiter.present_until_ms.max(until_ms), deadlines);
        }
    }

    fn set_keepalive_deadline(&mut self, lease: LeaseId, until_ms: u64, deadlines: &mut Deadlines) {
        let Some(waiter) = self.waiters.get_mut(&lease) else { return };
        let old_ms = waiter.deadline_ms();
        waiter.present_until_ms = until_ms;
        let new_ms = waiter.deadline_ms();
        if new_ms != old_ms {
            deadlines.remove(&(old_ms, Timer::EndWait(lease)));
            deadlines.insert((new_ms, Timer::EndWait(lease)));
        }
    }

    pub(crate) fn note_disconnected(&mut self, lease: LeaseId) {
        // The closed connection may be one of two. The node of the other would not report the waiter again.
        if !self.is_reported_connected(lease)
            && let Some(waiter) = self.waiters.get_mut(&lease)
        {
            waiter.is_absent = true;
        }
    }

    /// Records a waiter as reconnected and schedules a recheck, because it may have been unblocked meanwhile.
    pub(crate) fn note_reconnected(&mut self, lease: LeaseId, rechecks: &mut Rechecks) {
        if self.waiters.get(&lease).is_some_and(|waiter| waiter.is_absent)
            && let Some(waiter) = self.waiters.get_mut(&lease)
        {
            waiter.is_absent = false;
            if self.rules.limits_work {
                rechecks.waiters.push((waiter.seq, lease));
            } else {
                rechecks.free(waiter.tenant.clone(), waiter.entries().cloned().collect());
            }
        }
    }

    /// Extends the deadline of a known reporter.
    pub(crate) fn keep_reporter_alive(&mut self, id: ReporterId, until_ms: u64, deadlines: &mut Deadlines) {
        if let Some(reporter) = self.presence.reporter(id) {
            deadlines.remove(&(reporter.until_ms, Timer::EndReporter(id)));
            reporter.until_ms = reporter.until_ms.max(until_ms);
            deadlines.insert((reporter.until_ms, Timer::EndReporter(id)));
        }
    }

    /// Applies a node's report, and returns the waiters that are disconnected from every node that reports them.
    ///
    /// A waiter that its last node has dropped stays until `present_until_ms`, so that its client can reconnect.
    pub(crate) fn apply_report(
        &mut self,
        report: &PresenceReport,
        present_until_ms: u64,
        context: &mut LeaseContext<'_>,
    ) -> Result<Vec<LeaseId>, Refusal> {
        let id = report.reporter;
        let latest = self.presence.reporter(id).map(|reporter| reporter.sequence);
        // Changes apply only on top of the report before them, and a delayed send must not undo later ones.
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

        let replaced = if report.is_complete { self.presence.waiters_of(id) } else { Vec::new() };
        for lease in &replaced {
            self.presence.set(*lease, id, None);
        }
        for (lease, presence) in &report.changes {
            if self.waiters.contains_key(lease) {
                self.presence.set(*lease, id, *presence);
            }
        }

        let mut disconnected = Vec::new();
        for lease in replaced.into_iter().chain(report.changes.iter().map(|(lease, _)| *lease)) {
            if self.follow_reports(lease, present_until_ms, context) == Reported::Disconnected {
                disconnected.push(lease);
            }
        }
        Ok(disconnected)
    }

    /// Treats the waiters of a node that has stopped reporting as disconnected from it, and returns them.
    pub(crate) fn expire_reporter(&mut self, id: ReporterId, context: &mut LeaseContext<'_>) -> Vec<LeaseId> {
        let waiters = self.presence.waiters_of(id);
        for &lease in &waiters {
            let is_batched = self.presence.set(lease, id, None).is_some_and(|presence| presence.is_batched);
            // The node's silence has already lasted for the grace period.
            let grace_ms = if is_batched { limits::NODE_FAILURE_GRACE_MS } else { 0 };
            let until_ms = context.now.log_ms.saturating_add(grace_ms);
            self.follow_reports(lease, until_ms, context);
            self.note_disconnected(lease);
        }
        self.presence.remove_reporter(id);
        waiters
    }

    fn is_reported_connected(&self, lease: LeaseId) -> bool {
        self.presence.of(lease).any(|(_, presence)| presence.is_connected)
    }

    /// Updates a waiter after its reports have changed. If the last node has dropped it, it stays until `until_ms`.
    fn follow_reports(&mut self, lease: LeaseId, until_ms: u64, context: &mut LeaseContext<'_>) -> Reported {
        if self.presence.of(lease).next().is_none() {
            if self.waiters.get(&lease).is_some_and(|waiter| waiter.present_until_ms == u64::MAX) {
                self.set_keepalive_deadline(lease, until_ms, context.deadlines);
            }
            return Reported::ByNoNode;
        }

        // The deadline of the reporting node covers the waiter.
        self.set_keepalive_deadline(lease, u64::MAX, context.deadlines);
        if self.is_reported_connected(lease) {
            self.note_reconnected(lease, context.rechecks);
            Reported::Connected
        } else {
            self.note_disconnected(lease);
            Reported::Disconnected
        }
    }
}

/// The sum of all nodes' reports of one waiter.
#[derive(PartialEq, Eq)]
enum Reported {
    ByNoNode,
    Connected,
    Disconnected,
}
