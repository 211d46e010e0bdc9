//! PostgreSQL store: concurrent writers, terminated connections and the SQL interface for other languages.
use crate::{
    cluster::Cluster,
    conformance::{attempt, key, wait},
    prepared::Ready,
    server::{connect, empty_database, migrated_database},
};
use ringfence_guard::{
    Admitted, Attempt, Claimed, Command, Done, Expected, ExternalEffect, Guard, GuardError, Outcome,
    Preconditions, VerifiedGrant, Version, WriteResponse,
    postgres::{self, MigrateError, migrate},
    protocol::{ErrorCode, Mode, Scope},
};
use serde_json::{Value, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::Mutex, task::JoinSet, time::timeout};
use tokio_postgres::{Client, Config, Error, IsolationLevel, Transaction};

const TABLES: &str = "
    CREATE TABLE docs (id text PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL);
    CREATE TABLE history (at bigserial PRIMARY KEY, scope text NOT NULL, fence bigint NOT NULL);
    CREATE TABLE ledger (key text NOT NULL, fence bigint, at bigserial);
    INSERT INTO docs VALUES ('docs/a', 1, 0), ('docs/a/b', 1, 0), ('docs/c', 1, 0)";
pub(crate) const UPDATE: &str = "UPDATE docs SET version = version + 1, value = $2 WHERE id = $1 AND version = ANY ($3) RETURNING version";
pub(crate) const VERSION: &str = "SELECT version FROM docs WHERE id = $1";

/// Creates a migrated database and connects to it.
pub(crate) async fn prepared() -> (Config, Client) {
    let config = migrated_database().await;
    let client = connect(&config).await.unwrap();
    client.batch_execute(TABLES).await.unwrap();
    (config, client)
}

pub(crate) fn at(version: i64) -> Expected {
    let tag = Version::new(version.cast_unsigned()).unwrap().etag();
    Preconditions::parse(Some(tag.as_bytes()), None).unwrap().for_write().unwrap()
}

async fn write(
    guard: &Guard,
    db: &mut Client,
    attempt: &Attempt,
    (id, value, version): (&str, i64, i64),
) -> Result<Done, GuardError<Error>> {
    let mut write = match guard.admit(postgres::begin(db), attempt).await? {
        Admitted::Write(write) => write,
        Admitted::Done(done) => return Ok(done),
    };
    let (scope, fence) = (write.permit().scope().to_string(), write.permit().fence().get().cast_signed());
    let outcome = async {
        let expected = at(version);
        let row = write.fenced_update(&expected, UPDATE, &[&id, &value, &expected], VERSION, &[&id]).await?;
        write.execute("INSERT INTO history (scope, fence) VALUES ($1, $2)", &[&scope, &fence]).await?;
        Ok(WriteResponse::new(200).at(row.get(0)))
    };
    let outcome = outcome.await;
    write.finish(outcome).await
}

pub(crate) async fn read(db: &Client, id: &str) -> (i64, i64) {
    let row = db.query_one("SELECT value, version FROM docs WHERE id = $1", &[&id]).await.unwrap();
    (row.get(0), row.get(1))
}

/// Writers take increasingly newer grants, some on subtrees, and increment a document by read-modify-write. A
/// superseded writer must be rejected by the fence or the version.
#[test]
fn sixteen_writers_cause_no_lost_update_or_deadlock() {
    const WRITERS: u64 = 16;
    const ROUNDS: u64 = 25;
    wait(async {
        let (config, db) = prepared().await;
        let fences = Arc::new(AtomicU64::new(0));
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (config, fences) = (config.clone(), fences.clone());
            writers.spawn(async move { writes(writer, ROUNDS, &fences, &config).await });
        }
        let written = timeout(Duration::from_secs(120), writers.join_all()).await.expect("a writer hangs");
        let written: i64 = written.into_iter().sum();
        let sum: i64 = db.query_one("SELECT sum(value)::bigint FROM docs", &[]).await.unwrap().get(0);
        assert_eq!(sum, written, "each write that was acknowledged added one");
        assert!(written > WRITERS.cast_signed(), "only {written} writes passed");
        no_older_fence_follows_a_newer_one(&db).await;
        let deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
        db.batch_execute("SELECT pg_stat_force_next_flush()").await.unwrap();
        assert_eq!(db.query_one(deadlocks, &[]).await.unwrap().get::<_, i64>(0), 0);
    });
}

