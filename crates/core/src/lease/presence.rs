//! Reports on whether the clients of waiters are still there.
//!
//! A gateway's queued write has a ticket with a lease ID, so these reports cover it too.
use super::command::presence::{PresenceReport, ReporterId};
use crate::{
    limits,
    outcome::{Refusal, Success},
    state::{ApplyContext, State, empty_reply},
};
use ringfence_protocol::LeaseId;

impl State {
    /// Records that clients are still waiting at `now_ms`. Called before time advances, so that a brief leader stall
    /// does not drop waiters.
    pub(crate) fn keep_waiters_alive(&mut self, leases: &[LeaseId], now_ms: u64) {
        for lease in leases {
            self.keep_waiter_alive(*lease, now_ms);
            self.keep_ticket_alive(*lease, now_ms);
        }
    }

    /// Records that a waiter's client is still waiting at `now_ms`.
    pub(crate) fn keep_waiter_alive(&mut self, lease: LeaseId, now_ms: u64) {
        let until_ms = self.present_until_ms(now_ms);
        self.lessor.keep_waiter_alive(lease, until_ms, &mut self.deadlines);
    }

    /// Records that a node which reports waiters is still running at `now_ms`.
    pub(crate) fn keep_reporter_alive(&mut self, id: ReporterId, now_ms: u64) {
        let until_ms = now_ms.saturating_add(self.grace_ms()).saturating_add(limits::PRESENCE_SLACK_MS);
        self.lessor.keep_reporter_alive(id, until_ms, &mut self.deadlines);
    }

    pub(crate) fn note_disconnected(&mut self, leases: &[LeaseId]) {
        for lease in leases {
            self.lessor.note_disconnected(*lease);
            self.shorten_ticket(*lease);
        }
    }

    pub(crate) fn apply_presence(
        &mut self,
        report: &PresenceReport,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let present_until_ms = self.present_until_ms(self.log_ms);
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        for lease in self.lessor.apply_report(report, present_until_ms, context)? {
            self.shorten_ticket(lease);
        }

        // The report may be the node's first.
        self.keep_reporter_alive(report.reporter, self.log_ms);
        Ok(empty_reply())
    }

    pub(crate) fn expire_reporter(&mut self, id: ReporterId, apply: &mut ApplyContext) {
        let context = &mut apply.for_lessor(self.log_ms, &mut self.deadlines);
        for lease in self.lessor.expire_reporter(id, context) {
            self.shorten_ticket(lease);
        }
    }

    /// Returns the time for which clients may be unable to reach a leader, in milliseconds.
    pub(crate) fn grace_ms(&self) -> u64 {
        self.genesis.as_ref().map_or(0, |genesis| genesis.grace_ms)
    }

    /// Returns the keepalive deadline of a waiter whose client was last heard of at `now_ms`.
    pub(super) fn present_until_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.grace_ms()).saturating_add(limits::KEEPALIVE_SLACK_MS)
    }
}
