//! The layouts of audit records and receipts.
use crate::{
    api::{AuditReceipt, AuditRecord, WrittenResource},
    record_layout,
};

record_layout!(with_json AuditRecord {
    released {
        seq, prev, hash, at, stage, event, tenant, principal, run, request_id, method, route, resource, resources, action,
        lease, fence, key_hash, fingerprint, from_state, to_state, status, error, precondition, changed_fields,
        provider_reference, resulting_etag, operation, approval, token, undoes, reason, retention, [keep_until]
    }
    tagged {
        1 => changes since 17,
        2 => change_count since 17,
        3 => change_scopes since 17,
        4 => conflicts since 17,
        5 => job since 17,
        10 => lease_details since 17,
    }
});

record_layout!(with_json AuditReceipt {
    released {
        stage, resource, action, method, route, run, lease, fence, operation, request_id, idempotency_key, fingerprint,
        from_state, to_state, precondition, changed_fields, provider_reference, resulting_etag, status, [error]
    }
    tagged {
        1 => changes since 17,
        2 => change_count since 17,
        3 => change_scopes since 17,
        4 => conflicts since 17,
        5 => writer since 17,
        6 => transaction since 17,
    }
});

record_layout!(with_json WrittenResource {
    released { resource, kind, columns, inserted, deleted, is_incomplete, replaced_version, [version], is_independent }
    tagged {}
});
