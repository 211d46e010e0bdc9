//! Migrations for the `ringfence` schema. The files in `sql/` can also be applied manually, in order.
use super::{
    session::Session,
    statement::{Statement, Value},
};
use crate::error::GuardError;
use serde_json::Value as Json;

/// The migrations, in order. A released migration is never modified.
pub const STEPS: [&str; 26] = [
    include_str!("../../../sql/0001_tables.sql"),
    include_str!("../../../sql/0002_marks.sql"),
    include_str!("../../../sql/0003_operations.sql"),
    include_str!("../../../sql/0004_outbox.sql"),
    include_str!("../../../sql/0005_at_once.sql"),
    include_str!("../../../sql/0006_fence_holders.sql"),
    include_str!("../../../sql/0007_withdrawals.sql"),
    include_str!("../../../sql/0008_claims.sql"),
    include_str!("../../../sql/0009_fence_holder_limit.sql"),
    include_str!("../../../sql/0010_history.sql"),
    include_str!("../../../sql/0011_partial_restores.sql"),
    include_str!("../../../sql/0012_change_records.sql"),
    include_str!("../../../sql/0013_row_checks.sql"),
    include_str!("../../../sql/0014_admission.sql"),
    include_str!("../../../sql/0015_protect.sql"),
    include_str!("../../../sql/0016_statement_checks.sql"),
    include_str!("../../../sql/0017_table_owners.sql"),
    include_str!("../../../sql/0018_change_keys.sql"),
    concat!(
        include_str!("../../../sql/0019_before_migrations.sql"),
        include_str!("../../../sql/0019_denials_and_locks.sql")
    ),
    include_str!("../../../sql/0020_read_positions.sql"),
    include_str!("../../../sql/0021_early_checks.sql"),
    include_str!("../../../sql/0022_read_versions.sql"),
    include_str!("../../../sql/0023_summaries.sql"),
    include_str!("../../../sql/0024_approved_values.sql"),
    include_str!("../../../sql/0025_safe_defaults.sql"),
    include_str!("../../../sql/0026_unchecked_writes.sql"),
];
/// The newest supported schema version. A step raises the version only if older guards cannot use its result;
/// compatible steps record themselves in the migrations table instead.
const MAX_SCHEMA_VERSION: u64 = 5;

/// Serializes migrations with a transaction-level advisory lock whose name differs from every scope.
const LOCK_MIGRATIONS: &str = "SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))";
const HAS_SCHEMA: &str = "SELECT to_jsonb(to_regclass('ringfence.schema_version') IS NOT NULL)";
/// Needs the `CREATE` privilege on the database even if the schema exists.
const CREATE_SCHEMA: &str = "CREATE SCHEMA IF NOT EXISTS ringfence;";
const ENSURE_SCHEMA: &str =
    "DO $$ BEGIN IF to_regnamespace('ringfence') IS NULL THEN CREATE SCHEMA ringfence; END IF; END $$";
const REPLICA_IDENTITY: &str = include_str!("../../../sql/0001_tables_with_replication.sql");
/// A dump of only the schema has the tables and functions, but not the rows that record the migrations.
const AFTER_SCHEMA_DUMP: &str = include_str!("../../../sql/0000_after_schema_dump.sql");
/// The part of step 19 that creates `run_yielding`, through which all pending steps run.
const CREATE_RUN_YIELDING: &str = include_str!("../../../sql/0019_before_migrations.sql");
const RUN_YIELDING_STEP: u64 = 19;
const RUN_YIELDING: &str =
    "SELECT to_jsonb(ringfence.run_yielding('migrate the schema ringfence', $1) IS NULL)";
/// `run_yielding` retries within one statement, for `lock_timeout` or two minutes. Its last try can add 2 s.
const EXTEND_TIMEOUT: &str = "
    SELECT set_config('statement_timeout', least(own.setting::bigint + 3000
        + coalesce(nullif(waiting.setting::bigint, 0), 120000), 2147483647)::text, true)
    FROM pg_settings AS own, pg_settings AS waiting
    WHERE own.name = 'statement_timeout' AND own.setting <> '0' AND waiting.name = 'lock_timeout'";
const HAS_MIGRATIONS: &str = "SELECT to_jsonb(to_regclass('ringfence.migrations') IS NOT NULL)";
const LAST_STEP: &str = "SELECT to_jsonb(max(step)) FROM ringfence.migrations";
const SELECT_VERSION: &str = "SELECT to_jsonb(version) FROM ringfence.schema_version";

/// An error migrating the database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError<E> {
    /// The schema requires a newer version of this crate.
    #[error(
        "the `ringfence` schema has version {found}, but the newest supported version is {known}; \
         upgrade ringfence-guard"
    )]
    TooNew {
        /// The version of the schema.
        found: u64,
        /// The newest version that this crate supports.
        known: u64,
    },
    /// The database failed.
    #[error("failed to migrate the `ringfence` schema{}", advice(.0))]
    Database(#[source] GuardError<E>),
}

/// Returns the next step, which a [`GuardError::Busy`] does not carry over from the database.
const fn advice<E>(error: &GuardError<E>) -> &'static str {
    if matches!(error, GuardError::Busy) {
        ": other transactions have kept a table in use; end the long ones in pg_stat_activity, and try again, \
         or set a longer lock_timeout"
    } else {
        ""
    }
}

/// Applies pending migrations in one transaction and commits.
pub(crate) async fn apply_migrations<S: Session>(mut session: S) -> Result<(), MigrateError<S::Error>> {
    let repair = [EXTEND_TIMEOUT, LOCK_MIGRATIONS, AFTER_SCHEMA_DUMP].map(Statement::command);
    session.send(repair.into()).await.map_err(MigrateError::Database)?;

    let found = number(&mut session, HAS_SCHEMA, SELECT_VERSION).await.map_err(MigrateError::Database)?;
    if found > MAX_SCHEMA_VERSION {
        return Err(MigrateError::TooNew { found, known: MAX_SCHEMA_VERSION });
    }
    let found =
        found.max(number(&mut session, HAS_MIGRATIONS, LAST_STEP).await.map_err(MigrateError::Database)?);
    let mut steps: Vec<_> =
        (1..).zip(STEPS).filter(|(number, _)| *number > found).map(|(_, step)| step).collect();
    if found == 0 {
        let (_, tables) = STEPS[0].split_once(CREATE_SCHEMA).expect("the first step creates the schema");
        steps.splice(..1, [tables, REPLICA_IDENTITY]);
    } else if found < MAX_SCHEMA_VERSION {
        steps.insert(0, REPLICA_IDENTITY);
    }

    let mut statements = Vec::new();
    if found < RUN_YIELDING_STEP {
        statements.extend([ENSURE_SCHEMA, CREATE_RUN_YIELDING].map(Statement::command));
    }
    if !steps.is_empty() {
        let scripts = steps.into_iter().map(str::to_owned).collect();
        statements.push(Statement::new(RUN_YIELDING, [Value::Texts(Some(scripts))]));
    }
    session.end(statements).await.map_err(MigrateError::Database)
}

/// Reads a number from a table that may not exist yet.
async fn number<S: Session>(
    session: &mut S,
    exists: &'static str,
    query: &'static str,
) -> Result<u64, GuardError<S::Error>> {
    let results = session.send(vec![Statement::command(LOCK_MIGRATIONS), Statement::new(exists, [])]).await?;
    if results.last() != Some(&Some(Json::Bool(true))) {
        return Ok(0);
    }
    let found = session.send(vec![Statement::new(query, [])]).await?.pop().flatten();
    Ok(found.and_then(|found| found.as_u64()).unwrap_or_default())
}
