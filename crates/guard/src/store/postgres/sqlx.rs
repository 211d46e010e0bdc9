//! PostgreSQL storage through `sqlx`, in a transaction from the service's pool.
//!
//! This driver does not pipeline, so the admission check, its savepoint and the operation record each cost an extra
//! round trip. It caches prepared statements automatically.
//!
//! ```
//! # use ringfence_guard::{Admitted, WriteResponse, Attempt, Done, Expected, Guard, GuardError, Version, Write};
//! # use sqlx::{Error, PgPool, Row, query};
//! const RENAME: &str = "UPDATE things SET version = ringfence.next_version(version), name = $2
//!     WHERE id = $1 AND version = ANY ($3) RETURNING version";
//! const VERSION: &str = "SELECT version FROM things WHERE id = $1";
//!
//! async fn rename(
//!     pool: &PgPool,
//!     guard: &Guard,
//!     attempt: &Attempt,
//!     expected: &Expected,
//!     (id, name): (&str, &str),
//! ) -> Result<Done, GuardError<Error>> {
//!     let mut write = match guard.admit(pool.begin().await?, attempt).await? {
//!         Admitted::Write(write) => write,
//!         Admitted::Done(done) => return Ok(done),
//!     };
//!     // No `?` here: `finish` needs the error to roll back the write.
//!     let rename = query(RENAME).bind(id).bind(name).bind(expected);
//!     let renamed = write.fenced_update(expected, rename, query(VERSION).bind(id)).await;
//!     write.finish(renamed.and_then(|row| Ok(WriteResponse::new(204).at(row.try_get(0)?)))).await
//! }
//! ```
use super::{
    agent_tag,
    driver::{is_busy, is_commit_uncertain, only_one},
    migrate::{MigrateError, apply_migrations},
    protection,
    session::Session,
    statement::{Statement, Value},
    statement_log,
};
use crate::{
    error::GuardError,
    precondition::{Expected, etag::Version},
    transaction::calls::WriteError,
    write::Write,
};
use serde_json::Value as Json;
use sqlx::{
    Decode, Encode, Error, Executor, PgConnection, Postgres, Row, Transaction, Type,
    encode::IsNull,
    error::BoxDynError,
    postgres::{
        PgArgumentBuffer, PgArguments, PgDatabaseError, PgHasArrayType, PgPoolOptions, PgRow, PgTypeInfo,
        PgValueRef,
    },
    query::Query,
    raw_sql,
};

/// Returns the options of a pool on which an agent's request cannot change a protected row outside its guarded write.
///
/// The pool tags each connection that such a request acquires, in `application_name`. That statement replaces the usual
/// test of an idle connection, so it costs no further round trip. The pool also reports which tables a direct read has
/// queried. Do not replace `before_acquire`, `after_connect` or `after_release`.
///
/// sqlx skips these hooks in `try_acquire`, `try_begin` and `try_begin_with`, so the guard cannot tell who calls them. On
/// such a connection, a person cannot change a protected row either. Use `acquire` or `begin`. The pool tags a returned
/// connection for this with one statement, in a task of its own. It misses a connection that `min_connections` has opened
/// and no task has used yet.
///
/// ```no_run
/// # async fn connect() -> sqlx::Result<sqlx::PgPool> {
/// ringfence_guard::postgres::sqlx::pool_options().max_connections(20).connect("postgres:///shop").await
/// # }
/// ```
#[must_use]
pub fn pool_options() -> PgPoolOptions {
    PgPoolOptions::new()
        .test_before_acquire(false)
        .after_connect(|connection, _| Box::pin(prepare_for_task(connection)))
        .before_acquire(|connection, _| Box::pin(async { prepare_for_task(connection).await.map(|()| true) }))
        .after_release(|connection, _| Box::pin(async { prepare_for_pool(connection).await.map(|()| true) }))
}

async fn prepare_for_pool(connection: &mut PgConnection) -> Result<(), Error> {
    statement_log::hooks::finish(connection).await?;
    connection.execute(agent_tag::UNKNOWN_CALLER).await.map(drop)
}

async fn prepare_for_task(connection: &mut PgConnection) -> Result<(), Error> {
    connection.execute(agent_tag::statement()).await?;
    statement_log::hooks::start(connection).await
}

/// Migrates the `ringfence` schema and commits, leaving other schemas untouched. Idempotent and safe to call
/// concurrently.
///
/// If a table is in use, it yields to other writers and retries, for two minutes or the connection's
/// `lock_timeout`.
///
/// # Errors
/// Returns [`MigrateError`] and leaves the database unchanged if migration fails.
pub async fn migrate(transaction: Transaction<'_, Postgres>) -> Result<(), MigrateError<Error>> {
    apply_migrations(transaction).await
}

impl From<Error> for GuardError<Error> {
    fn from(error: Error) -> Self {
        let own = error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
        if let Some(rejection) = own.and_then(|own| protection::rejection(own.code(), own.detail())) {
            return rejection;
        }
        let code = error.as_database_error().and_then(|error| error.code());
        if code.is_some_and(|code| is_busy(&code)) { Self::Busy } else { Self::Store(error) }
    }
}

/// Classifies a commit error. Without a definite response from the server, the outcome is uncertain.
fn commit_error(error: Error) -> GuardError<Error> {
    let code = error.as_database_error().and_then(|error| error.code());
    let is_known = code.is_some_and(|code| !is_commit_uncertain(&code));
    if is_known { error.into() } else { GuardError::Uncertain(error) }
}

