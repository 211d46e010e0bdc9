//! The idempotency keys of leases that have ended and were evicted.
//!
//! A busy cluster retains millions of them, and none changes again. They are kept in *generations*: sorted arrays that
//! are immutable once full, shared with snapshots, and dropped whole when their last key has expired.
use crate::{collections::OrdMap, stored::digest::KeyId};
use alloc::{collections::BTreeMap, sync::Arc, vec, vec::Vec};
use ringfence_protocol::{LeaseId, Tenant, problem::EndReason};
use serde::{Deserialize, Serialize};

/// Maximum number of keys in a generation. Sealing one of this size delays `apply` by about a millisecond.
const MAX_KEYS: usize = 65_536;
/// Time for which a generation accepts keys, in milliseconds. It bounds how long an expired key uses capacity.
const MAX_OPEN_MS: u64 = 10_000;
/// Number of keys per 64-bit word of a Bloom filter. About one lookup in 200 passes such a filter in vain.
const KEYS_PER_WORD: usize = 4;

/// The result that a key replays. The fields are bytes, so that it has no padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishedLease {
    /// The start of the request's fingerprint. It only chooses between two rejections, so a collision is harmless.
    fingerprint: [u8; 4],
    lease: [u8; 16],
    /// The low bits of the log time at which the key expires.
    until_ms: [u8; 4],
    pub(crate) reason: EndReason,
}

impl FinishedLease {
    pub(crate) fn new(fingerprint: [u8; 16], lease: LeaseId, reason: EndReason, until_ms: u64) -> Self {
        let ([a, b, c, d, ..], lease) = (fingerprint, lease.bits().to_le_bytes());
        Self { fingerprint: [a, b, c, d], lease, until_ms: low_bits(until_ms).to_le_bytes(), reason }
    }

    pub(crate) const fn lease(&self) -> LeaseId {
        LeaseId::from_bits(u128::from_le_bytes(self.lease))
    }

    pub(crate) fn has_fingerprint(&self, fingerprint: &[u8; 32]) -> bool {
        fingerprint.starts_with(&self.fingerprint)
    }
}

const fn low_bits(ms: u64) -> u32 {
    let [a, b, c, d, ..] = ms.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// The totals of a generation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Totals {
    opened_ms: u64,
    /// The log time at which the last key expires.
    until_ms: u64,
    /// Number of keys per tenant.
    tenants: BTreeMap<Tenant, u64>,
}

impl Totals {
    /// The keys of a generation expire within an hour of each other, so the low bits determine the time.
    fn retains(&self, finished: &FinishedLease, now_ms: u64) -> bool {
        let earlier_ms = low_bits(self.until_ms).wrapping_sub(u32::from_le_bytes(finished.until_ms));
        now_ms < self.until_ms.saturating_sub(earlier_ms.into())
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Generation {
    totals: Totals,
    /// A Bloom filter with all bits of a key in one word. Every new key is looked up in every generation.
    filter: Vec<[u8; 8]>,
    keys: Vec<(KeyId, FinishedLease)>,
}

/// The position of a key in any filter. A key is a hash already.
#[derive(Clone, Copy)]
struct Probe {
    fraction: u32,
    bits: u64,
}

impl Probe {
    fn of(key: KeyId) -> Self {
        let [a, b, c, d, rest @ ..] = key.to_bytes();
        let bits = rest[..5].iter().fold(0, |bits, byte| bits | 1 << (byte & 63));
        Self { fraction: u32::from_be_bytes([a, b, c, d]), bits }
    }

    fn word(self, words: usize) -> usize {
        usize::try_from((u64::from(self.fraction) * words as u64) >> u32::BITS).unwrap_or(0)
    }
}

impl Generation {
    fn new(totals: Totals, open: &OrdMap<KeyId, FinishedLease>) -> Self {
        let (words, mut keys) = (open.len().div_ceil(KEYS_PER_WORD), Vec::with_capacity(open.len()));
        let mut filter = vec![[0; 8]; words];
        for (key, finished) in open {
            let probe = Probe::of(*key);
            let word = &mut filter[probe.word(words)];
            *word = (u64::from_le_bytes(*word) | probe.bits).to_le_bytes();
            keys.push((*key, *finished));
        }
        Self { totals, filter, keys }
    }

    fn get(&self, key: KeyId, probe: Probe) -> Option<&FinishedLease> {
        let word = u64::from_le_bytes(*self.filter.get(probe.word(self.filter.len()))?);
        if word & probe.bits != probe.bits {
            return None;
        }
        self.keys.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| &self.keys[at].1)
    }
}

/// The sealed generations, and the one that accepts keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinishedKeys {
    sealed: Vec<Arc<Generation>>,
    open: OrdMap<KeyId, FinishedLease>,
    totals: Totals,
    /// Number of keys in the sealed generations.
    sealed_keys: usize,
    /// The earliest log time at which one of those expires.
    sealed_until_ms: Option<u64>,
}

impl FinishedKeys {
    /// Returns the number of keys, including expired ones whose generation has not.
    pub(crate) const fn len(&self) -> usize {
        self.sealed_keys + self.open.len()
    }

