//! SQLite store: concurrent writers on one file, and schema behaviour.
use crate::{
    cluster::{Cluster, NOW_S},
    conformance::attempt,
};
use ringfence_guard::{
    Attempt, Command, Done, Expected, Guard, GuardError, Outcome, Preconditions, VerifiedGrant, Version,
    WriteResponse,
    clock::Clock,
    protocol::{ErrorCode, Fence, Mode, Scope, idempotency::IdempotencyKey},
    sqlite::{self, MigrateError},
};
use rusqlite::{Connection, OptionalExtension};
use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

type Failure = GuardError<rusqlite::Error>;

const DOCS: &str = "
    CREATE TABLE docs (id TEXT PRIMARY KEY, version INTEGER NOT NULL, value INTEGER NOT NULL);
    CREATE TABLE history (at INTEGER PRIMARY KEY, scope TEXT NOT NULL, fence INTEGER NOT NULL);";

fn prepared(path: &Path) -> Connection {
    let connection = sqlite::open(path).unwrap();
    connection.execute_batch(DOCS).unwrap();
    connection
}

fn version(number: u64) -> Version {
    Version::new(number).unwrap()
}

fn at(number: u64) -> Expected {
    let tag = version(number).etag();
    Preconditions::parse(Some(tag.as_bytes()), None).unwrap().for_write().unwrap()
}

fn current(db: &Connection, id: &str) -> rusqlite::Result<Option<Version>> {
    db.query_row("SELECT version FROM docs WHERE id = ?1", [id], |row| row.get(0)).optional()
}

const UPDATE: &str = "UPDATE docs SET version = version + 1, value = ?2
    WHERE id = ?1 AND version IN (SELECT value FROM json_each(?3)) RETURNING version";

fn write(
    guard: &Guard,
    db: &mut Connection,
    grant: &VerifiedGrant,
    (id, value): (&str, i64),
    expected: &Expected,
) -> Result<Version, Failure> {
    let mut made = None;
    guard.write(sqlite::begin(db)?, &attempt(grant, id, value), |tx| {
        let row = (tx.permit().scope().as_str().to_owned(), tx.permit().fence().get().cast_signed());
        let params = (id, value, expected);
        made = Some(tx.fenced_update(expected, UPDATE, params, |row| row.get(0), |db| current(db, id))?);
        tx.execute("INSERT INTO history (scope, fence) VALUES (?1, ?2)", row)?;
        Ok(WriteResponse::new(200))
    })?;
    Ok(made.expect("a key that nobody has used is not replayed"))
}

/// A write that does nothing.
fn touch(guard: &Guard, db: &mut Connection, grant: &VerifiedGrant, id: &str) -> Result<Done, Failure> {
    guard.write(sqlite::begin(db)?, &attempt(grant, id, 0), |_| Ok(WriteResponse::new(200)))
}

/// Writers take increasingly newer grants on random scopes, including subtrees, and increment a document by
/// read-modify-write. A superseded writer must be rejected by the fence or the version.
#[test]
fn sixteen_writers_cause_no_lost_update_or_lockout() {
    const WRITERS: u64 = 16;
    const ROUNDS: u64 = 25;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docs.sqlite");
    let db = prepared(&path);
    for id in ["docs/a", "docs/a/b", "docs/c"] {
        db.execute("INSERT INTO docs VALUES (?1, 1, 0)", [id]).unwrap();
    }
    let fences = Arc::new(AtomicU64::new(0));
    let (done, all_done) = mpsc::channel();
    for writer in 0..WRITERS {
        let (fences, path, done) = (fences.clone(), path.clone(), done.clone());
        thread::spawn(move || done.send(writes(writer, ROUNDS, &fences, &path)));
    }
    drop(done);
    let mut written = 0;
    for _ in 0..WRITERS {
        let deadline = Duration::from_secs(120);
        written += all_done.recv_timeout(deadline).expect("a writer hangs or died");
    }
    let sum: u64 =
        db.query_row("SELECT sum(value) FROM docs", [], |row| row.get::<_, i64>(0)).unwrap().cast_unsigned();
    assert_eq!(sum, written, "each write that was acknowledged added one");
    assert!(written > WRITERS, "only {written} writes passed");
    no_older_fence_follows_a_newer_one(&db);
}

