//! Measures the guard's overhead in memory, and on PostgreSQL against an unguarded transaction that makes the same
//! `UPDATE` and inserts an idempotency record.
#![expect(clippy::unwrap_used, reason = "a panic fails the benchmark and reports the cause")]
use crate::issuer as cluster;
use crate::postgres as server;

use cluster::Cluster;
use ringfence_guard::{
    Admitted, Attempt, Command, Expected, Expiry, FenceState, Guard, KnownIncarnation, MemoryStore,
    ModeFences, Preconditions, Request, ScopeFences, WriteResponse, decide,
    postgres::{self, FencedUpdate, Prepared, migrate},
    protocol::{Mode, idempotency::IdempotencyKey},
};
use std::{
    hint::black_box,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::Barrier, task::JoinSet};
use tokio_postgres::{Client, Config, Row};

const UPDATE: &str =
    "UPDATE docs SET version = version + 1 WHERE id = $1 AND version = ANY ($2) RETURNING version";
const VERSION: &str = "SELECT version FROM docs WHERE id = $1";
/// The idempotency record that any service needs to make retries safe.
const CREATE_RECORDS: &str =
    "CREATE TABLE records (principal text, key text, fingerprint text NOT NULL, status integer,
    headers jsonb, body bytea, created timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (principal, key));
    CREATE INDEX ON records (created)";
const INSERT_RECORD: &str = "INSERT INTO records VALUES ('orchestrator:planner', $1, $2, 204, '[]', '')";
/// Measured writes per connection: enough for a stable median in a short run.
const WRITES: usize = 200;
/// Unmeasured warm-up writes. PostgreSQL caches plans per connection, and pools reuse connections.
const WARM: usize = 20;
/// Number of interleaved rounds, so that background load affects all variants equally.
const ROUNDS: usize = 5;

/// Returns the `1 / parts` quantile. The p5 latency approximates the cost on an idle machine.
fn one_in(parts: usize, times: &mut [Duration]) -> Duration {
    times.sort();
    times[times.len() / parts]
}

/// Latency of one benchmark case.
#[derive(Debug, Clone)]
pub struct Cost {
    pub of: &'static str,
    /// The p5 latency.
    pub twentieth: Duration,
    /// The p50 latency.
    pub half: Duration,
}

impl Cost {
    fn new(of: &'static str, times: &mut [Duration]) -> Self {
        Self { of, twentieth: one_in(20, times), half: one_in(2, times) }
    }
}

fn timed<T>(of: &'static str, mut work: impl FnMut() -> T) -> Cost {
    const BATCH: u32 = 100;
    let batches = (0..200).map(|_| {
        let start = Instant::now();
        for _ in 0..BATCH {
            black_box(work());
        }
        start.elapsed() / BATCH
    });
    Cost::new(of, &mut batches.collect::<Vec<_>>())
}

/// Builds attempts with distinct keys under one grant. They are built in advance to keep setup out of the
/// measurement.
fn attempts(cluster: &Cluster, id: i64, count: usize) -> Vec<Attempt> {
    let resource = format!("docs/{id}");
    let grant = cluster.verified(5, &[(&resource, Mode::Exclusive)]);
    let numbered = (0..count).map(|number| {
        let key = IdempotencyKey::from_text(&format!("{id}-{number}")).unwrap();
        Attempt::new(grant.clone(), key, Command::new(&resource, "update", &number).unwrap())
    });
    numbered.collect()
}

