//! Multiplexed calls on one connection, over the framed protocol and HTTP/2.
use crate::{assembled::Api, node::eventually};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, future::join_all};
use http_body_util::Empty;
use hyper::{Request, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ringfence::http::Limits;
use ringfence_client::{Call, Client, Error, LeaseFilter, PageOf};
use ringfence_protocol::{
    api::{AcquireLease, Lease, LeaseState},
    frames::{Head, PREFACE},
};
use serde_json::{from_value, json};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

const WAITS: usize = 200;

/// Returns a server and a client that is limited to one connection for all calls.
async fn with_one_connection() -> (Api, Client) {
    let api = Api::start(false, Limits { connections: 1, ..Limits::default() }).await;
    api.ready().await;
    let token = api.token("planner").await;
    let client =
        Client::builder().node(format!("http://{}", api.address)).token(&token).multiplexed().build();
    (api, client.unwrap())
}

/// Waits for a lease in one request, which the client library does not do by itself.
async fn acquire_blocking(client: &Client, request: &AcquireLease) -> Lease {
    let wait = Duration::from_millis(request.wait_ms.unwrap());
    client.ask(Call::post("/v1/leases", request).waiting(wait)).await.unwrap().body
}

async fn run(client: &Client) -> Client {
    let run =
        client.api().create_run(&from_value(json!({"name": "test"})).unwrap(), None).await.unwrap().body;
    client.with_token(&run.token.unwrap()).unwrap()
}

#[tokio::test]
async fn waiting_calls_do_not_block_others_on_the_connection() {
    let (_api, client) = with_one_connection().await;
    let (holder, waiter) = (run(&client).await, run(&client).await);
    let spec = |scope: &str| {
        let write_set = json!([{"scope": scope, "mode": "exclusive"}]);
        from_value(json!({"write_set": write_set, "ttl_ms": 600_000, "wait_ms": 120_000})).unwrap()
    };
    let held = holder.api().acquire(&spec("svc/queues/**"), None).await.unwrap().body;
    let waits = (0..WAITS).map(|number| {
        let (waiter, spec) = (&waiter, spec(&format!("svc/queues/{number}")));
        async move { acquire_blocking(waiter, &spec).await }
    });
    let (granted, ()) = tokio::join!(join_all(waits), async {
        let waiting = LeaseFilter {
            state: Some(LeaseState::Waiting),
            page: PageOf { limit: Some(1_000), ..PageOf::default() },
            ..LeaseFilter::default()
        };
        eventually("all wait", async || {
            let waiting = client.api().leases(&waiting).await.unwrap().body.items;
            (waiting.len() == WAITS).then_some(())
        })
        .await;
        holder.api().release(held.id).await.unwrap();
    });
    assert!(granted.iter().all(|lease| lease.state == LeaseState::Held && lease.grant.is_some()));
}

#[tokio::test]
async fn shutdown_closes_a_multiplexed_connection() {
    let (api, client) = with_one_connection().await;
    client.cluster().await.unwrap();
    api.stop().await;
    // The client knows that the connection is closed and sends nothing more on it.
    let call = Call::get("/healthz").within(Duration::from_secs(1));
    assert!(matches!(client.send(call).await, Err(Error::Unreachable { .. })));
}

/// A client that sends arbitrary frames.
struct Speaker(Framed<TcpStream, LengthDelimitedCodec>);

impl Speaker {
    async fn open(api: &Api) -> Self {
        let mut stream = TcpStream::connect(api.address).await.unwrap();
        stream.write_all(PREFACE).await.unwrap();
        Self(LengthDelimitedCodec::builder().little_endian().new_framed(stream))
    }

    async fn say(&mut self, head: &Head<'_>) {
        self.0.send(Bytes::from(head.with(&[]))).await.unwrap();
    }

    async fn get(&mut self, call: u32, target: &str, token: &str) {
        let token = format!("Bearer {token}");
        let fields = vec![("authorization", token.as_str())];
        self.say(&Head::Request { call, method: "GET", target, fields }).await;
    }

    /// Returns the call ID, status and body of the next response.
    async fn next_response(&mut self) -> (u32, u16, String) {
        let frame = self.0.next().await.unwrap().unwrap();
        let (Head::Answer { call, status, .. }, body) = Head::read(&frame).unwrap() else {
            panic!("it is no answer")
        };
        (call, status, String::from_utf8(body.to_vec()).unwrap())
    }
}

#[tokio::test]
async fn framed_calls_authenticate_separately_and_reject_streams() {
    let (api, _client) = with_one_connection().await;
    let token = api.token("another").await;
    let mut speaker = Speaker::open(&api).await;
    speaker.get(1, "/v1/cluster", "nobody").await;
    assert!(
        matches!(speaker.next_response().await, (1, 401, problem) if problem.contains("unauthenticated"))
    );
    speaker.get(2, "/v1/watch", &token).await;
    assert!(
        matches!(speaker.next_response().await, (2, 422, problem) if problem.contains("send the request over HTTP"))
    );
    speaker.get(3, "/v1/runs", &token).await;
    assert!(matches!(speaker.next_response().await, (3, 200, page) if page.contains("items")));
}

#[tokio::test]
async fn waiting_call_receives_keepalives_and_can_be_cancelled() {
    let (api, client) = with_one_connection().await;
    let (holder, waiter) = (run(&client).await, run(&client).await);
    let request = from_value(json!({"write_set": [{"scope": "svc/a", "mode": "exclusive"}]})).unwrap();
    holder.api().acquire(&request, None).await.unwrap();
    let filter = LeaseFilter { state: Some(LeaseState::Waiting), ..LeaseFilter::default() };
    let waiting = async || client.api().leases(&filter).await.unwrap().body.items.len();
    let mut request = request;
    request.wait_ms = Some(30_000);
    // Dropping the call sends a cancellation, and the node removes the waiter well before its timeout.
    tokio::select! {
        _ = acquire_blocking(&waiter, &request) => panic!("it is held"),
        () = eventually("it waits", async || (waiting().await == 1).then_some(())) => {}
    }
    eventually("nobody waits", async || (waiting().await == 0).then_some(())).await;

    let mut speaker = Speaker::open(&api).await;
    speaker.say(&Head::Ping).await;
    let frame = speaker.0.next().await.unwrap().unwrap();
    assert_eq!(Head::read(&frame).unwrap().0, Head::Pong);
}

#[tokio::test]
async fn invalid_frame_closes_the_connection() {
    let (api, _client) = with_one_connection().await;
    for nonsense in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[3, 0, 0, 0, 0, 1, 200], &[1, 0, 0, 0, 9]] {
        let mut stream = Speaker::open(&api).await.0.into_inner();
        stream.write_all(nonsense).await.unwrap();
        // The connection is closed, or reset because of unread data.
        assert!(matches!(stream.read(&mut [0]).await, Ok(0) | Err(_)));
    }
}

