//! SQLite storage, using the service's own database.
//!
//! High-water marks, operation records and resources share one file. Each guarded write runs in one
//! `BEGIN IMMEDIATE` transaction, so no other writer can intervene between the check and the commit. Call
//! [`migrate`] or [`open`] before the first guarded call.
//!
//! ```
//! # use ringfence_guard::{WriteResponse, Attempt, Done, Expected, Guard, GuardError, Version, sqlite};
//! # use rusqlite::{Connection, OptionalExtension};
//! fn rename(
//!     db: &mut Connection,
//!     guard: &Guard,
//!     attempt: &Attempt,
//!     expected: &Expected,
//!     (id, name): (&str, &str),
//! ) -> Result<Done, GuardError<rusqlite::Error>> {
//!     guard.write(sqlite::begin(db)?, attempt, |tx| {
//!         let version: Version = tx.fenced_update(
//!             expected,
//!             "UPDATE things SET version = max(version, (SELECT version_floor FROM ringfence_history)) + 1, name = ?2
//!              WHERE id = ?1 AND version IN (SELECT value FROM json_each(?3)) RETURNING version",
//!             (id, name, expected),
//!             |row| row.get(0),
//!             |db| db.query_row("SELECT version FROM things WHERE id = ?1", [id], |row| row.get(0)).optional(),
//!         )?;
//!         Ok(WriteResponse::new(204).at(version))
//!     })
//! }
//! ```
//!
//! **Restoring the file from a backup loses later high-water marks and records.** Read the crate
//! documentation before returning it to service.
mod fences;
mod migrate;
mod outbox;
mod records;
mod rows;
mod transaction;
mod write;

pub use migrate::{MigrateError, STEPS, migrate, open};
pub use transaction::{BUSY_RETRY_TIMEOUT, Transaction, begin};
