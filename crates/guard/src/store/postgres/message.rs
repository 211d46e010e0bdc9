//! What is asked of the functions in `sql/`, and what they answer.
use super::{
    rows,
    statement::{Statement, Value},
};
use crate::{
    answer::{Answer, Done, Outcome},
    approval,
    decide::{Expiry, Permit},
    judge::{Admission, Effect, Verdict},
    record::{Kept, Record, RecordId},
    refusal::{Newer, Reason},
    tag::Version,
};
use ringfence_protocol::{Fence, LeaseId, Mode, OperationId, OperationState, Scope};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value as Json, json};

/// Thousands of years, which added to a time still fit into a `bigint`.
const LONGEST_MS: u64 = 1 << 50;

/// The attempt, as `ringfence.judge` takes it.
pub(super) fn attempt(admission: &Admission<'_>) -> Json {
    let attempt = admission.attempt;
    let command = attempt.command();
    let stated = attempt.expected().filter(|expected| !expected.is_unstated());
    let versions = stated.map(|expected| {
        expected.versions().iter().map(|version| version.get().to_string()).collect::<Vec<_>>()
    });
    let (deadline_ms, lookup) = match admission.effect {
        Effect::Inside => (None, false),
        Effect::Outside { deadline_ms, lookup } => (Some(deadline_ms.min(LONGEST_MS)), lookup),
    };
    let leeway_ms = match admission.expiry {
        Expiry::Leeway { ms } => Some(ms.min(LONGEST_MS)),
        Expiry::OrderOnly => None,
    };
    json!({
        "grant": &*attempt.grant().0,
        "key": attempt.key.as_str(),
        "fingerprint": attempt.fingerprint(),
        "resource": command.request().resource,
        "action": command.request().action,
        "business_key": command.business_key(),
        "expected_versions": versions,
        "approval": attempt.approval.as_ref().map(|approval| &*approval.0),
        "deadline_ms": deadline_ms,
        "lookup": lookup,
        "leeway_ms": leeway_ms,
        "retention_ms": admission.retention_ms.min(LONGEST_MS),
        "now_unix_ms": admission.clock.unix_ms(),
        "preview": attempt.preview,
        "alone": attempt.alone,
    })
}

/// The record of an effect in this transaction, where the judgement has not begun one.
pub(super) const INSERT: &str =
    "INSERT INTO ringfence.operations (cluster, tenant, principal, key, state, reference, status,
    headers, body, ended_unix_ms, changed_to, changed_fields, without_answer, fingerprint, resource, action, run, lease,
    fence)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)";

