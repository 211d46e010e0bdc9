//! The PostgreSQL driver interface and the store implementation built on it.
use super::{
    fast_path, message, protection, rows,
    statement::{Statement, Value},
};
use crate::{
    admission::{Admission, Verdict},
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage},
    error::GuardError,
    fence::high_water_marks::{ModeMarks, Realm},
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId},
    precondition::etag::Version,
    protection::{CheckedRows, FinalVersion},
    store::Transaction,
    verify::VerifiedGrant,
};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId, Scope,
    api::{FenceEvent, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
};
use serde_json::Value as Json;
use std::slice;

const SAVEPOINT: Statement = Statement::command("SAVEPOINT ringfence_judged");
const UNDO: Statement = Statement::command("ROLLBACK TO ringfence_judged");

/// A driver's transaction. This trait is sealed.
pub trait Session: Sized + Send {
    /// The driver's error type.
    type Error: Send;
    /// The handle through which the service writes.
    type Target;
    /// Whether the first statements may be sent before `BEGIN` is acknowledged.
    const SENDS_WITH_BEGIN: bool;

    /// Sends statements, pipelined if the driver allows, and returns their results. Only the first error is
    /// returned, since later ones merely report the aborted transaction.
    fn send(
        &mut self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<Vec<Option<Json>>, GuardError<Self::Error>>> + Send;

    /// Sends the final statements and commits, pipelined if the driver allows.
    fn end(
        self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Notes the grant whose high-water marks a failed commit would lose. Only a driver that keeps its connection
    /// after a commit can raise them again.
    fn note_grant(&mut self, _grant: &VerifiedGrant) {}

    /// Returns the handle through which the service writes.
    fn target(&self) -> &Self::Target;

    /// Returns the mutable handle through which the service writes.
    fn target_mut(&mut self) -> &mut Self::Target;
}

/// Reports an undecodable result as an internal error, since this crate defines the SQL functions.
fn unreadable<E>(error: &serde_json::Error) -> GuardError<E> {
    let detail = format!(
        "unexpected result from the `ringfence` schema: {error}; check that the schema matches this \
         version of ringfence-guard"
    );
    Problem::new(ErrorCode::Internal, detail).into()
}

/// Sends one statement and returns its result.
async fn send_one<S: Session>(
    session: &mut S,
    statement: Statement,
) -> Result<Option<Json>, GuardError<S::Error>> {
    Ok(session.send(vec![statement]).await?.pop().flatten())
}

impl<S: Session> Transaction for S {
    type Error = S::Error;
    type Target = S::Target;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<S::Error>> {
        self.note_grant(&admission.attempt.grant);
        let results = self
            .send(vec![fast_path::admit_statement(admission, S::SENDS_WITH_BEGIN), SAVEPOINT])
            .await?
            .swap_remove(0);
        let Some(results) = results else {
            return Ok(fast_path::local_verdict(admission));
        };

        // The record of another account or of a person does not reveal its state.
        if results["error"] == "fingerprint_conflict" && results["state"].is_null() {
            let other_account = "another account has used this idempotency key; use a new key";
            let detail = results["detail"].as_str().unwrap_or(other_account);
            return Err(Problem::new(ErrorCode::FingerprintConflict, detail).into());
        }

        if let Some(reason) = protection::position_refusal(&results) {
            return Ok(Verdict::Refused(reason));
        }

        let protection = protection::of_verdict(&results);
        let mut verdict = match (results["verdict"].as_str(), admission.attempt.expected()) {
            (Some("passed"), _) => fast_path::local_verdict(admission),
            (Some("refused"), Some(expected)) if protection.is_compared => {
                Verdict::Refused(protection::stale_version(&results, expected.sent()))
            }
            _ => message::verdict(results, admission).map_err(|error| unreadable(&error))?,
        };
        if let Verdict::Permitted { permit, .. } = &mut verdict {
            permit.protection = protection;
        }
        Ok(verdict)
    }

    async fn command_key(&mut self) -> Result<Vec<u8>, GuardError<S::Error>> {
        let key = send_one(self, Statement::new("SELECT to_jsonb(ringfence.command_key())", [])).await?;
        let key = key.and_then(|key| hex::decode(key.as_str()?).ok());
        key.ok_or_else(|| Problem::new(ErrorCode::Internal, "`ringfence.command_key` returned no key").into())
    }

    async fn note_failed_approval(
        &mut self,
        admission: &Admission<'_>,
        columns: Json,
    ) -> Result<(), GuardError<S::Error>> {
        let values = [Value::Json(Some(message::attempt(admission))), Value::Json(Some(columns))];
        send_one(self, Statement::new("SELECT to_jsonb(ringfence.note_failed_approval($1, $2))", values))
            .await
            .map(drop)
    }

    async fn check_rows(&mut self, id: &RecordId) -> Result<FinalVersion, GuardError<S::Error>> {
        Ok(self.check_created_rows(id).await?.version)
    }

    async fn check_created_rows(&mut self, id: &RecordId) -> Result<CheckedRows, GuardError<S::Error>> {
        let attempt = Value::Json(Some(serde_json::json!({"key": id.key})));
        let result = send_one(self, Statement::new("SELECT ringfence.settle($1)", [attempt]))
            .await?
            .unwrap_or_default();
        Ok(protection::checked_rows(&result))
    }

    async fn version_of(&mut self, resource: &ResourceId) -> Result<Option<Version>, GuardError<S::Error>> {
        let statement = Statement::new("SELECT to_jsonb(ringfence.version($1))", [Value::text(resource)]);
        Ok(send_one(self, statement).await?.and_then(|version| Version::new(version.as_u64()?)))
    }

    async fn read_position(
        &mut self,
        direct: Option<&ResourceId>,
    ) -> Result<Option<String>, GuardError<S::Error>> {
        // One statement takes both, so that a version from before a failover cannot get a later epoch.
        let statement = match direct {
            Some(resource) => {
                Statement::new("SELECT to_jsonb(ringfence.direct_read($1))", [Value::text(resource)])
            }
            None => Statement::new("SELECT to_jsonb(ringfence.read_position())", []),
        };
        Ok(send_one(self, statement).await?.and_then(|position| position.as_str().map(str::to_owned)))
    }

    async fn resource_tables(
        &mut self,
        resource: Option<&ResourceId>,
    ) -> Result<Option<serde_json::Value>, GuardError<S::Error>> {
        let resource = Value::Text(resource.map(ToString::to_string));
        send_one(self, Statement::new("SELECT ringfence.resource_tables($1)", [resource])).await
    }

    async fn protected_resources(&mut self) -> Result<Option<serde_json::Value>, GuardError<S::Error>> {
        let sql = "SELECT to_jsonb(ARRAY(SELECT DISTINCT family FROM ringfence.protected_tables WHERE number > 0 ORDER BY 1))";
        send_one(self, Statement::new(sql, [])).await
    }

    async fn instance(&mut self) -> Result<String, GuardError<S::Error>> {
        let sql = "SELECT jsonb_build_array(extract(epoch FROM pg_postmaster_start_time()), 'ringfence.marks'::regclass::oid)";
        Ok(send_one(self, Statement::new(sql, [])).await?.unwrap_or_default().to_string())
    }

    async fn database_id(&mut self) -> Result<Option<String>, GuardError<S::Error>> {
        // The first half outlasts a restart or a failover, but not a copy by a dump or a template. The second tells a
        // physical copy from its original, because no two servers start in the same microsecond.
        let sql = "SELECT to_jsonb(concat('db.', left(encode(sha256(origin), 'hex'), 16), '.', \
                left(encode(sha256(origin || timestamptz_send(pg_postmaster_start_time())), 'hex'), 16))) \
            FROM (SELECT oidsend(oid) || coalesce((SELECT timestamptz_send(server_start) FROM ringfence.installation), '') \
                FROM pg_database WHERE datname = current_database()) AS own (origin)";
        let id = send_one(self, Statement::new(sql, [])).await?;
        Ok(id.and_then(|id| id.as_str().map(str::to_owned)))
    }

    async fn account_of(&mut self, id: &RecordId) -> Result<Option<String>, GuardError<S::Error>> {
        let sql = "SELECT to_jsonb(account) FROM ringfence.operations WHERE (cluster, tenant, principal, key) = ($1, $2, $3, $4)";
        let account = send_one(self, Statement { sql, ..rows::record_of(id) }).await?;
        Ok(account.and_then(|account| account.as_str().map(str::to_owned)))
    }

    async fn record_unknown(&mut self, admission: &Admission<'_>) -> Result<(), GuardError<S::Error>> {
        let attempt = Value::Json(Some(message::attempt(admission)));
        send_one(self, Statement::new("SELECT to_jsonb(ringfence.record_unknown($1))", [attempt]))
            .await
            .map(drop)
    }

    async fn undo(&mut self) -> Result<(), GuardError<S::Error>> {
        send_one(self, UNDO).await.map(drop)
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(send_one(self, message::finish(record)).await? == Some(Json::Bool(true)))
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(send_one(self, message::free(record)).await? == Some(Json::Bool(true)))
    }

    async fn conclude(self, record: &Record, messages: &[OutboxMessage]) -> Result<(), GuardError<S::Error>> {
        let mut last = vec![message::save_record(record)];
        if !messages.is_empty() {
            last.push(rows::post(&record.id.realm, messages));
        }
        self.end(last).await
    }

    async fn commit(self) -> Result<(), GuardError<S::Error>> {
        self.end(Vec::new()).await
    }

    fn target(&self) -> &S::Target {
        Session::target(self)
    }

    fn target_mut(&mut self) -> &mut S::Target {
        Session::target_mut(self)
    }

    async fn observe(&mut self, grant: &GrantClaims) -> Result<(), GuardError<S::Error>> {
        let grant = serde_json::to_value(grant).map_err(|error| unreadable(&error))?;
        send_one(self, Statement::new("SELECT ringfence.see($1)", [Value::Json(Some(grant))])).await.map(drop)
    }

    async fn require_durable_commit(&mut self) -> Result<(), GuardError<S::Error>> {
        // The row lock forces a flush even if this transaction changes nothing, which covers earlier commits too.
        let sql = "SELECT to_jsonb(set_config('synchronous_commit', 'on', true)) FROM ringfence.installation \
            WHERE current_setting('synchronous_commit') = 'off' FOR KEY SHARE";
        send_one(self, Statement::new(sql, [])).await.map(drop)
    }

    async fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        let events = serde_json::to_value(events).map_err(|error| unreadable(&error))?;
        send_one(self, rows::learn(realm, events, now_unix_ms)).await.map(drop)
    }

    async fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        let events = serde_json::to_value(withdrawals).map_err(|error| unreadable(&error))?;
        let values = [Value::text(&realm.cluster), Value::Json(Some(events)), Value::number(now_unix_ms)];
        send_one(self, Statement::new("SELECT NULL::jsonb FROM ringfence.withdraw($1, $2, $3)", values))
            .await
            .map(drop)
    }

