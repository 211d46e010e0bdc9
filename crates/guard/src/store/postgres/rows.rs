//! Queries and row decoding for everything other than admission.
use super::statement::{Statement, Value};
use crate::{
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage, Sender},
    fence::high_water_marks::{ModeMarks, Realm},
    idempotency::{
        Holder, Record, RecordId, StoredResponse,
        command::Request,
        response::{Outcome, WriteResponse},
    },
    precondition::etag::Version,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use ringfence_protocol::{
    Action, Fence, Fingerprint, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId,
    id::ClusterId,
};
use serde::{Deserialize, de::Error};
use serde_json::Value as Json;

const MARKS: &str =
    "SELECT jsonb_build_array(max(exclusive), max(shared), max(optimistic)) FROM ringfence.marks
    WHERE cluster = $1 AND tenant = $2 AND scope = $3 GROUP BY scope";
const RECORD: &str = "SELECT to_jsonb(operation) || jsonb_build_object('body', encode(body, 'base64'))
    FROM ringfence.operations AS operation WHERE cluster = $1 AND tenant = $2 AND principal = $3 AND key = $4";
const UNKNOWN: &str = "
    SELECT jsonb_agg(to_jsonb(operation) || jsonb_build_object('body', encode(body, 'base64')) ORDER BY deadline_unix_ms)
    FROM (SELECT * FROM ringfence.operations WHERE cluster = ANY ($1::text || ARRAY(SELECT other FROM ringfence.other_clusters($1, $2) WHERE is_adopted))
        AND tenant = $2 AND state IN ('running', 'unknown')
        AND (state = 'unknown' OR deadline_unix_ms <= $3) ORDER BY deadline_unix_ms LIMIT $4) AS operation";
const REFER: &str = "UPDATE ringfence.operations SET reference = $5
    WHERE cluster = $1 AND tenant = $2 AND principal = $3 AND key = $4 RETURNING to_jsonb(true)";
const CHANGED: &str = "SELECT ringfence.changed_since($1, $2, $3, $4)";
const LEARN: &str = "SELECT NULL::jsonb FROM ringfence.learn($1, $2, $3, $4)";
/// Inserts outbox messages. An empty string encodes `NULL`, since principals and keys are never empty.
const POST: &str = "INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body, principal, operation)
    SELECT $1, $2, topic, key, body, nullif(principal, ''), nullif(operation, '')
    FROM unnest($3, $4, $5, $6, $7) AS letter (topic, key, body, principal, operation)";
const WAITING: &str =
    "SELECT jsonb_agg(jsonb_build_array(number, topic, key, body, principal, operation) ORDER BY number)
    FROM (SELECT * FROM ringfence.outbox WHERE cluster = $1 AND tenant = $2 AND topic = $3 ORDER BY number LIMIT $4) AS letters";
const COUNT_WAITING: &str = "SELECT to_jsonb(count(*))
    FROM (SELECT FROM ringfence.outbox WHERE cluster = $1 AND tenant = $2 AND topic = $3 ORDER BY number LIMIT $4) AS letters";
const CLAIM_MESSAGE: &str = "UPDATE ringfence.outbox SET claimant = $2, claimed_until_unix_ms = $4
    WHERE number = $1 AND (claimant IS NULL OR claimant = $2 OR claimed_until_unix_ms <= $3) RETURNING to_jsonb(true)";
pub(super) const DELETE_MESSAGE: &str = "DELETE FROM ringfence.outbox WHERE number = $1";
const RETIRE: &str = "SELECT to_jsonb(ringfence.retire_before($1, $2, $3))";

pub(super) fn learn(realm: &Realm, events: Json, now_unix_ms: u64) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(LEARN, [cluster, tenant, Value::Json(Some(events)), Value::number(now_unix_ms)])
}

pub(super) fn marks_at(realm: &Realm, scope: &str) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(MARKS, [cluster, tenant, Value::text(scope)])
}

pub(super) fn changed_since(realm: &Realm, resource: &ResourceId, version: Version) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(CHANGED, [cluster, tenant, Value::text(resource), Value::number(version.get())])
}

pub(super) fn record_of(id: &RecordId) -> Statement {
    let [cluster, tenant] = realm_parameters(&id.realm);
    Statement::new(RECORD, [cluster, tenant, Value::text(&id.principal), Value::text(&*id.key)])
}

