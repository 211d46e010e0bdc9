//! Expiry and eviction in log time. Due items are processed in order of deadline, kind and ID.
//!
//! Deadlines are part of the state and are removed atomically with the expiry, so an expiry cannot be lost.
//! (etcd once dequeued a lease before its revocation succeeded, and the lease never expired.)
use crate::{
    access::state::Access,
    limits,
    state::{ApplyContext, State},
    stored::digest::KeyId,
    time::{Deadlines, Timer},
    upgrade::features::Features,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    LeaseId, RunId, TokenId,
    api::RunState,
    planted::{self, Bug},
};

impl State {
    /// Advances log time monotonically and processes due deadlines, up to the [per-entry
    /// limit](limits::MAX_EXPIRATIONS_PER_ENTRY) and the [budget](crate::lease::lessor::work). Grants unblocked waiters after each.
    pub(crate) fn advance(&mut self, log_ms: u64, apply: &mut ApplyContext) {
        self.log_ms = self.log_ms.max(log_ms);
        let (mut left, budget) = (limits::MAX_EXPIRATIONS_PER_ENTRY, self.lessor.loop_budget());
        while left > 0
            && self.has_due_deadline()
            && !self.lessor.has_spent(budget)
            && let Some((_, due)) = self.deadlines.pop_first()
        {
            left -= 1;
            if self.postpones(due) {
                continue;
            }
            match due {
                Timer::EndRun(run) | Timer::EndIdleRun(run) => {
                    let leases = self.lessor.run(run).map_or(0, |run| run.leases.len() + run.waiting.len());
                    left = left.saturating_sub(leases);
                    self.terminate_run(run, RunState::Expired, None, apply);
                }
                Timer::EndLease(lease) => {
                    self.end_lease(lease, self.lessor.expiry_reason(lease), None, apply);
                }
                Timer::EndDelay(lease) => self.lessor.end_delay(lease, &mut apply.rechecks),
                Timer::EndWait(lease) => self.expire_wait(lease, apply),
                Timer::ForgetToken(token) => self.evict_token(token),
                Timer::ForgetKey(key) => self.drop_key(key),
                Timer::EndTicket(ticket) => self.expire_ticket(ticket, apply),
                Timer::Settle(operation) => self.settle(operation, apply),
                Timer::EndReporter(reporter) => self.expire_reporter(reporter, apply),
            }
            self.grant_waiters(apply);
        }
        self.evict_ended();
        self.archive_jobs(apply);
        while let Some(expired) = self.access.evict_compacted_keys(self.log_ms) {
            expired.iter().for_each(|(tenant, keys)| self.lessor.discount_keys(tenant, *keys));
        }
        self.advance_operations(apply);
    }

    pub(crate) fn has_due_deadline(&self) -> bool {
        self.deadlines.first().is_some_and(|(at, _)| *at <= self.log_ms)
    }

    /// Evicts ended waits, leases and runs that exceed their retention or the limits. Waits and runs go
    /// oldest first, and leases by [priority](crate::lease::lessor::index::ended_leases).
    ///
    /// This runs only before a request is evaluated, so no record disappears while the request is using it.
    fn evict_ended(&mut self) {
        let (mut left, budget) = (limits::MAX_EXPIRATIONS_PER_ENTRY, self.lessor.loop_budget());
        while left > 0 && !self.lessor.has_spent(budget) && self.lessor.evict_due_wait(self.log_ms) {
            left -= 1;
        }
        while left > 0
            && !self.lessor.has_spent(budget)
            && let Some((until_ms, lease)) = self.lessor.pop_excess_lease()
        {
            left -= 1;
            if let Some(key) = self.evict_lease(lease) {
                self.access.compact_lease_key(
                    key,
                    until_ms,
                    self.features(),
                    self.log_ms,
                    &mut self.deadlines,
                );
            }
        }
        while left > 0
            && !self.lessor.has_spent(budget)
            && let Some(lease) = self.lessor.pop_due_lease(self.log_ms)
        {
            left -= 1;
            if self.operations.is_in_doubt(lease) {
                self.lessor.retain_again(lease, self.log_ms);
            } else {
                self.evict_lease(lease);
            }
        }
        while left > 0
            && let Some(run) = self.lessor.pop_due_run(self.log_ms)
        {
            left -= 1;
            self.evict_run(run);
        }
        if !self.features().archives_jobs() {
            self.evict_unarchived_jobs(left);
        }
    }

    /// Applies the grace period after a leader change.
    ///
    /// Clients cannot renew during an election, so every lease gets at least `min(ttl, grace_ms)` from now,
    /// capped by its run and its own limits. Waiters' keepalive deadlines are extended too.
    ///
    /// Every node calls this before applying the first entry of a newer term. That entry is internal to Raft
    /// and has no timestamp, so log time resumes from the old leader's last value.
    pub fn begin_term(&mut self, term: u64) {
        if term <= self.term {
            return;
        }
        self.term = term;
        if planted::has(Bug::ForgottenRequestRecords) {
            self.access.lose_keys();
        }
        let grace_ms = self.grace_ms();
        let until = self.log_ms.saturating_add(grace_ms);
        let attended = until.saturating_add(limits::KEEPALIVE_SLACK_MS);
        let reported = until.saturating_add(limits::PRESENCE_SLACK_MS);
        let soon: Vec<(u64, Timer)> =
            self.deadlines.iter().take_while(|(at, _)| *at < reported).copied().collect();
        for (at, due) in soon {
            match due {
                Timer::EndLease(lease) if at < until => {
                    self.lessor.apply_grace(lease, grace_ms, self.log_ms, &mut self.deadlines);
                }
                Timer::EndWait(lease) if at < attended => self.keep_waiter_alive(lease, self.log_ms),
                Timer::EndTicket(ticket) if at < attended => self.keep_ticket_alive(ticket, self.log_ms),
                Timer::EndReporter(reporter) => self.keep_reporter_alive(reporter, self.log_ms),
                Timer::EndLease(_)
                | Timer::EndWait(_)
                | Timer::EndTicket(_)
                | Timer::Settle(_)
                | Timer::EndIdleRun(_)
                | Timer::EndRun(_)
                | Timer::EndDelay(_)
                | Timer::ForgetToken(_)
                | Timer::ForgetKey(..) => {}
            }
        }
    }

    /// Returns the lease's idempotency key, if that outlasts it.
    fn evict_lease(&mut self, lease: LeaseId) -> Option<KeyId> {
        let (key, reason) = self.lessor.evict_lease(lease)?;
        self.access.record_lease_end(key, lease, reason).then_some(key)
    }

    pub(crate) fn evict_run(&mut self, run: RunId) {
        self.jobs.evict_run(run);
        self.lessor.evict_run(run);
    }

    fn evict_token(&mut self, token: TokenId) {
        if let Some(tenant) = self.access.evict_token(token) {
            self.lessor.tokens_mut(&tenant).remove(&token);
        }
    }
}

impl Access {
    /// Moves the key of an evicted lease to a generation, unless it would make that generation last longer than usual.
    fn compact_lease_key(
        &mut self,
        key: KeyId,
        until_ms: u64,
        features: Features,
        log_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        if features.compacts_lease_keys()
            && (log_ms..=log_ms.saturating_add(limits::LEASE_RETENTION_MS)).contains(&until_ms)
        {
            self.compact_key(key, until_ms, log_ms, deadlines);
        }
    }
}
