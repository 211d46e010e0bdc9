//! The `tokio-postgres` driver, with statement pipelining.
use super::{
    driver::{is_busy, is_commit_uncertain},
    migrate::{MigrateError, apply_migrations},
    protection,
    session::Session,
    statement::{Statement, Value},
};
use crate::{error::GuardError, transaction::calls::WriteError, verify::VerifiedGrant};
use futures_util::future::join_all;
use serde_json::Value as Json;
use std::{
    fmt,
    pin::pin,
    task::{Context, Waker},
};
use tokio_postgres::{
    Client, Error,
    error::DbError,
    types::{ToSql, Type},
};

const BEGIN: Statement = Statement::command("BEGIN ISOLATION LEVEL READ COMMITTED");
const COMMIT: Statement = Statement::command("COMMIT");

impl From<Error> for GuardError<Error> {
    fn from(error: Error) -> Self {
        if let Some(rejection) =
            error.as_db_error().and_then(|own| protection::rejection(own.code().code(), own.detail()))
        {
            return rejection;
        }
        if error.code().is_some_and(|code| is_busy(code.code())) { Self::Busy } else { Self::Store(error) }
    }
}

/// Classifies the error of pipelined statements, of which one may have been `COMMIT`.
fn write_error(error: Error, may_have_committed: bool) -> WriteError<Error> {
    let wrote_nothing = protection::wrote_nothing(error.as_db_error().and_then(DbError::detail));
    WriteError { error: if may_have_committed { commit_error(error) } else { error.into() }, wrote_nothing }
}

/// Classifies a commit error. Without a definite response from the server, the outcome is uncertain.
fn commit_error(error: Error) -> GuardError<Error> {
    let is_known = error.code().is_some_and(|code| !is_commit_uncertain(code.code()));
    if is_known { error.into() } else { GuardError::Uncertain(error) }
}

impl Value {
    fn typed(&self) -> (&(dyn ToSql + Sync), Type) {
        match self {
            Self::Text(value) => (value, Type::TEXT),
            Self::Texts(value) => (value, Type::TEXT_ARRAY),
            Self::Integer(value) => (value, Type::INT4),
            Self::Bigint(value) => (value, Type::INT8),
            Self::Bigints(value) => (value, Type::INT8_ARRAY),
            Self::Boolean(value) => (value, Type::BOOL),
            Self::Json(value) => (value, Type::JSONB),
            Self::Bytes(value) => (value, Type::BYTEA),
        }
    }
}

/// Pipelines statements. Each is sent when its future is first polled, which happens immediately and in
/// order.
async fn send(
    client: &Client,
    prepared: Option<&Prepared>,
    statements: &[Statement],
) -> Result<Vec<Option<Json>>, Error> {
    join_all(statements.iter().map(|statement| execute_statement(client, prepared, statement)))
        .await
        .into_iter()
        .collect()
}

/// Executes a statement in one round trip: it is prepared, explicitly typed or without parameters.
async fn execute_statement(
    client: &Client,
    prepared: Option<&Prepared>,
    statement: &Statement,
) -> Result<Option<Json>, Error> {
    if statement.is_command {
        return client.batch_execute(statement.sql).await.map(|()| None);
    }
    let values: Vec<_> = statement.values.iter().map(Value::typed).collect();
    let rows = match prepared.and_then(|prepared| prepared.of(statement)) {
        Some(known) => {
            let values: Vec<_> = values.into_iter().map(|(value, _)| value).collect();
            client.query(known, &values).await?
        }
        None => client.query_typed(statement.sql, &values).await?,
    };
    rows.first().map_or(Ok(None), |row| row.try_get(0))
}

/// Migrates the `ringfence` schema, leaving other schemas untouched. Idempotent and safe to call
/// concurrently.
///
/// If a table is in use, it yields to other writers and retries, for two minutes or the connection's
/// `lock_timeout`.
///
/// # Errors
/// Returns [`MigrateError`] and leaves the database unchanged if migration fails.
pub async fn migrate(client: &mut Client) -> Result<(), MigrateError<Error>> {
    apply_migrations(begin(client)).await
}

/// A `tokio-postgres` transaction. Sealed, like [`Session`].
pub trait Connected: Session<Error = Error> {
    /// Returns the underlying connection.
    fn client(&self) -> &Client;
}

impl Connected for tokio_postgres::Transaction<'_> {
    fn client(&self) -> &Client {
        Self::client(self)
    }
}

impl Connected for Transaction<'_> {
    fn client(&self) -> &Client {
        self.client
    }
}

