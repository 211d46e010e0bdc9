//! PostgreSQL storage, using the service's own database, pool and transaction.
//!
//! The checks are SQL functions in the `ringfence` schema, which services in other languages can also call.
//! Install them with [`migrate`], or apply the files in `sql/` manually.
//!
//! [`begin`] creates a transaction that pipelines `BEGIN` with the admission check and `COMMIT` with the
//! operation record. A guarded write then takes three round trips, the same as an unguarded one. If the write
//! is part of a larger transaction, use a [`tokio_postgres::Transaction`], which costs two more. Its
//! isolation level must be `READ COMMITTED`, PostgreSQL's default.
//!
//! Unless the session sets `lock_timeout`, the admission check waits up to 3 s for locks, and each later
//! statement up to 1 s. A timeout returns [`GuardError::Busy`].
//!
//! ```
//! # use ringfence_guard::{Admitted, WriteResponse, Attempt, Done, Expected, Guard, GuardError, Version, Write, postgres};
//! # use tokio_postgres::{Client, Error, Transaction};
//! const RENAME: &str = "UPDATE things SET version = ringfence.next_version(version), name = $2
//!     WHERE id = $1 AND version = ANY ($3) RETURNING version";
//! const VERSION: &str = "SELECT version FROM things WHERE id = $1";
//!
//! async fn rename(
//!     db: &mut Client,
//!     guard: &Guard,
//!     attempt: &Attempt,
//!     expected: &Expected,
//!     (id, name): (&str, &str),
//! ) -> Result<Done, GuardError<Error>> {
//!     let mut write = match guard.admit(postgres::begin(db), attempt).await? {
//!         Admitted::Write(write) => write,
//!         Admitted::Done(done) => return Ok(done),
//!     };
//!     // No `?` here: `finish` needs the error to roll back the write.
//!     let renamed = write.fenced_update(expected, RENAME, &[&id, &name, expected], VERSION, &[&id]).await;
//!     write.finish(renamed.map(|row| WriteResponse::new(204).at(row.get(0)))).await
//! }
//! ```
//!
//! Within a larger transaction, pass `outer.transaction()` to give the guard a savepoint. Do not do this for
//! [`Guard::claim`](crate::Guard::claim), which must be durable before the external effect starts.
//!
//! [`Prepared`] caches the guard's statements on a connection, so that PostgreSQL parses them only once.
//! [`Prepared::fenced_update`] performs a complete single-row write in one call.
//!
//! ```
//! # use ringfence_guard::{WriteResponse, Attempt, Done, Expected, Guard, GuardError, postgres::{FencedUpdate, Prepared}};
//! # use tokio_postgres::{Client, Error, Statement};
//! /// A pooled connection and its prepared statements.
//! struct Connection {
//!     client: Client,
//!     prepared: Prepared,
//!     rename: Statement,
//!     version: Statement,
//! }
//!
//! async fn rename(
//!     Connection { client, prepared, rename, version }: &mut Connection,
//!     guard: &Guard,
//!     attempt: &Attempt,
//!     expected: &Expected,
//!     (id, name): (&str, &str),
//! ) -> Result<Done, GuardError<Error>> {
//!     let update = FencedUpdate {
//!         expected,
//!         statement: rename,
//!         parameters: &[&id, &name, expected],
//!         current: version,
//!         current_parameters: &[&id],
//!         changes: &["name"],
//!     };
//!     prepared.fenced_update(client, guard, attempt, update, |row| Ok(WriteResponse::new(204).at(row.get(0)))).await
//! }
//! ```
//!
//! **Restoring the database from a backup loses later high-water marks and records.** Read the crate
//! documentation before returning it to service.
#[cfg(any(feature = "sqlx", all(feature = "axum", feature = "cluster-no-provider")))]
pub(crate) mod agent_mark;
mod message;
mod migrate;
#[cfg(feature = "postgres")]
mod prepared;
pub(crate) mod protection;
mod rows;
pub(crate) mod session;
#[cfg(feature = "sqlx")]
pub mod sqlx;
pub(crate) mod statement;
#[cfg(any(feature = "sqlx", all(feature = "axum", feature = "cluster-no-provider", feature = "postgres")))]
pub(crate) mod statement_log;
#[cfg(feature = "postgres")]
mod tokio;
#[cfg(feature = "postgres")]
mod write;

#[cfg(feature = "postgres")]
pub use self::{
    prepared::{FencedUpdate, Prepared},
    tokio::{Transaction, begin, migrate},
};
pub(crate) use migrate::apply_migrations;
pub use migrate::{MigrateError, STEPS};

use crate::{error::GuardError, precondition::etag::Version};
use ringfence_protocol::{ErrorCode, Problem};

/// Returns whether a SQLSTATE is transient: a lock timeout, deadlock or serialization failure.
pub(crate) fn is_busy(sqlstate: &str) -> bool {
    ["55P03", "40P01", "40001"].contains(&sqlstate)
}

/// Returns whether a SQLSTATE leaves the outcome of a `COMMIT` unknown. A pooler may have lost its server
/// connection, or the server may have stopped between committing and responding.
pub(crate) fn is_commit_uncertain(sqlstate: &str) -> bool {
    ["08", "57P", "58"].iter().any(|class| sqlstate.starts_with(class))
}

/// Returns whether a driver's error means that the server cannot take writes for now, as during a failover.
#[cfg(feature = "axum")]
pub(crate) fn is_outage(error: &(dyn std::error::Error + 'static)) -> bool {
    // A lost connection, a shutdown, too many connections, a standby, and a transaction that was idle for too long.
    let is_temporary = |sqlstate: &str| {
        ["08", "57P", "53300", "25006", "25P03"].iter().any(|class| sqlstate.starts_with(class))
    };
    #[cfg(feature = "postgres")]
    if let Some(own) = error.downcast_ref::<tokio_postgres::Error>() {
        return own.is_closed()
            || own.code().is_some_and(|code| is_temporary(code.code()))
            || error.source().is_some_and(<dyn std::error::Error>::is::<std::io::Error>);
    }
    #[cfg(feature = "sqlx")]
    if let Some(own) = error.downcast_ref::<::sqlx::Error>() {
        return matches!(own, ::sqlx::Error::Io(_) | ::sqlx::Error::PoolTimedOut)
            || own
                .as_database_error()
                .and_then(|error| error.code())
                .is_some_and(|code| is_temporary(&code));
    }
    false
}

/// Converts a column value to a version.
pub(crate) fn version(number: i64) -> Result<Version, String> {
    u64::try_from(number)
        .ok()
        .and_then(Version::new)
        .ok_or_else(|| format!("invalid version {number}: must be at least 1"))
}

/// Returns the single changed row, or an error if there are several. `changed` must not be empty.
pub(crate) fn only_one<R, E>(mut changed: Vec<R>) -> Result<R, GuardError<E>> {
    match (changed.pop(), changed.len()) {
        (Some(row), 0) => Ok(row),
        (Some(_) | None, _) => {
            let detail = "the service's statement matched more than one row and was rolled back; its predicate \
                 must select a single row";
            Err(Problem::new(ErrorCode::Internal, detail).into())
        }
    }
}
