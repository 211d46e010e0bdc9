//! Handler panics and client disconnects during a write.
use super::target::Served;
use crate::cluster::Cluster;
use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{any, put},
};
use ringfence_guard::{
    Command, Done, GuardError, MemoryStore, WriteResponse,
    http::{GuardLayer, GuardedWrite, Rejection, run_detached, run_to_end},
    protocol::Mode,
};
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{Receiver, Sender, channel},
    },
    time::Duration,
};
use tokio::{io::AsyncWriteExt, net::TcpStream};

type Store = Arc<Mutex<MemoryStore<u64>>>;

#[derive(Clone)]
struct Service {
    guard: ringfence_guard::Guard,
    store: Store,
    entered: Sender<()>,
    go_on: Arc<Mutex<Receiver<Then>>>,
    left: Sender<u64>,
    dropped: Sender<()>,
}

/// Signals when the owning request is dropped.
struct Dropped(Sender<()>);

impl Drop for Dropped {
    fn drop(&mut self) {
        // The receiver is gone if the test has finished.
        self.0.send(()).unwrap_or_default();
    }
}

/// Next action of a write in progress.
enum Then {
    Finish,
    Panic,
}

async fn write(State(service): State<Service>, write: GuardedWrite) -> Result<Done, Rejection> {
    let _dropped = Dropped(service.dropped.clone());
    run_to_end(move || {
        let attempt = write.attempt(Command::new("thing/one", "update", &())?);
        let mut store = service.store.lock().unwrap_or_else(PoisonError::into_inner);
        let done = service.guard.write(store.begin(), &attempt, |value| {
            **value += 1;
            service.entered.send(()).unwrap();
            match service.go_on.lock().unwrap_or_else(PoisonError::into_inner).recv().unwrap() {
                Then::Finish => {}
                Then::Panic => panic!("the service's own code"),
            }
            Ok(WriteResponse::new(200))
        })?;
        service.left.send(*store.data()).unwrap();
        Ok::<_, GuardError<!>>(done)
    })
    .await
}

struct Stage {
    cluster: Cluster,
    served: Arc<Served>,
    store: Store,
    entered: Receiver<()>,
    go_on: Sender<Then>,
    left: Receiver<u64>,
    dropped: Receiver<()>,
}

async fn stage() -> Stage {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let store: Store = Arc::new(Mutex::new(MemoryStore::new(0)));
    let ((entered_in, entered), (go_on, go_on_out), (left_in, left)) = (channel(), channel(), channel());
    let (dropped_in, dropped) = channel();
    let layer = GuardLayer::new(guard.clone());
    let service = Service {
        guard,
        store: store.clone(),
        entered: entered_in,
        go_on: Arc::new(Mutex::new(go_on_out)),
        left: left_in,
        dropped: dropped_in,
    };
    let router = Router::new()
        .route("/thing", put(write).post(write))
        .route("/forgetful", any(async || StatusCode::OK))
        .route_layer(layer)
        .route("/open", put(write))
        .with_state(service);
    let served = Arc::new(Served::start(router).await);
    Stage { cluster, served, store, entered, go_on, left, dropped }
}

const DEADLINE: Duration = Duration::from_secs(10);
const TAG: (&str, &str) = ("if-match", "\"1\"");
const KEY: (&str, &str) = ("idempotency-key", "one");

#[tokio::test(flavor = "multi_thread")]
async fn write_completes_if_the_client_disconnects() {
    let stage = stage().await;
    let grant = stage.cluster.token(5, &[("thing/one", Mode::Exclusive)]);
    let mut client = TcpStream::connect(stage.served.address).await.unwrap();
    let request = format!(
        "PUT /thing HTTP/1.1\r\nhost: x\r\nringfence-grant: {grant}\r\nif-match: \"1\"\r\nidempotency-key: one\r\ncontent-length: 0\r\n\r\n"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    stage.entered.recv_timeout(DEADLINE).expect("the write begins");
    drop(client);
    stage.dropped.recv_timeout(DEADLINE).expect("the server notices that the client is gone");
    stage.go_on.send(Then::Finish).unwrap();
    assert_eq!(stage.left.recv_timeout(DEADLINE).unwrap(), 1);
    assert_eq!(*stage.store.lock().unwrap().data(), 1);
    let headers = [TAG, KEY, ("ringfence-grant", &*grant)];
    let again = stage.served.send("PUT", "/thing", &headers, "").await;
    assert_eq!((again.status, again.header("idempotency-replayed")), (200, "true"));
    assert_eq!(*stage.store.lock().unwrap().data(), 1);
}

/// The effect blocks until signalled, and the client disconnects first.
#[tokio::test]
async fn external_effect_completes_if_the_client_disconnects() {
    let (go_on, proceed) = tokio::sync::oneshot::channel::<()>();
    let (done, seen) = tokio::sync::oneshot::channel();
    let work = run_detached(async move {
        proceed.await.unwrap();
        done.send("settled").unwrap();
        Ok::<_, Rejection>(())
    });
    assert!(tokio::time::timeout(Duration::from_millis(1), work).await.is_err(), "the client goes away");
    go_on.send(()).unwrap();
    assert_eq!(tokio::time::timeout(DEADLINE, seen).await.unwrap(), Ok("settled"));
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_panic_writes_nothing_and_the_service_keeps_running() {
    let stage = stage().await;
    let grant = stage.cluster.token(5, &[("thing/one", Mode::Exclusive)]);
    let headers = [TAG, KEY, ("ringfence-grant", &*grant)];
    stage.go_on.send(Then::Panic).unwrap();
    let reply = stage.served.send("PUT", "/thing", &headers, "").await;
    assert_eq!((reply.status, reply.error()), (500, "internal"));
    assert!(!reply.body.to_string().contains("own code"));
    stage.go_on.send(Then::Finish).unwrap();
    assert_eq!(stage.served.send("PUT", "/thing", &headers, "").await.status, 200);
    assert_eq!(stage.left.recv_timeout(DEADLINE).unwrap(), 1);
}

#[tokio::test]
async fn guarded_handler_without_the_layer_fails_closed() {
    let stage = stage().await;
    let grant = stage.cluster.token(5, &[("thing/one", Mode::Exclusive)]);
    let headers = [TAG, KEY, ("ringfence-grant", &*grant)];
    let reply = stage.served.send("PUT", "/open", &headers, "").await;
    assert_eq!((reply.status, reply.error()), (500, "internal"));
    assert_eq!(*stage.store.lock().unwrap().data(), 0);
}

#[tokio::test]
async fn guarded_post_is_rejected_like_other_methods() {
    let stage = stage().await;
    let reply = stage.served.send("POST", "/thing", &[], "").await;
    assert_eq!((reply.status, reply.error()), (428, "precondition_required"));
    let unknown = stage.served.send("PUT", "/elsewhere", &[], "").await;
    assert_eq!(unknown.status, 404);
}

#[tokio::test]
async fn incomplete_write_does_not_reach_a_handler_without_extractors() {
    let stage = stage().await;
    let grant = stage.cluster.token(5, &[("thing/one", Mode::Exclusive)]);
    for method in ["PUT", "PATCH", "DELETE"] {
        for headers in [vec![KEY], vec![KEY, TAG], vec![KEY, ("ringfence-grant", &*grant)]] {
            let reply = stage.served.send(method, "/forgetful", &headers, "").await;
            assert_eq!(reply.status, 428, "{method} {}", headers.len());
        }
    }
    assert_eq!(stage.served.send("GET", "/forgetful", &[], "").await.status, 200);
}
