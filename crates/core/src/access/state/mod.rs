//! Credentials, and the idempotency keys that identify a caller's retries.
pub(crate) mod finished_keys;
mod joined_runs;
pub(crate) mod records;
pub(crate) mod sessions;

use crate::{
    collections::OrdMap,
    lease::lessor::Lessor,
    stored::{
        digest::{Digest, KeyId},
        tables::stored_tables,
    },
    time::{Deadlines, Timer},
};
use alloc::{collections::BTreeMap, format, string::String};
use finished_keys::{FinishedKeys, FinishedLease};
use records::{RecordedResult, RequestRecord, TokenRecord};
use ringfence_protocol::{LeaseId, RunId, Tenant, TokenId, problem::EndReason};
use sessions::Sessions;

/// Tokens, sessions and idempotency keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Access {
    /// Valid tokens, and revoked ones that are still retained.
    tokens: OrdMap<TokenId, TokenRecord>,
    /// The same tokens, by the hash of their secret.
    secrets: OrdMap<[u8; 32], TokenId>,
    keys: OrdMap<KeyId, RequestRecord>,
    /// The keys of leases that were evicted early, in a form that needs less memory.
    finished_keys: FinishedKeys,

    /// Sessions and one-time sign-in codes.
    sessions: Sessions,
    /// Shared runs by tenant, principal and name, each with the log time at which it ends if it stays idle.
    joined_runs: OrdMap<Digest, (RunId, u64)>,
}

stored_tables! {
    Access {
        tokens: OrdMap<TokenId, TokenRecord>,
        secrets: OrdMap<[u8; 32], TokenId>,
        keys: OrdMap<KeyId, RequestRecord>,
        finished_keys: FinishedKeys,
        sessions: Sessions,
        joined_runs: OrdMap<Digest, (RunId, u64)>,
    }
    derived {}
}

impl Access {
    pub(crate) fn token(&self, id: TokenId) -> Option<&TokenRecord> {
        self.tokens.get(&id)
    }

    pub(crate) const fn tokens(&self) -> &OrdMap<TokenId, TokenRecord> {
        &self.tokens
    }

    pub(crate) fn token_by_hash(&self, secret_hash: &[u8; 32]) -> Option<TokenId> {
        self.secrets.get(secret_hash).copied()
    }

    /// Adds a token whose ID and secret are both unused.
    pub(crate) fn insert_token(&mut self, id: TokenId, record: TokenRecord) {
        self.secrets.insert(record.secret_hash, id);
        self.tokens.insert(id, record);
    }

    /// Revokes a valid token, and schedules its eviction.
    pub(crate) fn revoke_token(&mut self, id: TokenId, evict_at_ms: u64, deadlines: &mut Deadlines) {
        if let Some(record) = self.tokens.get_mut(&id) {
            record.revoked = true;
            deadlines.insert((evict_at_ms, Timer::ForgetToken(id)));
        }
    }

    /// Evicts a revoked token, and returns its tenant.
    pub(crate) fn evict_token(&mut self, id: TokenId) -> Option<Tenant> {
        let record = self.tokens.remove(&id)?;
        self.secrets.remove(&record.secret_hash);
        Some(record.tenant)
    }

    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) const fn sessions_mut(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    /// Returns the request that has used an idempotency key.
    pub(crate) fn request(&self, key: KeyId) -> Option<&RequestRecord> {
        self.keys.get(&key)
    }

    /// Returns the lease that was acquired with a key which has since been [compacted](Self::compact_key).
    pub(crate) fn finished_lease(&self, key: KeyId, now_ms: u64) -> Option<&FinishedLease> {
        self.finished_keys.get(key, now_ms)
    }

    /// Returns the number of retained idempotency keys, excluding those that identify operations.
    pub(crate) const fn key_count(&self) -> usize {
        self.keys.len() + self.finished_keys.len()
    }

    /// Records a request, and returns whether its key is new.
    pub(crate) fn insert_key(&mut self, key: KeyId, record: RequestRecord) -> bool {
        self.keys.insert(key, record).is_none()
    }

    /// Removes a key, and returns the tenant whose quota it has used.
    pub(crate) fn remove_key(&mut self, key: KeyId) -> Option<Tenant> {
        self.keys.remove(&key)?.tenant
    }

    /// Makes any retry with a recorded key fail as canceled.
    pub(crate) fn cancel_key(&mut self, key: KeyId) {
        if let Some(request) = self.keys.get_mut(&key) {
            request.made = RecordedResult::Canceled;
        }
    }

    /// Copies the end of an evicted lease to its key, for retries. Returns whether the key was still that lease's.
    pub(crate) fn record_lease_end(&mut self, key: KeyId, lease: LeaseId, reason: EndReason) -> bool {
        // A key evicted before its lease may have been reused for another lease.
        let is_of_lease = |request: &RequestRecord| request.made == RecordedResult::Lease(lease);
        match self.keys.get_mut(&key) {
            Some(request) if is_of_lease(request) => {
                request.made = RecordedResult::LeaseOver(lease, reason);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Moves the key of an evicted lease, which is retained until `until_ms`, to the form that needs less memory.
    pub(crate) fn compact_key(&mut self, key: KeyId, until_ms: u64, now_ms: u64, deadlines: &mut Deadlines) {
        if let Some(RequestRecord {
            tenant: Some(tenant),
            meaning,
            made: RecordedResult::LeaseOver(lease, reason),
        }) = self.keys.get(&key).cloned()
            && deadlines.remove(&(until_ms, Timer::ForgetKey(key)))
        {
            self.keys.remove(&key);
            let finished = FinishedLease::new(meaning.to_bytes(), lease, reason, until_ms);
            self.finished_keys.insert(key, finished, tenant, until_ms, now_ms);
        }
    }

    /// Returns the log time at which the next generation of compacted keys expires.
    pub(crate) fn next_eviction_ms(&self) -> Option<u64> {
        self.finished_keys.next_ms()
    }

    /// Evicts one expired generation of compacted keys, and returns their number by tenant.
    pub(crate) fn evict_compacted_keys(&mut self, now_ms: u64) -> Option<BTreeMap<Tenant, u64>> {
        self.finished_keys.pop_expired(now_ms)
    }

    /// An [injected bug](ringfence_protocol::planted), which executes retries again. A release never calls it.
    pub(crate) fn lose_keys(&mut self) {
        self.keys = OrdMap::default();
    }

    /// Checks by a full scan, for tests, that the indexes and each tenant's usage match the records.
    pub(crate) fn check_invariants(&self, lessor: &Lessor) -> Result<(), String> {
        let listed: usize = lessor.tenants().values().map(|tenant| tenant.tokens.len()).sum();
        let (tokens, secrets) = (self.tokens.len(), self.secrets.len());
        if (listed, secrets) != (tokens, tokens) {
            return Err(format!(
                "{tokens} tokens exist, but tenants list {listed}, and {secrets} have a secret"
            ));
        }

        let mut uses: BTreeMap<&Tenant, u64> = BTreeMap::new();
        for tenant in self.keys.values().filter_map(|record| record.tenant.as_ref()) {
            *uses.entry(tenant).or_default() += 1;
        }
        for (tenant, keys) in self.finished_keys.usage() {
            *uses.entry(tenant).or_default() += keys;
        }
        for (tenant, record) in lessor.tenants() {
            if record.uses.keys != uses.get(tenant).copied().unwrap_or(0) {
                return Err(format!(
                    "{tenant} has an incorrect count of {} idempotency keys",
                    record.uses.keys
                ));
            }
        }
        Ok(())
    }
}
