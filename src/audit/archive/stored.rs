//! The encoding and index keys of an archived operation.
//!
//! ```text
//! format u8 · the operation (postcard)
//! ```
use crate::{
    audit::{FindError, search::Search},
    storage::journal::JournalError,
};
use ringfence_audit::{Body, Link, RecordCipher};
use ringfence_core::OperationFilter;
use ringfence_protocol::{OperationState, ResourceId, RunId, Tenant, body::Operation, name::BusinessKey};

/// The format version. Adding a field to [`Operation`] requires a new one.
const FORMAT: u8 = 1;

/// Encodes an operation for encryption.
pub(in crate::audit) fn encode(operation: &Operation) -> Vec<u8> {
    postcard::to_extend(operation, vec![FORMAT]).expect("an operation is always serializable")
}

/// Decrypts a stored operation. Returns `None` if the key, format or record kind is wrong.
pub(super) fn decrypt(stored: &[u8], sealer: &RecordCipher) -> Option<Operation> {
    let Link { seq, prev, body: Body::Operation(sealed) } = Link::decode(stored)? else { return None };
    let plain = sealer.open(seq, &prev, &sealed)?;
    let (_, operation) = plain.split_first().filter(|(format, _)| **format == FORMAT)?;
    postcard::from_bytes(operation).ok()
}

/// Reads an operation by sequence number. Returns `None` if it was removed.
pub(super) fn read(search: &Search, number: u64) -> Result<Option<Operation>, FindError> {
    let Some(stored) = search.read_encoded(number)? else { return Ok(None) };
    let operation = decrypt(&stored, &search.view.sealer);
    operation.map(Some).ok_or_else(|| JournalError::unreadable(search.view.reader.directory()).into())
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
    sealer: &RecordCipher,
    tenant: &Tenant,
    by: &IndexedField<'_>,
    state: Option<OperationState>,
) -> u64 {
    let state = state.map_or("", OperationState::as_str);
    let text = |what: &[u8]| [state.as_bytes(), b"\n", what].concat();
    match by {
        IndexedField::Tenant => sealer.lookup_key(4, tenant, &text(b"")),
        IndexedField::Run(run) => sealer.lookup_key(5, tenant, &text(&run.bits().to_le_bytes())),
        IndexedField::Resource(resource) => sealer.lookup_key(6, tenant, &text(resource.as_str().as_bytes())),
        IndexedField::Business(key) => sealer.lookup_key(7, tenant, &text(key.as_str().as_bytes())),
    }
}

/// Returns the keys of all posting lists that contain an operation.
pub(super) fn list_keys(sealer: &RecordCipher, operation: &Operation) -> Vec<u64> {
    let mut all = vec![IndexedField::Tenant];
    all.extend(operation.run.map(IndexedField::Run));
    all.extend(operation.business_key.as_ref().map(IndexedField::Business));
    all.extend(operation.resources().map(IndexedField::Resource));
    let mut lists: Vec<_> = all
        .iter()
        .flat_map(|by| {
            [None, Some(operation.state)].map(|state| list_key(sealer, &operation.tenant, by, state))
        })
        .collect();
    lists.sort_unstable();
    lists.dedup();
    lists
}

/// Picks the posting list that contains all matches and is likely to be the shortest.
pub(super) fn best_list_key(sealer: &RecordCipher, tenant: &Tenant, filter: &OperationFilter) -> u64 {
    let by = if let Some(key) = &filter.business_key {
        IndexedField::Business(key)
    } else if let Some(run) = filter.run {
        IndexedField::Run(run)
    } else if let Some(resource) = &filter.resource {
        IndexedField::Resource(resource)
    } else {
        IndexedField::Tenant
    };
    list_key(sealer, tenant, &by, filter.state)
}
