//! The target service that agents write to. It embeds the guard and keeps a ledger of accepted writes.
//!
//! Several connections write concurrently. Each ledger row is inserted in the write's own transaction, so the
//! ledger reflects commit order regardless of the responses.
use crate::history::{Event, LedgerRow, Outcome, Recorder};
use anyhow::{Context, Result};
use ringfence_guard::{
    Attempt, Command, Guard, GuardError, Keys, MissingVersion, Preconditions, Verifier, Version,
    WriteResponse,
    protocol::{
        ErrorCode, Fence, LeaseId, Problem, ResourceId,
        id::ClusterId,
        idempotency::{IdempotencyKey, KeyError},
        jws::Jwks,
    },
    sqlite,
};
use rusqlite::{Connection, OptionalExtension, Row};
use std::{
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

/// Maximum number of concurrent writes.
const CONNECTIONS: usize = 3;

const TABLES: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = OFF;
    CREATE TABLE things (id TEXT PRIMARY KEY, version INTEGER NOT NULL, op INTEGER NOT NULL);
    CREATE TABLE ledger (row INTEGER PRIMARY KEY AUTOINCREMENT, op INTEGER, resource TEXT, version INTEGER,
        lease TEXT, fence INTEGER);";
const READ: &str = "SELECT version, op FROM things WHERE id = ?1";
const CREATE: &str = "INSERT INTO things VALUES (?1, 1, ?2) ON CONFLICT DO NOTHING RETURNING version";
const REPLACE: &str = "UPDATE things SET version = version + 1, op = ?2
    WHERE id = ?1 AND version IN (SELECT value FROM json_each(?3)) RETURNING version";
const APPEND: &str = "INSERT INTO ledger (op, resource, version, lease, fence) VALUES (?1, ?2, ?3, ?4, ?5)";
const LEDGER: &str = "SELECT row, op, resource, version, lease, fence FROM ledger ORDER BY row";

type Failure = GuardError<rusqlite::Error>;

#[derive(Debug)]
struct Store {
    guard: Guard,
    connections: Vec<Mutex<Connection>>,
    next: AtomicUsize,
}

/// A handle to the target service. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Target(Arc<Store>);

/// A write request from an agent.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) op: u64,
    pub(crate) grant: String,
    pub(crate) resource: ResourceId,
    /// The expected current version, or 0 if the resource must not exist.
    pub(crate) expected: u64,
}

impl Target {
    /// Creates a target with an empty database that accepts grants from one cluster.
    pub(crate) fn open(file: &Path, cluster: ClusterId, keys: serde_json::Value) -> Result<Self> {
        let keys: Jwks = serde_json::from_value(keys)?;
        let verifier = Verifier::new(Arc::new(Keys::pinned(cluster, &keys)?), "default".parse()?);
        let first = sqlite::open(file)?;
        first.execute_batch(TABLES)?;
        let mut connections = vec![Mutex::new(first)];
        for _ in 1..CONNECTIONS {
            connections.push(Mutex::new(sqlite::open(file)?));
        }
        Ok(Self(Arc::new(Store { guard: Guard::new(verifier), connections, next: AtomicUsize::new(0) })))
    }

    /// Runs `work` on a blocking thread, like a request handler of a real service.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Guard, &mut Connection) -> T + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(&self.0);
        let work = move || {
            let next = store.next.fetch_add(1, Ordering::Relaxed) % store.connections.len();
            let mut connection = store.connections[next].lock().unwrap_or_else(PoisonError::into_inner);
            work(&store.guard, &mut connection)
        };
        tokio::task::spawn_blocking(work).await.context("the target panicked")
    }

    /// Reads a resource's version and the operation that wrote it.
    pub(crate) async fn read(&self, resource: ResourceId) -> Outcome {
        let read = self.run(move |_, db| {
            db.query_row(READ, [resource.as_str()], |row| Ok((number(row, 0)?, number(row, 1)?))).optional()
        });
        match read.await {
            Ok(Ok(found)) => {
                let (version, by) = found.unwrap_or_default();
                Outcome::Version { version, by }
            }
            Ok(Err(error)) => Outcome::Failed { why: error.to_string() },
            Err(error) => Outcome::Failed { why: error.to_string() },
        }
    }

    /// Performs a guarded write.
    pub(crate) async fn write(&self, write: Write) -> Outcome {
        let op = write.op;
        match self.run(move |guard, db| change(guard, db, &write)).await {
            Ok(Ok(version)) => Outcome::Version { version, by: op },
            Ok(Err(failure)) => refused(&failure.into_problem()),
            Err(error) => Outcome::Unknown { why: error.to_string() },
        }
    }

    /// Records all accepted writes in ledger order.
    pub(crate) async fn record_ledger(&self, recorder: &Recorder) -> Result<()> {
        let rows = self.run(|_, db| ledger(db)).await??;
        for row in rows {
            recorder.record(Event::Wrote(row));
        }
        Ok(())
    }
}

