//! Receipts: audit records stored in the same transaction as each decision.
//!
//! A receipt records the principal, request, lease and outcome. It holds only hashes of the command and
//! idempotency key, and no credentials. The cluster authenticates it by the token that delivers it.
use crate::idempotency::{Record, attempt::Attempt, key, response::Done};
use ringfence_protocol::{
    Action, ErrorCode, Fence, Fingerprint, LeaseId, OperationId, OperationState, Principal, Problem, Reason,
    ResourceChanges, ResourceId, RunId, Scope, Tenant, Timestamp,
    api::{self, AuditReceipt, MAX_CHANGED_FIELDS, WrittenResource},
    jws::{JwsError, Signer25519, unverified},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The JWS `typ` of a signed receipt.
pub const RECEIPT_TYPE: &str = "ringfence-receipt+jwt";

/// The stage that an attempt reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Stage {
    /// An external effect was claimed.
    Accepted,
    /// An outbox message was delivered.
    Sent,
    /// The operation completed.
    Completed,
    /// A stored response was replayed.
    Replayed,
    /// The attempt was rejected.
    Rejected,
}

/// The resources of protected tables that a write has changed, as `ringfence.settle` reports them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Written {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<WrittenResource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    change_count: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    change_scopes: Vec<Scope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writer: Option<Reason>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<Reason>,
}

/// The record of one decision. Field names match the cluster's audit log.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the fields match the audit log, which the API reference documents")]
#[non_exhaustive]
pub struct Receipt<'a> {
    pub at: Timestamp,
    pub tenant: &'a Tenant,
    pub principal: &'a Principal,
    pub run: RunId,
    pub request_id: Option<&'a str>,
    pub stage: Stage,
    pub event: &'static str,
    pub resource: &'a ResourceId,
    pub action: &'a Action,
    pub method: Option<&'a str>,
    pub route: Option<&'a str>,
    pub lease: LeaseId,
    pub fence: Fence,
    pub approval: Option<OperationId>,
    pub key_hash: String,
    pub fingerprint: Fingerprint,
    pub from_state: Option<OperationState>,
    pub to_state: Option<OperationState>,
    pub precondition: Option<String>,
    pub changed_fields: &'a [String],
    pub provider_reference: Option<&'a str>,
    pub status: Option<u16>,
    pub error: Option<ErrorCode>,
    pub resulting_etag: Option<&'a str>,
    /// The warning for a collision-prone idempotency key, if any.
    pub key_warning: Option<key::KeyWarning>,
    #[serde(flatten)]
    pub(crate) written: Option<&'a Written>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<ResourceChanges>,
}

impl<'a> Receipt<'a> {
    pub(crate) fn of(attempt: &'a Attempt, stage: Stage, now_unix_ms: u64) -> Self {
        let claims = attempt.grant.claims();
        let request = attempt.command.request();
        Self {
            at: Timestamp::from_unix_ms(now_unix_ms),
            tenant: &claims.tenant,
            principal: &claims.principal,
            run: claims.sub,
            request_id: attempt.trace.request_id.as_deref(),
            stage,
            event: "target.write",
            resource: &request.resource,
            action: &request.action,
            method: attempt.trace.method.as_deref(),
            route: attempt.trace.route.as_deref(),
            lease: claims.lease,
            fence: claims.fence,
            approval: attempt.approval.as_ref().map(|approval| approval.claims().operation),
            key_hash: hash_of(attempt.key.as_str()),
            fingerprint: attempt.fingerprint,
            from_state: None,
            to_state: None,
            precondition: attempt.expected.as_ref().map(ToString::to_string),
            changed_fields: &[],
            provider_reference: None,
            status: None,
            error: None,
            resulting_etag: None,
            key_warning: attempt.key.warning(),
            written: None,
            conflicts: Vec::new(),
        }
    }