    /// Returns an upper bound on the encoded size in bytes, apart from the names of tenants.
    pub(crate) const fn encoded_bytes(&self) -> usize {
        (self.len() + 1024) * (size_of::<(KeyId, FinishedLease)>() + 3)
    }

    pub(crate) fn get(&self, key: KeyId, now_ms: u64) -> Option<&FinishedLease> {
        let probe = Probe::of(key);
        self.open.get(&key).filter(|found| self.totals.retains(found, now_ms)).or_else(|| {
            let mut sealed = self.sealed.iter();
            sealed.find_map(|it| it.get(key, probe).filter(|found| it.totals.retains(found, now_ms)))
        })
    }

    /// Adds a key that `get` does not find. `until_ms` is the time with which `finished` was made.
    pub(crate) fn insert(
        &mut self,
        key: KeyId,
        finished: FinishedLease,
        tenant: Tenant,
        until_ms: u64,
        now_ms: u64,
    ) {
        let is_over =
            self.open.len() == MAX_KEYS || now_ms >= self.totals.opened_ms.saturating_add(MAX_OPEN_MS);
        if !self.open.is_empty() && (is_over || self.open.contains_key(&key)) {
            let generation =
                Generation::new(core::mem::take(&mut self.totals), &core::mem::take(&mut self.open));
            self.sealed.push(Arc::new(generation));
            self.recount();
        }
        if self.open.is_empty() {
            self.totals.opened_ms = now_ms;
        }
        self.open.insert(key, finished);
        self.totals.until_ms = self.totals.until_ms.max(until_ms);
        *self.totals.tenants.entry(tenant).or_default() += 1;
    }

    fn recount(&mut self) {
        self.sealed_keys = self.sealed.iter().map(|generation| generation.keys.len()).sum();
        self.sealed_until_ms = self.sealed.iter().map(|generation| generation.totals.until_ms).min();
    }

    /// Returns the log time at which the next generation expires.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.sealed_until_ms.into_iter().chain((!self.open.is_empty()).then_some(self.totals.until_ms)).min()
    }

    /// Drops an expired generation, and returns its number of keys per tenant.
    pub(crate) fn pop_expired(&mut self, now_ms: u64) -> Option<BTreeMap<Tenant, u64>> {
        self.next_ms().filter(|at| *at <= now_ms)?;
        let Some(at) = self.sealed.iter().position(|generation| generation.totals.until_ms <= now_ms) else {
            self.open = OrdMap::default();
            self.recount();
            return Some(core::mem::take(&mut self.totals).tenants).filter(|tenants| !tenants.is_empty());
        };
        let generation = self.sealed.remove(at);
        self.recount();
        Some(generation.totals.tenants.clone())
    }

    /// Returns the number of keys of each tenant in each generation.
    pub(crate) fn usage(&self) -> impl Iterator<Item = (&Tenant, &u64)> {
        self.sealed
            .iter()
            .map(|generation| &generation.totals)
            .chain([&self.totals])
            .flat_map(|it| &it.tenants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::digest::Digest;

    fn key(number: u64) -> KeyId {
        KeyId::of_digest(Digest::of(&number))
    }

    fn insert(keys: &mut FinishedKeys, number: u64, until_ms: u64, now_ms: u64) {
        let finished =
            FinishedLease::new([1; 16], LeaseId::from_bits(until_ms.into()), EndReason::Released, until_ms);
        keys.insert(key(number), finished, "t".parse().unwrap(), until_ms, now_ms);
    }

    #[test]
    fn a_key_in_a_full_generation_takes_less_than_48_bytes_in_memory_and_in_a_snapshot() {
        let (mut keys, count) = (FinishedKeys::default(), MAX_KEYS as u64 + 1);
        let taken =
            allocation_counter::measure(|| (0..count).for_each(|number| insert(&mut keys, number, 9, 0)));
        assert!(taken.bytes_current.unsigned_abs() < 48 * count, "{taken:?}");
        assert!(postcard::to_vec(&keys).unwrap().len() <= keys.encoded_bytes());
        assert!((0..2 * count).all(|number| keys.get(key(number), 8).is_some() == (number < count)));
    }

    #[test]
    fn a_key_expires_by_itself_and_can_return_while_its_generation_lasts() {
        // The low bits of the time wrap between the two keys.
        let (mut keys, wrap_ms) = (FinishedKeys::default(), 1 << 32);
        insert(&mut keys, 1, wrap_ms - 5, wrap_ms - 9);
        insert(&mut keys, 2, wrap_ms + 5, wrap_ms - 9);
        assert_eq!([6, 5].map(|before| keys.get(key(1), wrap_ms - before).is_some()), [true, false]);
        insert(&mut keys, 1, wrap_ms + 7, wrap_ms);
        assert_eq!(keys.get(key(1), wrap_ms).unwrap().lease().bits(), u128::from(wrap_ms + 7));
        let expire = |after| keys.pop_expired(wrap_ms + after).map(|tenants| tenants.values().sum::<u64>());
        assert_eq!([4, 5, 6, 7, 8].map(expire), [None, Some(2), None, Some(1), None]);
        assert_eq!(keys, FinishedKeys::default());
    }
}