#[tokio::test]
async fn http2_serves_concurrent_requests() {
    let (api, _client) = with_one_connection().await;
    let token = api.token("another").await;
    let stream = TokioIo::new(TcpStream::connect(api.address).await.unwrap());
    let (requests, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let responses = async {
        let get = |path: &str| {
            let request = Request::get(format!("http://{}{path}", api.address));
            let request = request.header("authorization", format!("Bearer {token}"));
            requests.clone().send_request(request.body(Empty::<Bytes>::new()).unwrap())
        };
        join_all((0..20).map(|_| get("/v1/cluster"))).await
    };
    tokio::select! {
        responses = responses => assert!(responses.iter().all(|response| response.as_ref().unwrap().status() == 200)),
        ended = connection => panic!("the connection has ended: {ended:?}"),
    }
}

#[tokio::test]
async fn the_http2_preface_may_arrive_in_parts() {
    const SETTINGS: u8 = 4;
    let (api, _client) = with_one_connection().await;
    let mut stream = TcpStream::connect(api.address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    for part in ["P", "RI * HTTP/2.0\r\n", "\r\nSM\r\n\r\n"] {
        stream.write_all(part.as_bytes()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let mut header = [0; 9];
    stream.read_exact(&mut header).await.unwrap();
    assert_eq!(header[3], SETTINGS, "{header:?}");
}

#[tokio::test]
async fn backpressure_loses_no_responses() {
    let (api, _client) = with_one_connection().await;
    let mut speaker = Speaker::open(&api).await;
    for call in 0..100 {
        speaker.get(call, "/openapi.json", "nobody").await;
    }
    for _ in 0..100 {
        assert!(matches!(speaker.next_response().await, (_, 200, document) if document.len() > 100_000));
    }
}