    /// Builds a receipt from a stored record when the attempt is no longer available.
    pub(crate) fn of_record(record: &'a Record, stage: Stage, now_unix_ms: u64) -> Self {
        let Record { id, request, holder, .. } = record;
        Self {
            at: Timestamp::from_unix_ms(now_unix_ms),
            tenant: &id.realm.tenant,
            principal: &id.principal,
            run: holder.run,
            request_id: None,
            stage,
            event: if matches!(stage, Stage::Sent) { "target.send" } else { "target.resolve" },
            resource: &request.resource,
            action: &request.action,
            method: None,
            route: None,
            lease: holder.lease,
            fence: holder.fence,
            approval: record.approval,
            key_hash: hash_of(&id.key),
            fingerprint: record.fingerprint,
            from_state: None,
            to_state: None,
            precondition: None,
            changed_fields: &[],
            provider_reference: None,
            status: None,
            error: None,
            resulting_etag: None,
            key_warning: None,
            written: None,
            conflicts: Vec::new(),
        }
    }

    pub(crate) fn with_result(mut self, done: &'a Done) -> Self {
        self.to_state = Some(done.state);
        self.status = Some(done.response.status);
        self.resulting_etag = done.response.header("etag");
        self
    }

    pub(crate) const fn with_transition(mut self, from: Option<OperationState>, to: OperationState) -> Self {
        self.from_state = from;
        self.to_state = Some(to);
        self
    }

    pub(crate) const fn with_changes(mut self, fields: &'a [String], reference: Option<&'a str>) -> Self {
        self.changed_fields = fields;
        self.provider_reference = reference;
        self
    }

    pub(crate) const fn refused(mut self, code: ErrorCode) -> Self {
        self.error = Some(code);
        self.status = Some(code.status());
        self
    }

    /// Records a rejection with the changes that it lists.
    pub(crate) fn refused_with(mut self, problem: &Problem) -> Self {
        self.conflicts = problem.changes.clone().unwrap_or_default();
        self.refused(problem.error)
    }

    /// Emits the receipt as a `tracing` event.
    #[cfg(feature = "tracing")]
    pub(crate) fn emit_event(&self) {
        tracing::info!(
            stage = ?self.stage,
            resource = %self.resource,
            action = %self.action,
            run = %self.run,
            fence = self.fence.get(),
            key_hash = self.key_hash,
            fingerprint = %self.fingerprint,
            request_id = self.request_id,
            status = self.status,
            error = self.error.map(ErrorCode::as_str),
            etag = self.resulting_etag,
            "guard decision"
        );
    }

    /// Signs the receipt.
    ///
    /// # Errors
    /// Returns [`JwsError::BadClaims`] if serialization fails.
    pub fn sign(&self, signer: &Signer25519) -> Result<String, JwsError> {
        signer.sign(RECEIPT_TYPE, self)
    }

    /// Returns the body for `POST /v1/audit`.
    pub(crate) fn to_unsigned(&self) -> Result<String, serde_json::Error> {
        let text = |text: Option<&str>| text.map(str::to_owned);
        let claims = ReceiptClaims {
            stage: match self.stage {
                Stage::Accepted => api::Stage::Accepted,
                Stage::Sent => api::Stage::Sent,
                Stage::Completed => api::Stage::Completed,
                Stage::Replayed => api::Stage::Replayed,
                Stage::Rejected => api::Stage::Rejected,
            },
            resource: self.resource.clone(),
            action: self.action.clone(),
            method: text(self.method),
            route: text(self.route),
            run: self.run,
            lease: self.lease,
            fence: self.fence,
            approval: self.approval,
            request_id: text(self.request_id),
            key_hash: Some(self.key_hash.clone()),
            fingerprint: self.fingerprint.to_string(),
            from_state: self.from_state,
            to_state: self.to_state,
            precondition: self.precondition.clone(),
            changed_fields: self.changed_fields.to_vec(),
            provider_reference: text(self.provider_reference),
            resulting_etag: text(self.resulting_etag),
            status: self.status,
            error: text(self.error.map(ErrorCode::as_str)),
            written: self.written.cloned().unwrap_or_default(),
            conflicts: self.conflicts.clone(),
        };
        serde_json::to_string(&AuditReceipt::from(claims))
    }
}