fn writes(writer: u64, rounds: u64, fences: &AtomicU64, path: &Path) -> u64 {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let mut db = sqlite::open(path).unwrap();
    let choices =
        [("docs/**", "docs/a/b"), ("docs/a/**", "docs/a"), ("docs/a/b", "docs/a/b"), ("docs/c", "docs/c")];
    let mut written = 0;
    for round in 0..rounds {
        let (scope, id) = choices[usize::try_from(writer * 7 + round * 3).unwrap() % choices.len()];
        let fence = fences.fetch_add(1, Ordering::SeqCst) + 1;
        let grant = cluster.verified(fence, &[(scope, Mode::Exclusive)]);
        loop {
            let (version, value) = read(&db, id);
            match write(&guard, &mut db, &grant, (id, value + 1), &at(version)) {
                Ok(_) => written += 1,
                Err(error) => {
                    let code = error.into_problem().error;
                    if matches!(code, ErrorCode::StaleVersion | ErrorCode::Busy) {
                        continue;
                    }
                    assert_eq!(code, ErrorCode::StaleFence);
                }
            }
            break;
        }
    }
    written
}

fn read(db: &Connection, id: &str) -> (u64, i64) {
    let row = db.query_row("SELECT version, value FROM docs WHERE id = ?1", [id], |row| {
        Ok((row.get::<_, i64>(0)?.cast_unsigned(), row.get(1)?))
    });
    row.unwrap()
}

fn no_older_fence_follows_a_newer_one(db: &Connection) {
    let mut statement = db.prepare("SELECT scope, fence FROM history ORDER BY at").unwrap();
    let rows = statement.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, i64>(1)?)));
    let history: Vec<(Scope, i64)> =
        rows.unwrap().map(|row| row.map(|(scope, fence)| (scope.parse().unwrap(), fence)).unwrap()).collect();
    for (later, (scope, fence)) in history.iter().enumerate() {
        for (other, earlier) in &history[..later] {
            assert!(!scope.overlaps(other) || earlier <= fence, "{other} {earlier} before {scope} {fence}");
        }
    }
}

#[test]
fn exactly_one_concurrent_writer_per_version_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docs.sqlite");
    prepared(&path).execute("INSERT INTO docs VALUES ('docs/a', 1, 0)", []).unwrap();
    let cluster = Cluster::new();
    for round in 1..=20 {
        let wins = Mutex::new(0);
        thread::scope(|scope| {
            for writer in 0..8_u64 {
                let (cluster, path, wins) = (&cluster, &path, &wins);
                scope.spawn(move || {
                    let (guard, _clock) = cluster.guard();
                    let grant = cluster.verified(round * 8 + writer, &[("docs/a", Mode::Optimistic)]);
                    let mut db = sqlite::open(path).unwrap();
                    match write(&guard, &mut db, &grant, ("docs/a", 0), &at(round)) {
                        Ok(made) => {
                            assert_eq!(made, version(round + 1));
                            *wins.lock().unwrap() += 1;
                        }
                        Err(error) => assert_eq!(error.into_problem().error, ErrorCode::StaleVersion),
                    }
                });
            }
        });
        assert_eq!(*wins.lock().unwrap(), 1, "round {round}");
    }
}

