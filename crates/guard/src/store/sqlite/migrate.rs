//! Migrations for the guard's SQLite tables.
use crate::transaction::Transaction as _;
use rusqlite::Connection;
use std::{path::Path, time::Duration};

/// The migrations, which can also be applied manually, in order. A released migration is never modified.
pub const STEPS: [&str; 8] = [
    include_str!("0001_marks.sql"),
    include_str!("0002_ends.sql"),
    include_str!("0003_operations.sql"),
    include_str!("0004_outbox.sql"),
    include_str!("0005_fence_holders.sql"),
    include_str!("0006_withdrawals.sql"),
    include_str!("0007_history.sql"),
    include_str!("0008_outbox_claims.sql"),
];
/// The newest supported schema version. A step raises the version only if older guards cannot use its result;
/// compatible steps record themselves in the migrations table instead.
const MAX_SCHEMA_VERSION: u32 = 4;

/// The lock timeout for connections created by [`open`].
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// An error migrating the database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// The schema requires a newer version of this crate.
    #[error(
        "the guard's tables have schema version {found}, but the newest supported version is {known}; \
         upgrade ringfence-guard"
    )]
    TooNew {
        /// The version of the tables.
        found: u32,
        /// The newest version that this crate supports.
        known: u32,
    },
    /// The database failed.
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
}

/// Opens a database in WAL mode with `synchronous = FULL`, and migrates it.
///
/// # Errors
/// Returns [`MigrateError`] if opening or migrating fails.
pub fn open(path: impl AsRef<Path>) -> Result<Connection, MigrateError> {
    let mut connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    migrate(&mut connection)?;
    Ok(connection)
}

/// Migrates the guard's `ringfence_…` tables, leaving other tables untouched.
///
/// Idempotent and safe to call concurrently. Takes the write lock only if the schema is not current.
///
/// # Errors
/// Returns [`MigrateError`] and leaves the database unchanged if migration fails.
pub fn migrate(connection: &mut Connection) -> Result<(), MigrateError> {
    if version(connection)? == MAX_SCHEMA_VERSION && last_step(connection)? as usize >= STEPS.len() {
        return Ok(());
    }
    let transaction = super::transaction::begin(connection)?;
    let database = transaction.target();
    // Recheck under the lock: another process may have migrated first.
    let found = version(database)?;
    if found > MAX_SCHEMA_VERSION {
        return Err(MigrateError::TooNew { found, known: MAX_SCHEMA_VERSION });
    }
    let found = last_step(database)?;
    for (number, step) in (1..).zip(STEPS) {
        if number > found {
            database.execute_batch(step)?;
        }
    }
    super::transaction::run(database, "COMMIT")?;
    Ok(())
}

/// 0 where there are no tables yet.
fn version(connection: &Connection) -> rusqlite::Result<u32> {
    if connection.table_exists(None, "ringfence_schema")? {
        connection.query_row("SELECT version FROM ringfence_schema", [], |row| row.get(0))
    } else {
        Ok(0)
    }
}

fn last_step(connection: &Connection) -> rusqlite::Result<u32> {
    if connection.table_exists(None, "ringfence_migrations")? {
        connection.query_row("SELECT max(step) FROM ringfence_migrations", [], |row| row.get(0))
    } else {
        version(connection)
    }
}