async fn execute_statement(
    connection: &mut PgConnection,
    statement: Statement,
) -> Result<Option<Json>, Error> {
    if statement.is_command {
        connection.execute(raw_sql(statement.sql)).await?;
        return Ok(None);
    }
    let query = statement.values.into_iter().fold(::sqlx::query(statement.sql), |query, value| match value {
        Value::Text(value) => query.bind(value),
        Value::Texts(value) => query.bind(value),
        Value::Integer(value) => query.bind(value),
        Value::Bigint(value) => query.bind(value),
        Value::Bigints(value) => query.bind(value),
        Value::Boolean(value) => query.bind(value),
        Value::Json(value) => query.bind(value),
        Value::Bytes(value) => query.bind(value),
    });
    let row = query.fetch_optional(connection).await?;
    row.map_or(Ok(None), |row| row.try_get(0))
}

async fn execute_each(
    connection: &mut PgConnection,
    statements: Vec<Statement>,
) -> Result<Vec<Option<Json>>, WriteError<Error>> {
    let mut results = Vec::with_capacity(statements.len());
    for statement in statements {
        results.push(execute_statement(connection, statement).await.map_err(|error| {
            let own = error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
            let wrote_nothing = protection::wrote_nothing(own.and_then(PgDatabaseError::detail));
            WriteError { error: error.into(), wrote_nothing }
        })?);
    }
    Ok(results)
}

/// A connection on which each statement commits by itself. Work that takes one statement saves two round trips on it.
#[cfg(feature = "cluster-no-provider")]
pub(crate) struct Autocommit(pub(crate) sqlx::pool::PoolConnection<Postgres>);

#[cfg(feature = "cluster-no-provider")]
impl Session for Autocommit {
    type Error = Error;
    type Target = PgConnection;

    async fn execute_all(
        &mut self,
        statements: Vec<Statement>,
        _may_commit: bool,
    ) -> Result<Vec<Option<Json>>, WriteError<Error>> {
        execute_each(&mut self.0, statements).await
    }

    async fn end(mut self, statements: Vec<Statement>) -> Result<(), GuardError<Error>> {
        self.send(statements).await.map(drop)
    }

    fn target(&self) -> &PgConnection {
        &self.0
    }

    fn target_mut(&mut self) -> &mut PgConnection {
        &mut self.0
    }
}

impl Session for Transaction<'_, Postgres> {
    type Error = Error;
    type Target = PgConnection;

    async fn execute_all(
        &mut self,
        statements: Vec<Statement>,
        _may_commit: bool,
    ) -> Result<Vec<Option<Json>>, WriteError<Error>> {
        execute_each(self, statements).await
    }

    async fn end(mut self, statements: Vec<Statement>) -> Result<(), GuardError<Error>> {
        self.send(statements).await?;
        self.commit().await.map_err(commit_error)
    }

    fn target(&self) -> &PgConnection {
        self
    }

    fn target_mut(&mut self) -> &mut PgConnection {
        self
    }
}

/// The write also dereferences to the connection: `query(…).execute(&mut **write)`. Do not modify the
/// `ringfence` schema.
impl Write<Transaction<'_, Postgres>> {
    /// Updates one row with a statement that checks the version in its predicate and has a `RETURNING`
    /// clause.
    ///
    /// Bind [`Expected`] as a parameter: `… WHERE id = $1 AND version = ANY ($2)`. To create a row, use
    /// `ON CONFLICT DO NOTHING`. `current` selects the current version, and runs for previews and when no row
    /// changed.
    ///
    /// # Errors
    /// - [`Reason::StaleVersion`](crate::Reason::StaleVersion) if the version does not match.
    /// - `not_found` if no row changed and the resource is absent, as the precondition required.
    /// - `internal` if the predicate matched more than one row.
    pub async fn fenced_update(
        &mut self,
        expected: &Expected,
        update: Query<'_, Postgres, PgArguments>,
        current: Query<'_, Postgres, PgArguments>,
    ) -> Result<PgRow, GuardError<Error>> {
        if self.is_preview() {
            let found = version(self, current).await?;
            self.set_current_version(found);
            let changed = update.fetch_all(&mut **self).await?;
            return if changed.is_empty() { Err(expected.unmet(found)) } else { only_one(changed) };
        }
        let changed = update.fetch_all(&mut **self).await?;
        if changed.is_empty() {
            return Err(expected.unmet(version(self, current).await?));
        }
        only_one(changed)
    }
}

async fn version(
    connection: &mut PgConnection,
    current: Query<'_, Postgres, PgArguments>,
) -> Result<Option<Version>, Error> {
    current.fetch_optional(connection).await?.map(|row| row.try_get(0)).transpose()
}

/// The versions that may be replaced, as `bigint[]`.
impl Type<Postgres> for Expected {
    fn type_info() -> PgTypeInfo {
        i64::array_type_info()
    }
}

impl Encode<'_, Postgres> for Expected {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        let numbers: Vec<_> = self.versions().iter().map(|version| version.get().cast_signed()).collect();
        numbers.encode_by_ref(buffer)
    }
}

impl Type<Postgres> for Version {
    fn type_info() -> PgTypeInfo {
        <i64 as Type<Postgres>>::type_info()
    }
}

impl Encode<'_, Postgres> for Version {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        <i64 as Encode<Postgres>>::encode_by_ref(&self.get().cast_signed(), buffer)
    }
}

impl Decode<'_, Postgres> for Version {
    fn decode(value: PgValueRef<'_>) -> Result<Self, BoxDynError> {
        Ok(super::driver::version(<i64 as Decode<Postgres>>::decode(value)?)?)
    }
}
