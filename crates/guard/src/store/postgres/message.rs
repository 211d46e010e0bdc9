//! Encodes the arguments and decodes the results of the functions in `sql/`.
use super::{
    rows,
    statement::{Statement, Value},
};
use crate::{
    admission::{Admission, Effect, Verdict},
    fence::{Expiry, Permit},
    idempotency::{
        Record, RecordId, StoredResponse,
        response::{Done, Outcome, WriteResponse},
    },
    precondition::Expected,
    refusal::{Reason, StaleCause},
    verify::approval,
};
use ringfence_protocol::{Fence, LeaseId, Mode, OperationId, OperationState, Scope, id::ClusterId};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value as Json, json};

/// Maximum duration: thousands of years, yet small enough to add to a timestamp without overflowing `bigint`.
const MAX_DURATION_MS: u64 = 1 << 50;

/// Encodes an attempt for `ringfence.judge`.
pub(super) fn attempt(admission: &Admission<'_>) -> Json {
    let attempt = admission.attempt;
    let command = attempt.command();
    let stated = attempt.expected().filter(|expected| !expected.is_unstated());
    let versions = stated.map(|expected| {
        // An empty list would mean that the resource must be absent. No resource has version 0.
        if attempt.is_protected && expected.versions().is_empty() && *expected != Expected::Absent {
            return vec!["0".to_owned()];
        }
        expected.versions().iter().map(|version| version.get().to_string()).collect::<Vec<_>>()
    });
    let (deadline_ms, lookup) = match admission.effect {
        Effect::Inside => (None, false),
        Effect::External { deadline_ms, lookup } => (Some(deadline_ms.min(MAX_DURATION_MS)), lookup),
    };
    let leeway_ms = match admission.expiry {
        Expiry::Leeway { ms } => Some(ms.min(MAX_DURATION_MS)),
        Expiry::OrderOnly => None,
    };
    let mut encoded = json!({
        "grant": &*attempt.grant().0,
        "key": attempt.key.as_str(),
        "fingerprint": attempt.fingerprint(),
        "other_fingerprints": attempt.other_fingerprints,
        "resource": command.request().resource,
        "action": command.request().action,
        "business_key": command.business_key(),
        "expected_versions": versions,
        "approval": attempt.approval.as_ref().map(|approval| &*approval.payload),
        "deadline_ms": deadline_ms,
        "lookup": lookup,
        "leeway_ms": leeway_ms,
        "retention_ms": admission.retention_ms.min(MAX_DURATION_MS),
        "now_unix_ms": admission.clock.unix_ms(),
        "preview": attempt.preview,
        "alone": attempt.alone,
        "compare": attempt.is_protected,
        "check_tables": attempt.is_protected,
        "account": attempt.account,
    });
    if attempt.is_resumed {
        return without_first_checks(encoded);
    }
    command.extent.add_to(&mut encoded);
    if attempt.has_summary {
        encoded["summary"] = true.into();
        encoded["denied"] = attempt.denied.as_deref().into();
    }
    encoded["route"] = attempt.route.as_deref().into();
    if let Some(positions) = &attempt.positions {
        encoded["positions"] = positions.header.as_str().into();
        encoded["check_positions"] =
            if positions.needs_direct_read { "direct".into() } else { positions.is_checked.into() };
        encoded["disregards_independent"] = positions.disregards_independent.into();
    }
    encoded
}

/// Leaves only the checks of the key and the lease. The handler's own commit has outdated the reads of a resumed
/// effect, and the approval may have expired since it was used.
fn without_first_checks(mut encoded: Json) -> Json {
    for name in ["expected_versions", "approval"] {
        encoded[name] = Json::Null;
    }
    for name in ["compare", "check_tables"] {
        encoded[name] = false.into();
    }
    let entries = encoded["grant"]["scopes"].as_array_mut().into_iter().flatten();
    for entry in entries.filter_map(Json::as_object_mut) {
        entry.remove("apr");
    }
    encoded
}

/// Inserts the record of a transactional write if admission did not create one.
pub(super) const INSERT: &str =
    "INSERT INTO ringfence.operations (cluster, tenant, principal, key, state, reference, status,
    headers, body, ended_unix_ms, changed_to, changed_fields, without_answer, fingerprint, resource, action, run, lease,
    fence)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)";

