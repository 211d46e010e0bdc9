//! Audit records of gateway requests.
use super::{RECEIPT, blank, http_record, reason_text, with_result};
use ringfence_audit::RecordCipher;
use ringfence_core::{GatewayRequest, Identity, RequestKind};
use ringfence_protocol::{
    Timestamp,
    api::{AuditRecord, Stage},
    gateway::AttemptOutcome,
};

pub(super) fn record(
    at: Timestamp,
    request: GatewayRequest,
    cipher: &RecordCipher,
    who: Option<&Identity>,
) -> AuditRecord {
    let post = |event, route| http_record(at, event, "POST", route);
    match request {
        GatewayRequest::Claim(run, claim, fingerprint, _) => AuditRecord {
            run: Some(run),
            resource: Some(claim.resource.scope()),
            action: Some(claim.action),
            key_hash: Some(cipher.key_hash(who.map(|who| &who.tenant), &claim.key)),
            fingerprint: Some(fingerprint.to_string()),
            precondition: claim.expected_version.and_then(|version| version.as_str().parse().ok()),
            ..post("operation.create", "/v1/gateway/claim")
        },
        GatewayRequest::Start(run, start) => AuditRecord {
            run: Some(run),
            operation: Some(start.operation),
            ..post("operation.start", "/v1/gateway/start")
        },
        GatewayRequest::Report(report) => {
            let event = match report.outcome {
                AttemptOutcome::Succeeded | AttemptOutcome::Failed => "operation.complete",
                AttemptOutcome::NoEffect => "operation.no_effect",
                AttemptOutcome::Unknown => "operation.unknown",
            };
            AuditRecord {
                operation: Some(report.operation),
                resource: Some(report.resource.scope()),
                reason: report.attempt.is_none().then(|| "proved by a lookup".to_owned()),
                ..with_result(post(event, "/v1/gateway/report"), Some(report.result))
            }
        }
        GatewayRequest::Read(run, read) => {
            let (method, route) = read.route.as_str().split_once(' ').unwrap_or_default();
            AuditRecord {
                run: Some(run),
                resource: read.resource.map(|resource| resource.scope()),
                ..http_record(at, "gateway.read", method, route)
            }
        }
        GatewayRequest::Freeze(freeze) => AuditRecord {
            reason: reason_text(Some(freeze.reason)),
            ..post(if freeze.frozen { "gateway.freeze" } else { "gateway.unfreeze" }, "/v1/gateway/freeze")
        },
    }
}

/// A reported success is also the target's receipt, so that `audit reconcile` finds a wrong `resolve`.
pub(super) fn receipt(at: Timestamp, request: &RequestKind) -> Option<AuditRecord> {
    let RequestKind::Gateway(request) = request else { return None };
    let GatewayRequest::Report(report) = &**request else { return None };
    (report.outcome == AttemptOutcome::Succeeded).then(|| AuditRecord {
        operation: Some(report.operation),
        resource: Some(report.resource.scope()),
        status: report.result.status,
        ..blank(at, Stage::Completed, RECEIPT)
    })
}