fn hash_of(key: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(key)))
}

/// The claims of a signed receipt that the cluster accepts.
#[derive(Deserialize)]
struct ReceiptClaims {
    stage: api::Stage,
    resource: ResourceId,
    action: Action,
    method: Option<String>,
    route: Option<String>,
    run: RunId,
    lease: LeaseId,
    fence: Fence,
    approval: Option<OperationId>,
    request_id: Option<String>,
    key_hash: Option<String>,
    fingerprint: String,
    from_state: Option<OperationState>,
    to_state: Option<OperationState>,
    precondition: Option<String>,
    changed_fields: Vec<String>,
    provider_reference: Option<String>,
    resulting_etag: Option<String>,
    status: Option<u16>,
    error: Option<String>,
    #[serde(flatten)]
    written: Written,
    #[serde(default)]
    conflicts: Vec<ResourceChanges>,
}

/// Converts a receipt from the outbox to the format of `POST /v1/audit`. Returns `None` if `body` is not a receipt.
///
/// A receipt has only the hash of its idempotency key, which takes the key's place. The audit journal indexes the
/// receipt by key, resource, run and operation, and links it to an operation by fingerprint.
#[must_use]
pub fn for_cluster(body: &str) -> Option<AuditReceipt> {
    unverified::<ReceiptClaims>(body).map(AuditReceipt::from).or_else(|| serde_json::from_str(body).ok())
}

impl From<ReceiptClaims> for AuditReceipt {
    fn from(said: ReceiptClaims) -> Self {
        let text = |text: Option<String>| text.map(|text| Reason::shortened(&text));
        Self {
            stage: said.stage,
            resource: said.resource,
            action: Some(said.action),
            method: text(said.method),
            route: text(said.route),
            run: Some(said.run),
            lease: Some(said.lease),
            fence: Some(said.fence),
            operation: said.approval,
            request_id: text(said.request_id),
            idempotency_key: text(said.key_hash),
            fingerprint: text(Some(said.fingerprint)),
            from_state: said.from_state,
            to_state: said.to_state,
            precondition: text(said.precondition),
            changed_fields: said
                .changed_fields
                .iter()
                .take(MAX_CHANGED_FIELDS)
                .map(|field| Reason::shortened(field))
                .collect(),
            provider_reference: text(said.provider_reference),
            resulting_etag: text(said.resulting_etag),
            status: said.status,
            error: text(said.error),
            changes: said.written.changes,
            change_count: said.written.change_count,
            change_scopes: said.written.change_scopes,
            conflicts: said.conflicts,
            writer: said.written.writer,
            transaction: said.written.transaction,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::idempotency::attempt::Trace;
    use crate::{Command, testing::TestGrants};
    use ringfence_protocol::idempotency::IdempotencyKey;

    #[test]
    fn the_cluster_gets_the_same_receipt_with_and_without_a_signature() {
        let grants = TestGrants::default();
        let grant = grants.guard().authenticate_cached(&grants.grant(&["note/1"])).unwrap();
        let key = IdempotencyKey::from_text("the-key-0123456789").unwrap();
        let [request_id, method, route] = ["7", "PUT", "/notes/1"].map(|text| Some(text.to_owned()));
        let attempt = Attempt::new(grant, key, Command::new("note/1", "edit", &()).unwrap()).traced(Trace {
            request_id,
            method,
            route,
        });

        let fields = ["title".to_owned()];
        let receipt = Receipt::of(&attempt, Stage::Rejected, 0)
            .with_changes(&fields, Some("ch_1"))
            .with_transition(Some(OperationState::Running), OperationState::Failed)
            .refused(ErrorCode::StaleVersion);
        let signed = receipt.sign(&Signer25519::from_seed(&[9; 32])).unwrap();
        assert_eq!(for_cluster(&receipt.to_unsigned().unwrap()).unwrap(), for_cluster(&signed).unwrap());
    }
}
