//! Queries and row decoding for everything other than a write.
use super::statement::{MAX_DURATION_MS, Statement, Value};
use crate::{
    effects::outbox::{OutboxMessage, PendingMessage, Sender},
    fence::high_water_marks::ModeFences,
    idempotency::{
        Holder, Record, RecordId, StoredResponse,
        command::Request,
        response::{Outcome, WriteResponse},
    },
    precondition::etag::Version,
    realm::Realm,
    transaction::calls::{ClaimedMessages, LookupRequest, MessageRequest, ReadRequest},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use ringfence_protocol::{
    Action, Fence, Fingerprint, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId,
    id::ClusterId,
};
use serde::{Deserialize, de::Error};
use serde_json::{Value as Json, json};

fn realm_parameters(realm: &Realm) -> [Value; 2] {
    [Value::text(&realm.cluster), Value::text(&realm.tenant)]
}

pub(super) fn id_parameters(id: &RecordId) -> [Value; 4] {
    let [cluster, tenant] = realm_parameters(&id.realm);
    [cluster, tenant, Value::text(&id.principal), Value::text(&*id.key)]
}

/// Builds a statement whose parameters start with the cluster and the tenant.
pub(super) fn in_realm(
    sql: &'static str,
    realm: &Realm,
    values: impl IntoIterator<Item = Value>,
) -> Statement {
    Statement::new(sql, realm_parameters(realm).into_iter().chain(values).collect::<Vec<_>>())
}

pub(super) fn begin_read(read: &ReadRequest) -> Statement {
    let resource = Value::optional_text(read.resource.as_ref().map(ResourceId::as_str));
    if let Some(started) = &read.started {
        return Statement::new(
            "SELECT to_jsonb(ringfence.finish_read($1, $2))",
            [resource, Value::text(started)],
        );
    }

    let [is_direct, needs_position] =
        [read.is_direct, read.needs_position].map(|it| Value::Boolean(Some(it)));
    Statement::new("SELECT to_jsonb(ringfence.begin_read($1, $2, $3))", [resource, is_direct, needs_position])
}

pub(super) fn store_events(realm: &Realm, events: Json, now_unix_ms: u64) -> Statement {
    let sql = "SELECT to_jsonb(ringfence.store_events($1, $2, $3, $4))";
    in_realm(sql, realm, [Value::Json(Some(events)), Value::number(now_unix_ms)])
}

/// Only tests compare the high-water marks of stores, so the schema's API has no function for this.
pub(super) fn fences_at(realm: &Realm, scope: &str) -> Statement {
    let sql = "SELECT jsonb_build_array(max(exclusive), max(shared), max(optimistic)) FROM ringfence.marks
        WHERE cluster = $1 AND tenant = $2 AND scope = $3 GROUP BY scope";
    in_realm(sql, realm, [Value::text(scope)])
}

/// The guard has already checked the grant's expiry.
pub(super) fn look_up(lookup: &LookupRequest<'_>) -> Statement {
    let sql =
        "SELECT ringfence.look_up($1, $2, $3, $4, leeway_ms => NULL, retention_ms => $5, now_unix_ms => $6)";
    let values = [
        Value::Json(Some(json!(lookup.grant.claims()))),
        Value::Texts(Some(lookup.keys.clone())),
        Value::Boolean(Some(lookup.responses)),
        Value::optional_text(lookup.account),
        Value::number(lookup.retention_ms.min(MAX_DURATION_MS)),
        Value::number(lookup.now_unix_ms),
    ];
    Statement::new(sql, values)
}

pub(super) fn record_of(id: &RecordId) -> Statement {
    Statement::new(
        "SELECT ringfence.find_operations($1, $2, $3, $4, with_adopted => false)",
        id_parameters(id),
    )
}

pub(super) fn refer(id: &RecordId, reference: &str) -> Statement {
    let mut values = Vec::from(id_parameters(id));
    values.push(Value::text(reference));
    Statement::new("SELECT ringfence.resolve_operation($1, $2, $3, $4, 'referred', reference => $5)", values)
}

pub(super) fn unknown_at(realm: &Realm, now_unix_ms: u64, limit: u32) -> Statement {
    let sql = "SELECT ringfence.find_operations($1, $2, max_count => $3, now_unix_ms => $4)";
    in_realm(sql, realm, [Value::count(limit), Value::number(now_unix_ms)])
}

pub(super) fn post_messages(realm: &Realm, messages: &[&OutboxMessage]) -> Statement {
    let column = |of: fn(&OutboxMessage) -> &str| {
        Value::Texts(Some(messages.iter().map(|message| of(message).to_owned()).collect()))
    };
    let columns = [
        column(|message| &message.topic),
        column(|message| &message.key),
        column(|message| &message.body),
        column(|message| message.sender.as_ref().map_or("", |of| of.principal.as_str())),
        column(|message| message.sender.as_ref().map_or("", |of| &of.key)),
    ];
    in_realm("SELECT NULL::jsonb FROM ringfence.post_messages($1, $2, $3, $4, $5, $6, $7)", realm, columns)
}

pub(super) fn list_messages(realm: &Realm, topic: &str, limit: u32) -> Statement {
    let sql = "SELECT to_jsonb(ringfence.claim_messages($1, $2, $3, NULL, $4))";
    in_realm(sql, realm, [Value::text(topic), Value::count(limit)])
}

pub(super) fn claim_messages(realm: &Realm, request: &MessageRequest<'_>) -> Statement {
    let MessageRequest { topic, claim, max_count, max_bytes, in_order } = request;
    let values = [
        Value::text(topic),
        Value::text(&claim.claimant),
        Value::count(*max_count),
        Value::number(claim.until_unix_ms.saturating_sub(claim.now_unix_ms)),
        Value::Boolean(Some(*in_order)),
        Value::optional_number(*max_bytes),
        Value::number(claim.now_unix_ms),
    ];
    in_realm("SELECT to_jsonb(ringfence.claim_messages($1, $2, $3, $4, $5, $6, $7, $8, $9))", realm, values)
}

pub(super) fn end_messages(claimant: Option<&str>, delivered: &[u64], invalid: &[u64]) -> Statement {
    let numbers =
        |numbers: &[u64]| Value::Bigints(numbers.iter().map(|number| number.cast_signed()).collect());
    let values = [Value::optional_text(claimant), numbers(delivered), numbers(invalid)];
    Statement::new("SELECT NULL::jsonb FROM ringfence.end_messages($1, $2, invalid => $3)", values)
}

/// Decodes the result of `ringfence.claim_messages`.
pub(super) fn messages(found: Json) -> Result<ClaimedMessages, serde_json::Error> {
    #[derive(Deserialize)]
    struct Claimed {
        messages: Vec<Message>,
        pending: u32,
    }
    #[derive(Deserialize)]
    struct Message {
        number: u64,
        topic: String,
        key: String,
        body: String,
        principal: Option<Principal>,
        operation: Option<Box<str>>,
    }

    let Claimed { messages, pending } = serde_json::from_value(found)?;
    let message = |Message { number, topic, key, body, principal, operation }| {
        let sender = principal.zip(operation).map(|(principal, key)| Sender { principal, key });
        PendingMessage { number, letter: OutboxMessage { key, topic, body, sender } }
    };
    Ok(ClaimedMessages { messages: messages.into_iter().map(message).collect(), pending })
}

/// Decodes high-water marks. The table allows only valid fences and 0, which means "never seen".
pub(super) fn fences(found: Json) -> Result<ModeFences, serde_json::Error> {
    let [exclusive, shared, optimistic] = serde_json::from_value::<[u64; 3]>(found)?.map(Fence::new);
    Ok(ModeFences { exclusive, shared, optimistic })
}

/// Decodes the result of `ringfence.find_operations`.
pub(super) fn records(found: Json, realm: &Realm) -> Result<Vec<Record>, serde_json::Error> {
    #[derive(Deserialize)]
    struct Owner {
        cluster: ClusterId,
        principal: Principal,
        key: Box<str>,
    }
    let found: Vec<Json> = serde_json::from_value(found)?;
    let read = |row: Json| {
        let Owner { cluster, principal, key } = Owner::deserialize(&row)?;
        record(row, &RecordId { realm: Realm { cluster, ..realm.clone() }, principal, key })
    };
    found.into_iter().map(read).collect()
}

#[derive(Deserialize)]
struct Row {
    fingerprint: Fingerprint,
    resource: ResourceId,
    action: Action,
    business_key: Option<Box<str>>,
    state: OperationState,
    outcome: Outcome,
    run: RunId,
    lease: LeaseId,
    fence: Fence,
    begun: u32,
    deadline_unix_ms: Option<u64>,
    approval: Option<OperationId>,
    reference: Option<Box<str>>,
    status: Option<u16>,
    headers: Option<Vec<(String, String)>>,
    body: Option<String>,
    without_answer: Option<String>,
    ended_unix_ms: Option<u64>,
    changed_to: Option<u64>,
    changed_fields: Option<Vec<String>>,
}

fn record(row: Json, id: &RecordId) -> Result<Record, serde_json::Error> {
    let row: Row = serde_json::from_value(row)?;
    let response = match (row.status, row.without_answer.as_deref()) {
        (Some(status), _) => {
            let (headers, body) = (row.headers.unwrap_or_default(), decoded(&row.body.unwrap_or_default())?);
            StoredResponse::Kept(WriteResponse { status, headers, body })
        }
        (None, Some("too_large")) => StoredResponse::TooLarge,
        (None, Some(_)) => StoredResponse::Retired,
        (None, None) => StoredResponse::Nothing,
    };
    Ok(Record {
        made: row.changed_to.and_then(Version::new),
        changed_fields: row.changed_fields.unwrap_or_default(),
        id: id.clone(),
        fingerprint: row.fingerprint,
        request: Request { resource: row.resource, action: row.action },
        business_key: row.business_key,
        state: row.state,
        outcome: row.outcome,
        holder: Holder { run: row.run, lease: row.lease, fence: row.fence },
        begun: row.begun,
        deadline_unix_ms: row.deadline_unix_ms,
        approval: row.approval,
        reference: row.reference,
        response,
        unstored_headers: Vec::new(),
        ended_unix_ms: row.ended_unix_ms,
    })
}

/// Decodes base64, removing the line breaks that PostgreSQL inserts.
pub(super) fn decoded(body: &str) -> Result<Vec<u8>, serde_json::Error> {
    STANDARD.decode(body.replace('\n', "")).map_err(serde_json::Error::custom)
}
