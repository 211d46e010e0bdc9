//! The encoding and index keys of archived operations and jobs.
//!
//! ```text
//! 1u8 · the operation (postcard)
//! 2u8 · its archive entry (postcard) · the operation (postcard)
//! 3u8 · its archive entry (postcard) · the job as a list shows it (postcard, optional) · a part of the encoded job
//! 4u8 · a permanent key (postcard)
//! ```
use super::postings::Posting;
use crate::{
    audit::{FindError, search::Search},
    storage::journal::JournalError,
};
use ringfence_audit::{Body, Link, RecordCipher};
use ringfence_core::{
    ArchiveEntry, ArchiveRecord, ArchivedOperation, LookupKey, OperationFilter, PermanentKey,
};
use ringfence_protocol::{
    OperationId, OperationState, Reason, ResourceId, RunId, Tenant,
    api::{JobDetails, JobFilter, Operation},
    name::BusinessKey,
};

/// Format versions.
const WITHOUT_ENTRY: u8 = 1;
const WITH_ENTRY: u8 = 2;
const JOB: u8 = 3;
const PERMANENT_KEY: u8 = 4;

pub(super) struct Record {
    pub(super) entry: Option<ArchiveEntry>,
    pub(super) content: Content,
}

pub(super) enum Content {
    Operation(Box<Operation>),
    Job { view: Option<Box<JobDetails>>, bytes: Vec<u8> },
}

impl Record {
    pub(super) fn into_operation(self) -> Option<Operation> {
        if let Content::Operation(operation) = self.content { Some(*operation) } else { None }
    }

    /// Returns the postings of the record with this sequence number.
    pub(super) fn postings(&self, cipher: &RecordCipher, number: u64) -> Vec<Posting> {
        let (id, lists) = match (&self.content, &self.entry) {
            (Content::Operation(operation), _) => (operation.id, list_keys(cipher, operation)),
            (Content::Job { view: Some(job), .. }, Some(entry)) => {
                let lists = [(None, None), (Some(&job.job), None), (None, Some(job.status()))];
                let lists = lists.map(|(name, state)| job_list_key(cipher, &entry.tenant, name, state));
                (OperationId::from_bits(job.id.bits()), lists.into())
            }
            (Content::Job { .. }, _) => return Vec::new(),
        };
        lists.into_iter().map(|list| Posting { list, id, number }).collect()
    }
}

/// Encodes a record for encryption.
pub(crate) fn encode(record: &ArchiveRecord) -> Vec<u8> {
    let encoded = match record {
        ArchiveRecord::Operation(ArchivedOperation { operation, entry: None }) => {
            postcard::serialize_with_flavor(&**operation, vec![WITHOUT_ENTRY])
        }
        ArchiveRecord::Operation(ArchivedOperation { operation, entry: Some(entry) }) => {
            postcard::serialize_with_flavor(&(&**entry, &**operation), vec![WITH_ENTRY])
        }
        ArchiveRecord::Job(job) => postcard::serialize_with_flavor(&(&*job.entry, &job.view), vec![JOB])
            .map(|head| [&head[..], &job.bytes].concat()),
        ArchiveRecord::PermanentKey(key) => postcard::serialize_with_flavor(&**key, vec![PERMANENT_KEY]),
    };
    encoded.expect("a record is always serializable")
}

/// Decrypts a record. Returns `None` if the key or record kind is wrong.
pub(super) fn plaintext(stored: &[u8], cipher: &RecordCipher) -> Option<Vec<u8>> {
    let Link { seq, prev, body: Body::Operation(encrypted) } = Link::decode(stored)? else { return None };
    cipher.open(seq, &prev, &encrypted)
}

/// Splits a plaintext into the entry and the rest. Returns `None` if the format is unknown.
fn split(plain: &[u8]) -> Option<(Option<ArchiveEntry>, &[u8])> {
    match plain.split_first()? {
        (&WITHOUT_ENTRY, operation) => Some((None, operation)),
        (&(WITH_ENTRY | JOB), rest) => {
            postcard::take_from_bytes(rest).ok().map(|(entry, rest)| (Some(entry), rest))
        }
        _ => None,
    }
}

/// Whether a plaintext belongs in the journal of permanent keys.
pub(crate) fn is_permanent_key(plain: &[u8]) -> bool {
    plain.first() == Some(&PERMANENT_KEY)
}

fn permanent_key(plain: &[u8]) -> Option<PermanentKey> {
    postcard::from_bytes(plain.strip_prefix(&[PERMANENT_KEY])?).ok()
}

