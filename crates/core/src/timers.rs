//! Expiry and eviction in log time. Due items are processed in order of deadline, kind and ID.
//!
//! Deadlines are part of the state and are removed atomically with the expiry, so an expiry cannot be lost.
//! (etcd once dequeued a lease before its revocation succeeded, and the lease never expired.)
use crate::{
    collections::OrdMap,
    level, limits,
    state::{
        ApplyContext, State,
        digest::KeyId,
        ended_leases::EvictionClass,
        finished_keys::FinishedLease,
        records::{RecordedResult, RequestRecord, Timer},
    },
};
use alloc::vec::Vec;
use ringfence_protocol::{
    LeaseId, RunId, TokenId,
    api::RunState,
    planted::{self, Bug},
};

impl State {
    /// Advances log time monotonically and processes due deadlines, up to the [per-entry
    /// limit](limits::MAX_EXPIRATIONS_PER_ENTRY). Grants unblocked waiters after each.
    pub(crate) fn advance(&mut self, log_ms: u64, apply: &mut ApplyContext) {
        self.log_ms = self.log_ms.max(log_ms);
        let mut left = limits::MAX_EXPIRATIONS_PER_ENTRY;
        while left > 0
            && self.deadlines.first().is_some_and(|(at, _)| *at <= self.log_ms)
            && let Some((_, due)) = self.deadlines.pop_first()
        {
            left -= 1;
            match due {
                Timer::EndRun(run) | Timer::EndIdleRun(run) => {
                    let leases = self.runs.get(&run).map_or(0, |run| run.leases.len() + run.waiting.len());
                    left = left.saturating_sub(leases);
                    self.terminate_run(run, RunState::Expired, None, apply);
                }
                Timer::EndLease(lease) => self.end_lease(lease, self.expiry_reason(lease), None, apply),
                Timer::EndDelay(lease) => self.end_delay(lease, apply),
                Timer::EndWait(lease) => self.expire_wait(lease, apply),
                Timer::ForgetToken(token) => self.evict_token(token),
                Timer::ForgetKey(key) => self.evict_key(key),
                Timer::EndTicket(ticket) => self.expire_ticket(ticket, apply),
                Timer::Settle(operation) => self.settle(operation, apply),
                Timer::EndReporter(reporter) => self.expire_reporter(reporter, apply),
            }
            self.grant_waiters(apply);
        }
        self.evict_ended();
        self.archive_jobs(apply);
        while let Some(expired) = self.finished_keys.pop_expired(self.log_ms) {
            expired.iter().for_each(|(tenant, keys)| self.tenant(tenant).uses.keys -= keys);
        }
        self.advance_operations(apply);
    }

    /// Evicts ended waits, leases and runs that exceed their retention or the limits. Waits and runs go
    /// oldest first, and leases by [priority](crate::state::ended_leases).
    ///
    /// This runs only before a request is evaluated, so no record disappears while the request is using it.
    fn evict_ended(&mut self) {
        let mut left = limits::MAX_EXPIRATIONS_PER_ENTRY;
        while left > 0
            && (self.ended_waits_by_time.first().is_some_and(|(at, _)| *at <= self.log_ms)
                || self.ended_waits_by_time.len() > limits::MAX_ENDED_WAITS
                || self.ended_wait_entries > limits::MAX_ENDED_ENTRIES)
            && let Some((_, lease)) = self.ended_waits_by_time.pop_first()
        {
            left -= 1;
            self.evict_wait(lease);
        }
        while left > 0
            && self.exceeds_ended_lease_limits()
            && let Some((until_ms, lease)) = self.ended_leases.pop_lowest_priority()
        {
            left -= 1;
            if let Some(key) = self.evict_lease(lease) {
                self.compact_key(key, until_ms);
            }
        }
        while left > 0
            && let Some(lease) = self.ended_leases.pop_due(self.log_ms)
        {
            left -= 1;
            if self.is_in_doubt(lease) {
                // Retain the lease, because the scope's next holder must learn of the unknown outcome.
                let until_ms = self.log_ms.saturating_add(limits::LEASE_RETENTION_MS);
                self.ended_leases.insert(until_ms, lease, EvictionClass::InDoubt);
            } else {
                self.evict_lease(lease);
            }
        }
        while left > 0
            && (self.ended_runs.first().is_some_and(|(at, _)| *at <= self.log_ms)
                || self.ended_runs.len() > limits::MAX_ENDED_RUNS)
            && let Some((_, run)) = self.ended_runs.pop_first()
        {
            left -= 1;
            self.evict_run(run);
        }
        while left > 0
            && self.level < level::JOBS
            && let Some((_, run)) = self.jobs.next_eviction().filter(|(at, _)| *at <= self.log_ms)
        {
            left = left.saturating_sub(1 + self.jobs.history(run).map_or(0, |history| history.entries.len()));
            self.evict_run(run);
        }
    }