/// Builds the statement that inserts or completes the record of a transactional write.
pub(super) fn save_record(record: &Record) -> Statement {
    const KEEP: &str = "SELECT to_jsonb(ringfence.keep($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12))";
    let RecordId { realm, principal, key } = &record.id;
    let [status, headers, body] = response_of(record);
    let without_answer = matches!(status, Value::Integer(None)).then(|| "too_large".to_owned());
    let mut values = vec![
        Value::text(&realm.cluster),
        Value::text(&realm.tenant),
        Value::text(principal),
        Value::text(&**key),
        Value::text(record.state.as_str()),
        Value::Text(record.reference.as_deref().map(Into::into)),
        status,
        headers,
        body,
        Value::number(record.ended_unix_ms.unwrap_or_default()),
    ];
    values.extend(change(record));
    if record.begun > 0 {
        return Statement::new(KEEP, values);
    }
    values.extend([
        Value::Text(without_answer),
        Value::text(&record.fingerprint),
        Value::text(&record.request.resource),
        Value::text(&record.request.action),
        Value::text(&record.holder.run),
        Value::text(&record.holder.lease),
        Value::number(record.holder.fence.get()),
    ]);
    Statement::new(INSERT, values)
}

/// Builds the statement that settles an external effect, unless it has been claimed again.
pub(super) fn finish(record: &Record) -> Statement {
    const FINISH: &str = "SELECT to_jsonb(ringfence.finish($1, $2, $3, $4, $5, $6, $7, $8, $9))";
    let [status, headers, body] = response_of(record);
    let reference = Value::Text(record.reference.as_deref().map(Into::into));
    let state = Value::text(record.state.as_str());
    let [made, fields] = change(record);
    let values =
        [record_locator(record), status, headers, body, state, reference, begun(record), made, fields];
    Statement::new(FINISH, values)
}

fn change(record: &Record) -> [Value; 2] {
    let made = record.made.map(|version| version.get().cast_signed());
    let fields = (!record.changed_fields.is_empty()).then(|| json!(record.changed_fields));
    [Value::Bigint(made), Value::Json(fields)]
}

pub(super) fn free(record: &Record) -> Statement {
    Statement::new("SELECT to_jsonb(ringfence.free($1, $2))", [record_locator(record), begun(record)])
}

fn begun(record: &Record) -> Value {
    Value::Integer(Some(i32::try_from(record.begun).unwrap_or(i32::MAX)))
}

fn response_of(record: &Record) -> [Value; 3] {
    let response = match &record.response {
        StoredResponse::Kept(response) => Some(response),
        StoredResponse::Nothing | StoredResponse::TooLarge | StoredResponse::Retired => None,
    };
    [
        Value::Integer(response.map(|response| response.status.into())),
        Value::Json(response.map(|response| json!(response.headers))),
        Value::Bytes(response.map(|response| response.body.clone())),
    ]
}

/// Encodes the attempt fields that identify a record.
fn record_locator(record: &Record) -> Value {
    let RecordId { realm, principal, key } = &record.id;
    Value::Json(Some(json!({
        "grant": {"iss": realm.cluster, "tenant": realm.tenant, "principal": principal},
        "key": key,
        "now_unix_ms": record.ended_unix_ms,
        "deadline_unix_ms": record.deadline_unix_ms,
    })))
}

#[derive(Deserialize)]
#[serde(tag = "verdict", rename_all = "snake_case")]
enum SqlVerdict {
    Permitted(SqlPermit),
    Done(SqlReplay),
    Refused(SqlRefusal),
}

#[derive(Deserialize)]
struct SqlPermit {
    #[serde(default)]
    version_floor: u64,
    scope: Scope,
    #[serde(deserialize_with = "letter")]
    mode: Mode,
    needs_approval: bool,
    approval: Option<OperationId>,
    begun: u32,
    deadline_unix_ms: Option<u64>,
}

