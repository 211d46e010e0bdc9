//! The content of a webhook message.
use super::slack;
use crate::config::{WebhookConfig, WebhookEvent, WebhookFormat};
use bytes::Bytes;
use ringfence_core::{Now, State};
use ringfence_protocol::{
    Action, ApprovalId, Fence, LeaseId, OperationId, Principal, Reason, RunId, Scope, Tenant, Timestamp,
    api::{AuditRecord, Json, Step},
};
use serde::Serialize;

/// A message that is ready to send.
#[derive(Debug, Clone)]
pub(super) struct Message {
    /// The same for every try and on every node.
    pub(super) id: String,
    /// Time of the event.
    pub(super) at: Timestamp,
    pub(super) body: Bytes,
}

#[derive(Serialize)]
struct Payload<'a> {
    #[serde(rename = "type")]
    event: WebhookEvent,
    timestamp: Timestamp,
    data: &'a EventData,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct EventData {
    pub(super) tenant: Option<Tenant>,
    /// The console page for the event.
    pub(super) url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) principal: Option<Principal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) run: Option<RunId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) run_name: Option<Reason>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) resources: Vec<Scope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) action: Option<Action>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) approval: Option<ApprovalId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) operation: Option<OperationId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lease: Option<LeaseId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fence: Option<Fence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) title: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) effect: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) command: Option<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) steps: Vec<Step>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires_at: Option<Timestamp>,
}

impl Message {
    /// Builds the message for an audit record. The state adds what the journal omits, as long as it still has it.
    pub(super) fn new(
        event: WebhookEvent,
        record: &AuditRecord,
        state: &State,
        console: &str,
        config: &WebhookConfig,
    ) -> Self {
        let mut data = EventData {
            tenant: record.tenant.clone(),
            url: format!("{console}/ui/{}", page(event, record).unwrap_or_else(|| "leases".to_owned())),
            principal: record.principal.clone(),
            run: record.run,
            run_name: record.run.and_then(|run| state.run_name(run)),
            resources: record.scopes().to_vec(),
            action: record.action.clone(),
            approval: record.approval,
            operation: record.operation,
            lease: record.lease,
            fence: record.fence,
            reason: record.reason.clone(),
            ..EventData::default()
        };
        let pending = record.approval.filter(|_| event == WebhookEvent::ApprovalPending);
        let now = Now { log_ms: state.log_ms(), wall: record.at };
        if let Some(approval) = pending.and_then(|id| state.approval_details(id, now)) {
            // A title has values of the service's rows, such as a customer's name.
            data.title = if config.details { state.approval_title(&approval) } else { None };
            (data.principal, data.action) = (approval.requested_by, approval.action);
            data.expires_at = Some(approval.expires_at);
            if config.details {
                data.command = approval
                    .command
                    .map(|it| ringfence_syntax::credentials::hide_credentials(&it).unwrap_or(it));
                (data.effect, data.steps) = (approval.effect, approval.steps);
            }
        }
        let body = match config.format {
            WebhookFormat::Json => {
                serde_json::to_string(&Payload { event, timestamp: record.at, data: &data })
                    .expect("the payload has no maps, so serialization cannot fail")
            }
            WebhookFormat::Slack => slack::render(event, &data).to_string(),
        };
        // The hash covers the incarnation's whole journal up to this record.
        Self { id: format!("msg_{:.32}", record.hash), at: record.at, body: body.into() }
    }
}

fn page(event: WebhookEvent, record: &AuditRecord) -> Option<String> {
    match event {
        WebhookEvent::ApprovalPending => record.approval.map(|id| format!("approvals/{id}")),
        WebhookEvent::OperationUnknown => record.operation.map(|id| format!("operations/{id}")),
        WebhookEvent::BreakGlass => record.lease.map(|id| format!("leases/{id}")),
        WebhookEvent::JobStuck | WebhookEvent::JobUnapplied => record.run.map(|id| format!("jobs/{id}")),
        WebhookEvent::Freeze | WebhookEvent::Unfreeze => None,
    }
}
