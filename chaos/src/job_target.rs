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

#[derive(Debug, Clone)]
pub(crate) struct JobTarget {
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

        let append = move |Path(row): Path<(u32, u32, String)>, action: GuardedAction| async move {
            let attempt = action.attempt(Command::new(&format!("jobs/{}", row.0), "append", &row)?)?;
            let mut database = store.lock().unwrap_or_else(PoisonError::into_inner);
            let transaction = sqlite::begin(&mut database).expect("the database has one connection");
            let written = guard.write(transaction, &attempt, |transaction| {
                transaction.execute("INSERT INTO rows (agent, job, action) VALUES (?1, ?2, ?3)", row)?;
                Ok(WriteResponse::new(201))
            });
            Ok::<_, Rejection>(written?)
        };
        Ok(Self {
            router: Router::new().route("/{agent}/{job}/{action}", post(append)).route_layer(layer),
            database,
        })
    }

    pub(crate) async fn send(&self, request: Request<Bytes>) -> Response<Bytes> {
        let Ok(response) = self.router.clone().oneshot(request.map(Body::from)).await;
        let (head, body) = response.into_parts();
        Response::from_parts(head, to_bytes(body, usize::MAX).await.expect("the body is in memory"))
    }

    pub(crate) fn record_rows(&self, recorder: &Recorder) -> Result<()> {
        let database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        let mut query = database.prepare("SELECT agent, job, action FROM rows ORDER BY id")?;
        for row in query.query_map([], |row| {
            Ok(Event::JobRow { agent: row.get(0)?, job: row.get(1)?, action: row.get(2)? })
        })? {
            recorder.record(row?);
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
