//! Archive entries, and the parts of commands that carry them.
use super::{
    approval::ApprovalRecord,
    digest::{Digest, KeyId},
    lookup_key::LookupKey,
    permanent_key::PermanentLookup,
};
use alloc::{sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{ApprovalId, OperationId, OperationState, RunId, Tenant, api::JobState};
use serde::{Deserialize, Serialize};

/// The fixed-size summary of an archived operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OperationSummary {
    pub(crate) number: u64,
    pub(crate) tenant: Digest,
    pub(crate) key: KeyId,
    pub(crate) meaning: Digest,
    pub(crate) end: Digest,
    /// Set only if the operation succeeded, or may have. Otherwise its business key can be reused.
    pub(crate) business: Option<Digest>,
    pub(crate) state: OperationState,
}

/// The place of a record among the consecutive records of an archived job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JobPart {
    /// No key leads to such a record.
    Leading,
    Last(JobSummary),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobSummary {
    /// The digest of the tenant, principal and name.
    pub(crate) job: Digest,
    pub(crate) state: JobState,
    pub(crate) is_paused: bool,
    pub(crate) leading_parts: u64,
}

/// Everything that a decision about an archived operation or job depends on. Immutable, and stored with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveEntry {
    /// For a job, the bits of its ID.
    pub(crate) id: OperationId,
    /// The tenant.
    pub tenant: Tenant,
    /// Log time at which the operation ended, or the job was archived. No earlier operation has a later one.
    pub ended_ms: u64,
    pub(crate) summary: OperationSummary,
    /// Key, fingerprint and expiry in log time of each keyed request that changed the operation.
    pub(crate) requests: Vec<(KeyId, Digest, u64)>,
    pub(crate) approval: Option<(ApprovalId, Arc<ApprovalRecord>)>,
    pub(crate) job: Option<JobPart>,
    /// A job's earlier IDs, which also lead to this entry.
    pub(crate) earlier_ids: Vec<RunId>,
}

impl ArchiveEntry {
    /// Returns every key under which the entry must be found.
    pub fn lookup_keys(&self) -> impl Iterator<Item = LookupKey> {
        let keys = self.own_keys().chain(self.requests.iter().map(|(key, ..)| *key)).map(LookupKey::from);
        keys.chain(self.has_keys().then(|| self.id.into()))
            .chain(self.approval.as_ref().map(|(id, _)| (*id).into()))
            .chain(self.earlier_ids.iter().map(|id| (*id).into()))
    }

    fn has_keys(&self) -> bool {
        self.job != Some(JobPart::Leading)
    }

    /// Returns the idempotency key and the business key, or the key of a job's name.
    pub(crate) fn own_keys(&self) -> impl Iterator<Item = KeyId> {
        self.has_keys()
            .then_some(self.summary.key)
            .into_iter()
            .chain(self.summary.business.map(KeyId::of_digest))
    }
}

/// The result of searching a node's archive. It travels in the log entry, so that all replicas use the same one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveLookup {
    /// The keys that were searched for.
    pub keys: Vec<LookupKey>,
    /// The archive sequence number up to which the search is complete.
    pub through: u64,
    /// The newest entry for each key that has one.
    pub found: Vec<ArchiveEntry>,
    /// The search for permanent keys. `format/` stores it in a further variant of the request.
    #[serde(skip)]
    pub permanent: Option<PermanentLookup>,
}

/// One step of moving a paused or stuck job to the end of the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRefresh {
    /// The job's current ID.
    pub id: RunId,
    /// The result of searching for that ID.
    pub lookup: ArchiveLookup,
    /// The sequence number and content of the job's next record. Without one, the rejection has the job's location.
    pub part: Option<(u64, Vec<u8>)>,
}

/// Consecutive entries whose retention has expired, read from the leader's archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredEntries {
    pub(crate) numbers: Range<u64>,
    pub(crate) last_ended_ms: u64,
    pub(crate) keys: Vec<KeyId>,
}

impl ExpiredEntries {
    /// Summarizes consecutive entries. Returns `None` if there are none.
    #[must_use]
    pub fn of(entries: &[ArchiveEntry]) -> Option<Self> {
        let (first, last) = entries.first().zip(entries.last())?;
        Some(Self {
            numbers: first.summary.number..last.summary.number + 1,
            last_ended_ms: last.ended_ms,
            keys: entries.iter().flat_map(ArchiveEntry::own_keys).collect(),
        })
    }
}
