//! Encodes the arguments and decodes the results of the functions in `schema/api/` that begin and end a write.
use super::{
    rows,
    statement::{MAX_DURATION_MS, Statement, Value},
};
use crate::{
    admission::{Admission, Effect, Verdict},
    effects::outbox::{OutboxMessage, UNSIGNED_RECEIPTS},
    fence::{Expiry, Permit},
    idempotency::{
        Record, StoredResponse,
        attempt::Attempt,
        response::{Done, Outcome, WriteResponse},
    },
    precondition::{Expected, etag::Version},
    refusal::{BOUND_FIELDS, Reason, StaleCause},
    transaction::calls::{FailedWrite, FinishedWrite},
};
use ringfence_protocol::{Fence, LeaseId, Mode, OperationId, OperationState, Scope, id::ClusterId};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value as Json, json};

/// Admits a write, and prepares the transaction for its handler. The first item of the result is that of `begin_write`.
///
/// Admission replaces a `lock_timeout` of 0 with 3 s, or with a shorter one for a protected resource. The handler then gets
/// 1 s, because it holds the admission's locks while it waits. `Writer` explains `ringfence.statements`.
pub(super) const BEGIN_WRITE: &str = "SELECT jsonb_build_array(begun,
        CASE WHEN own_timeout = '0' AND current_setting('lock_timeout') = '3s' THEN set_config('lock_timeout', '1s', true) END,
        CASE WHEN $27 THEN set_config('ringfence.statements', 'none', true) END)
    FROM (SELECT current_setting('lock_timeout') AS own_timeout, ringfence.begin_write($1, $2, $3, $4, $5,
        account => $6, other_fingerprints => $7, business_key => $8, preview => $9, alone => $10, deadline_ms => $11,
        lookup => $12, leeway_ms => $13, retention_ms => $14, now_unix_ms => $15, route => $16, is_protected => $17,
        expected_versions => $18, approval => $19, further_actions => $20, covers => $21, summary => $22, denied => $23,
        positions => $24, check_positions => $25, disregards_independent => $26) AS begun) AS admitted";

pub(super) const FINISH_WRITE: &str =
    "SELECT ringfence.finish_write($1, $2, $3, $4, receipt => $5::text::jsonb,
    state => $6, reference => $7, version => $8, fields => $9, now_unix_ms => $10)";

pub(super) fn begin_write(admission: &Admission<'_>) -> Statement {
    let attempt = admission.attempt;
    let command = attempt.command();
    let (deadline_ms, lookup) = match admission.effect {
        Effect::Inside => (None, false),
        Effect::External { deadline_ms, lookup } => (Some(deadline_ms.min(MAX_DURATION_MS)), lookup),
    };
    let leeway_ms = match admission.expiry {
        Expiry::Leeway { ms } => Some(ms.min(MAX_DURATION_MS)),
        Expiry::OrderOnly => None,
    };

    let mut values = vec![
        Value::Json(Some(claims(attempt))),
        Value::text(attempt.key.as_str()),
        Value::text(&attempt.fingerprint()),
        Value::text(&command.request().resource),
        Value::text(&command.request().action),
        Value::optional_text(attempt.account.as_deref()),
        Value::texts(&attempt.other_fingerprints),
        Value::optional_text(command.business_key()),
        Value::option(attempt.preview),
        Value::option(attempt.alone),
        Value::optional_number(deadline_ms),
        Value::option(lookup),
        Value::optional_number(leeway_ms),
        Value::number(admission.retention_ms.min(MAX_DURATION_MS)),
        Value::number(admission.clock.unix_ms()),
    ];
    // A resumed effect gets only the checks of the key and the lease. The handler's own commit has outdated its reads, and
    // the approval may have expired since it was used.
    values.extend(first_checks((!attempt.is_resumed).then_some(attempt)));
    values.push(Value::option(attempt.is_watched));
    Statement::new(BEGIN_WRITE, values)
}

fn claims(attempt: &Attempt) -> Json {
    let mut claims = json!(&*attempt.grant().0);
    if attempt.is_resumed {
        let entries = claims["scopes"].as_array_mut().into_iter().flatten();
        for entry in entries.filter_map(Json::as_object_mut) {
            entry.remove("apr");
        }
    }
    claims
}

