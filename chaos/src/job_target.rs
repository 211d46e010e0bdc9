//! The guarded service of the jobs, which runs in this process and appends a row for each write.
use crate::history::{Event, Recorder};
use anyhow::Result;
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Path,
    routing::post,
};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_guard::{
    Command, Guard, Keys, Verifier, WriteResponse,
    http::{GuardLayer, GuardedAction, Rejection},
    sqlite,
};
use ringfence_protocol::id::ClusterId;
use rusqlite::Connection;
use std::sync::{Arc, Mutex, PoisonError};
use tower::ServiceExt;

const APPEND: &str = "INSERT INTO rows (agent, job, action) VALUES (?1, ?2, ?3)";

#[derive(Debug, Clone)]
pub(crate) struct JobTarget {
    guard: Guard,
    router: Router,
    database: Arc<Mutex<Connection>>,
}

impl JobTarget {
    /// The guard follows no stream, so only a write or a lookup fences out an earlier worker.
    pub(crate) fn open(cluster: ClusterId, keys: serde_json::Value) -> Result<Self> {
        let keys = Arc::new(Keys::pinned(cluster, &serde_json::from_value(keys)?)?);
        Self::with_guard(Guard::new(Verifier::new(keys, "default".parse()?)))
    }

    fn with_guard(guard: Guard) -> Result<Self> {
        let mut database = Connection::open_in_memory()?;
        sqlite::migrate(&mut database)?;
        database.execute_batch(
            "CREATE TABLE rows (id INTEGER PRIMARY KEY, agent INTEGER, job INTEGER, action TEXT)",
        )?;
        let database = Arc::new(Mutex::new(database));

        let guard = guard.with_lookups(Arc::clone(&database));
        // This declares that every handler is guarded. Otherwise a lookup could not show that a POST is absent.
        let (layer, store) = (GuardLayer::new(guard.clone()).with_previews(), Arc::clone(&database));
        let writer = guard.clone();

        let append = move |Path(row): Path<(u32, u32, String)>, action: GuardedAction| async move {
            let attempt = action.attempt(Command::new(&format!("jobs/{}", row.0), "append", &row)?)?;
            let mut database = store.lock().unwrap_or_else(PoisonError::into_inner);
            let transaction = sqlite::begin(&mut database).expect("the database has one connection");
            let written = writer.write(transaction, &attempt, |transaction| {
                transaction.execute(APPEND, row)?;
                Ok(WriteResponse::new(201))
            });
            Ok::<_, Rejection>(written?)
        };
        Ok(Self {
            guard,
            router: Router::new().route("/{agent}/{job}/{action}", post(append)).route_layer(layer),
            database,
        })
    }

    pub(crate) async fn send(&self, request: Request<Bytes>) -> Response<Bytes> {
        let Ok(response) = self.router.clone().oneshot(request.map(Body::from)).await;
        let (head, body) = response.into_parts();
        Response::from_parts(head, to_bytes(body, usize::MAX).await.expect("the body is in memory"))
    }

    /// Shows the guard a grant, without a write.
    pub(crate) fn observe(&self, grant: &str) -> Result<()> {
        let grant = self.guard.authenticate_cached(grant)?;
        let mut database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        self.guard.observe(sqlite::begin(&mut database)?, &grant)?;
        Ok(())
    }

    /// Writes as a person does, without a grant.
    pub(crate) fn append_by_hand(&self, agent: u32, job: u32, action: &str) -> Result<()> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner).execute(APPEND, (agent, job, action))?;
        Ok(())
    }

    /// Returns the agent, job and action of each row, oldest first.
    pub(crate) fn rows(&self) -> Result<Vec<(u32, u32, String)>> {
        let database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        let mut query = database.prepare("SELECT agent, job, action FROM rows ORDER BY id")?;
        let rows = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
        Ok(rows.collect::<rusqlite::Result<Vec<(u32, u32, String)>>>()?)
    }

    /// Returns the actions of one job, oldest first.
    pub(crate) fn actions(&self, agent: u64, job: u32) -> Result<Vec<String>> {
        let own = self.rows()?.into_iter().filter(|row| u64::from(row.0) == agent && row.1 == job);
        Ok(own.map(|(_, _, action)| action).collect())
    }

    pub(crate) fn record_rows(&self, recorder: &Recorder) -> Result<()> {
        for (agent, job, action) in self.rows()? {
            recorder.record(Event::JobRow { agent, job, action });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_guard::testing::TestGrants;
    use ringfence_protocol::{
        GRANT_HEADER,
        api::{Lookup, LookupResult},
    };

    #[tokio::test]
    async fn lookup_settles_a_request_that_never_arrived() {
        let grants = TestGrants::default();
        let lookup = Request::get("/1/0/release")
            .header(GRANT_HEADER, grants.grant(&["jobs/1"]))
            .header(Lookup::HEADER, r#"{"method": "POST", "keys": ["lost"], "responses": false}"#);

        let target = JobTarget::with_guard(grants.guard()).unwrap();
        let response = target.send(lookup.body(Bytes::new()).unwrap()).await;
        let result: LookupResult = serde_json::from_slice(response.body()).unwrap();
        assert!(result.fenced && result.records.is_empty(), "{result:?}");
    }
}