/// Measures the cases that need no database.
pub fn in_memory() -> [Cost; 4] {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let token = cluster.token(5, &[("docs/1", Mode::Exclusive)]);
    let tokens: Vec<_> =
        (0..20_000).map(|fence| cluster.token(fence + 1, &[("docs/1", Mode::Exclusive)])).collect();
    let mut fresh = tokens.iter();
    let first =
        timed("first verification of a grant", || guard.authenticate_cached(fresh.next().unwrap()).unwrap());
    let known = timed("cached verification of a grant", || guard.authenticate_cached(&token).unwrap());
    let claims = cluster.claims(5, &[("docs/1", Mode::Exclusive)]);
    let seen = FenceState {
        known: KnownIncarnation { incarnation: claims.inc, witness: claims.fence },
        entries: vec![ScopeFences {
            scope: claims.scopes[0].s.clone(),
            mode: Mode::Exclusive,
            fences: ModeFences::of(Mode::Exclusive, claims.fence),
        }],
        end: None,
    };
    let request = Request { resource: "docs/1".parse().unwrap(), action: "update".parse().unwrap() };
    let decision = timed("a decision", || decide(&claims, &seen, &request, Expiry::default(), 0).unwrap());
    let mut store = MemoryStore::new(0_u64);
    let attempt = &attempts(&cluster, 1, 1)[0];
    let replay = timed("a replay from memory", || {
        guard.write(store.begin(), attempt, |_| Ok(WriteResponse::new(200))).unwrap()
    });
    [decision, known, first, replay]
}

fn at(version: i64) -> Expected {
    let tag = format!("\"{version}\"");
    Preconditions::parse(Some(tag.as_bytes()), None).unwrap().for_write().unwrap()
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    /// The statement alone, in autocommit mode.
    Bare,
    /// The statement in an explicit transaction, without the guard.
    Unguarded,
    /// Like `Unguarded`, with an idempotency record.
    Baseline,
    /// The check is sent with the update, and the record with the commit.
    AtOnce,
    /// The check is sent with `BEGIN`, and the record with the commit.
    Guarded,
    /// In a transaction that the service begins and that may be part of a larger one.
    Within,
}

async fn unguarded(db: &mut Client, id: i64, kind: Kind, all_warm: &Barrier) -> Vec<Duration> {
    let update = db.prepare(UPDATE).await.unwrap();
    let (insert, fingerprint) = (db.prepare(INSERT_RECORD).await.unwrap(), format!("sha256:{id:064}"));
    let mut times = Vec::new();
    for version in 1..=WARM + WRITES {
        let key = format!("{id}-{version}");
        if times.len() == WARM {
            all_warm.wait().await;
        }
        let start = Instant::now();
        let expected = [i64::try_from(version).unwrap()];
        if matches!(kind, Kind::Bare) {
            db.query_one(&update, &[&id, &expected.as_slice()]).await.unwrap();
        } else {
            let transaction = db.transaction().await.unwrap();
            if matches!(kind, Kind::Baseline) {
                transaction.execute(&insert, &[&key, &fingerprint]).await.unwrap();
            }
            transaction.query_one(&update, &[&id, &expected.as_slice()]).await.unwrap();
            transaction.commit().await.unwrap();
        }
        times.push(start.elapsed());
    }
    times
}

async fn guarded(
    db: &mut Client,
    (guard, attempts): (&Guard, &[Attempt]),
    id: i64,
    kind: Kind,
    all_warm: &Barrier,
) -> Vec<Duration> {
    let (update, current) = (db.prepare(UPDATE).await.unwrap(), db.prepare(VERSION).await.unwrap());
    let prepared = Prepared::on(db).await.unwrap();
    let mut times = Vec::new();
    for (version, attempt) in (1..).zip(attempts) {
        let expected = at(version);
        if times.len() == WARM {
            all_warm.wait().await;
        }
        let start = Instant::now();
        // The two variants differ only in the transaction type.
        macro_rules! write {
            ($transaction:expr) => {
                let judged = guard.admit($transaction, attempt).await.unwrap();
                let Admitted::Write(mut write) = judged else {
                    panic!("every attempt has a unique key");
                };
                let row = write.fenced_update(&expected, &update, &[&id, &expected], &current, &[&id]).await;
                write.finish(row.map(|row| WriteResponse::new(204).at(row.get(0)))).await.unwrap();
            };
        }
        match kind {
            Kind::Within => {
                write!(db.transaction().await.unwrap());
            }
            Kind::Guarded => {
                write!(prepared.begin(db));
            }
            Kind::Bare | Kind::Unguarded | Kind::Baseline | Kind::AtOnce => {
                let change = FencedUpdate {
                    expected: &expected,
                    statement: &update,
                    parameters: &[&id, &expected],
                    current: &current,
                    current_parameters: &[&id],
                    changes: &[],
                };
                let response = |row: &Row| Ok(WriteResponse::new(204).at(row.get(0)));
                prepared.fenced_update(db, guard, attempt, change, response).await.unwrap();
            }
        }
        times.push(start.elapsed());
    }
    times
}

