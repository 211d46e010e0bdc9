//! The states on which the next writes of active runs are assumed to build.
use super::{held_reads::HeldReads, object_state::StoredState, tool_calls::ToolCalls};
use crate::{
    collections::{OrdMap, OrdSet},
    limits,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{ResourceId, RunId, Tenant};
use serde::{Deserialize, Serialize};

/// The size of a record without its names and digests. It is a constant, because every build must evict the same ones.
const RECORD_BYTES: usize = 384;

/// A run's knowledge of an object. Versions are those of [`Changes`](super::changes::Changes).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Basis {
    /// The run has seen no change of another run after this version.
    pub(crate) version: u64,
    /// The version at which it read the content. Overwriting a later change of another run is never only a warning.
    pub(crate) read_version: Option<u64>,
    pub(crate) state: StoredState,
    /// The version of `state`. If that is after `version`, the state includes changes that the run has not seen.
    pub(crate) state_version: u64,
    /// Identifies the response that set the basis, and orders those of one run. The run's own writes keep it.
    pub(crate) serial: u64,
    /// The MCP tool that made the read.
    pub(crate) tool: Option<Arc<str>>,
    /// Whether the run has read or listed the object.
    pub(crate) is_informed: bool,
    pub(crate) is_written: bool,
    /// Whether this stands in for a record that may have been evicted.
    pub(crate) is_guess: bool,
    /// Whether a write was rejected, and the run has not read the object since.
    pub(crate) is_rejected: bool,
    /// Whether the run has not written the object since a rejection or `run accept`.
    pub(crate) follows_conflict: bool,
    pub(crate) covers_parts: bool,
    pub(crate) held_reads: HeldReads,
    pub(crate) tool_calls: ToolCalls,
}

impl Basis {
    /// Returns the basis that a probe sets.
    pub(crate) fn at(version: u64, state: StoredState, serial: u64) -> Self {
        Self { version, state, state_version: version, serial, ..Self::default() }
    }

    /// Whether the run knows the object only from its own writes.
    pub(crate) const fn is_blind(&self) -> bool {
        self.is_written && !self.is_informed
    }
}

/// The resources to which a record applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum BasisKey {
    /// One resource, and the MCP tool that read it.
    Object(Arc<str>, Option<Arc<str>>),
    /// The resources with a prefix, and whether only those without a further slash.
    Listing(Arc<str>, bool),
    /// The scope of a `run accept`.
    Accepted(Arc<str>),
}

impl BasisKey {
    pub(crate) fn path(&self) -> &str {
        let (Self::Object(path, _) | Self::Listing(path, _) | Self::Accepted(path)) = self;
        path
    }
}

pub(crate) fn bytes_of(key: &BasisKey, basis: &Basis) -> usize {
    let names = key.path().len() + basis.tool.as_ref().map_or(0, |tool| tool.len());
    RECORD_BYTES + names + basis.state.bytes() + basis.held_reads.bytes() + basis.tool_calls.bytes()
}

