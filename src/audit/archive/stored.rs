//! The encoding and index keys of an archived operation.
//!
//! ```text
//! 1u8 · the operation (postcard)
//! 2u8 · its archive entry (postcard) · the operation (postcard)
//! ```
use crate::{
    audit::{FindError, search::Search},
    storage::journal::JournalError,
};
use ringfence_audit::{Body, Link, RecordCipher};
use ringfence_core::{ArchiveEntry, ArchivedOperation, OperationFilter};
use ringfence_protocol::{OperationState, ResourceId, RunId, Tenant, api::Operation, name::BusinessKey};

/// Format versions. Adding a field to [`Operation`] or [`ArchiveEntry`] requires a new one.
const WITHOUT_ENTRY: u8 = 1;
const WITH_ENTRY: u8 = 2;

pub(super) struct Record {
    pub(super) entry: Option<ArchiveEntry>,
    pub(super) operation: Operation,
}

/// Encodes an operation for encryption.
pub(crate) fn encode(archived: &ArchivedOperation) -> Vec<u8> {
    let encoded = match &archived.entry {
        None => postcard::to_extend(&*archived.operation, vec![WITHOUT_ENTRY]),
        Some(entry) => postcard::to_extend(&(&**entry, &*archived.operation), vec![WITH_ENTRY]),
    };
    encoded.expect("an operation is always serializable")
}

/// Decrypts a record. Returns `None` if the key or record kind is wrong.
pub(super) fn plaintext(stored: &[u8], cipher: &RecordCipher) -> Option<Vec<u8>> {
    let Link { seq, prev, body: Body::Operation(encrypted) } = Link::decode(stored)? else { return None };
    cipher.open(seq, &prev, &encrypted)
}

/// Splits a plaintext into the entry and the encoded operation. Returns `None` if the format is unknown.
pub(super) fn split(plain: &[u8]) -> Option<(Option<ArchiveEntry>, &[u8])> {
    match plain.split_first()? {
        (&WITHOUT_ENTRY, operation) => Some((None, operation)),
        (&WITH_ENTRY, rest) => postcard::take_from_bytes(rest).ok().map(|(entry, rest)| (Some(entry), rest)),
        _ => None,
    }
}

pub(super) fn decrypt(stored: &[u8], cipher: &RecordCipher) -> Option<Record> {
    let plain = plaintext(stored, cipher)?;
    let (entry, operation) = split(&plain)?;
    Some(Record { entry, operation: postcard::from_bytes(operation).ok()? })
}

pub(super) fn unreadable(number: u64) -> std::io::Error {
    std::io::Error::other(format!(
        "archive record {number} is missing or was encrypted with another audit key"
    ))
}

/// Reads an operation by sequence number. Returns `None` if it was removed.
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
pub(super) fn list_keys(cipher: &RecordCipher, operation: &Operation) -> Vec<u64> {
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
