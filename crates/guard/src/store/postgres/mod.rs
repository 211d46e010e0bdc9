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
//! statement up to 1 s. A timeout returns [`GuardError::Busy`](crate::GuardError::Busy).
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
pub(crate) mod agent_tag;
pub(crate) mod driver;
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
    prepared::FencedUpdate,
    tokio::{Prepared, Transaction, begin, migrate},
};
pub use migrate::{MigrateError, STEPS};
