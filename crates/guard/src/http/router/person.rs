//! A person's request to an effect route. `schema/api/effects.sql` explains its record.
use super::tx::{PgTransaction, failure};
use crate::{
    Done, Guard, Outcome, Realm, RecordId, RetentionConfig, WriteResponse,
    cluster::StartingGuard,
    http::{Route, declarations::named_input, response::internal, writer::reject},
    idempotency::{command::encode_business_key, stable_key},
};
use axum_core::response::{IntoResponse, Response};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, Method, Uri, request::Parts};
use ringfence_protocol::{ErrorCode, OperationState, Problem, credentials::is_credential_header};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use sqlx::{PgConnection, query, query_scalar, types::Json};
use std::collections::BTreeMap;

const KEY_HEADER: &str = "idempotency-key";

/// The head of a request, from before it is known whether the caller is a person.
#[derive(Clone)]
pub(super) struct PersonalRequest {
    guard: StartingGuard,
    action: &'static str,
    business_key: Vec<&'static str>,
    stores_response: bool,
    parameters: BTreeMap<String, String>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
}

/// An admitted effect of a person.
#[derive(Clone)]
pub(super) struct PersonalClaim {
    verdict: Value,
    max_answer_bytes: usize,
    stores_response: bool,
}

impl PersonalRequest {
    pub(super) fn new(
        guard: StartingGuard,
        route: &Route,
        parameters: &BTreeMap<&str, String>,
        head: &Parts,
    ) -> Self {
        Self {
            guard,
            action: route.action.unwrap_or_default(),
            business_key: route.business_key.clone(),
            stores_response: route.stores_response,
            parameters: parameters.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
            method: head.method.clone(),
            uri: head.uri.clone(),
            headers: head.headers.clone(),
        }
    }

    /// The error is the response to a request whose handler must not run.
    pub(super) async fn claim(
        &self,
        transaction: &mut PgTransaction,
        resource: &str,
        input: &Value,
        deadline_ms: u64,
    ) -> Result<PersonalClaim, Response> {
        // People are served before the guard has reached its cluster.
        let guard = self.guard.get();
        let retention = guard.as_ref().map_or_else(RetentionConfig::default, Guard::retention);
        let effect = json!({
            "cluster": guard.as_ref().map(|guard| guard.realm().cluster.to_string()),
            "tenant": self.guard.tenant.as_str(),
            "now_unix_ms": guard.as_ref().map(Guard::now_unix_ms),
            "resource": resource,
            "action": self.action,
            "key": self.headers.get(KEY_HEADER).map(|key| String::from_utf8_lossy(key.as_bytes())),
            "business_key": self.business_key(input),
            "request": self.digest(input),
            "deadline_ms": deadline_ms,
            "retention_ms": retention.retention_ms,
        });

        let claim = query_scalar::<_, Value>("SELECT ringfence.claim_personal_effect($1)").bind(effect);
        let verdict = claim.fetch_one(&mut **transaction).await.map_err(failure)?;
        if verdict["verdict"] == "permitted" {
            return Ok(PersonalClaim {
                verdict,
                max_answer_bytes: retention.max_answer_bytes,
                stores_response: self.stores_response,
            });
        }
        Err(response_to(&verdict)
            .unwrap_or_else(|| internal("the verdict on a person's effect is unreadable").into_response()))
    }

    /// An input without a valid key is left to the handler, which has its own errors for people.
    fn business_key(&self, input: &Value) -> Option<String> {
        let parameters = self.parameters.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let parts: Vec<String> = self
            .business_key
            .iter()
            .map(|name| named_input(name, &parameters, input))
            .collect::<Option<_>>()?;
        encode_business_key(&parts.iter().map(String::as_str).collect::<Vec<_>>()).ok()
    }

    /// Includes the credentials, because the guard cannot otherwise tell one person from another.
    fn digest(&self, input: &Value) -> String {
        let mut credentials: Vec<_> = self
            .headers
            .iter()
            .filter(|(name, _)| name.as_str() != KEY_HEADER && is_credential_header(name.as_str()))
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        credentials.sort_unstable();

        let request =
            json!([self.method.as_str(), self.uri.to_string(), self.parameters, input, credentials]);
        hex::encode(Sha256::digest(request.to_string()))
    }
}

impl PersonalClaim {
    /// Returns the key that [`Guard::unknown`] reports for the effect, or a new one if the effect has no record.
    pub(super) fn stable_key(&self) -> String {
        self.record_id()
            .map_or_else(|| ringfence_client::fresh_key().as_str().to_owned(), |id| stable_key(&id))
    }

    pub(super) fn has_record(&self) -> bool {
        self.verdict["attempt"].is_object()
    }

    /// Stores the outcome, which is unknown without a response.
    pub(super) async fn end(
        &self,
        connection: &mut PgConnection,
        response: Option<&WriteResponse>,
    ) -> Result<(), sqlx::Error> {
        let stored = response.map(WriteResponse::to_stored);
        let kept = stored
            .as_ref()
            .filter(|it| it.body.len() <= self.max_answer_bytes && !it.is_confidential(self.stores_response));
        let end = query("SELECT ringfence.end_personal_effect($1, $2, $3, $4)")
            .bind(self.verdict.clone())
            .bind(response.map(|it| i32::from(it.status)))
            .bind(kept.map(|it| Json(it.headers.clone())))
            .bind(kept.map(|it| it.body.clone()));
        end.execute(connection).await.map(drop)
    }

    fn record_id(&self) -> Option<RecordId> {
        let attempt = &self.verdict["attempt"];
        let grant = &attempt["grant"];
        let realm = Realm {
            cluster: Deserialize::deserialize(&grant["iss"]).ok()?,
            tenant: Deserialize::deserialize(&grant["tenant"]).ok()?,
        };
        let principal = Deserialize::deserialize(&grant["principal"]).ok()?;
        Some(RecordId { realm, principal, key: attempt["key"].as_str()?.into() })
    }
}

/// Decodes a rejection or a stored response.
fn response_to(verdict: &Value) -> Option<Response> {
    if let Some(code) = verdict["error"].as_str() {
        return Some(reject(Problem::new(code.parse::<ErrorCode>().ok()?, verdict["detail"].as_str()?)));
    }

    let response = WriteResponse {
        status: u16::deserialize(&verdict["status"]).ok()?,
        headers: Vec::deserialize(&verdict["headers"]).ok()?,
        body: STANDARD.decode(verdict["body"].as_str()?.replace('\n', "")).ok()?,
    };
    let outcome = Outcome::deserialize(&verdict["outcome"]).ok()?;
    let state = OperationState::deserialize(&verdict["state"]).ok()?;
    Some(Done { outcome, state, response }.into_response())
}