fn refused(problem: &Problem) -> Outcome {
    if problem.error == ErrorCode::Busy {
        return Outcome::Failed { why: problem.to_string() };
    }
    Outcome::Refused { code: problem.error, reason: problem.reason }
}

fn change(guard: &Guard, db: &mut Connection, write: &Write) -> Result<u64, Failure> {
    let Write { op, grant, resource, expected } = write;
    let op = op.cast_signed();
    let grant = guard.authenticate_cached(grant)?;
    let tag = format!("\"{expected}\"");
    let given = if *expected == 0 { (None, Some(b"*".as_slice())) } else { (Some(tag.as_bytes()), None) };
    let missing = |lack: MissingVersion| Problem::new(ErrorCode::PreconditionRequired, lack.to_string());
    let expected_now = Preconditions::parse(given.0, given.1)?.for_write().map_err(missing)?;
    let (fence, lease) = (grant.claims().fence.get().cast_signed(), grant.claims().lease.to_string());
    let invalid = |error: KeyError| Problem::new(ErrorCode::IdempotencyKeyInvalid, error.to_string());
    let key = IdempotencyKey::from_text(&format!("op-{op}")).map_err(invalid)?;
    let command = Command::new(resource.as_str(), "update", &op)?;
    let attempt = Attempt::new(grant, key, command).expecting(expected_now.clone());
    let done = guard.write(sqlite::begin(db)?, &attempt, |tx| {
        let current = |db: &Connection| db.query_row(READ, [resource.as_str()], |row| row.get(0)).optional();
        let version: Version = if *expected == 0 {
            tx.fenced_update(&expected_now, CREATE, (resource.as_str(), op), |row| row.get(0), current)?
        } else {
            let params = (resource.as_str(), op, &expected_now);
            tx.fenced_update(&expected_now, REPLACE, params, |row| row.get(0), current)?
        };
        tx.execute(APPEND, (op, resource.as_str(), version, &lease, fence))?;
        Ok(WriteResponse::json(200, &version.get())?)
    })?;
    serde_json::from_slice(&done.response.body).map_err(|error| {
        Problem::new(ErrorCode::Internal, format!("failed to parse the response as a version: {error}"))
            .into()
    })
}

/// Reads a non-negative integer column. SQLite stores only signed integers.
fn number(row: &Row<'_>, at: usize) -> rusqlite::Result<u64> {
    Ok(row.get::<_, i64>(at)?.cast_unsigned())
}

fn ledger(db: &Connection) -> Result<Vec<LedgerRow>> {
    let mut statement = db.prepare(LEDGER)?;
    let mut rows = statement.query([])?;
    let mut ledger = Vec::new();
    while let Some(row) = rows.next()? {
        let resource: String = row.get(2)?;
        let lease: String = row.get(4)?;
        ledger.push(LedgerRow {
            row: number(row, 0)?,
            op: number(row, 1)?,
            resource: resource.parse()?,
            version: number(row, 3)?,
            lease: lease.parse::<LeaseId>().ok().context("invalid lease ID in the ledger")?,
            fence: Fence::new(number(row, 5)?).context("invalid fence in the ledger")?,
        });
    }
    Ok(ledger)
}