#[test]
fn busy_timeout_writes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docs.sqlite");
    let blocker = prepared(&path);
    blocker.execute("INSERT INTO docs VALUES ('docs/a', 1, 0)", []).unwrap();
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let mut db = sqlite::open(&path).unwrap();
    // Disable the connection's busy timeout so that only the guard waits.
    db.busy_timeout(Duration::ZERO).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    let start = Instant::now();
    let problem = write(&guard, &mut db, &grant, ("docs/a", 1), &at(1)).unwrap_err().into_problem();
    assert_eq!((problem.status, problem.error, problem.retryable), (503, ErrorCode::Busy, true));
    let waited = start.elapsed();
    assert!(waited >= sqlite::BUSY_RETRY_TIMEOUT && waited < sqlite::BUSY_RETRY_TIMEOUT * 4, "{waited:?}");
    blocker.execute_batch("ROLLBACK").unwrap();
    assert_eq!(read(&db, "docs/a"), (1, 0));
    assert!(write(&guard, &mut db, &grant, ("docs/a", 1), &at(1)).is_ok());
}

/// Interrupts a guarded write once at every step of every statement, then retries it.
#[test]
fn write_interrupted_at_any_step_has_one_effect_after_retry() {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let attempt = attempt(&cluster.verified(5, &[("docs/**", Mode::Exclusive)]), "docs/a", 1);
    let enter = |db: &mut Connection| {
        guard.write(sqlite::begin(db)?, &attempt, |tx| {
            tx.execute("INSERT INTO ledger VALUES (1)", [])?;
            tx.post("mail", "once");
            Ok::<_, Failure>(WriteResponse::new(201))
        })
    };
    for step in 0.. {
        let mut db = Connection::open_in_memory().unwrap();
        sqlite::migrate(&mut db).unwrap();
        db.execute_batch("CREATE TABLE ledger (entry INTEGER)").unwrap();
        let steps = AtomicU64::new(0);
        db.progress_handler(1, Some(move || steps.fetch_add(1, Ordering::Relaxed) == step)).unwrap();
        let first = enter(&mut db);
        db.progress_handler(0, None::<fn() -> bool>).unwrap();
        let again = enter(&mut db).unwrap();
        let count = |table: &str| -> i64 {
            db.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
        };
        assert_eq!((count("ledger"), count("ringfence_outbox")), (1, 1), "cut off at step {step}");
        assert_eq!(again.response.status, 201);
        if first.is_ok() {
            assert!(step > 100, "a guarded write has more than {step} steps");
            break;
        }
    }
}

#[test]
fn predicate_matching_multiple_rows_changes_none() {
    let mut db = Connection::open_in_memory().unwrap();
    sqlite::migrate(&mut db).unwrap();
    db.execute_batch(DOCS).unwrap();
    db.execute_batch("INSERT INTO docs VALUES ('docs/a', 1, 0), ('docs/b', 1, 0)").unwrap();
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let sql = "UPDATE docs SET version = version + 1 WHERE version = 1 RETURNING version";
    let outcome = guard.write(sqlite::begin(&mut db).unwrap(), &attempt(&grant, "docs/a", 0), |tx| {
        tx.fenced_update(&at(1), sql, [], |row| row.get::<_, Version>(0), |_| Ok(None))?;
        Ok(WriteResponse::new(200))
    });
    assert!(matches!(outcome, Err(GuardError::Store(rusqlite::Error::StatementChangedRows(2)))));
    assert_eq!((read(&db, "docs/a"), read(&db, "docs/b")), ((1, 0), (1, 0)));
}

#[test]
fn fences_survive_the_process() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docs.sqlite");
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let newer = cluster.verified(6, &[("docs/**", Mode::Exclusive)]);
    let db = prepared(&path);
    db.execute("INSERT INTO docs VALUES ('docs/a', 1, 0)", []).unwrap();
    drop(db);
    guard.observe(sqlite::begin(&mut sqlite::open(&path).unwrap()).unwrap(), &newer).unwrap();
    let older = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let mut db = sqlite::open(&path).unwrap();
    let late = write(&guard, &mut db, &older, ("docs/a", 1), &at(1));
    let problem = late.unwrap_err().into_problem();
    assert_eq!(problem.error, ErrorCode::StaleFence);
    assert_eq!((problem.fence, problem.current_fence), (Fence::new(5), Fence::new(6)));
}