    fn exceeds_ended_lease_limits(&self) -> bool {
        self.ended_leases.len() > limits::MAX_ENDED_LEASES || self.ended_entries > limits::MAX_ENDED_ENTRIES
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
            self.keys = OrdMap::default();
        }
        let grace_ms = self.genesis.as_ref().map_or(0, |genesis| genesis.grace_ms);
        let until = self.log_ms.saturating_add(grace_ms);
        let attended = until.saturating_add(limits::KEEPALIVE_SLACK_MS);
        let reported = until.saturating_add(limits::PRESENCE_SLACK_MS);
        let soon: Vec<(u64, Timer)> =
            self.deadlines.iter().take_while(|(at, _)| *at < reported).copied().collect();
        for (at, due) in soon {
            match due {
                Timer::EndLease(lease) if at < until => self.apply_grace(lease, grace_ms),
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

    fn apply_grace(&mut self, lease: LeaseId, grace_ms: u64) {
        self.extend_stall_deadline(lease, grace_ms);
        if let Some(ttl_ms) = self.leases.get(&lease).map(|record| record.ttl_ms) {
            self.extend_lease(lease, u64::from(ttl_ms).min(grace_ms));
        }
    }

    fn evict_wait(&mut self, lease: LeaseId) {
        if let Some(ended) = self.ended_waits.remove(&lease) {
            self.ended_wait_entries -= ended.waiter.entry_count() as u64;
        }
    }

    /// Returns the lease's idempotency key, if that outlasts it.
    fn evict_lease(&mut self, lease: LeaseId) -> Option<KeyId> {
        let record = self.leases.remove(&lease)?;
        if let Some(tenant) = self.tenants.get_mut(&record.tenant) {
            tenant.leases.remove(&lease);
            for entry in &*record.write_set {
                tenant.index.evict(&entry.scope, lease);
            }
        }
        if let Some(run) = self.runs.get_mut(&record.run) {
            run.ended.remove(&lease);
        }
        self.ended_entries -= record.write_set.len() as u64;
        let (key, end) = record.key.zip(record.end())?;
        // A key evicted before its lease may have been reused for another lease.
        let request =
            self.keys.get_mut(&key).filter(|request| request.made == RecordedResult::Lease(lease))?;
        request.made = RecordedResult::LeaseOver(lease, end.reason);
        Some(key)
    }

    /// Moves the key of an evicted lease to a generation, unless it would make that generation last longer than usual.
    fn compact_key(&mut self, key: KeyId, until_ms: u64) {
        if self.level >= level::FIDELITY
            && (self.log_ms..=self.log_ms.saturating_add(limits::LEASE_RETENTION_MS)).contains(&until_ms)
            && let Some(RequestRecord {
                tenant: Some(tenant),
                meaning,
                made: RecordedResult::LeaseOver(lease, reason),
            }) = self.keys.get(&key).cloned()
            && self.deadlines.remove(&(until_ms, Timer::ForgetKey(key)))
        {
            self.keys.remove(&key);
            let finished = FinishedLease::new(meaning.to_bytes(), lease, reason, until_ms);
            self.finished_keys.insert(key, finished, tenant, until_ms, self.log_ms);
        }
    }

    pub(crate) fn evict_run(&mut self, run: RunId) {
        self.assignments.evict(run);
        self.jobs.remove(run);
        if let Some(record) = self.runs.remove(&run)
            && let Some(tenant) = self.tenants.get_mut(&record.tenant)
        {
            tenant.runs.remove(&run);
        }
    }

    fn evict_token(&mut self, token: TokenId) {
        if let Some(record) = self.tokens.remove(&token) {
            self.secrets.remove(&record.secret_hash);
            if let Some(tenant) = self.tenants.get_mut(&record.tenant) {
                tenant.tokens.remove(&token);
            }
        }
    }

    fn evict_key(&mut self, key: KeyId) {
        self.drop_key(key);
    }
}
