//! The latest writes to a resource.
//!
//! The search reads only receipts of that resource's writes, and only in the newest segments, so its time does not grow
//! with the journal.
use super::{
    FindError, Search,
    record::keys::{by_unversioned_write, by_write, is_completed_write},
    search::MAX_LOOKBACK_SEGMENTS,
};
use crate::storage::journal::JournalPosition;
use ringfence_audit::record::open;
use ringfence_protocol::{
    ResourceId, Tenant,
    api::{AuditRecord, LatestWrites, ReportedWrite},
};
use std::collections::BTreeSet;

/// Maximum number of receipts that one search reads. It needs more than its limit only if a guard has resent some.
const MAX_RECEIPTS: usize = 1000;

impl Search {
    /// Returns up to `limit` writes to a resource, from the last GiB of the journal.
    ///
    /// # Errors
    /// [`FindError`]
    pub(crate) fn latest_writes(
        &self,
        tenant: &Tenant,
        resource: &ResourceId,
        limit: usize,
    ) -> Result<LatestWrites, FindError> {
        let (cipher, segments) = (&self.view.cipher, &self.view.segments);
        let keys = [by_write, by_unversioned_write].map(|key| key(cipher, tenant, resource.as_str()));
        let (mut writes, mut requests, mut read) = (LatestWrites::default(), BTreeSet::new(), 0);

        for (at, segment) in segments.iter().enumerate().rev().take(MAX_LOOKBACK_SEGMENTS) {
            for hit in self.hits(at, &keys)?.into_iter().rev() {
                if writes.items.len() == limit || read == MAX_RECEIPTS {
                    writes.is_truncated = true;
                    return Ok(writes);
                }
                read += 1;

                let stored =
                    self.record_at(JournalPosition { segment: segment.number, offset: hit.offset })?;
                let receipt = open(&stored.payload, cipher)
                    .filter(|record| record.tenant.as_ref() == Some(tenant) && is_completed_write(record));
                // A guard sends a receipt again if it has missed the response.
                let is_new = |record: &AuditRecord| {
                    let request = record.key_hash.clone().zip(record.request_id.clone());
                    request.is_none_or(|request| requests.insert((request, record.resulting_etag.clone())))
                };
                writes.items.extend(receipt.filter(is_new).and_then(|it| ReportedWrite::of(it, resource)));
            }
        }
        writes.is_truncated = segments.len() > MAX_LOOKBACK_SEGMENTS;
        Ok(writes)
    }
}