async fn writes(writer: u64, rounds: u64, fences: &AtomicU64, config: &Config) -> i64 {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let mut db = connect(config).await.unwrap();
    // Half of the writers use prepared statements.
    let ready = if writer.is_multiple_of(2) { Some(Ready::on(&db).await) } else { None };
    let choices =
        [("docs/**", "docs/a/b"), ("docs/a/**", "docs/a"), ("docs/a/b", "docs/a/b"), ("docs/c", "docs/c")];
    let mut written = 0;
    for round in 0..rounds {
        let (scope, id) = choices[usize::try_from(writer * 7 + round * 3).unwrap() % choices.len()];
        let grant = cluster.verified(fences.fetch_add(1, Ordering::SeqCst) + 1, &[(scope, Mode::Exclusive)]);
        // Only the first write under a grant raises the high-water marks.
        let mut left = 3;
        while left > 0 {
            let (value, version) = read(&db, id).await;
            let attempt = attempt(&grant, id, value + 1);
            let change = (id, value + 1, version);
            let outcome = match &ready {
                Some(ready) => ready.write(&guard, &mut db, &attempt, change).await,
                None => write(&guard, &mut db, &attempt, change).await,
            };
            match outcome {
                Ok(_) => (written, left) = (written + 1, left - 1),
                Err(error) => {
                    let code = error.into_problem().error;
                    if !matches!(code, ErrorCode::StaleVersion | ErrorCode::Busy) {
                        assert_eq!(code, ErrorCode::StaleFence);
                        break;
                    }
                }
            }
        }
    }
    written
}

async fn no_older_fence_follows_a_newer_one(db: &Client) {
    let rows = db.query("SELECT scope, fence FROM history ORDER BY at", &[]).await.unwrap();
    let history: Vec<(Scope, i64)> =
        rows.iter().map(|row| (row.get::<_, &str>(0).parse().unwrap(), row.get(1))).collect();
    for (later, (scope, fence)) in history.iter().enumerate() {
        for (other, earlier) in &history[..later] {
            assert!(!scope.overlaps(other) || earlier <= fence, "{other} {earlier} before {scope} {fence}");
        }
    }
}

/// Twenty clients share two connections, as behind a pooler, and the connections are terminated at arbitrary
/// times. Each client retries with the same key and a newer lease until it learns the outcome.
#[test]
fn terminated_connections_leave_one_effect_per_key_and_no_locks() {
    const CLIENTS: u64 = 20;
    const WRITES: u64 = 8;
    wait(async {
        let (config, db) = prepared().await;
        let pool: Arc<[Mutex<Client>; 2]> =
            Arc::new([connect(&config).await.unwrap().into(), connect(&config).await.unwrap().into()]);
        let fences = Arc::new(AtomicU64::new(1));
        let mut clients = JoinSet::new();
        for client in 0..CLIENTS {
            let (pool, config, fences) = (pool.clone(), config.clone(), fences.clone());
            clients
                .spawn(async move { write_until_decided(client, WRITES, (&pool, &config), &fences).await });
        }
        let mut cut = 0_i64;
        while !clients.is_empty() {
            let others = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
                WHERE datname = current_database() AND pid <> pg_backend_pid() AND random() < 0.3";
            cut += db.query_one(others, &[]).await.unwrap().get::<_, i64>(0);
            if let Ok(Some(done)) = timeout(Duration::from_millis(100), clients.join_next()).await {
                done.unwrap();
            }
        }
        assert!(cut > 5, "only {cut} connections were cut");
        let count = async |sql: &str| db.query_one(sql, &[]).await.unwrap().get::<_, i64>(0);
        let all = (CLIENTS * WRITES).cast_signed();
        assert_eq!(count("SELECT count(*) FROM ledger").await, all);
        let pairs =
            "SELECT count(*) FROM ledger JOIN ringfence.operations USING (key) WHERE state = 'succeeded'";
        assert_eq!(count(pairs).await, all, "each effect has its record");
        assert_eq!(
            count("SELECT count(*) FROM ringfence.operations").await,
            all,
            "and each record its effect"
        );
        let lower = "SELECT count(*) FROM (SELECT fence < lag(fence) OVER (ORDER BY at) AS is_lower FROM ledger) AS entries
            WHERE is_lower";
        assert_eq!(count(lower).await, 0, "no lower fence after a higher");
        let locks =
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' OR (locktype = 'relation' AND relation
            IN (SELECT oid FROM pg_class WHERE relnamespace = 'ringfence'::regnamespace))";
        // A terminated connection may take a moment to close.
        let deadline = Instant::now() + Duration::from_secs(20);
        while count(locks).await > 0 {
            assert!(Instant::now() < deadline, "locks that nobody gives back");
        }
    });
}

