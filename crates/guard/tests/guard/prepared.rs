//! `Prepared::fenced_update` has the same outcomes as a multi-call guarded write.
use crate::{
    cluster::Cluster,
    conformance::{attempt, wait},
    postgres::{UPDATE, VERSION, at, prepared, read},
};
use ringfence_guard::{
    Attempt, Done, Guard, GuardError, Outcome, WriteResponse,
    postgres::{FencedUpdate, Prepared},
    protocol::{ErrorCode, Mode, Problem},
};
use tokio_postgres::{Client, Error, Row, Statement};

/// Prepared statements for updating a document and recording the fence in one statement.
pub(crate) struct Ready {
    prepared: Prepared,
    update: Statement,
    current: Statement,
}

impl Ready {
    pub(crate) async fn on(db: &Client) -> Self {
        const UPDATE: &str = "WITH changed AS (
                UPDATE docs SET version = version + 1, value = $2 WHERE id = $1 AND version = ANY ($3) RETURNING version),
            entry AS (INSERT INTO history (scope, fence) SELECT $4, $5 FROM changed)
            SELECT version FROM changed";
        let (update, current) = (db.prepare(UPDATE).await.unwrap(), db.prepare(VERSION).await.unwrap());
        Self { prepared: Prepared::on(db).await.unwrap(), update, current }
    }

    pub(crate) async fn write(
        &self,
        guard: &Guard,
        db: &mut Client,
        attempt: &Attempt,
        (id, value, version): (&str, i64, i64),
    ) -> Result<Done, GuardError<Error>> {
        let claims = attempt.grant().claims();
        let (scope, fence) = (claims.scopes[0].s.to_string(), claims.fence.get().cast_signed());
        let expected = at(version);
        let update = FencedUpdate {
            expected: &expected,
            statement: &self.update,
            parameters: &[&id, &value, &expected, &scope, &fence],
            current: &self.current,
            current_parameters: &[&id],
            changes: &[],
        };
        self.prepared.fenced_update(db, guard, attempt, update, stored_response).await
    }
}

struct Service {
    db: Client,
    prepared: Prepared,
    update: Statement,
    current: Statement,
}

impl Service {
    async fn new() -> Self {
        let (_, db) = prepared().await;
        let prepared = Prepared::on(&db).await.unwrap();
        let (update, current) = (db.prepare(UPDATE).await.unwrap(), db.prepare(VERSION).await.unwrap());
        Self { db, prepared, update, current }
    }

    async fn set(
        &mut self,
        guard: &Guard,
        attempt: &Attempt,
        (value, version): (i64, i64),
        response: impl Fn(&Row) -> Result<WriteResponse, GuardError<Error>>,
    ) -> Result<Done, Problem> {
        let expected = at(version);
        let update = FencedUpdate {
            expected: &expected,
            statement: &self.update,
            parameters: &[&"docs/a", &value, &expected],
            current: &self.current,
            current_parameters: &[&"docs/a"],
            changes: &["value"],
        };
        let done = self.prepared.fenced_update(&mut self.db, guard, attempt, update, response).await;
        done.map_err(GuardError::into_problem)
    }
}

fn stored_response(row: &Row) -> Result<WriteResponse, GuardError<Error>> {
    Ok(WriteResponse::new(204).at(row.get(0)))
}

#[test]
fn single_call_rejects_replays_and_records_like_a_regular_write() {
    wait(async {
        let mut service = Service::new().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
        // The first write raises the high-water marks. The second finds them already raised.
        for (value, version) in [(1, 1), (2, 2)] {
            let attempt = attempt(&grant, "docs/a", value);
            let done = service.set(&guard, &attempt, (value, version), stored_response).await.unwrap();
            assert_eq!(
                (done.outcome, read(&service.db, "docs/a").await),
                (Outcome::Created, (value, version + 1))
            );
            let again = service.set(&guard, &attempt, (value, version), stored_response).await.unwrap();
            assert_eq!((again.outcome, again.response), (Outcome::Replayed, done.response));
        }

        let behind =
            service.set(&guard, &attempt(&grant, "docs/a", 9), (9, 1), stored_response).await.unwrap_err();
        assert_eq!(behind.changed_fields.unwrap(), ["value"], "by both writes since");
        let mut refused = async |attempt: &Attempt, version| {
            let problem = service.set(&guard, attempt, (9, version), stored_response).await.unwrap_err();
            assert_eq!(read(&service.db, "docs/a").await, (2, 3), "{problem:?}");
            problem.error
        };
        assert_eq!(refused(&attempt(&grant, "docs/a", 9), 2).await, ErrorCode::StaleVersion);
        assert_eq!(refused(&attempt(&grant, "docs/c", 9), 3).await, ErrorCode::OutOfScope);
        let older = cluster.verified(4, &[("docs/**", Mode::Exclusive)]);
        assert_eq!(refused(&attempt(&older, "docs/a", 9), 3).await, ErrorCode::StaleFence);

        let never =
            |_: &Row| Err(GuardError::finally(Problem::new(ErrorCode::InvariantViolated, "never nine")));
        let nine = attempt(&grant, "docs/a", 9);
        let kept = service.set(&guard, &nine, (9, 3), never).await.unwrap();
        let again = service.set(&guard, &nine, (9, 3), stored_response).await.unwrap();
        assert_eq!((kept.response.status, again.response), (422, kept.response), "a final refusal is kept");
        assert_eq!(read(&service.db, "docs/a").await, (2, 3));
    });
}

/// Query plans are cached while the table has few high-water marks.
#[test]
fn write_reads_only_overlapping_high_water_marks() {
    const MANY: i64 = 5000;
    wait(async {
        let mut service = Service::new().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let seen = cluster.verified(5, &[("docs/a", Mode::Exclusive)]);
        service.set(&guard, &attempt(&seen, "docs/a", 1), (1, 1), stored_response).await.unwrap();
        service.set(&guard, &attempt(&seen, "docs/a", 2), (2, 2), stored_response).await.unwrap();
        let more = "INSERT INTO ringfence.marks (cluster, tenant, scope)
            SELECT cluster, tenant, 'docs/other-' || number FROM ringfence.marks, generate_series(1, $1::bigint) AS number";
        service.db.execute(more, &[&MANY]).await.unwrap();
        let newer = cluster.verified(6, &[("docs/a", Mode::Exclusive)]);
        for (grant, version) in [(&seen, 3), (&newer, 4)] {
            let before = fences_read(&service.db).await;
            service
                .set(&guard, &attempt(grant, "docs/a", version), (version, version), stored_response)
                .await
                .unwrap();
            let read = fences_read(&service.db).await - before;
            assert!((1..100).contains(&read), "{read} of {MANY} marks under {:?}", grant.fence());
        }
    });
}

async fn fences_read(db: &Client) -> i64 {
    const READ: &str =
        "SELECT idx_tup_read + seq_tup_read FROM pg_stat_user_indexes JOIN pg_stat_user_tables USING (relid)
        WHERE indexrelname = 'marks_pkey'";
    db.batch_execute("SELECT pg_stat_force_next_flush()").await.unwrap();
    db.query_one(READ, &[]).await.unwrap().get(0)
}