/// Returns the arguments from `route` on, which are all `NULL` without an attempt.
fn first_checks(attempt: Option<&Attempt>) -> [Value; 11] {
    let extent = attempt.map(|attempt| &attempt.command().extent);
    let summarized = attempt.filter(|attempt| attempt.has_summary);
    let positions = attempt.and_then(|attempt| attempt.positions.as_ref());
    let check_positions = positions
        .and_then(|it| if it.needs_direct_read { Some("direct") } else { it.is_checked.then_some("rows") });
    [
        Value::optional_text(attempt.and_then(|attempt| attempt.route.as_deref())),
        Value::option(attempt.is_some_and(|attempt| attempt.is_protected)),
        Value::Texts(attempt.and_then(expected_versions)),
        Value::Json(attempt.and_then(|attempt| Some(json!(&*attempt.approval.as_ref()?.payload)))),
        extent.map_or(Value::Texts(None), |extent| Value::texts(&extent.actions)),
        extent.map_or(Value::Texts(None), |extent| Value::texts(&extent.covers)),
        Value::option(summarized.is_some()),
        Value::optional_text(summarized.and_then(|attempt| attempt.denied.as_deref())),
        Value::optional_text(positions.map(|positions| positions.header.as_str())),
        Value::optional_text(check_positions),
        Value::option(positions.is_some_and(|positions| positions.disregards_independent)),
    ]
}

fn expected_versions(attempt: &Attempt) -> Option<Vec<String>> {
    let expected = attempt.expected().filter(|expected| !expected.is_unstated())?;
    // An empty list would mean that the resource must be absent. No resource has version 0.
    if attempt.is_protected && expected.versions().is_empty() && *expected != Expected::Absent {
        return Some(vec!["0".to_owned()]);
    }
    Some(expected.versions().iter().map(|version| version.get().to_string()).collect())
}

/// Returns `finish_write`, followed by a statement for any outbox messages.
pub(super) fn finish_write(write: &FinishedWrite<'_>) -> Vec<Statement> {
    let record = write.record;
    let ([status, headers, body], [version, fields]) = (response_of(record), change(record));
    let (receipt, signed) = split(write.receipt);
    let values = [
        Value::text(write.handle),
        status,
        headers,
        body,
        receipt,
        Value::text(record.state.as_str()),
        Value::optional_text(record.reference.as_deref()),
        version,
        fields,
        Value::optional_number(record.ended_unix_ms),
    ];

    let messages: Vec<_> = write.messages.iter().chain(signed).collect();
    let mut statements = vec![Statement::new(FINISH_WRITE, values)];
    statements.extend((!messages.is_empty()).then(|| rows::post_messages(&record.id.realm, &messages)));
    statements
}

/// Returns a statement for any signed receipt, followed by `fail_write`. If the transaction `has_ended`, its rollback has
/// also undone the admission, with the high-water marks.
pub(super) fn fail_write(write: &FailedWrite<'_>, has_ended: bool) -> Vec<Statement> {
    const FAIL_WRITE: &str = "SELECT ringfence.fail_write($1, $2, $3::text::jsonb, $4, columns => $5,
        seen_version => $6, now_unix_ms => $7)->'changed_fields'";
    let ending = match (write.cause.is_unexplained, has_ended) {
        (true, _) => "unexplained",
        (false, true) => "rolled_back",
        (false, false) => "freed",
    };
    let (receipt, signed) = split(write.receipt);
    let values = [
        Value::optional_text(write.handle),
        Value::text(ending),
        receipt,
        Value::Json(has_ended.then(|| json!(write.grant.claims()))),
        Value::Json(write.cause.columns.clone()),
        Value::optional_number(write.cause.seen_version.map(Version::get)),
        Value::number(write.now_unix_ms),
    ];

    let post = signed.map(|signed| rows::post_messages(&write.record.id.realm, &[signed]));
    post.into_iter().chain([Statement::new(FAIL_WRITE, values)]).collect()
}