    async fn reseed(
        &mut self,
        grant: &GrantClaims,
        scopes: &[Scope],
    ) -> Result<Reseeded, GuardError<S::Error>> {
        let grant = serde_json::to_value(grant).map_err(|error| unreadable(&error))?;
        let values =
            [Value::Json(Some(grant)), Value::Texts(Some(scopes.iter().map(Scope::to_string).collect()))];
        let report = send_one(self, Statement::new("SELECT ringfence.reseed($1, $2)", values)).await?;
        serde_json::from_value(report.unwrap_or_default()).map_err(|error| unreadable(&error))
    }

    async fn undecided_clusters(
        &mut self,
        realm: &Realm,
    ) -> Result<Vec<UndecidedCluster>, GuardError<S::Error>> {
        let statement =
            Statement::new("SELECT ringfence.undecided_clusters($1, $2)", rows::realm_parameters(realm));
        serde_json::from_value(send_one(self, statement).await?.unwrap_or_default())
            .map_err(|error| unreadable(&error))
    }

    async fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> Result<(), GuardError<S::Error>> {
        let [cluster, tenant] = rows::realm_parameters(realm);
        let decision = match decision {
            ClusterDecision::Adopt => "adopt",
            ClusterDecision::Discard => "discard",
        };
        let values = [cluster, tenant, Value::text(&other), Value::text(decision)];
        send_one(
            self,
            Statement::new("SELECT NULL::jsonb FROM ringfence.decide_cluster($1, $2, $3, $4)", values),
        )
        .await
        .map(drop)
    }