async fn write_until_decided(
    client: u64,
    writes: u64,
    db: (&[Mutex<Client>; 2], &Config),
    fences: &AtomicU64,
) {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let (pool, config) = db;
    for number in 0..writes {
        let name = format!("{client}-{number}");
        let command = Command::new("docs/a", "add", &name).unwrap();
        let pooled = &pool[usize::try_from(number % 2).unwrap()];
        loop {
            let fence = fences.fetch_add(1, Ordering::SeqCst);
            let grant = cluster.verified(fence, &[("docs/**", Mode::Exclusive)]);
            let attempt = Attempt::new(grant, key(&name), command.clone());
            let mut db = pooled.lock().await;
            match enter_at_once(&guard, &mut db, &attempt, &name).await {
                Ok(_) => break,
                // Replace a closed connection, as a pool would.
                Err(_) if db.is_closed() => *db = connect(config).await.unwrap(),
                Err(_) => {}
            }
        }
    }
}

async fn enter_at_once(
    guard: &Guard,
    db: &mut Client,
    attempt: &Attempt,
    name: &str,
) -> Result<Done, GuardError<Error>> {
    match guard.admit(postgres::begin(db), attempt).await? {
        Admitted::Done(done) => Ok(done),
        Admitted::Write(write) => {
            let fence = write.permit().fence().get().cast_signed();
            let sql = "INSERT INTO ledger (key, fence) VALUES ($1, $2)";
            let entered = write.execute(sql, &[&name, &fence]).await;
            write.finish(entered.map(|_| WriteResponse::new(201)).map_err(GuardError::from)).await
        }
    }
}

async fn enter(
    guard: &Guard,
    transaction: Transaction<'_>,
    attempt: &Attempt,
    name: &str,
) -> Result<Done, GuardError<Error>> {
    match guard.admit(transaction, attempt).await? {
        Admitted::Done(done) => Ok(done),
        Admitted::Write(write) => {
            let entered = write.execute("INSERT INTO ledger VALUES ($1)", &[&name]).await;
            write.finish(entered.map(|_| WriteResponse::new(201)).map_err(GuardError::from)).await
        }
    }
}

fn touch(grant: &VerifiedGrant) -> Attempt {
    attempt(grant, "docs/a", 7)
}

#[test]
fn lock_timeout_writes_nothing() {
    wait(async {
        let (config, mut blocker) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
        let alone = touch(&grant).alone();
        let blocking = guard.admit(postgres::begin(&mut blocker), &alone).await.unwrap();
        let mut db = connect(&config).await.unwrap();
        let problem =
            write(&guard, &mut db, &touch(&grant), ("docs/a", 7, 1)).await.unwrap_err().into_problem();
        assert_eq!((problem.status, problem.error, problem.retryable), (503, ErrorCode::Busy, true));
        drop(blocking);
        assert_eq!(read(&db, "docs/a").await, (0, 1));
        assert!(write(&guard, &mut db, &touch(&grant), ("docs/a", 7, 1)).await.is_ok());
    });
}