#[derive(Deserialize)]
struct SqlReplay {
    outcome: Outcome,
    state: OperationState,
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

/// A rejection from the SQL functions: an error code and its details.
#[derive(Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
enum SqlRefusal {
    FingerprintConflict {
        state: OperationState,
    },
    OperationInProgress {
        left_ms: Option<u64>,
    },
    OutcomeUnknown {
        other_cluster: Option<ClusterId>,
    },
    AnswerTooLarge {
        state: OperationState,
    },
    KeyRetired {
        state: OperationState,
    },
    OutOfScope,
    ActionNotPermitted {
        #[serde(default)]
        compensation: bool,
    },
    StaleFence {
        fence: Fence,
        newer: SqlStaleCause,
    },
    GrantExpired {
        lease: LeaseId,
        #[serde(default)]
        failover: bool,
    },
    ApprovalRequired,
    ApprovalMismatch {
        what: String,
    },
    ApprovalExpired {
        #[serde(default)]
        withdrawn: bool,
    },
    ApprovalConsumed,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum SqlStaleCause {
    Grant {
        scope: Scope,
        #[serde(deserialize_with = "letter")]
        mode: Mode,
        fence: Fence,
    },
    End {
        fence: Fence,
        #[serde(default)]
        duplicate: bool,
    },
    #[serde(rename = "life")]
    Incarnation { fence: Fence },
}

fn letter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mode, D::Error> {
    let letter = char::deserialize(deserializer)?;
    let mode = Mode::ALL.into_iter().find(|mode| mode.letter() == letter);
    mode.ok_or_else(|| D::Error::custom("the mode must be x, s or o"))
}

/// Decodes the result of `ringfence.judge`.
pub(super) fn verdict(json: Json, admission: &Admission<'_>) -> Result<Verdict, serde_json::Error> {
    let claims = admission.attempt.grant().claims();
    Ok(match serde_json::from_value(json)? {
        SqlVerdict::Permitted(permitted) => {
            let SqlPermit { scope, mode, needs_approval, approval, begun, deadline_unix_ms, version_floor } =
                permitted;
            let mut permit = Permit::under(claims, scope, mode, needs_approval);
            permit.version_floor = version_floor;
            let record = Record::begun_by(admission.attempt, deadline_unix_ms);
            Verdict::Permitted { permit, record: Box::new(Record { begun, approval, ..record }) }
        }
        SqlVerdict::Done(SqlReplay { outcome, state, status, headers, body }) => {
            let response = WriteResponse { status, headers, body: rows::decoded(&body)? };
            Verdict::Done(Done { outcome, state, response })
        }
        SqlVerdict::Refused(refused) => Verdict::Refused(refused.reason(admission)?),
    })
}

impl SqlRefusal {
    fn reason(self, admission: &Admission<'_>) -> Result<Reason, serde_json::Error> {
        // A further action or a covered scope can be the cause.
        let explained = |reason: Reason| {
            admission
                .attempt
                .check_extent()
                .err()
                .filter(|cause| cause.code() == reason.code())
                .unwrap_or(reason)
        };
        Ok(match self {
            Self::FingerprintConflict { state } => Reason::FingerprintConflict { state },
            Self::OperationInProgress { left_ms } => Reason::OperationInProgress { left_ms },
            Self::OutcomeUnknown { other_cluster } => {
                other_cluster.map_or(Reason::OutcomeUnknown, Reason::OtherCluster)
            }
            Self::AnswerTooLarge { state } => Reason::AnswerTooLarge { state },
            Self::KeyRetired { state } => Reason::KeyRetired { state },
            Self::OutOfScope => explained(Reason::OutOfScope),
            Self::ActionNotPermitted { compensation: true } => Reason::Compensation,
            Self::ActionNotPermitted { compensation: false } => {
                let action = admission.attempt.command().request().action.clone();
                explained(Reason::ActionNotPermitted { action })
            }
            Self::StaleFence { fence, newer } => Reason::StaleFence { fence, newer: newer.into() },
            Self::GrantExpired { failover: true, .. } => Reason::Failover,
            Self::GrantExpired { lease, failover: false } => Reason::GrantExpired { lease },
            Self::ApprovalRequired => Reason::ApprovalRequired,
            Self::ApprovalMismatch { what } => {
                let known = approval::BOUND_FIELDS.into_iter().find(|bound| *bound == what);
                Reason::ApprovalMismatch { what: known.ok_or_else(|| serde_json::Error::custom(what))? }
            }
            Self::ApprovalExpired { withdrawn: true } => Reason::ApprovalWithdrawn,
            Self::ApprovalExpired { withdrawn: false } => Reason::ApprovalExpired,
            Self::ApprovalConsumed => Reason::ApprovalConsumed,
        })
    }
}

impl From<SqlStaleCause> for StaleCause {
    fn from(newer: SqlStaleCause) -> Self {
        match newer {
            SqlStaleCause::Grant { scope, mode, fence } => Self::Grant { scope, mode, fence },
            SqlStaleCause::End { fence, duplicate: true } => Self::Duplicate { fence },
            SqlStaleCause::End { fence, duplicate: false } => Self::End { fence },
            SqlStaleCause::Incarnation { fence } => Self::Incarnation { fence },
        }
    }
}
