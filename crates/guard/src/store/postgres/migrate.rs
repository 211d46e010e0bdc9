//! The schema `ringfence`, by the numbered steps in `sql/`. They can as well be run by hand, in order.
use super::{session::Session, statement::Statement};
use crate::error::GuardError;
use serde_json::Value as Json;

/// The steps: number n takes a database from n − 1 to n. A step that was released is never changed.
pub const STEPS: [&str; 8] = [
    include_str!("../../../sql/0001_tables.sql"),
    include_str!("../../../sql/0002_marks.sql"),
    include_str!("../../../sql/0003_operations.sql"),
    include_str!("../../../sql/0004_outbox.sql"),
    include_str!("../../../sql/0005_at_once.sql"),
    include_str!("../../../sql/0006_fence_holders.sql"),
    include_str!("../../../sql/0007_withdrawals.sql"),
    include_str!("../../../sql/0008_claims.sql"),
];
/// The newest supported schema version. A step raises the version only if older guards cannot use its result;
/// compatible steps record themselves in the migrations table instead.
const KNOWN: u64 = 5;

/// One of these at a time; the lock is gone with the transaction, and no scope has its name.
const ALONE: &str = "SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))";
const IS_THERE: &str = "SELECT to_jsonb(to_regclass('ringfence.schema_version') IS NOT NULL)";
/// Needs the `CREATE` privilege on the database even if the schema exists.
const CREATE_SCHEMA: &str = "CREATE SCHEMA IF NOT EXISTS ringfence;";
const ENSURE_SCHEMA: &str =
    "DO $$ BEGIN IF to_regnamespace('ringfence') IS NULL THEN CREATE SCHEMA ringfence; END IF; END $$";
const REPLICA_IDENTITY: &str = include_str!("../../../sql/0001_tables_with_replication.sql");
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
    let mut steps: Vec<_> =
        (1..).zip(STEPS).filter(|(number, _)| *number > found).map(|(_, step)| step).collect();
    if found == 0 {
        let (_, tables) = STEPS[0].split_once(CREATE_SCHEMA).expect("the first step creates the schema");
        steps.splice(..1, [ENSURE_SCHEMA, tables, REPLICA_IDENTITY]);
    } else if found < KNOWN {
        steps.insert(0, REPLICA_IDENTITY);
    }
    session.end(steps.into_iter().map(Statement::command).collect()).await.map_err(MigrateError::Database)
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
