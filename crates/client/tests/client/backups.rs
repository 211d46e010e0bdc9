//! A backup comes from any node that serves one, whether or not that node is ready for other requests.
use bytes::Bytes;
use http::{Request, Response};
use ringfence_client::{Client, DEFAULT_DEADLINE, Exchange, Transport};
use ringfence_protocol::{ErrorCode, Problem};
use std::sync::Arc;
use tokio::time::Instant;

/// Live nodes that are not ready. Only the named one serves a backup.
#[derive(Debug)]
struct Unready(&'static str);

impl Transport for Unready {
    fn send(&self, request: Request<Bytes>) -> Exchange {
        let (path, is_serving) = (request.uri().path(), request.uri().host() == Some(self.0));
        let (status, body) = if path == "/healthz" || (path == "/v1/cluster/backup" && is_serving) {
            (200, b"state".to_vec())
        } else {
            (503, serde_json::to_vec(&Problem::new(ErrorCode::NoLeader, "not ready")).unwrap())
        };
        Box::pin(async move { Ok(Response::builder().status(status).body(body.into()).unwrap()) })
    }
}

fn client(serving: &'static str) -> Client {
    let builder = Client::builder().nodes(["http://node-0", "http://node-1"]).token("operator");
    builder.transport(Arc::new(Unready(serving))).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_backup_needs_no_ready_node() {
    for serving in ["node-0", "node-1"] {
        let mut backup = client(serving).stream_backup().await.unwrap();
        assert_eq!(backup.next_chunk().await.unwrap().unwrap(), "state");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_no_node_serves_fails_at_the_deadline() {
    let started = Instant::now();
    let Err(error) = client("none").stream_backup().await else { panic!("the backup has started") };
    assert_eq!(error.code(), Some(ErrorCode::NoLeader));
    assert!((DEFAULT_DEADLINE..DEFAULT_DEADLINE * 2).contains(&started.elapsed()));
}
