//! The schema `ringfence`, by the numbered steps in `sql/`. They can as well be run by hand, in order.
use super::{session::Session, statement::Statement};
use crate::error::GuardError;
use serde_json::Value as Json;

/// The steps: number n takes a database from n − 1 to n. A step that was released is never changed.
pub const STEPS: [&str; 6] = [
    include_str!("../../../sql/0001_tables.sql"),
    include_str!("../../../sql/0002_marks.sql"),
    include_str!("../../../sql/0003_operations.sql"),
    include_str!("../../../sql/0004_outbox.sql"),
    include_str!("../../../sql/0005_at_once.sql"),
    include_str!("../../../sql/0006_fence_holders.sql"),
];
/// The newest supported schema version. A step raises the version only if older guards cannot use its result;
/// compatible steps record themselves in the migrations table instead.
const KNOWN: u64 = 5;

/// One of these at a time; the lock is gone with the transaction, and no scope has its name.
const ALONE: &str = "SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))";
const IS_THERE: &str = "SELECT to_jsonb(to_regclass('ringfence.schema_version') IS NOT NULL)";
const HAS_MIGRATIONS: &str = "SELECT to_jsonb(to_regclass('ringfence.migrations') IS NOT NULL)";
const LAST_STEP: &str = "SELECT to_jsonb(max(step)) FROM ringfence.migrations";
const FOUND: &str = "SELECT to_jsonb(version) FROM ringfence.schema_version";

/// Why a database could not be made ready.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError<E> {
    /// It was made ready by a later version of this crate.
    #[error("the schema `ringfence` is of version {found}, this crate knows {known} at most")]
    TooNew {
        /// The version of the schema.
        found: u64,
        /// The last version that this crate knows.
        known: u64,
    },
    /// The database failed.
    #[error("the database could not be made ready")]
    Database(#[source] GuardError<E>),
}

/// Brings the schema to the present version within a transaction, and commits it.
pub(crate) async fn bring_up<S: Session>(mut session: S) -> Result<(), MigrateError<S::Error>> {
    let found = number(&mut session, IS_THERE, FOUND).await.map_err(MigrateError::Database)?;
    if found > KNOWN {
        return Err(MigrateError::TooNew { found, known: KNOWN });
    }
    let found =
        found.max(number(&mut session, HAS_MIGRATIONS, LAST_STEP).await.map_err(MigrateError::Database)?);
    let steps = (1..).zip(STEPS).filter(|(number, _)| *number > found);
    session
        .end(steps.map(|(_, step)| Statement::command(step)).collect())
        .await
        .map_err(MigrateError::Database)
}

/// Reads a number from a table that may not exist yet.
async fn number<S: Session>(
    session: &mut S,
    exists: &'static str,
    query: &'static str,
) -> Result<u64, GuardError<S::Error>> {
    let told = session.send(vec![Statement::command(ALONE), Statement::new(exists, [])]).await?;
    if told.last() != Some(&Some(Json::Bool(true))) {
        return Ok(0);
    }
    let found = session.send(vec![Statement::new(query, [])]).await?.pop().flatten();
    Ok(found.and_then(|found| found.as_u64()).unwrap_or_default())
}
