//! Timeouts, connection limits and rate limits.
use crate::{
    assembled::{Api, error, get},
    http::Connection,
    node::{WAIT_LIMIT, eventually},
};
use ringfence::http::Limits;
use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const SHORT: Duration = Duration::from_millis(300);
/// A timeout that never fires during a test.
const LONG: Duration = Duration::from_secs(600);

/// Sends bytes slowly until the node closes the connection, and returns the response.
async fn dribble(api: &Api, head: &str) -> String {
    let stream = TcpStream::connect(api.address).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    writer.write_all(head.as_bytes()).await.unwrap();
    let mut said = Vec::new();
    let dribbling = async {
        while writer.write_all(b"a").await.is_ok() {
            tokio::time::sleep(SHORT / 6).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = dribbling => {}
        // A reset also counts as closed.
        read = reader.read_to_end(&mut said) => drop(read),
    }
    String::from_utf8(said).unwrap()
}

#[tokio::test]
async fn slow_headers_slow_bodies_and_idle_connections_time_out() {
    let limits =
        Limits { head_timeout: SHORT, body_timeout: SHORT, idle_timeout: SHORT, ..Limits::default() };
    let api = Api::start(false, limits).await;
    let slow_body = "POST /v1/tokens HTTP/1.1\r\nhost: x\r\nauthorization: Bearer operator\r\n\
                     content-type: application/json\r\ncontent-length: 100000\r\n\r\n";
    // If this process stalls, the node may close a connection before it has read the request.
    let until_ok = async |request: &str| {
        eventually("a response, and then the end of the connection", async || {
            let (mut stream, mut response) = (TcpStream::connect(api.address).await.ok()?, Vec::new());
            stream.write_all(request.as_bytes()).await.ok()?;
            stream.read_to_end(&mut response).await.ok()?;
            response.starts_with(b"HTTP/1.1 200").then_some(())
        })
        .await;
    };
    until_ok("GET /readyz HTTP/1.1\r\nhost: x\r\n\r\n").await;
    for (what, head) in [("head", "GET /healthz HTTP/1.1\r\nx: "), ("body", slow_body)] {
        assert_eq!(dribble(&api, head).await, "", "{what}");
    }
    let mut silent = TcpStream::connect(api.address).await.unwrap();
    assert_eq!(silent.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    until_ok("GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await;
}

#[tokio::test]
async fn thousand_idle_or_slow_connections_do_not_block_clients() {
    let limits = Limits {
        connections: 512,
        head_timeout: LONG,
        body_timeout: LONG,
        idle_timeout: LONG,
        ..Limits::default()
    };
    let api = Api::start(false, limits).await;
    api.ready().await;
    timeout(WAIT_LIMIT, async {
        let mut crowd = crowd(&api).await;
        for _ in 0..20 {
            for stream in crowd.iter_mut().skip(1).step_by(30) {
                // Writes to evicted connections fail.
                stream.write_all(b"t").await.ok();
            }
            assert_eq!(api.get("/v1/cluster", "operator").await.status(), 200);
        }
        let mut patient = Connection::open(api.address).await;
        for _ in 0..20 {
            assert_eq!(get(&mut patient, "/v1/cluster", "operator").await.status(), 200);
        }
    })
    .await
    .unwrap();
}

/// Opens connections in three equal groups: silent, with partial headers, and idle after one response.
async fn crowd(api: &Api) -> Vec<TcpStream> {
    let mut crowd = Vec::new();
    for number in 0..1000 {
        let mut stream = TcpStream::connect(api.address).await.unwrap();
        match number % 3 {
            0 => {}
            1 => stream.write_all(b"GET /heal").await.unwrap(),
            _ => {
                stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
                stream.read_exact(&mut [0; 12]).await.unwrap();
            }
        }
        crowd.push(stream);
    }
    crowd
}

#[tokio::test]
async fn client_that_does_not_read_responses_is_evicted() {
    let limits = Limits {
        connections: 16,
        head_timeout: LONG,
        idle_timeout: LONG,
        stall_timeout: LONG,
        ..Limits::default()
    };
    let api = Api::start(false, limits).await;
    api.ready().await;
    timeout(WAIT_LIMIT, async {
        let mut deaf = Vec::new();
        for _ in 0..16 {
            let mut stream = TcpStream::connect(api.address).await.unwrap();
            // Pipeline enough requests for the responses to fill all buffers.
            let asked = "GET /openapi.json HTTP/1.1\r\nhost: x\r\n\r\n".repeat(2000);
            stream.write_all(asked.as_bytes()).await.unwrap();
            deaf.push(stream);
        }
        for _ in 0..4 {
            assert_eq!(api.get("/v1/cluster", "operator").await.status(), 200);
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn rate_limit_reports_a_retry_delay_and_does_not_affect_others() {
    let one = NonZeroU32::new(1).unwrap();
    let burst = NonZeroU32::new(3).unwrap();
    let api = Api::start(false, Limits { rate: Some((one, burst)), ..Limits::default() }).await;
    api.ready().await;
    let (often, seldom) = (api.token("often").await, api.token("seldom").await);
    let (refused, asked_at) = eventually("a refusal", async || {
        let asked_at = Instant::now();
        let response = api.get("/v1/cluster", &often).await;
        (response.status() != 200).then_some((response, asked_at))
    })
    .await;
    assert_eq!((refused.status().as_u16(), error(&refused).as_str()), (429, "rate_limited"));
    assert_eq!(refused.headers()["retry-after"], "1");
    let problem: serde_json::Value = serde_json::from_slice(refused.body()).unwrap();
    let wait_ms = problem["retry_after_ms"].as_u64().unwrap();
    assert!((1..=1000).contains(&wait_ms), "{problem}");
    for token in [seldom.as_str(), "operator", "operator", "operator", "operator"] {
        assert_eq!(api.get("/v1/cluster", token).await.status(), 200);
    }
    eventually("the wait is over", async || {
        (api.get("/v1/cluster", &often).await.status() == 200).then_some(())
    })
    .await;
    // The delay is rounded up to whole milliseconds.
    assert!(asked_at.elapsed() >= Duration::from_millis(wait_ms - 1));
}