/// Returns the keys that lead to a plaintext, or `None` if its format is unknown.
pub(super) fn lookup_keys(plain: &[u8]) -> Option<Vec<LookupKey>> {
    if is_permanent_key(plain) {
        return Some(permanent_key(plain)?.lookup_keys().collect());
    }
    Some(split(plain)?.0.iter().flat_map(ArchiveEntry::lookup_keys).collect())
}

pub(super) fn read_permanent_key(search: &Search, number: u64) -> Result<PermanentKey, FindError> {
    let plain = search.read_encoded(number)?.and_then(|stored| plaintext(&stored, &search.view.cipher));
    let key = plain.and_then(|plain| permanent_key(&plain));
    key.ok_or_else(|| JournalError::unreadable(search.view.reader.directory()).into())
}

pub(super) fn decrypt(stored: &[u8], cipher: &RecordCipher) -> Option<Record> {
    let plain = plaintext(stored, cipher)?;
    let (entry, rest) = split(&plain)?;
    let content = if plain[0] == JOB {
        let (view, bytes) = postcard::take_from_bytes(rest).ok()?;
        Content::Job { view, bytes: bytes.to_vec() }
    } else {
        Content::Operation(postcard::from_bytes(rest).ok()?)
    };
    Some(Record { entry, content })
}

pub(super) fn unreadable(number: u64) -> std::io::Error {
    std::io::Error::other(format!(
        "archive record {number} is missing or was encrypted with another audit key"
    ))
}

/// Reads a record by sequence number. Returns `None` if it was removed.
pub(super) fn read(search: &Search, number: u64) -> Result<Option<Record>, FindError> {
    if search.view.segments.first().is_none_or(|first| number <= first.before) {
        return Ok(None);
    }
    let record = search.read_encoded(number)?.and_then(|stored| decrypt(&stored, &search.view.cipher));
    record.map(Some).ok_or_else(|| JournalError::unreadable(search.view.reader.directory()).into())
}

/// An attribute by which operations are indexed.
enum IndexedField<'a> {
    Tenant,
    Run(RunId),
    Resource(&'a ResourceId),
    Business(&'a BusinessKey),
}

/// Returns the key of the posting list for an attribute, optionally restricted to one final state.
fn list_key(
    cipher: &RecordCipher,
    tenant: &Tenant,
    by: &IndexedField<'_>,
    state: Option<OperationState>,
) -> u64 {
    let state = state.map_or("", OperationState::as_str);
    let text = |what: &[u8]| [state.as_bytes(), b"\n", what].concat();
    match by {
        IndexedField::Tenant => cipher.lookup_key(4, tenant, &text(b"")),
        IndexedField::Run(run) => cipher.lookup_key(5, tenant, &text(&run.bits().to_le_bytes())),
        IndexedField::Resource(resource) => cipher.lookup_key(6, tenant, &text(resource.as_str().as_bytes())),
        IndexedField::Business(key) => cipher.lookup_key(7, tenant, &text(key.as_str().as_bytes())),
    }
}

/// Returns the keys of all posting lists that contain an operation.
fn list_keys(cipher: &RecordCipher, operation: &Operation) -> Vec<u64> {
    let mut all = vec![IndexedField::Tenant];
    all.extend(operation.run.map(IndexedField::Run));
    all.extend(operation.business_key.as_ref().map(IndexedField::Business));
    all.extend(operation.resources().chain(operation.generated_resource()).map(IndexedField::Resource));
    let mut lists: Vec<_> = all
        .iter()
        .flat_map(|by| {
            [None, Some(operation.state)].map(|state| list_key(cipher, &operation.tenant, by, state))
        })
        .collect();
    lists.sort_unstable();
    lists.dedup();
    lists
}

/// Picks the posting list that contains all matches and is likely to be the shortest.
pub(super) fn best_list_key(cipher: &RecordCipher, tenant: &Tenant, filter: &OperationFilter) -> u64 {
    let by = if let Some(key) = &filter.business_key {
        IndexedField::Business(key)
    } else if let Some(run) = filter.run {
        IndexedField::Run(run)
    } else if let Some(resource) = &filter.resource {
        IndexedField::Resource(resource)
    } else {
        IndexedField::Tenant
    };
    list_key(cipher, tenant, &by, filter.state)
}

/// Returns the key of the shortest posting list that has a tenant's jobs with this name and state.
pub(super) fn job_list_key(
    cipher: &RecordCipher,
    tenant: &Tenant,
    name: Option<&Reason>,
    state: Option<JobFilter>,
) -> u64 {
    match name {
        Some(name) => cipher.lookup_key(8, tenant, name.as_str().as_bytes()),
        None => cipher.lookup_key(9, tenant, state.map_or("", JobFilter::as_str).as_bytes()),
    }
}