    async fn marks_at(&mut self, realm: &Realm, scope: &str) -> Result<ModeMarks, GuardError<S::Error>> {
        let found = send_one(self, rows::marks_at(realm, scope)).await?;
        found.map_or_else(|| Ok(ModeMarks::default()), rows::marks).map_err(|error| unreadable(&error))
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>, GuardError<S::Error>> {
        let found = send_one(self, rows::record_of(id)).await?;
        found.map(|row| rows::record(row, id)).transpose().map_err(|error| unreadable(&error))
    }

    async fn refer(&mut self, id: &RecordId, reference: &str) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::refer(id, reference)).await.map(drop)
    }

    async fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<S::Error>> {
        let found = send_one(self, rows::unknown_at(realm, now_unix_ms, limit)).await?.unwrap_or_default();
        rows::records(found, realm).map_err(|error| unreadable(&error))
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, GuardError<S::Error>> {
        let fields = send_one(self, rows::changed_since(realm, resource, version)).await?.unwrap_or_default();
        serde_json::from_value(fields).map_err(|error| unreadable(&error))
    }

    async fn post(&mut self, realm: &Realm, message: &OutboxMessage) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::post(realm, slice::from_ref(message))).await.map(drop)
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<PendingMessage>, GuardError<S::Error>> {
        let found = send_one(self, rows::waiting(realm, topic, limit)).await?.unwrap_or_default();
        rows::decode_messages(found).map_err(|error| unreadable(&error))
    }

    async fn count_waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<u32, GuardError<S::Error>> {
        let count = send_one(self, rows::count_waiting(realm, topic, limit)).await?.unwrap_or_default();
        serde_json::from_value(count).map_err(|error| unreadable(&error))
    }

    async fn claim_message(
        &mut self,
        number: u64,
        claim: &MessageClaim,
    ) -> Result<bool, GuardError<S::Error>> {
        Ok(send_one(self, rows::claim_message(number, claim)).await?.is_some())
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<S::Error>> {
        send_one(self, Statement::new(rows::DELETE_MESSAGE, [Value::number(number)])).await.map(drop)
    }

    async fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> Result<u64, GuardError<S::Error>> {
        let retire = rows::retire_before(realm, ended_unix_ms);
        Ok(send_one(self, retire).await?.and_then(|retired| retired.as_u64()).unwrap_or_default())
    }
}
