//! The PostgreSQL driver interface and the store implementation built on it.
use super::{
    message, protection, rows,
    statement::{Statement, Value},
};
use crate::{
    admission::{Admission, Effect, Verdict},
    effects::outbox::{OutboxMessage, PendingMessage},
    error::GuardError,
    fence::high_water_marks::ModeFences,
    headers::KEPT_HEADERS,
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId},
    protection::CheckedRows,
    realm::Realm,
    transaction::{
        Transaction,
        calls::{
            BegunRead, ClaimedMessages, EndedMessages, FailedWrite, FinishedWrite, LookupRequest,
            MessageRequest, ReadRequest, WriteError,
        },
    },
    verify::VerifiedGrant,
};
use ringfence_protocol::{
    ErrorCode, Problem, Scope,
    api::{FenceEvent, LookupResult, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json, json};

const SAVEPOINT: Statement = Statement::command("SAVEPOINT ringfence_judged");
const UNDO: Statement = Statement::command("ROLLBACK TO ringfence_judged");

/// A driver's transaction. This trait is sealed.
pub trait Session: Sized + Send {
    /// The driver's error type.
    type Error: Send;
    /// The handle through which the service writes.
    type Target;

    /// Sends statements, pipelined if the driver allows, and returns their results. Only the first error is
    /// returned, since later ones merely report the aborted transaction.
    ///
    /// With `may_commit`, a driver that pipelines also sends `COMMIT`. [`Self::end`] must still follow.
    fn execute_all(
        &mut self,
        statements: Vec<Statement>,
        may_commit: bool,
    ) -> impl Future<Output = Result<Vec<Option<Json>>, WriteError<Self::Error>>> + Send;

    /// Sends statements that do not end the transaction.
    fn send(
        &mut self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<Vec<Option<Json>>, GuardError<Self::Error>>> + Send {
        async move { self.execute_all(statements, false).await.map_err(|failure| failure.error) }
    }

    /// Returns whether `COMMIT` has been sent. A further statement then begins a new transaction.
    fn has_ended(&self) -> bool {
        false
    }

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

fn decode<T: DeserializeOwned, E>(result: Json) -> Result<T, GuardError<E>> {
    serde_json::from_value(result).map_err(|error| unreadable(&error))
}

/// Sends one statement and returns its result.
async fn send_one<S: Session>(session: &mut S, statement: Statement) -> Result<Json, GuardError<S::Error>> {
    Ok(session.send(vec![statement]).await?.pop().flatten().unwrap_or_default())
}

/// Like [`send_one`], for the last statement of a transaction.
async fn send_last<S: Session>(session: &mut S, statement: Statement) -> Result<Json, GuardError<S::Error>> {
    let mut results = session.execute_all(vec![statement], true).await.map_err(|failure| failure.error)?;
    Ok(results.pop().flatten().unwrap_or_default())
}

/// Returns a member of `ringfence.describe_database`.
macro_rules! description {
    ($arguments:literal, $member:literal) => {
        concat!("SELECT to_jsonb(", $member, ") FROM ringfence.describe_database(", $arguments, ")")
    };
}

impl<S: Session> Transaction for S {
    type Error = S::Error;
    type Target = S::Target;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<S::Error>> {
        self.note_grant(&admission.attempt.grant);
        // If a pipelined `BEGIN` is canceled, the admission runs in a transaction of its own. The database refuses to commit
        // that for an unfinished write, but would commit the claim of an effect that nobody then performs.
        if admission.effect != Effect::Inside {
            self.send(Vec::new()).await?;
        }

        let mut results = self.send(vec![message::begin_write(admission), SAVEPOINT]).await?;
        let mut begun = results.swap_remove(0).unwrap_or_default()[0].take();
        let result = begun["verdict"].take();

        // The record of another account or of a person does not reveal its state.
        if result["error"] == "fingerprint_conflict" && result["state"].is_null() {
            let other_account = "another account has used this idempotency key; use a new key";
            let detail = result["detail"].as_str().unwrap_or(other_account);
            return Err(Problem::new(ErrorCode::FingerprintConflict, detail).into());
        }

        if let Some(reason) = protection::position_refusal(&result) {
            return Ok(Verdict::Refused(reason));
        }

        let protection = protection::of_verdict(&result, begun["handle"].as_str());
        let mut verdict = match (result["verdict"].as_str(), admission.attempt.expected()) {
            (Some("refused"), Some(expected)) if protection.is_compared => {
                Verdict::Refused(protection::stale_version(&result, expected.sent()))
            }
            _ => message::verdict(result, admission).map_err(|error| unreadable(&error))?,
        };
        if let Verdict::Permitted { permit, .. } = &mut verdict {
            permit.protection = protection;
        }
        Ok(verdict)
    }

    async fn finish_write(&mut self, write: &FinishedWrite<'_>) -> Result<CheckedRows, WriteError<S::Error>> {
        let mut results = self.execute_all(message::finish_write(write), write.may_commit).await?;
        Ok(protection::checked_rows(&results.swap_remove(0).unwrap_or_default()))
    }

    async fn fail_write(&mut self, write: &FailedWrite<'_>) -> Result<Vec<String>, GuardError<S::Error>> {
        let mut statements = message::fail_write(write, self.has_ended());
        if !self.has_ended() {
            statements.insert(0, UNDO);
        }

        match self.execute_all(statements, write.may_commit).await {
            Ok(mut results) => {
                Ok(decode::<Option<_>, _>(results.pop().flatten().unwrap_or_default())?.unwrap_or_default())
            }
            // The handler's rows are undone, whether or not the receipt has committed.
            Err(WriteError { error: GuardError::Uncertain(error), .. }) => Err(GuardError::Store(error)),
            Err(WriteError { error, .. }) => Err(error),
        }
    }

    async fn begin_read(&mut self, read: &ReadRequest) -> Result<BegunRead, GuardError<S::Error>> {
        decode(send_last(self, rows::begin_read(read)).await?)
    }

    async fn look_up(
        &mut self,
        lookup: &LookupRequest<'_>,
    ) -> Result<Option<LookupResult>, GuardError<S::Error>> {
        let mut found = send_one(self, rows::look_up(lookup)).await?;
        for record in
            found.get_mut("records").and_then(Json::as_object_mut).into_iter().flat_map(Map::values_mut)
        {
            if let Some(kept) = record.get_mut(KEPT_HEADERS).map(Json::take) {
                record["headers"] = kept;
            }
        }
        decode(found).map(Some)
    }

    async fn command_key(&mut self) -> Result<Vec<u8>, GuardError<S::Error>> {
        let key = send_one(self, Statement::new(description!("with_command_key => true", "command_key"), []))
            .await?;
        let key = key.as_str().and_then(|key| hex::decode(key).ok());
        key.ok_or_else(|| {
            Problem::new(ErrorCode::Internal, "the `ringfence` schema has no command key").into()
        })
    }

    async fn protected_resources(&mut self) -> Result<Option<Json>, GuardError<S::Error>> {
        send_one(self, Statement::new(description!("with_families => true", "families"), [])).await.map(Some)
    }

    async fn instance(&mut self) -> Result<Option<String>, GuardError<S::Error>> {
        decode(send_one(self, Statement::new(description!("", "instance"), [])).await?)
    }

    async fn database_id(&mut self) -> Result<Option<String>, GuardError<S::Error>> {
        decode(send_one(self, Statement::new(description!("", "guard_id"), [])).await?)
    }

    async fn undo(&mut self) -> Result<(), GuardError<S::Error>> {
        send_one(self, UNDO).await.map(drop)
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(send_one(self, message::resolve(record, record.state.as_str())).await?.is_null())
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(send_one(self, message::resolve(record, "freed")).await?.is_null())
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
        let sql = "SELECT NULL::jsonb FROM ringfence.observe_grant($1)";
        send_one(self, Statement::new(sql, [Value::Json(Some(json!(grant)))])).await.map(drop)
    }

    async fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::store_events(realm, json!(events), now_unix_ms)).await.map(drop)
    }

    async fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::store_events(realm, json!(withdrawals), now_unix_ms)).await.map(drop)
    }

    async fn reseed(
        &mut self,
        grant: &GrantClaims,
        scopes: &[Scope],
    ) -> Result<Reseeded, GuardError<S::Error>> {
        let values = [
            Value::Json(Some(json!(grant))),
            Value::Texts(Some(scopes.iter().map(Scope::to_string).collect())),
        ];
        decode(send_one(self, Statement::new("SELECT ringfence.reseed($1, $2)", values)).await?)
    }

    async fn undecided_clusters(
        &mut self,
        realm: &Realm,
    ) -> Result<Vec<UndecidedCluster>, GuardError<S::Error>> {
        decode(send_one(self, rows::in_realm(description!("$1, $2", "undecided"), realm, [])).await?)
    }

    async fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> Result<(), GuardError<S::Error>> {
        let decision = match decision {
            ClusterDecision::Adopt => "adopt",
            ClusterDecision::Discard => "discard",
        };
        let sql = "SELECT NULL::jsonb FROM ringfence.decide_cluster($1, $2, $3, $4)";
        send_one(self, rows::in_realm(sql, realm, [Value::text(&other), Value::text(decision)]))
            .await
            .map(drop)
    }

    async fn fences_at(&mut self, realm: &Realm, scope: &str) -> Result<ModeFences, GuardError<S::Error>> {
        let found = send_one(self, rows::fences_at(realm, scope)).await?;
        if found.is_null() {
            return Ok(ModeFences::default());
        }
        rows::fences(found).map_err(|error| unreadable(&error))
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>, GuardError<S::Error>> {
        let found = send_one(self, rows::record_of(id)).await?;
        Ok(rows::records(found, &id.realm).map_err(|error| unreadable(&error))?.pop())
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
        let found = send_one(self, rows::unknown_at(realm, now_unix_ms, limit)).await?;
        rows::records(found, realm).map_err(|error| unreadable(&error))
    }

    async fn post(&mut self, realm: &Realm, message: &OutboxMessage) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::post_messages(realm, &[message])).await.map(drop)
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<PendingMessage>, GuardError<S::Error>> {
        let found = send_one(self, rows::list_messages(realm, topic, limit)).await?;
        Ok(rows::messages(found).map_err(|error| unreadable(&error))?.messages)
    }

    async fn claim_messages(
        &mut self,
        realm: &Realm,
        request: &MessageRequest<'_>,
    ) -> Result<ClaimedMessages, GuardError<S::Error>> {
        let found = send_last(self, rows::claim_messages(realm, request)).await?;
        rows::messages(found).map_err(|error| unreadable(&error))
    }

    async fn end_messages(
        &mut self,
        claimant: &str,
        ended: &EndedMessages,
    ) -> Result<(), GuardError<S::Error>> {
        send_last(self, rows::end_messages(Some(claimant), &ended.delivered, &ended.invalid)).await.map(drop)
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<S::Error>> {
        send_one(self, rows::end_messages(None, &[number], &[])).await.map(drop)
    }

    async fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> Result<u64, GuardError<S::Error>> {
        let sql = "SELECT to_jsonb(ringfence.maintain($1, $2, retention_ms => 0, now_unix_ms => $3))";
        decode(send_one(self, rows::in_realm(sql, realm, [Value::number(ended_unix_ms)])).await?)
    }
}
