//! Protected tables through the Rust guard. The rules themselves are tested in `tests/e2e/guard/protected_tables`.
use crate::{
    cluster::Cluster,
    conformance::{attempt, wait},
    postgres::{at, prepared, read},
    server::connect,
};
use ringfence_guard::{
    Admitted, Attempt, Done, Expected, ExternalEffect, Guard, GuardError, Outcome, Preconditions,
    VerifiedGrant, WriteResponse, postgres,
    protocol::{ErrorCode, Mode, Problem},
};
use sqlx::Connection;
use tokio_postgres::Client;

const NOTES: &str = "
    CREATE TABLE notes (id serial PRIMARY KEY, value integer NOT NULL DEFAULT 0);
    INSERT INTO notes (value) VALUES (0), (0);
    SELECT ringfence.protect('notes', 'note/{id}')";
const EDIT: &str = "UPDATE notes SET value = value + 1 WHERE id = 1";
const EDIT_ALL: &str = "UPDATE notes SET value = value + 1";

struct Service {
    guard: Guard,
    grant: VerifiedGrant,
    db: Client,
    person: Client,
}

impl Service {
    async fn new() -> Self {
        let ((config, db), cluster) = (prepared().await, Cluster::new());
        db.batch_execute(NOTES).await.unwrap();
        let grant =
            cluster.verified(5, &["docs/a", "note/1", "notes/new"].map(|scope| (scope, Mode::Exclusive)));
        Self { guard: cluster.guard().0, grant, db, person: connect(&config).await.unwrap() }
    }

    async fn version(&self, resource: &str) -> i64 {
        self.person.query_one("SELECT ringfence.version($1)", &[&resource]).await.unwrap().get(0)
    }

    /// Returns an attempt that expects the current version of the first note.
    async fn edit(&self) -> Attempt {
        attempt(&self.grant, "note/1", 0).expecting(at(self.version("note/1").await)).protected()
    }

    /// Runs `sql` as the handler. A person runs `meanwhile` after the admission.
    async fn write(&mut self, attempt: &Attempt, meanwhile: &str, sql: &str) -> Result<Done, Problem> {
        let admitted = self.guard.admit(postgres::begin(&mut self.db), attempt).await;
        let write = match admitted.map_err(GuardError::into_problem)? {
            Admitted::Write(write) => write,
            Admitted::Done(done) => return Ok(done),
        };
        self.person.batch_execute(meanwhile).await.unwrap();
        write.batch_execute(sql).await.unwrap();
        write.finish(Ok(WriteResponse::new(204))).await.map_err(GuardError::into_problem)
    }
}

#[test]
fn guard_compares_the_version_and_returns_the_final_one() {
    wait(async {
        let mut service = Service::new().await;
        // The second round finds the high-water marks already raised.
        for _ in 0..2 {
            let edit = service.edit().await;
            let done = service.write(&edit, "", EDIT).await.unwrap();
            assert_eq!(
                done.response.header("etag").unwrap(),
                format!("\"{}\"", service.version("note/1").await)
            );
            let again = service.write(&edit, "", EDIT).await.unwrap();
            assert_eq!((again.outcome, again.response), (Outcome::Replayed, done.response));

            // The person's edit comes during the first try, and so before the second.
            let stale = service.edit().await;
            for meanwhile in [EDIT, ""] {
                let problem = service.write(&stale, meanwhile, EDIT).await.unwrap_err();
                let current = format!("\"{}\"", service.version("note/1").await);
                assert_eq!((problem.error, problem.current_etag), (ErrorCode::StaleVersion, Some(current)));
                assert_eq!(problem.changes.unwrap()[0].edits[0].columns, ["notes.value"]);
                let detail = problem.detail;
                assert!(
                    problem.expected_etag.is_some() && detail.contains("changed \"notes.value\""),
                    "{detail}"
                );
            }
        }
    });
}

#[test]
fn creates_and_deletes_return_the_right_versions() {
    wait(async {
        let mut service = Service::new().await;
        let create = attempt(&service.grant, "notes/new", 0).protected();
        let done = service.write(&create, "", "INSERT INTO notes DEFAULT VALUES").await.unwrap();
        assert_eq!(done.response.header("etag").unwrap(), format!("\"{}\"", service.version("note/3").await));

        let done = service.write(&service.edit().await, "", "DELETE FROM notes WHERE id = 1").await.unwrap();
        assert_eq!(done.response.header("etag"), None);

        let foreign_tag = Preconditions::parse(Some(b"\"abc\""), None).unwrap().for_write().unwrap();
        for (expected, error) in [(foreign_tag, Some(ErrorCode::StaleVersion)), (Expected::Absent, None)] {
            let recreate = attempt(&service.grant, "note/1", 0).expecting(expected).protected();
            let result = service.write(&recreate, "", "INSERT INTO notes VALUES (1)").await;
            assert_eq!(result.err().map(|problem| problem.error), error);
        }
    });
}

#[test]
fn row_outside_the_grant_is_a_typed_rejection_on_every_route() {
    wait(async {
        let mut service = Service::new().await;
        let before = service.version("note/1").await;
        for attempt in [service.edit().await, attempt(&service.grant, "note/1", 0)] {
            let problem = service.write(&attempt, "", EDIT_ALL).await.unwrap_err();
            assert_eq!((problem.error, problem.resource.as_deref()), (ErrorCode::OutOfScope, Some("note/2")));
        }
        assert_eq!(service.version("note/1").await, before);

        let (mut db, edit) = (crate::with_sqlx::prepared(NOTES).await, attempt(&service.grant, "note/1", 0));
        let Admitted::Write(mut write) = service.guard.admit(db.begin().await.unwrap(), &edit).await.unwrap()
        else {
            panic!("the key is new");
        };
        sqlx::query(EDIT_ALL).execute(&mut **write).await.unwrap();
        assert_eq!(
            write.finish(Ok(WriteResponse::new(204))).await.unwrap_err().code(),
            ErrorCode::OutOfScope
        );
    });
}

#[test]
fn protected_attempt_fails_if_nothing_would_check_it() {
    wait(async {
        let mut service = Service::new().await;
        let unprotected = attempt(&service.grant, "docs/a", 0).expecting(at(1)).protected();
        let problem = service.write(&unprotected, "", "UPDATE docs SET value = 1").await.unwrap_err();
        assert!(problem.detail.contains("ringfence.protect"), "{problem}");
        assert_eq!(read(&service.db, "docs/a").await, (0, 1));

        let (edit, effect) = (service.edit().await, ExternalEffect::within_ms(1000));
        let claimed = service.guard.claim(postgres::begin(&mut service.db), &edit, effect).await;
        assert_eq!(claimed.unwrap_err().code(), ErrorCode::Internal);
    });
}