/// Keeps the record of an effect in this transaction, whether or not the judgement has begun one.
pub(super) fn keep(record: &Record) -> Statement {
    const KEEP: &str = "SELECT to_jsonb(ringfence.keep($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12))";
    let RecordId { realm, principal, key } = &record.id;
    let [status, headers, body] = answer(record);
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

/// Says what became of an effect elsewhere, unless it was begun anew since.
pub(super) fn finish(record: &Record) -> Statement {
    const FINISH: &str = "SELECT to_jsonb(ringfence.finish($1, $2, $3, $4, $5, $6, $7, $8, $9))";
    let [status, headers, body] = answer(record);
    let reference = Value::Text(record.reference.as_deref().map(Into::into));
    let state = Value::text(record.state.as_str());
    let [made, fields] = change(record);
    let values = [place(record), status, headers, body, state, reference, begun(record), made, fields];
    Statement::new(FINISH, values)
}

fn change(record: &Record) -> [Value; 2] {
    let made = record.made.map(|version| version.get().cast_signed());
    let fields = (!record.changed_fields.is_empty()).then(|| json!(record.changed_fields));
    [Value::Bigint(made), Value::Json(fields)]
}

pub(super) fn free(record: &Record) -> Statement {
    Statement::new("SELECT to_jsonb(ringfence.free($1, $2))", [place(record), begun(record)])
}

fn begun(record: &Record) -> Value {
    Value::Integer(Some(i32::try_from(record.begun).unwrap_or(i32::MAX)))
}

fn answer(record: &Record) -> [Value; 3] {
    let answer = match &record.answer {
        Kept::Answer(answer) => Some(answer),
        Kept::Nothing | Kept::TooLarge | Kept::Retired => None,
    };
    [
        Value::Integer(answer.map(|answer| answer.status.into())),
        Value::Json(answer.map(|answer| json!(answer.headers))),
        Value::Bytes(answer.map(|answer| answer.body.clone())),
    ]
}

/// As much of an attempt as finds its record.
fn place(record: &Record) -> Value {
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
enum Told {
    Permitted(Permitted),
    Done(Replayed),
    Refused(Refused),
}

#[derive(Deserialize)]
struct Permitted {
    scope: Scope,
    #[serde(deserialize_with = "letter")]
    mode: Mode,
    needs_approval: bool,
    approval: Option<OperationId>,
    begun: u32,
    deadline_unix_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Replayed {
    outcome: Outcome,
    state: OperationState,
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

/// A refusal: its code, and what belongs to that code.
#[derive(Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
enum Refused {
    FingerprintConflict {
        state: OperationState,
    },
    OperationInProgress {
        left_ms: Option<u64>,
    },
    OutcomeUnknown,
    AnswerTooLarge {
        state: OperationState,
    },
    KeyRetired {
        state: OperationState,
    },
    OutOfScope,
    ActionNotPermitted,
    StaleFence {
        fence: Fence,
        newer: TheNewer,
    },
    GrantExpired {
        lease: LeaseId,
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
    InvalidTransition,
    StaleVersion {
        made: Option<u64>,
    },
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum TheNewer {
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
    Life {
        fence: Fence,
    },
}

fn letter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mode, D::Error> {
    let letter = char::deserialize(deserializer)?;
    let mode = Mode::ALL.into_iter().find(|mode| mode.letter() == letter);
    mode.ok_or_else(|| D::Error::custom("a mode is x, s or o"))
}

/// What `ringfence.judge` said.
pub(super) fn verdict(told: Json, admission: &Admission<'_>) -> Result<Verdict, serde_json::Error> {
    let claims = admission.attempt.grant().claims();
    Ok(match serde_json::from_value(told)? {
        Told::Permitted(permitted) => {
            let Permitted { scope, mode, needs_approval, approval, begun, deadline_unix_ms } = permitted;
            let record = Record::begun_by(admission.attempt, deadline_unix_ms);
            Verdict::Permitted {
                permit: Permit::under(claims, scope, mode, needs_approval),
                record: Box::new(Record { begun, approval, ..record }),
            }
        }
        Told::Done(Replayed { outcome, state, status, headers, body }) => {
            let answer = Answer { status, headers, body: rows::decoded(&body)? };
            Verdict::Done(Done { outcome, state, answer })
        }
        Told::Refused(refused) => Verdict::Refused(refused.reason(admission)?),
    })
}

impl Refused {
    fn reason(self, admission: &Admission<'_>) -> Result<Reason, serde_json::Error> {
        Ok(match self {
            Self::FingerprintConflict { state } => Reason::FingerprintConflict { state },
            Self::OperationInProgress { left_ms } => Reason::OperationInProgress { left_ms },
            Self::OutcomeUnknown => Reason::OutcomeUnknown,
            Self::AnswerTooLarge { state } => Reason::AnswerTooLarge { state },
            Self::KeyRetired { state } => Reason::KeyRetired { state },
            Self::OutOfScope => Reason::OutOfScope,
            Self::ActionNotPermitted => {
                Reason::ActionNotPermitted { action: admission.attempt.command().request().action.clone() }
            }
            Self::StaleFence { fence, newer } => Reason::StaleFence { fence, newer: newer.into() },
            Self::GrantExpired { lease } => Reason::GrantExpired { lease },
            Self::ApprovalRequired => Reason::ApprovalRequired,
            Self::ApprovalMismatch { what } => {
                let known = approval::BOUND.into_iter().find(|bound| *bound == what);
                Reason::ApprovalMismatch { what: known.ok_or_else(|| serde_json::Error::custom(what))? }
            }
            Self::ApprovalExpired { withdrawn: true } => Reason::ApprovalWithdrawn,
            Self::ApprovalExpired { withdrawn: false } => Reason::ApprovalExpired,
            Self::ApprovalConsumed => Reason::ApprovalConsumed,
            Self::InvalidTransition => Reason::NothingToTakeBack,
            Self::StaleVersion { made } => {
                Reason::taking_back_more(made.and_then(Version::new), admission.attempt.expected())
            }
        })
    }
}

impl From<TheNewer> for Newer {
    fn from(newer: TheNewer) -> Self {
        match newer {
            TheNewer::Grant { scope, mode, fence } => Self::Grant { scope, mode, fence },
            TheNewer::End { fence, duplicate: true } => Self::Duplicate { fence },
            TheNewer::End { fence, duplicate: false } => Self::End { fence },
            TheNewer::Life { fence } => Self::Life { fence },
        }
    }
}