#[test]
fn corrupt_high_water_mark_fails_the_write() {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let mut db = Connection::open_in_memory().unwrap();
    sqlite::migrate(&mut db).unwrap();
    guard.observe(sqlite::begin(&mut db).unwrap(), &grant).unwrap();
    for damage in [-1_i64, i64::MAX] {
        let sql = "UPDATE ringfence_marks SET shared = ?1";
        assert!(db.execute(sql, [damage]).is_err(), "the table takes {damage}");
    }
    db.execute_batch("PRAGMA ignore_check_constraints = ON; UPDATE ringfence_marks SET shared = 1 << 60")
        .unwrap();
    let outcome = touch(&guard, &mut db, &grant, "docs/a");
    assert!(matches!(outcome, Err(GuardError::Store(_))));
}

#[test]
fn unmigrated_database_rejects_every_write() {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let mut db = Connection::open_in_memory().unwrap();
    let outcome = touch(&guard, &mut db, &grant, "docs/a");
    assert!(matches!(outcome, Err(GuardError::Store(_))));
}

#[test]
fn migration_is_idempotent_and_preserves_a_newer_schema() {
    let mut db = Connection::open_in_memory().unwrap();
    for _ in 0..2 {
        sqlite::migrate(&mut db).unwrap();
    }
    db.execute("UPDATE ringfence_schema SET version = version + 1", []).unwrap();
    let found = sqlite::migrate(&mut db).unwrap_err();
    assert!(matches!(found, MigrateError::TooNew { .. }), "{found}");
}

#[test]
fn migration_from_v1_keeps_high_water_marks_and_adds_lease_ends() {
    let mut db = Connection::open_in_memory().unwrap();
    db.execute_batch(include_str!("../../src/store/sqlite/0001_marks.sql")).unwrap();
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let optimistic = cluster.verified(5, &[("docs/b", Mode::Optimistic)]);
    db.execute(
        "INSERT INTO ringfence_marks VALUES (?1, 'default', 'docs/a', 6, 0, 0)",
        [cluster.id.to_string()],
    )
    .unwrap();
    let before = touch(&guard, &mut db, &optimistic, "docs/b");
    assert!(matches!(before, Err(GuardError::Store(_))), "nothing passes on tables that are not ready");
    sqlite::migrate(&mut db).unwrap();
    assert!(touch(&guard, &mut db, &optimistic, "docs/b").is_ok());
    let older = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let late = touch(&guard, &mut db, &older, "docs/a");
    assert_eq!(late.unwrap_err().into_problem().error, ErrorCode::StaleFence);
}

#[test]
fn high_water_mark_lookup_uses_an_index() {
    let mut db = Connection::open_in_memory().unwrap();
    sqlite::migrate(&mut db).unwrap();
    let plan = |condition: &str| -> String {
        let sql = format!("EXPLAIN QUERY PLAN SELECT max(shared) FROM ringfence_marks WHERE {condition}");
        db.query_row(&sql, [], |row| row.get(3)).unwrap()
    };
    let exact = plan("cluster = 'c' AND tenant = 't' AND scope = 'a/b'");
    let below = plan("cluster = 'c' AND tenant = 't' AND scope >= 'a/b/' AND scope < 'a/b0'");
    assert!(exact.contains("PRIMARY KEY (cluster=? AND tenant=? AND scope=?)"), "{exact}");
    assert!(below.contains("PRIMARY KEY (cluster=? AND tenant=? AND scope>? AND scope<?)"), "{below}");
}

/// A clock that records whether the database is locked when it is read.
#[derive(Debug)]
struct Witness {
    other: Mutex<Connection>,
    was_locked: AtomicBool,
}

