//! What a driver has to do, and all that follows from it.
use super::{glance, message, rows, statement::Statement, statement::Value};
use crate::{
    error::GuardError,
    judge::{Admission, Verdict},
    marks::{ModeMarks, Realm},
    outbox::{Letter, Waiting},
    record::{Record, RecordId},
    store::Transaction,
    tag::Version,
};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    body::{FenceEvent, Withdrawal},
    claims::GrantClaims,
};
use serde_json::Value as Json;
use std::slice;

const SAVEPOINT: Statement = Statement::command("SAVEPOINT ringfence_judged");
const UNDO: Statement = Statement::command("ROLLBACK TO ringfence_judged");

/// A transaction as its driver has it. Sealed: nobody else can name it.
pub trait Session: Sized + Send {
    /// What the driver fails with.
    type Error: Send;
    /// What the service writes through.
    type Target;
    /// Whether the first statements may be sent before it is known that the transaction was begun.
    const SENDS_WITH_BEGIN: bool;

    /// Sends statements, in one go where the driver can: what each of them answered. The first that fails is what is told:
    /// those after it only say that the transaction is at an end.
    fn send(
        &mut self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<Vec<Option<Json>>, GuardError<Self::Error>>> + Send;

    /// Sends the last statements and commits, in one go where the driver can.
    fn end(
        self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// What the service writes through.
    fn target(&self) -> &Self::Target;

    /// What the service writes through.
    fn target_mut(&mut self) -> &mut Self::Target;
}

/// What the functions answer is of this crate's own making: what can't be read is damage.
fn unreadable<E>(error: &serde_json::Error) -> GuardError<E> {
    let detail = format!("the schema `ringfence` answers in another way than this version knows: {error}");
    Problem::new(ErrorCode::Internal, detail).into()
}

/// One statement, and what it answered.
async fn ask<S: Session>(
    session: &mut S,
    statement: Statement,
) -> Result<Option<Json>, GuardError<S::Error>> {
    Ok(session.send(vec![statement]).await?.pop().flatten())
}

impl<S: Session> Transaction for S {
    type Error = S::Error;
    type Target = S::Target;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<S::Error>> {
        let told = self
            .send(vec![glance::judge_at_once(admission, S::SENDS_WITH_BEGIN), SAVEPOINT])
            .await?
            .swap_remove(0);
        let Some(told) = told else {
            return Ok(glance::judged_here(admission));
        };
        message::verdict(told, admission).map_err(|error| unreadable(&error))
    }

    async fn undo(&mut self) -> Result<(), GuardError<S::Error>> {
        ask(self, UNDO).await.map(drop)
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(ask(self, message::finish(record)).await? == Some(Json::Bool(true)))
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<S::Error>> {
        Ok(ask(self, message::free(record)).await? == Some(Json::Bool(true)))
    }

    async fn conclude(self, record: &Record, letters: &[Letter]) -> Result<(), GuardError<S::Error>> {
        let mut last = vec![message::keep(record)];
        if !letters.is_empty() {
            last.push(rows::post(&record.id.realm, letters));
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
        ask(self, Statement::new("SELECT ringfence.see($1)", [Value::Json(Some(grant))])).await.map(drop)
    }

    async fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        let events = serde_json::to_value(events).map_err(|error| unreadable(&error))?;
        ask(self, rows::learn(realm, events, now_unix_ms)).await.map(drop)
    }

    async fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<S::Error>> {
        let events = serde_json::to_value(withdrawals).map_err(|error| unreadable(&error))?;
        let values = [Value::text(&realm.cluster), Value::Json(Some(events)), Value::number(now_unix_ms)];
        ask(self, Statement::new("SELECT NULL::jsonb FROM ringfence.withdraw($1, $2, $3)", values))
            .await
            .map(drop)
    }

    async fn marks_at(&mut self, realm: &Realm, scope: &str) -> Result<ModeMarks, GuardError<S::Error>> {
        let found = ask(self, rows::marks_at(realm, scope)).await?;
        found.map_or_else(|| Ok(ModeMarks::default()), rows::marks).map_err(|error| unreadable(&error))
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>, GuardError<S::Error>> {
        let found = ask(self, rows::record_of(id)).await?;
        found.map(|row| rows::record(row, id)).transpose().map_err(|error| unreadable(&error))
    }

    async fn refer(&mut self, id: &RecordId, reference: &str) -> Result<(), GuardError<S::Error>> {
        ask(self, rows::refer(id, reference)).await.map(drop)
    }

    async fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<S::Error>> {
        let found = ask(self, rows::unknown_at(realm, now_unix_ms, limit)).await?.unwrap_or_default();
        rows::records(found, realm).map_err(|error| unreadable(&error))
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, GuardError<S::Error>> {
        let fields = ask(self, rows::changed_since(realm, resource, version)).await?.unwrap_or_default();
        serde_json::from_value(fields).map_err(|error| unreadable(&error))
    }

    async fn post(&mut self, realm: &Realm, letter: &Letter) -> Result<(), GuardError<S::Error>> {
        ask(self, rows::post(realm, slice::from_ref(letter))).await.map(drop)
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<Waiting>, GuardError<S::Error>> {
        let found = ask(self, rows::waiting(realm, topic, limit)).await?.unwrap_or_default();
        rows::letters(found).map_err(|error| unreadable(&error))
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<S::Error>> {
        ask(self, Statement::new(rows::FORGET, [Value::number(number)])).await.map(drop)
    }

    async fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> Result<u64, GuardError<S::Error>> {
        let retire = rows::retire_before(realm, ended_unix_ms);
        Ok(ask(self, retire).await?.and_then(|retired| retired.as_u64()).unwrap_or_default())
    }
}
