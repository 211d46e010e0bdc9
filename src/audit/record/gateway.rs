//! Audit records of gateway requests.
use super::{AuditOutcome, RECEIPT, blank, http_record, reason_text, with_result};
use ringfence_audit::RecordCipher;
use ringfence_core::{Event, GatewayRequest, Identity, RequestKind};
use ringfence_protocol::{
    Fingerprint, OperationId, ResourceId, RunId, Timestamp,
    api::{AuditRecord, Stage},
    gateway::{AttemptOutcome, GatewayClaim, GatewayRead},
    refusal::Refusal,
};

const CREATE: &str = "operation.create";
const START: &str = "operation.start";

const fn report_event(outcome: AttemptOutcome) -> &'static str {
    match outcome {
        AttemptOutcome::Succeeded | AttemptOutcome::Failed => "operation.complete",
        AttemptOutcome::NoEffect => "operation.no_effect",
        AttemptOutcome::Unknown => "operation.unknown",
    }
}

pub(super) fn record(
    at: Timestamp,
    request: GatewayRequest,
    cipher: &RecordCipher,
    who: Option<&Identity>,
) -> AuditRecord {
    let post = |event, route: &'static str| http_record(at, event, "POST", route);
    let of_claim = |run: RunId, claim: GatewayClaim, fingerprint: Fingerprint, base| AuditRecord {
        run: Some(run),
        resource: Some(claim.resource.scope()),
        action: Some(claim.action),
        undoes: claim.undo.map(|undo| undo.undoes),
        key_hash: Some(cipher.key_hash(who.map(|who| &who.tenant), &claim.key)),
        fingerprint: Some(fingerprint.to_string()),
        precondition: claim.expected_version.and_then(|version| version.as_str().parse().ok()),
        ..base
    };
    match request {
        GatewayRequest::Claim(run, claim, fingerprint, _) => {
            of_claim(run, claim, fingerprint, post(CREATE, "/v1/gateway/claim"))
        }
        GatewayRequest::Begin(run, begin, fingerprint, _) => {
            of_claim(run, begin.claim, fingerprint, post(CREATE, "/v1/gateway/begin"))
        }
        GatewayRequest::Write(run, write, ids) => {
            let (method, route) = write.route.as_str().split_once(' ').unwrap_or_default();
            let event = if write.operation.is_some() { START } else { CREATE };
            let base = AuditRecord {
                operation: write.operation,
                reason: reason_text(write.withdrawal),
                ..http_record(at, event, method.to_owned(), route.to_owned())
            };
            of_claim(run, write.claim, ids.fingerprint, base)
        }
        GatewayRequest::Deliver(_) => post("gateway.deliveries", "/v1/gateway/deliveries"),
        GatewayRequest::Observe(_) => post("gateway.observations", "/v1/gateway/observations"),
        GatewayRequest::Accept(run, scope) => AuditRecord {
            run: Some(run),
            resource: Some(scope),
            ..post("run.accept", "/v1/runs/{run}/accept")
        },
        GatewayRequest::Lock(run, lock, _) => AuditRecord {
            run: Some(run),
            resource: Some(lock.resource.scope()),
            ..post("gateway.lock", "/v1/gateway/lock")
        },
        GatewayRequest::Session(run, _) => {
            AuditRecord { run: Some(run), ..post("gateway.session", "/v1/gateway/session") }
        }
        GatewayRequest::Join(..) => post("run.join", "/v1/shared-runs"),
        GatewayRequest::Start(run, start) => AuditRecord {
            run: Some(run),
            operation: Some(start.operation),
            ..post(START, "/v1/gateway/start")
        },
        GatewayRequest::Report(report) => {
            let event = report_event(report.outcome);
            AuditRecord {
                operation: Some(report.operation),
                resource: Some(report.resource.scope()),
                reason: report.attempt.is_none().then(|| "proved by a lookup".to_owned()),
                ..with_result(post(event, "/v1/gateway/report"), Some(report.result))
            }
        }
        GatewayRequest::Read(run, read) => read_record(at, run, &read),
        GatewayRequest::Freeze(freeze) => AuditRecord {
            reason: reason_text(Some(freeze.reason)),
            ..post(if freeze.frozen { "gateway.freeze" } else { "gateway.unfreeze" }, "/v1/gateway/freeze")
        },
    }
}

fn read_record(at: Timestamp, run: RunId, read: &GatewayRead) -> AuditRecord {
    let (method, route) = read.route.as_str().split_once(' ').unwrap_or_default();
    AuditRecord {
        run: Some(run),
        resource: read.resource.as_ref().map(ResourceId::scope),
        ..http_record(at, "gateway.read", method.to_owned(), route.to_owned())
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

/// Whether a request only confirms deliveries, which have the records of their reads and writes.
pub(super) fn is_unaudited(request: &RequestKind) -> bool {
    matches!(request, RequestKind::Gateway(request) if matches!(**request, GatewayRequest::Deliver(_) | GatewayRequest::Observe(_)))
}

/// The part that the request's own record does not show of an entry that can both claim and start a write.
pub(super) struct WriteStep {
    /// The operation, if the entry created it.
    created: Option<OperationId>,
    pub(super) rejection: Option<Refusal>,
}

impl WriteStep {
    pub(super) fn of(request: &RequestKind, outcome: &AuditOutcome, events: &[Event]) -> Option<Self> {
        let RequestKind::Gateway(request) = request else { return None };
        let (new, rejection) = match (&**request, outcome) {
            (GatewayRequest::Write(_, _, ids), AuditOutcome::Refused(refusal, _)) => {
                (ids.operation, Some((**refusal).clone()))
            }
            (GatewayRequest::Write(_, _, ids), _) => (ids.operation, None),
            (GatewayRequest::Begin(.., (operation, _)), _) => (*operation, None),
            _ => return None,
        };
        let is_new = |event: &Event| matches!(event, Event::Operation { operation, .. } if *operation == new);
        Some(Self { created: events.iter().any(is_new).then_some(new), rejection })
    }

    /// Completes the record of a step. If the step both created and started or rejected the operation, returns a
    /// separate record of the creation, as other gateway writes have.
    pub(super) fn complete(&self, record: &mut AuditRecord) -> Option<AuditRecord> {
        let is_decided = record.fence.is_some() || self.rejection.is_some();
        let creation = self.created.filter(|_| is_decided).map(|operation| AuditRecord {
            stage: Stage::Accepted,
            operation: Some(operation),
            to_state: Some("queued".into()),
            lease: None,
            fence: None,
            status: None,
            error: None,
            reason: None,
            ..record.clone()
        });
        if creation.is_some() || record.fence.is_some() {
            START.clone_into(&mut record.event);
        }
        record.operation = self.created.or(record.operation);
        creation
    }
}