impl Clock for Witness {
    fn unix_ms(&self) -> u64 {
        let begun = self.other.lock().unwrap().execute_batch("BEGIN IMMEDIATE; ROLLBACK");
        self.was_locked.store(begun.is_err(), Ordering::SeqCst);
        NOW_S * 1000
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}

#[test]
fn clock_is_read_after_acquiring_the_database_lock() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docs.sqlite");
    let mut db = prepared(&path);
    db.execute("INSERT INTO docs VALUES ('docs/a', 1, 0)", []).unwrap();
    let other = Connection::open(&path).unwrap();
    other.busy_timeout(Duration::ZERO).unwrap();
    let clock = Arc::new(Witness { other: Mutex::new(other), was_locked: AtomicBool::new(false) });
    let cluster = Cluster::new();
    let guard = cluster.guard().0.with_clock(clock.clone());
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    write(&guard, &mut db, &grant, ("docs/a", 1), &at(1)).unwrap();
    assert!(clock.was_locked.load(Ordering::SeqCst));
}

/// A service can build the key from a body field instead of the header.
#[test]
fn key_from_the_body_matches_the_same_key_from_the_header() {
    let directory = tempfile::tempdir().unwrap();
    let mut db = prepared(&directory.path().join("docs.sqlite"));
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
    let mut send = |key: Result<IdempotencyKey, _>| {
        let command = Command::new("docs/a", "update", &1).unwrap();
        let attempt = Attempt::new(grant.clone(), key.unwrap(), command);
        guard
            .write(sqlite::begin(&mut db).unwrap(), &attempt, |_| Ok(WriteResponse::new(201)))
            .unwrap()
            .outcome
    };
    assert_eq!(send(IdempotencyKey::from_header(br#""invoice-7.pay""#)), Outcome::Created);
    assert_eq!(send(IdempotencyKey::from_text("invoice-7.pay")), Outcome::Replayed);
}

#[tokio::test]
async fn a_claim_is_followed_by_a_synced_commit_unless_the_connection_syncs() {
    use ringfence_guard::{Attempt, Command, ExternalEffect};
    for (synchronous, expected_commits) in [(0, 2), (1, 2), (2, 1)] {
        let directory = tempfile::tempdir().unwrap();
        let mut db = sqlite::open(directory.path().join("guard.db")).unwrap();
        db.pragma_update(None, "synchronous", synchronous).unwrap();
        let (commit, commits) = mpsc::channel();
        db.commit_hook(Some(move || commit.send(()).is_err())).unwrap();
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(5, &[("a/b", Mode::Exclusive)]);
        let attempt =
            Attempt::new(grant, ringfence_client::fresh_key(), Command::new("a/b", "pay", &1).unwrap());
        let _claim = guard
            .claim(sqlite::begin(&mut db).unwrap(), &attempt, ExternalEffect::within_ms(1000))
            .await
            .unwrap();
        assert_eq!(commits.try_iter().count(), expected_commits);
        assert_eq!(db.pragma_query_value(None, "synchronous", |row| row.get(0)), Ok(synchronous));
    }
}

#[test]
fn failed_commit_keeps_the_high_water_marks() {
    let directory = tempfile::tempdir().unwrap();
    let mut db = prepared(&directory.path().join("db"));
    let links =
        "PRAGMA foreign_keys = ON; CREATE TABLE links (doc REFERENCES docs DEFERRABLE INITIALLY DEFERRED)";
    db.execute_batch(links).unwrap();
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let [older, newer] = [4, 5].map(|fence| cluster.verified(fence, &[("docs/a", Mode::Exclusive)]));
    let linking = attempt(&newer, "docs/a", 0);
    for _ in 0..2 {
        let failed = guard.write(sqlite::begin(&mut db).unwrap(), &linking, |tx| {
            tx.execute("INSERT INTO links VALUES ('missing')", [])?;
            Ok(WriteResponse::new(200))
        });
        assert_eq!(failed.unwrap_err().code(), ErrorCode::Internal);
    }
    assert_eq!(db.query_row("SELECT count(*) FROM links", [], |row| row.get(0)), Ok(0));
    assert_eq!(touch(&guard, &mut db, &older, "docs/a").unwrap_err().code(), ErrorCode::StaleFence);
}