pub(super) fn refer(id: &RecordId, reference: &str) -> Statement {
    let [cluster, tenant] = realm_parameters(&id.realm);
    let values = [cluster, tenant, Value::text(&id.principal), Value::text(&*id.key), Value::text(reference)];
    Statement::new(REFER, values)
}

pub(super) fn unknown_at(realm: &Realm, now_unix_ms: u64, limit: u32) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(UNKNOWN, [cluster, tenant, Value::number(now_unix_ms), Value::number(limit.into())])
}

pub(super) fn realm_parameters(realm: &Realm) -> [Value; 2] {
    [Value::text(&realm.cluster), Value::text(&realm.tenant)]
}

pub(super) fn post(realm: &Realm, messages: &[OutboxMessage]) -> Statement {
    let column = |of: fn(&OutboxMessage) -> &str| {
        Value::Texts(Some(messages.iter().map(|message| of(message).to_owned()).collect()))
    };
    let [cluster, tenant] = realm_parameters(realm);
    let columns = [
        cluster,
        tenant,
        column(|message| &message.topic),
        column(|message| &message.key),
        column(|message| &message.body),
        column(|message| message.sender.as_ref().map_or("", |of| of.principal.as_str())),
        column(|message| message.sender.as_ref().map_or("", |of| &of.key)),
    ];
    Statement::new(POST, columns)
}

pub(super) fn waiting(realm: &Realm, topic: &str, limit: u32) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(WAITING, [cluster, tenant, Value::text(topic), Value::number(limit.into())])
}

pub(super) fn count_waiting(realm: &Realm, topic: &str, limit: u32) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(COUNT_WAITING, [cluster, tenant, Value::text(topic), Value::number(limit.into())])
}

pub(super) fn claim_message(number: u64, claim: &MessageClaim) -> Statement {
    let [number, now, until] = [number, claim.now_unix_ms, claim.until_unix_ms].map(Value::number);
    Statement::new(CLAIM_MESSAGE, [number, Value::text(&claim.claimant), now, until])
}

pub(super) fn retire_before(realm: &Realm, ended_unix_ms: u64) -> Statement {
    let [cluster, tenant] = realm_parameters(realm);
    Statement::new(RETIRE, [cluster, tenant, Value::number(ended_unix_ms)])
}

/// Decodes pending messages. `jsonb_agg` returns `NULL` if there are none.
pub(super) fn decode_messages(found: Json) -> Result<Vec<PendingMessage>, serde_json::Error> {
    type Row = (u64, String, String, String, Option<Principal>, Option<Box<str>>);
    let found: Option<Vec<Row>> = serde_json::from_value(found)?;
    let message = |(number, topic, key, body, principal, operation): Row| {
        let sender = principal.zip(operation).map(|(principal, key)| Sender { principal, key });
        PendingMessage { number, letter: OutboxMessage { key, topic, body, sender } }
    };
    Ok(found.unwrap_or_default().into_iter().map(message).collect())
}

/// Decodes high-water marks. The table allows only valid fences and 0, which means "never seen".
pub(super) fn marks(found: Json) -> Result<ModeMarks, serde_json::Error> {
    let [exclusive, shared, optimistic] = serde_json::from_value::<[u64; 3]>(found)?.map(Fence::new);
    Ok(ModeMarks { exclusive, shared, optimistic })
}

/// Decodes operation records. `jsonb_agg` returns `NULL` if there are none.
pub(super) fn records(found: Json, realm: &Realm) -> Result<Vec<Record>, serde_json::Error> {
    #[derive(Deserialize)]
    struct Owner {
        cluster: ClusterId,
        principal: Principal,
        key: Box<str>,
    }
    let found: Option<Vec<Json>> = serde_json::from_value(found)?;
    let read = |row: Json| {
        let Owner { cluster, principal, key } = Owner::deserialize(&row)?;
        record(row, &RecordId { realm: Realm { cluster, ..realm.clone() }, principal, key })
    };
    found.unwrap_or_default().into_iter().map(read).collect()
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

pub(super) fn record(row: Json, id: &RecordId) -> Result<Record, serde_json::Error> {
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
        ended_unix_ms: row.ended_unix_ms,
    })
}

/// Decodes base64, removing the line breaks that PostgreSQL inserts.
pub(super) fn decoded(body: &str) -> Result<Vec<u8>, serde_json::Error> {
    STANDARD.decode(body.replace('\n', "")).map_err(serde_json::Error::custom)
}