/// Starts a write under an already observed grant, and runs `overtaking` concurrently, which must wait for
/// it.
async fn overtake(
    config: &Config,
    guard: &Guard,
    in_progress: &VerifiedGrant,
    overtaking: impl Future<Output = ()> + Send + 'static,
) {
    const WAITING: &str = "SELECT count(*) FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event_type = 'Lock'";
    let (mut db, observer) = (connect(config).await.unwrap(), connect(config).await.unwrap());
    guard.observe_in(db.transaction().await.unwrap(), in_progress).await.unwrap();
    let judged = guard.admit(db.transaction().await.unwrap(), &touch(in_progress)).await;
    let Ok(Admitted::Write(write)) = judged else {
        panic!("nothing is in its way");
    };
    let mut beside = JoinSet::new();
    beside.spawn(overtaking);
    while observer.query_one(WAITING, &[]).await.unwrap().get::<_, i64>(0) == 0 {
        assert!(beside.try_join_next().is_none(), "it did not wait");
    }
    write.finish(Ok(WriteResponse::new(200))).await.unwrap();
    timeout(Duration::from_secs(10), beside.join_next()).await.unwrap().unwrap().unwrap();
}

#[test]
fn newer_grant_waits_for_an_admitted_write() {
    for (older, newer) in [("docs/a", "docs/**"), ("docs/**", "docs/a/b"), ("docs/a", "docs/a")] {
        wait(async {
            let (config, mut db) = prepared().await;
            let cluster = Cluster::new();
            let (guard, _clock) = cluster.guard();
            let in_progress = cluster.verified(5, &[(older, Mode::Exclusive)]);
            let later = cluster.verified(6, &[(newer, Mode::Exclusive)]);
            let beside = (connect(&config).await.unwrap(), guard.clone());
            overtake(&config, &guard, &in_progress, async move {
                let (mut db, guard) = beside;
                guard.observe_in(db.transaction().await.unwrap(), &later).await.unwrap();
            })
            .await;
            let late = guard.admit(db.transaction().await.unwrap(), &touch(&in_progress)).await.map(drop);
            assert_eq!(late.unwrap_err().into_problem().error, ErrorCode::StaleFence, "{older} {newer}");
        });
    }
}

/// An external effect cannot be rolled back.
#[test]
fn external_effect_waits_for_active_writes_and_blocks_later_ones() {
    wait(async {
        let (config, mut db) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let in_progress = cluster.verified(5, &[("docs/a", Mode::Optimistic)]);
        let beside = (connect(&config).await.unwrap(), guard.clone());
        let compatible = cluster.verified(4, &[("docs/**", Mode::Optimistic)]);
        overtake(&config, &guard, &in_progress, async move {
            let (mut db, guard) = beside;
            let transaction = db.transaction().await.unwrap();
            let claimed =
                guard.claim(transaction, &touch(&compatible), ExternalEffect::within_ms(60_000)).await;
            assert!(matches!(claimed, Ok(Claimed::Begun(_))));
        })
        .await;
        let late = guard.admit(db.transaction().await.unwrap(), &touch(&in_progress)).await.map(drop);
        assert_eq!(late.unwrap_err().into_problem().error, ErrorCode::OperationInProgress);
    });
}

/// Without serialization, every writer would see a count within the limit.
#[test]
fn row_count_invariant_holds_under_concurrent_inserts() {
    const MOST: i64 = 2;
    // The sleep gives all other writers time to insert before the count.
    const COUNT: &str = "SELECT count(*) FROM ledger, pg_sleep(0.05)";
    wait(async {
        let (config, mut db) = prepared().await;
        // Observe the grant first, so that raising a high-water mark does not serialize the writers.
        let seen = Cluster::new().verified(5, &[("docs/**", Mode::Optimistic)]);
        Cluster::new().guard().0.observe_in(db.transaction().await.unwrap(), &seen).await.unwrap();
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            let config = config.clone();
            writers.spawn(async move {
                let cluster = Cluster::new();
                let (guard, _clock) = cluster.guard();
                let grant = cluster.verified(5, &[("docs/**", Mode::Optimistic)]);
                let mut db = connect(&config).await.unwrap();
                let attempt = attempt(&grant, "docs/a", writer).alone();
                let Admitted::Write(write) =
                    guard.admit(db.transaction().await.unwrap(), &attempt).await.unwrap()
                else {
                    panic!("a key that nobody has used");
                };
                let added = async {
                    write.execute("INSERT INTO ledger VALUES ('credential')", &[]).await?;
                    let count: i64 = write.query_one(COUNT, &[]).await?.get(0);
                    GuardError::unless(count <= MOST, "at most 2 active credentials")?;
                    Ok::<_, GuardError<Error>>(WriteResponse::new(201))
                };
                let added = added.await;
                write.finish(added).await.map_err(|error| error.into_problem().error)
            });
        }
        let outcomes = writers.join_all().await;
        let refused =
            outcomes.iter().filter(|outcome| **outcome == Err(ErrorCode::InvariantViolated)).count();
        assert_eq!((outcomes.len(), refused), (8, 6));
        assert_eq!(db.query_one("SELECT count(*) FROM ledger", &[]).await.unwrap().get::<_, i64>(0), MOST);
    });
}

