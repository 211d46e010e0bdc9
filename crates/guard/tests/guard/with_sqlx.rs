//! Guarded writes through sqlx: the version is in the statement, as with the other driver.
use crate::{
    cluster::Cluster,
    conformance::{Bench, attempt, wait},
    server::{empty_database, migrated_database, socket_directory},
};
use ringfence_guard::{
    Admitted, Attempt, Done, Expected, Guard, GuardError, Outcome, Preconditions, Version, Write,
    WriteResponse, postgres,
    protocol::{ErrorCode, Mode, Problem},
};
use sqlx::{
    Connection, Error, PgConnection, Postgres, Row, Transaction,
    postgres::{PgConnectOptions, PgSslMode},
    query, raw_sql,
};
use tokio_postgres::Config;

const DOCS: &str = "CREATE TABLE docs (id text PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL);
    INSERT INTO docs VALUES ('docs/a', 1, 0)";
const UPDATE: &str = "UPDATE docs SET version = version + 1, value = $2 WHERE id = $1 AND version = ANY ($3) RETURNING version";
const VERSION: &str = "SELECT version FROM docs WHERE id = $1";

/// One connection to a database of its own.
pub(crate) struct Sqlx(PgConnection);

impl Bench for Sqlx {
    type Error = Error;
    type Tx<'s> = Transaction<'s, Postgres>;

    fn fresh() -> Self {
        wait(async {
            let tables = "CREATE TABLE number (value bigint); INSERT INTO number VALUES (0)";
            Self(prepared(tables).await)
        })
    }

    async fn begin(&mut self) -> Transaction<'_, Postgres> {
        self.0.begin().await.unwrap()
    }

    async fn set<'s>(write: &mut Write<Transaction<'s, Postgres>>, value: i64)
    where
        Self: 's,
    {
        query("UPDATE number SET value = $1").bind(value).execute(&mut **write).await.unwrap();
    }

    fn value(&mut self) -> i64 {
        wait(query("SELECT value FROM number").fetch_one(&mut self.0)).unwrap().get(0)
    }
}

/// Returns the options with which sqlx connects to a database.
pub(crate) fn connect_options(config: &Config) -> PgConnectOptions {
    let options =
        PgConnectOptions::new_without_pgpass().socket(socket_directory(config)).username("postgres");
    options.ssl_mode(PgSslMode::Disable).database(config.get_dbname().unwrap())
}

/// Connects to a new, migrated database with these tables.
pub(crate) async fn prepared(tables: &'static str) -> PgConnection {
    let mut db = PgConnection::connect_with(&connect_options(&migrated_database().await)).await.unwrap();
    raw_sql(tables).execute(&mut db).await.unwrap();
    db
}

fn at(version: u64) -> Expected {
    let tag = Version::new(version).unwrap().etag();
    Preconditions::parse(Some(tag.as_bytes()), None).unwrap().for_write().unwrap()
}

async fn set(
    guard: &Guard,
    db: &mut PgConnection,
    attempt: &Attempt,
    (value, version): (i64, u64),
) -> Result<Done, GuardError<Error>> {
    let mut write = match guard.admit(db.begin().await?, attempt).await? {
        Admitted::Write(write) => write,
        Admitted::Done(done) => return Ok(done),
    };
    let expected = at(version);
    let update = query(UPDATE).bind("docs/a").bind(value).bind(&expected);
    let row = write.fenced_update(&expected, update, query(VERSION).bind("docs/a")).await;
    write.finish(row.and_then(|row| Ok(WriteResponse::new(204).at(row.try_get(0)?)))).await
}

#[test]
fn empty_database_is_migrated_through_sqlx() {
    wait(async {
        let mut db = PgConnection::connect_with(&connect_options(&empty_database().await)).await.unwrap();
        postgres::sqlx::migrate(db.begin().await.unwrap()).await.unwrap();

        let last = query("SELECT max(step) FROM ringfence.migrations").fetch_one(&mut db).await.unwrap();
        assert_eq!(usize::try_from(last.get::<i32, _>(0)), Ok(postgres::STEPS.len()));
    });
}

#[test]
fn version_mismatch_is_reported_through_sqlx() {
    wait(async {
        let mut db = prepared(DOCS).await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
        let first = attempt(&grant, "docs/a", 1);
        let done = set(&guard, &mut db, &first, (1, 1)).await.unwrap();
        assert_eq!(done.response, WriteResponse::new(204).at(Version::new(2).unwrap()));
        let again = set(&guard, &mut db, &first, (1, 1)).await.unwrap();
        assert_eq!((again.outcome, again.response), (Outcome::Replayed, done.response));

        let late = attempt(&grant, "docs/a", 9);
        let refused: Problem = set(&guard, &mut db, &late, (9, 1)).await.unwrap_err().into_problem();
        assert_eq!((refused.error, refused.status), (ErrorCode::StaleVersion, 412));
        let seen = set(&guard, &mut db, &late.as_preview(), (9, 2)).await.unwrap();
        let reported: serde_json::Value = serde_json::from_slice(&seen.response.body).unwrap();
        assert_eq!((&reported["version"], &reported["refused"]), (&"2".into(), &serde_json::Value::Null));
        let value: i64 = query("SELECT value FROM docs").fetch_one(&mut db).await.unwrap().get(0);
        assert_eq!(value, 1, "neither the refused nor the previewed one was made");
    });
}

#[test]
fn busy_database_is_reported_through_sqlx() {
    wait(async {
        let mut db = prepared(DOCS).await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let attempt = attempt(&cluster.verified(5, &[("docs/a", Mode::Exclusive)]), "docs/a", 1);
        let raised = "DO $$ BEGIN RAISE 'no' USING ERRCODE = 'lock_not_available'; END $$";
        let Ok(Admitted::Write(mut write)) = guard.admit(db.begin().await.unwrap(), &attempt).await else {
            panic!("nothing is in its way");
        };
        let failed = raw_sql(raised).execute(&mut **write).await.map(|_| WriteResponse::new(200));
        let problem = write.finish(failed.map_err(GuardError::from)).await.unwrap_err().into_problem();
        assert_eq!((problem.error, problem.retryable), (ErrorCode::Busy, true));
    });
}