/// Orders records for eviction. A run's uploads must not displace its reads and listings.
fn age_of(key: &BasisKey, basis: &Basis) -> (u8, u64, BasisKey) {
    let is_read = basis.read_version.is_some() || !matches!(key, BasisKey::Object(..));
    (u8::from(is_read || basis.is_rejected), basis.serial, key.clone())
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunBases {
    records: OrdMap<BasisKey, Basis>,
    by_age: OrdSet<(u8, u64, BasisKey)>,
    bytes: usize,
    last_serial: u64,
    /// The strictest of all evicted records, with the serial of the newest.
    pub(crate) evicted: Option<Basis>,
}

impl RunBases {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) const fn last_serial(&self) -> u64 {
        self.last_serial
    }

    /// Returns the reads with a higher serial, oldest first. Fetched commits accumulate, so they are not among them.
    pub(crate) fn reads_after(&self, serial: u64) -> impl Iterator<Item = (&BasisKey, &Basis)> {
        let later = self.by_age.range((1, serial + 1, BasisKey::Object("".into(), None))..);
        later
            .filter_map(|(.., key)| self.records.get_key_value(key))
            .filter(|(_, basis)| basis.read_version.is_some() && basis.state.commits().is_empty())
    }

    pub(crate) fn get(&self, key: &BasisKey) -> Option<&Basis> {
        self.records.get(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&BasisKey, &Basis)> {
        self.records.iter()
    }

    /// Returns the records of one object, of which each MCP tool has its own.
    pub(crate) fn of_object<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Basis> {
        let from = self.records.range(BasisKey::Object(path.into(), None)..);
        from.map_while(move |(key, basis)| {
            matches!(key, BasisKey::Object(own, _) if **own == *path).then_some(basis)
        })
    }

    pub(crate) fn with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a BasisKey, &'a Basis)> {
        let from = self.records.range(BasisKey::Object(prefix.into(), None)..);
        from.take_while(move |(key, _)| matches!(key, BasisKey::Object(path, _) if path.starts_with(prefix)))
    }

    /// Returns the listings that cover a resource.
    pub(crate) fn listings(&self, resource: &ResourceId) -> Vec<&Basis> {
        let (path, mut found) = (resource.as_str(), Vec::new());
        for (prefix, rest) in (1..=path.len()).filter_map(|end| path.split_at_checked(end)) {
            let from = self.records.range(BasisKey::Listing(prefix.into(), false)..).take(2);
            let mut has_longer = false;
            for (key, basis) in from {
                let BasisKey::Listing(own, is_shallow) = key else { break };
                has_longer |= own.starts_with(prefix);
                found.extend((**own == *prefix && !(*is_shallow && rest.contains('/'))).then_some(basis));
            }
            if !has_longer {
                break;
            }
        }
        found
    }

    /// Returns the latest `run accept` that covers a resource.
    pub(crate) fn acceptance(&self, resource: &ResourceId) -> Option<&Basis> {
        self.records.iter_backwards().next().filter(|(key, _)| matches!(key, BasisKey::Accepted(_)))?;
        let scope = resource.scope();
        let scopes = scope.covering_subtrees().chain([resource.as_str().into()]);
        scopes
            .filter_map(|scope| self.get(&BasisKey::Accepted(scope.into())))
            .max_by_key(|basis| basis.serial)
    }

    pub(crate) fn remove(&mut self, key: &BasisKey) -> Option<Basis> {
        let basis = self.records.remove(key)?;
        self.by_age.remove(&age_of(key, &basis));
        self.bytes -= bytes_of(key, &basis);
        Some(basis)
    }

    fn evict(&mut self, key: &BasisKey) {
        // Without its commits, a forced push is rejected if in doubt already.
        let Some(basis) = self.remove(key).filter(|it| !matches!(it.state, StoredState::Commits(_))) else {
            return;
        };
        let first = || Basis { is_guess: true, is_written: true, version: u64::MAX, ..Basis::default() };
        let guess = self.evicted.get_or_insert_with(first);
        guess.version = guess.version.min(basis.version);
        guess.read_version = guess.read_version.into_iter().chain(basis.read_version).min();
        guess.serial = guess.serial.max(basis.serial);
        guess.is_informed |= basis.is_informed;
        guess.is_written &= basis.is_written;
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bases {
    runs: OrdMap<RunId, RunBases>,
    tenant_bytes: OrdMap<Tenant, usize>,
}

impl Bases {
    pub(crate) fn of(&self, run: RunId) -> Option<&RunBases> {
        self.runs.get(&run)
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = RunId> {
        self.runs.iter().map(|(run, _)| *run)
    }

    pub(crate) fn next_serial(&mut self, run: RunId) -> u64 {
        let bases = self.runs.get_or_default(&run);
        bases.last_serial += 1;
        bases.last_serial
    }

    fn account(&mut self, tenant: &Tenant, before: usize, after: usize) {
        let bytes = self.tenant_bytes.remove(tenant).unwrap_or(0) + after - before;
        if bytes > 0 {
            self.tenant_bytes.insert(tenant.clone(), bytes);
        }
    }

    /// Stores a record, and evicts others of the same run if a budget requires that.
    pub(crate) fn put(&mut self, (tenant, run): (&Tenant, RunId), key: BasisKey, basis: Basis) {
        let bases = self.runs.get_or_default(&run);
        let (before, added) = (bases.bytes, bytes_of(&key, &basis));
        let of_others = self.tenant_bytes.get(tenant).map_or(0, |bytes| bytes - before);
        // A run is not made to shrink because others have grown.
        let free = limits::MAX_BASIS_BYTES_PER_TENANT.saturating_sub(of_others).max(before);
        let budget = free.clamp(limits::MIN_BASIS_BYTES_PER_RUN, limits::MAX_BASIS_BYTES_PER_RUN);
        bases.remove(&key);
        while bases.bytes + added > budget
            && let Some((.., oldest)) = bases.by_age.first().cloned()
        {
            bases.evict(&oldest);
        }
        bases.by_age.insert(age_of(&key, &basis));
        bases.records.insert(key, basis);
        bases.bytes += added;
        let after = bases.bytes;
        self.account(tenant, before, after);
    }

    pub(crate) fn put_object(&mut self, owner: (&Tenant, RunId), resource: &ResourceId, basis: Basis) {
        self.put(owner, BasisKey::Object(resource.as_str().into(), basis.tool.clone()), basis);
    }

    pub(crate) fn remove(&mut self, (tenant, run): (&Tenant, RunId), key: &BasisKey) {
        if let Some(basis) = self.runs.get_mut(&run).and_then(|bases| bases.remove(key)) {
            self.account(tenant, bytes_of(key, &basis), 0);
        }
    }

    pub(crate) fn remove_run(&mut self, tenant: &Tenant, run: RunId) -> Option<RunBases> {
        let bases = self.runs.remove(&run)?;
        self.account(tenant, bases.bytes, 0);
        Some(bases)
    }

    /// Gives a new run the bases of an earlier one.
    pub(crate) fn insert_run(&mut self, tenant: &Tenant, run: RunId, bases: RunBases) {
        self.account(tenant, 0, bases.bytes);
        self.runs.insert(run, bases);
    }
}