#[test]
fn a_guarded_write_is_part_of_a_larger_transaction_of_the_service() {
    wait(async {
        let (_, mut db) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let attempt = touch(&cluster.verified(5, &[("docs/a", Mode::Exclusive)]));
        for commits in [false, true, true] {
            let mut outer = db.transaction().await.unwrap();
            let is_new =
                enter(&guard, outer.transaction().await.unwrap(), &attempt, "inner").await.unwrap().outcome
                    == Outcome::Created;
            if is_new {
                outer.execute("INSERT INTO ledger VALUES ('outer')", &[]).await.unwrap();
            }
            if commits { outer.commit().await.unwrap() } else { outer.rollback().await.unwrap() }
        }
        let entries = db.query_one("SELECT count(*) FROM ledger", &[]).await.unwrap();
        assert_eq!(entries.get::<_, i64>(0), 2, "once, both or neither");
    });
}

#[test]
fn isolation_level_with_a_stale_snapshot_is_rejected() {
    wait(async {
        let (_, mut db) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let attempt = touch(&cluster.verified(5, &[("docs/a", Mode::Exclusive)]));
        for level in [IsolationLevel::RepeatableRead, IsolationLevel::Serializable] {
            let transaction = db.build_transaction().isolation_level(level).start().await.unwrap();
            let Err(GuardError::Store(error)) = guard.admit(transaction, &attempt).await else {
                panic!("{level:?}");
            };
            assert!(error.to_string().contains("db error"), "{error}");
        }
    });
}

/// The other tests use such a copy. If the guard took it for a restored backup, they would miss the usual case.
#[test]
fn copy_of_the_migrated_template_looks_like_a_new_database() {
    const STATE: &str = "
        SELECT concat_ws(' ', history.timeline = ringfence.timeline(), first_start_unix_ms = ringfence.server_start_ms(),
            server_start = pg_postmaster_start_time(), to_jsonb(history) - 'timeline' - 'database_id',
            (SELECT array_agg(step ORDER BY step) FROM ringfence.migrations), ringfence.last_start(0))
        FROM ringfence.history, ringfence.installation";
    wait(async {
        let mut new = connect(&empty_database().await).await.unwrap();
        migrate(&mut new).await.unwrap();
        let copy = connect(&migrated_database().await).await.unwrap();

        let state = async |db: &Client| db.query_one(STATE, &[]).await.unwrap().get::<_, String>(0);
        assert_eq!(state(&copy).await, state(&new).await);
    });
}

#[test]
fn migration_is_safe_to_run_concurrently_and_preserves_a_newer_schema() {
    wait(async {
        let config = empty_database().await;
        let mut processes = JoinSet::new();
        for _ in 0..4 {
            let config = config.clone();
            processes.spawn(async move { migrate(&mut connect(&config).await.unwrap()).await.unwrap() });
        }
        processes.join_all().await;
        let mut db = connect(&config).await.unwrap();
        db.batch_execute("UPDATE ringfence.schema_version SET version = version + 1").await.unwrap();
        let found = migrate(&mut db).await.unwrap_err();
        assert!(matches!(found, MigrateError::TooNew { .. }), "{found}");
    });
}