/// The service's own transaction, which may be part of a larger one.
impl Session for tokio_postgres::Transaction<'_> {
    type Error = Error;
    type Target = Self;

    async fn execute_all(
        &mut self,
        statements: Vec<Statement>,
        _may_commit: bool,
    ) -> Result<Vec<Option<Json>>, WriteError<Error>> {
        send(self.client(), None, &statements).await.map_err(|error| write_error(error, false))
    }

    async fn end(self, statements: Vec<Statement>) -> Result<(), GuardError<Error>> {
        send(self.client(), None, &statements).await?;
        self.commit().await.map_err(commit_error)
    }

    fn target(&self) -> &Self {
        self
    }

    fn target_mut(&mut self) -> &mut Self {
        self
    }
}

const NOT_BEGUN: &str =
    "the transaction has not begun; use `Client::transaction` to write before the guard's check";

/// A transaction that pipelines `BEGIN` with the admission check and `COMMIT` with the operation record.
///
/// A guarded write takes three round trips, the same as an unguarded one. Dropping an uncommitted transaction
/// rolls it back.
pub struct Transaction<'c> {
    /// Borrowed mutably to exclude other users, but held as a shared reference so that no nested transaction
    /// can start.
    client: &'c Client,
    prepared: Option<&'c Prepared>,
    is_open: bool,
    grant: Option<VerifiedGrant>,
}

/// Creates a transaction for [`Guard::admit`](crate::Guard::admit). `BEGIN` is deferred until the first
/// statement.
#[must_use]
pub const fn begin(client: &mut Client) -> Transaction<'_> {
    Transaction::on(client, None)
}

impl<'c> Transaction<'c> {
    pub(super) const fn on(client: &'c Client, prepared: Option<&'c Prepared>) -> Self {
        Self { client, prepared, is_open: false, grant: None }
    }

    async fn raise_fences(&mut self, grant: &VerifiedGrant) -> Result<(), GuardError<Error>> {
        crate::transaction::Transaction::observe(self, grant.claims()).await?;
        self.execute_all(Vec::new(), true).await.map(drop).map_err(|failure| failure.error)
    }
}

impl<'c> Session for Transaction<'c> {
    type Error = Error;
    type Target = &'c Client;

    async fn execute_all(
        &mut self,
        mut statements: Vec<Statement>,
        may_commit: bool,
    ) -> Result<Vec<Option<Json>>, WriteError<Error>> {
        let (skipped, asked) = (usize::from(!self.is_open), statements.len());
        if !self.is_open {
            statements.insert(0, BEGIN);
        }
        // A failed statement aborts the transaction, so the pipelined `COMMIT` then commits nothing.
        if may_commit {
            statements.push(COMMIT);
        }
        self.is_open = !may_commit;

        let may_have_committed = may_commit && !self.client.is_closed();
        match send(self.client, self.prepared, &statements).await {
            Ok(results) => Ok(results.into_iter().skip(skipped).take(asked).collect()),
            Err(error) => Err(write_error(error, may_have_committed)),
        }
    }

    fn has_ended(&self) -> bool {
        !self.is_open
    }

    async fn end(mut self, statements: Vec<Statement>) -> Result<(), GuardError<Error>> {
        if statements.is_empty() && !self.is_open {
            return Ok(());
        }
        let ended = self.execute_all(statements, true).await.map(drop).map_err(|failure| failure.error);
        if let (Err(_), Some(grant)) = (&ended, self.grant.take()) {
            // The caller needs the first error, whether or not this succeeds.
            self.raise_fences(&grant).await.ok();
        }
        ended
    }

    fn note_grant(&mut self, grant: &VerifiedGrant) {
        self.grant = Some(grant.clone());
    }

    /// # Panics
    /// Panics if the guard has not yet begun the transaction, because earlier statements would autocommit. To
    /// write before the guard's check, use `Client::transaction`.
    fn target(&self) -> &&'c Client {
        assert!(self.is_open, "{NOT_BEGUN}");
        &self.client
    }

    /// # Panics
    /// See [`Self::target`].
    fn target_mut(&mut self) -> &mut &'c Client {
        assert!(self.is_open, "{NOT_BEGUN}");
        &mut self.client
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("is_open", &self.is_open).finish_non_exhaustive()
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if self.is_open {
            // The first poll sends the statement. The connection task consumes the response.
            let rollback = pin!(self.client.simple_query_raw("ROLLBACK"));
            let _is_sent = rollback.poll(&mut Context::from_waker(Waker::noop())).is_ready();
        }
    }
}

/// The guard's statements, prepared on one connection. Keep this value for the lifetime of that connection.
///
/// Behind a transaction-mode pooler, use [`begin`](super::begin), which needs no prepared statements.
#[derive(Debug, Clone)]
pub struct Prepared(pub(super) [(&'static str, tokio_postgres::Statement); 2]);