async fn round(config: &Config, connections: i64, kind: Kind) -> Vec<Duration> {
    let mut db = server::connect(config).await.unwrap();
    db.batch_execute(
        "TRUNCATE docs, records, ringfence.operations; INSERT INTO docs SELECT id, 1 FROM generate_series(1, 64) id",
    )
    .await
    .unwrap();
    // The first write under a grant waits for other writers, so exclude it from the measurement.
    let (cluster, guard) = (Cluster::new(), Cluster::new().guard().0);
    for id in 1..=connections {
        let grant = cluster.verified(5, &[(&format!("docs/{id}"), Mode::Exclusive)]);
        guard.observe_in(postgres::begin(&mut db), &grant).await.unwrap();
    }
    let mut clients = JoinSet::new();
    let ready = Arc::new(Barrier::new(usize::try_from(connections).unwrap()));
    for id in 1..=connections {
        let (config, ready) = (config.clone(), ready.clone());
        clients.spawn(async move {
            let mut db = server::connect(&config).await.unwrap();
            let cluster = Cluster::new();
            let (guard, attempts) = (cluster.guard().0, attempts(&cluster, id, WARM + WRITES));
            ready.wait().await;
            let mut times = match kind {
                Kind::Bare | Kind::Unguarded | Kind::Baseline => unguarded(&mut db, id, kind, &ready).await,
                Kind::AtOnce | Kind::Guarded | Kind::Within => {
                    guarded(&mut db, (&guard, &attempts), id, kind, &ready).await
                }
            };
            times.split_off(WARM)
        });
    }
    clients.join_all().await.concat()
}

/// Latencies of a version-checked single-row `UPDATE`.
#[derive(Debug, Clone)]
pub struct PostgresCosts {
    /// An unguarded transaction that also inserts an idempotency record.
    pub baseline: Cost,
    pub fenced_update: Cost,
    pub others: Vec<Cost>,
}

impl PostgresCosts {
    pub fn all(&self) -> impl Iterator<Item = &Cost> {
        [&self.baseline, &self.fenced_update].into_iter().chain(&self.others)
    }
}

/// Measures the `UPDATE` with and without the guard.
pub async fn on_postgres(connections: i64) -> PostgresCosts {
    let config = server::empty_database().await;
    let mut db = server::connect(&config).await.unwrap();
    // The test server disables fsync, but a production server does not.
    db.batch_execute("ALTER SYSTEM SET fsync = on").await.unwrap();
    db.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    migrate(&mut db).await.unwrap();
    db.batch_execute("CREATE TABLE docs (id bigint PRIMARY KEY, version bigint NOT NULL)").await.unwrap();
    db.batch_execute(CREATE_RECORDS).await.unwrap();
    let kinds = [
        (Kind::Baseline, "baseline: unguarded, with an idempotency record (4 round trips)"),
        (Kind::AtOnce, "`Prepared::fenced_update` (3)"),
        (Kind::Guarded, "`Prepared::begin` (3)"),
        (Kind::Within, "in a transaction that the service begins (5)"),
        (Kind::Unguarded, "unguarded, without an idempotency record (3)"),
        (Kind::Bare, "the `UPDATE` alone, without a transaction (1)"),
    ];
    let mut all = [const { Vec::new() }; 6];
    for _ in 0..ROUNDS {
        for ((kind, _), times) in kinds.into_iter().zip(&mut all) {
            times.extend(round(&config, connections, kind).await);
        }
    }
    let mut of = kinds.into_iter();
    let [baseline, fenced_update, others @ ..] =
        all.map(|mut times| Cost::new(of.next().unwrap().1, &mut times));
    PostgresCosts { baseline, fenced_update, others: others.into() }
}