#[test]
fn other_writers_continue_while_a_migration_waits_for_a_long_transaction() {
    const IS_WAITING: &str =
        "SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'ringfence.changes'::regclass AND NOT granted)";
    wait(async {
        let config = empty_database().await;
        let (report, person) = (connect(&config).await.unwrap(), connect(&config).await.unwrap());
        report.batch_execute(&postgres::STEPS[..17].concat()).await.unwrap();
        report.batch_execute("BEGIN; TABLE ringfence.changes").await.unwrap();

        let mut migrator = connect(&config).await.unwrap();
        migrator.batch_execute("SET lock_timeout = '100ms'").await.unwrap();
        let error = migrate(&mut migrator).await.unwrap_err();
        assert!(error.to_string().contains("pg_stat_activity"), "{error}");

        migrator.batch_execute("RESET lock_timeout").await.unwrap();
        let mut migration = JoinSet::new();
        migration.spawn(async move { migrate(&mut migrator).await.unwrap() });
        while !person.query_one(IS_WAITING, &[]).await.unwrap().get::<_, bool>(0) {
            assert!(migration.try_join_next().is_none(), "the migration did not wait");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        person.batch_execute("SET lock_timeout = '10s'; DELETE FROM ringfence.changes").await.unwrap();

        report.batch_execute("COMMIT").await.unwrap();
        migration.join_all().await;
        let last = person.query_one("SELECT max(step) FROM ringfence.migrations", &[]).await.unwrap();
        assert_eq!(usize::try_from(last.get::<_, i32>(0)), Ok(postgres::STEPS.len()));
    });
}

/// Covers the interface used by services in other languages.
#[test]
fn sql_errors_have_a_stable_sqlstate_and_machine_readable_detail() {
    wait(async {
        let (_, mut db) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let sent = |fence, resource: &str, name: &str| {
            let claims = cluster.claims(fence, &[("docs/a", Mode::Exclusive)]);
            json!({"grant": claims, "key": name, "fingerprint": "sha256:x", "resource": resource, "action": "update",
                "leeway_ms": null})
        };
        let newer = cluster.verified(6, &[("docs/**", Mode::Exclusive)]);
        guard.observe_in(db.transaction().await.unwrap(), &newer).await.unwrap();
        for (attempt, state, error) in [
            (sent(5, "docs/a", "one"), "RF409", "stale_fence"),
            (sent(7, "docs/c", "one"), "RF403", "out_of_scope"),
        ] {
            let refused = db.query_one("SELECT ringfence.admit($1)", &[&attempt]).await.unwrap_err();
            let refused = refused.as_db_error().unwrap();
            let detail: Value = serde_json::from_str(refused.detail().unwrap()).unwrap();
            assert_eq!((refused.code().code(), &detail["error"]), (state, &error.into()));
        }

        // The trigger rejects writes that bypass the guard.
        let trigger = "CREATE TRIGGER guarded BEFORE UPDATE OR DELETE ON docs
            FOR EACH ROW EXECUTE FUNCTION ringfence.refuse_unguarded('docs', 'name')";
        db.batch_execute("ALTER TABLE docs ADD name text; UPDATE docs SET name = substr(id, 6)")
            .await
            .unwrap();
        db.batch_execute(trigger).await.unwrap();
        for unguarded in ["UPDATE docs SET value = 9", "DELETE FROM docs"] {
            let refused = db.batch_execute(unguarded).await.unwrap_err();
            assert_eq!(refused.code().unwrap().code(), "RF428", "{unguarded}");
        }
        let transaction = db.transaction().await.unwrap();
        transaction.query_one("SELECT ringfence.admit($1)", &[&sent(7, "docs/a", "one")]).await.unwrap();
        transaction.execute("UPDATE docs SET value = 9 WHERE id = 'docs/a'", &[]).await.unwrap();
        let finish = "SELECT ringfence.finish($1, 200, '[]', '')";
        assert!(transaction.query_one(finish, &[&sent(7, "docs/a", "one")]).await.unwrap().get::<_, bool>(0));
        let other =
            transaction.execute("UPDATE docs SET value = 9 WHERE id = 'docs/c'", &[]).await.unwrap_err();
        assert_eq!(other.code().unwrap().code(), "RF428", "the guard was asked about another row");
    });
}