/// Returns the argument for an unsigned receipt, and a signed one, which is posted like any other message.
fn split(receipt: Option<&OutboxMessage>) -> (Value, Option<&OutboxMessage>) {
    match receipt {
        Some(receipt) if receipt.topic == UNSIGNED_RECEIPTS => (Value::text(&receipt.body), None),
        signed => (Value::Text(None), signed),
    }
}

/// Builds the statement that gives a claimed effect a `state` of `resolve_operation`, unless it has been claimed again. Its
/// result is `NULL` if that has succeeded.
pub(super) fn resolve(record: &Record, state: &str) -> Statement {
    const RESOLVE: &str = "SELECT ringfence.resolve_operation($1, $2, $3, $4, $5, $6, $7, $8, reference => $9,
        begun => $10, deadline_unix_ms => $11, version => $12, fields => $13, now_unix_ms => $14, is_own_claim => true)";
    let mut values = Vec::from(rows::id_parameters(&record.id));
    values.push(Value::text(state));
    values.extend(response_of(record));
    values.extend([
        Value::optional_text(record.reference.as_deref()),
        Value::count(record.begun),
        Value::optional_number(record.deadline_unix_ms),
    ]);
    values.extend(change(record));
    values.push(Value::optional_number(record.ended_unix_ms));
    Statement::new(RESOLVE, values)
}

fn change(record: &Record) -> [Value; 2] {
    let fields = (!record.changed_fields.is_empty()).then(|| json!(record.changed_fields));
    [Value::optional_number(record.made.map(Version::get)), Value::Json(fields)]
}

fn response_of(record: &Record) -> [Value; 3] {
    let response = match &record.response {
        StoredResponse::Kept(response) => Some(response),
        StoredResponse::Nothing | StoredResponse::TooLarge | StoredResponse::Retired => None,
    };
    // The end of an effect has its changes only in these headers.
    let unstored = Some(&record.unstored_headers).filter(|headers| !headers.is_empty());
    [
        Value::Integer(response.map(|response| response.status.into())),
        Value::Json(response.map(|response| &response.headers).or(unstored).map(|headers| json!(headers))),
        Value::Bytes(response.map(|response| response.body.clone())),
    ]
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
        /// The principal and the key of the unknown operation.
        unknown: Option<(ringfence_protocol::Principal, Box<str>)>,
    },
    AnswerTooLarge {
        state: OperationState,
        #[serde(default)]
        kept_headers: Vec<(String, String)>,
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
        retry_after_ms: Option<u64>,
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

/// Decodes the verdict of `ringfence.begin_write`.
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
            Self::OutcomeUnknown { other_cluster: Some(cluster), .. } => Reason::OtherCluster(cluster),
            Self::OutcomeUnknown { unknown, .. } => {
                let own = crate::idempotency::RecordId::of(admission.attempt);
                match unknown {
                    Some((principal, key)) if principal != own.principal || key != own.key => {
                        Reason::BlockedByUnknown { principal, key }
                    }
                    Some(_) | None => Reason::OutcomeUnknown,
                }
            }
            Self::AnswerTooLarge { state, kept_headers } => {
                Reason::AnswerTooLarge { state, headers: kept_headers }
            }
            Self::KeyRetired { state } => Reason::KeyRetired { state },
            Self::OutOfScope => explained(Reason::OutOfScope),
            Self::ActionNotPermitted { compensation: true } => Reason::Compensation,
            Self::ActionNotPermitted { compensation: false } => {
                let action = admission.attempt.command().request().action.clone();
                explained(Reason::ActionNotPermitted { action })
            }
            Self::StaleFence { fence, newer } => Reason::StaleFence { fence, newer: newer.into() },
            Self::GrantExpired { failover: true, retry_after_ms, .. } => Reason::Failover { retry_after_ms },
            Self::GrantExpired { lease, failover: false, .. } => Reason::GrantExpired { lease },
            Self::ApprovalRequired => Reason::ApprovalRequired,
            Self::ApprovalMismatch { what } => {
                let known = BOUND_FIELDS.into_iter().find(|bound| *bound == what);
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
