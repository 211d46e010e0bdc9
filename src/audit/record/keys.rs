//! The keys under which audit records are indexed.
use super::RECEIPT;
use crate::config::WebhookEvent;
use ringfence_audit::RecordCipher;
use ringfence_protocol::{
    OperationId, RunId, Scope, Tenant,
    api::{AuditRecord, Stage},
};
use smallvec::SmallVec;

/// A record's index keys. Most records have a tenant, a run and one scope.
pub(in crate::audit) type IndexKeys = SmallVec<u64, 4>;

/// Returns a record's index keys.
pub(in crate::audit) fn lookup_keys(record: &AuditRecord, cipher: &RecordCipher) -> IndexKeys {
    let mut keys = IndexKeys::new();
    let Some(tenant) = &record.tenant else { return keys };
    keys.push(by_tenant(cipher, tenant));
    keys.extend(record.run.map(|run| by_run(cipher, tenant, run)));
    keys.extend(
        record.scopes().iter().chain(pool_of(record)).map(|scope| by_scope(cipher, tenant, scope.as_str())),
    );
    keys.extend(record.operation.map(|operation| by_operation(cipher, tenant, operation)));
    let written = record.resource.as_ref().filter(|_| is_write_receipt(record));
    keys.extend(written.map(|scope| by_write(cipher, tenant, scope.as_str())));
    let others = record.changes.iter().map(|change| change.resource.as_str());
    let others = others.filter(|resource| written.is_none_or(|own| own.as_str() != *resource));
    keys.extend(others.map(|resource| by_write(cipher, tenant, resource)));
    // Other records with a key, such as those of leases, are too frequent to be worth indexing.
    let key_hash = record.key_hash.as_ref().filter(|_| is_about_a_write(record));
    keys.extend(key_hash.map(|hash| by_key(cipher, tenant, hash)));
    let unversioned = record.resource.as_ref().filter(|_| is_completed_write(record) && written.is_none());
    keys.extend(unversioned.map(|scope| by_unversioned_write(cipher, tenant, scope.as_str())));
    keys.extend(by_event(cipher, tenant, &record.event));
    keys.extend(webhook_event(record).map(|_| by_webhook_event(cipher)));
    keys
}

/// Returns whether a record is about an operation or a job's write, or is a target's receipt.
pub(in crate::audit) fn is_about_a_write(record: &AuditRecord) -> bool {
    record.event == RECEIPT || record.event == "assignment.send" || record.event.starts_with("operation.")
}

/// Returns the webhook event that a record stands for, if any.
pub(crate) fn webhook_event(record: &AuditRecord) -> Option<WebhookEvent> {
    if matches!(record.stage, Stage::Rejected | Stage::Replayed) {
        return None;
    }
    match (record.event.as_str(), record.from_state.as_deref(), record.to_state.as_deref()) {
        ("approval.changed", _, Some("pending")) => Some(WebhookEvent::ApprovalPending),
        (event, Some(from), Some("unknown")) if event.starts_with("operation.") && from != "unknown" => {
            Some(WebhookEvent::OperationUnknown)
        }
        ("job.stuck", ..) => Some(WebhookEvent::JobStuck),
        ("job.unapplied", ..) => Some(WebhookEvent::JobUnapplied),
        ("lease.break_glass", ..) => Some(WebhookEvent::BreakGlass),
        ("freeze" | "gateway.freeze", ..) => Some(WebhookEvent::Freeze),
        ("unfreeze" | "gateway.unfreeze", ..) => Some(WebhookEvent::Unfreeze),
        _ => None,
    }
}

/// Returns whether a record is the receipt of a completed write with a resulting version.
fn is_write_receipt(record: &AuditRecord) -> bool {
    is_completed_write(record) && record.resulting_etag.is_some()
}

/// Returns whether a record is the receipt of a write that has taken effect, and not that of a replay or a failure.
pub(in crate::audit) fn is_completed_write(record: &AuditRecord) -> bool {
    let has_failed = record.to_state.as_deref().is_some_and(|state| state != "succeeded");
    record.event == RECEIPT
        && record.stage == Stage::Completed
        && (record.resulting_etag.is_some() || !has_failed)
}

pub(in crate::audit) fn by_tenant(cipher: &RecordCipher, tenant: &Tenant) -> u64 {
    cipher.lookup_key(0, tenant, &[])
}

pub(in crate::audit) fn by_run(cipher: &RecordCipher, tenant: &Tenant, run: RunId) -> u64 {
    cipher.lookup_key(1, tenant, &run.bits().to_le_bytes())
}

pub(in crate::audit) fn by_scope(cipher: &RecordCipher, tenant: &Tenant, scope: &str) -> u64 {
    cipher.lookup_key(2, tenant, scope.as_bytes())
}

pub(in crate::audit) fn by_operation(cipher: &RecordCipher, tenant: &Tenant, operation: OperationId) -> u64 {
    cipher.lookup_key(3, tenant, &operation.bits().to_le_bytes())
}

/// Returns the index key for writes to a resource, which finds the last write without scanning later
/// requests.
pub(in crate::audit) fn by_write(cipher: &RecordCipher, tenant: &Tenant, resource: &str) -> u64 {
    cipher.lookup_key(4, tenant, resource.as_bytes())
}

pub(in crate::audit) fn by_key(cipher: &RecordCipher, tenant: &Tenant, key_hash: &str) -> u64 {
    cipher.lookup_key(5, tenant, key_hash.as_bytes())
}

/// Returns the index key for the writes to a resource that [`by_write`] lacks, such as those through a gateway.
pub(in crate::audit) fn by_unversioned_write(cipher: &RecordCipher, tenant: &Tenant, resource: &str) -> u64 {
    cipher.lookup_key(7, tenant, resource.as_bytes())
}

/// Returns the index key for an event. The most frequent ones have none, because a scan soon finds them.
pub(in crate::audit) fn by_event(cipher: &RecordCipher, tenant: &Tenant, event: &str) -> Option<u64> {
    let is_frequent = matches!(event, "lease.acquire" | "lease.renew" | "lease.release");
    (!is_frequent).then(|| cipher.lookup_key(8, tenant, event.as_bytes()))
}

/// Returns the index key for the webhook events of all tenants.
pub(in crate::audit) fn by_webhook_event(cipher: &RecordCipher) -> u64 {
    cipher.lookup_key(6, &"-".parse().expect("a tenant"), &[])
}

/// Returns the pool in the record of a wait. The record names only the fixed scopes as its resources.
fn pool_of(record: &AuditRecord) -> &[Scope] {
    record.lease_details.as_ref().map_or(&[], |details| &details.pool)
}

/// Returns whether any of the record's scopes, or a member of its pool, contains `scope`.
pub(in crate::audit) fn concerns(record: &AuditRecord, scope: &Scope) -> bool {
    let mut scopes = record.resource.iter().chain(&record.resources).chain(pool_of(record));
    scopes.any(|of| of.contains(scope))
}
