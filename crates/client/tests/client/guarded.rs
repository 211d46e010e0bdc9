//! The HTTP client for guarded services, against a scripted service on a real socket.
use crate::support::{Cluster, FakeClock, Memory, ms};
use bytes::Bytes;
use http::{Extensions, HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use ringfence_client::{
    Client, ErrorKind, Exchange, Http, RunLease, Transport, reqwest,
    reqwest_middleware::{self, Middleware, Next},
    resources_to_read,
};
use ringfence_protocol::{
    Fence, LeaseId, Reason, RunId, Timestamp,
    api::{Lease, LeaseState, Run},
};
use serde_json::json;
use std::{
    io,
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, task::JoinSet};

pub(crate) const POSITION: &str = "ringfence-read-position";
pub(crate) const KEY: &str = "idempotency-key";

/// A cluster that grants every lease.
#[derive(Debug)]
struct Granting;

impl Transport for Granting {
    fn send(&self, request: Request<Bytes>) -> Exchange {
        let (id, now) = (RunId::from_bits(1), Timestamp::default());
        let body = if request.uri().path().starts_with("/v1/runs") {
            let (tenant, creator) = ("acme".parse().unwrap(), "orchestrator:ci".parse().unwrap());
            json!(Run::new(id, tenant, Reason::shortened("work"), creator, now))
        } else {
            let mut lease = Lease::new(LeaseId::from_bits(1), id, LeaseState::Held, now);
            (lease.fence, lease.grant) = (Fence::new(7), Some("grant".to_owned()));
            (lease.ttl_ms, lease.expires_in_ms) = (3_600_000, 3_600_000);
            json!(lease)
        };
        Box::pin(async move { Ok(Response::new(body.to_string().into())) })
    }
}

pub(crate) async fn lease_and_http() -> (RunLease, Http) {
    let builder = Client::builder().node("http://node-0").token("secret").clock(Arc::new(FakeClock::new()));
    let client = builder.transport(Arc::new(Granting)).build().unwrap();
    let lease = client.start_run("work").await.unwrap().lease("doc/1").await.unwrap();
    let http = lease.http(reqwest::Client::builder().no_proxy()).unwrap();
    (lease, http)
}

/// A service that gives these responses in order. For `None`, it closes the connection.
pub(crate) struct Service {
    pub(crate) url: String,
    received: Arc<Mutex<Vec<(HeaderMap, Bytes)>>>,
    _tasks: JoinSet<()>,
}

impl Service {
    pub(crate) async fn start(script: Vec<Option<Response<Full<Bytes>>>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/doc/1", listener.local_addr().unwrap());
        let (received, mut tasks) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());

        let (log, script) = (Arc::clone(&received), Arc::new(script));
        let respond = service_fn(move |request: Request<Incoming>| {
            let (log, script) = (Arc::clone(&log), Arc::clone(&script));
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let mut log = log.lock().unwrap();
                log.push((head.headers, body));
                script[log.len() - 1].clone().ok_or_else(|| io::Error::other("as the script says"))
            }
        });
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections
                    .spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), respond.clone()));
            }
        });
        Self { url, received, _tasks: tasks }
    }

    /// Returns a header of each request, or an empty string.
    pub(crate) fn headers(&self, name: &str) -> Vec<String> {
        let received = self.received.lock().unwrap();
        received
            .iter()
            .map(|it| it.0.get(name).map_or("", |value| value.to_str().unwrap()).to_owned())
            .collect()
    }
}

pub(crate) fn response(status: u16, header: (&str, &str), body: String) -> Response<Full<Bytes>> {
    Response::builder().status(status).header(header.0, header.1).body(body.into()).unwrap()
}

pub(crate) fn saved() -> Response<Full<Bytes>> {
    response(200, ("ringfence-outcome", "executed"), String::new())
}

fn rejected(status: u16, error: &str) -> Response<Full<Bytes>> {
    let problem = json!({"error": error, "resources": ["doc/1"]});
    response(status, ("content-type", "application/problem+json"), problem.to_string())
}

pub(crate) fn position(number: u8) -> String {
    format!("{}.{number:013}", "a".repeat(20))
}

pub(crate) fn direct_read(number: u8) -> Response<Full<Bytes>> {
    response(200, (POSITION, &format!("doc/1={}", position(number))), String::new())
}

/// Retries once as `reqwest-retry` does: with a copy of the request, the same extensions, and an error of its own.
struct Retry;

#[async_trait::async_trait]
impl Middleware for Retry {
    async fn handle(
        &self,
        request: reqwest::Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<reqwest::Response> {
        if let Ok(response) = next.clone().run(request.try_clone().unwrap(), extensions).await {
            return Ok(response);
        }
        next.run(request, extensions).await.map_err(|error| anyhow::anyhow!("gave up: {error}").into())
    }
}

#[tokio::test]
async fn a_redirect_does_not_carry_the_grant_to_another_origin() {
    let other = Service::start(vec![Some(saved())]).await;
    let service = Service::start(vec![Some(response(307, ("location", &other.url), String::new()))]).await;
    let (lease, _) = lease_and_http().await;
    let following = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::limited(5));

    let response = lease.http(following).unwrap().put(&service.url).send().await.unwrap();
    assert_eq!(response.status(), 307);
    assert_eq!(service.headers("ringfence-grant"), ["grant"]);
    assert!(other.headers("ringfence-grant").is_empty());
}

#[tokio::test]
async fn every_try_of_a_write_has_its_key_and_the_next_write_has_another() {
    let service =
        Service::start(vec![None, Some(saved()), Some(saved()), Some(saved()), Some(saved())]).await;
    let (_lease, http) = lease_and_http().await;
    let mut http = http.with(Retry);

    let write = http.put(&service.url).body("a");
    write.try_clone().unwrap().send().await.unwrap();
    write.send().await.unwrap();
    http.put(&service.url).body("a").send().await.unwrap();
    http.put(&service.url).header(KEY, "own").send().await.unwrap();

    let keys = service.headers(KEY);
    assert!(keys[0] == keys[1] && keys[1] == keys[2] && keys[2] != keys[3], "{keys:?}");
    assert_eq!(keys[4], "own");
}

#[tokio::test]
async fn a_lost_response_and_a_lost_lease_have_their_kinds_behind_a_middleware() {
    let service = Service::start(vec![None, None]).await;
    let (lease, http) = lease_and_http().await;
    let mut http = http.with(Retry);

    let error = http.put(&service.url).send().await.unwrap_err();
    assert_eq!(ErrorKind::of(&*anyhow::Error::from(error)), ErrorKind::OutcomeUnknown);

    drop(lease);
    let error = http.put(&service.url).send().await.unwrap_err();
    assert_eq!(ErrorKind::of(&error), ErrorKind::LeaseLost);
    assert_eq!(service.headers(KEY).len(), 2);
}

#[tokio::test]
async fn under_join_a_read_renews_a_resource_only_for_its_own_handle() {
    let script = [direct_read(1), rejected(412, "stale_version"), direct_read(2), saved(), saved()];
    let service = Service::start(script.map(Some).into()).await;
    let (_lease, mut a) = lease_and_http().await;
    let (mut b, has_read_again) = (a.clone(), tokio::sync::Barrier::new(2));

    let renewing = async {
        a.get(&service.url).send().await.unwrap();
        let response = a.put(&service.url).send().await.unwrap();
        assert_eq!(resources_to_read(&response), ["doc/1"]);
        assert_eq!(response.url().as_str(), service.url);
        assert!(response.text().await.unwrap().contains("stale_version"));
        a.get(&service.url).send().await.unwrap();
        has_read_again.wait().await;
    };
    let stale = async {
        has_read_again.wait().await;
        b.put(&service.url).body("other").send().await.unwrap();
    };
    tokio::join!(renewing, stale);
    a.put(&service.url).body("new").send().await.unwrap();

    let sent = service.headers(POSITION);
    let (of_b, of_a) = (sent[3].split_once(",writer=").unwrap(), sent[4].split_once(",writer=").unwrap());
    assert_eq!(of_b.0, format!("{},doc/1={}", position(1), position(1)));
    assert_eq!(of_a.0, format!("{},doc/1={}", position(1), position(2)));
    assert_ne!(of_a.1, of_b.1);
    assert_eq!(service.headers("ringfence-grant"), ["", "grant", "", "grant", "grant"]);
}

#[tokio::test]
async fn a_streamed_body_is_resent_with_the_direct_read_that_its_route_requires() {
    let script = [direct_read(1), rejected(428, "precondition_required"), saved()];
    let service = Service::start(script.map(Some).into()).await;
    let (_lease, mut http) = lease_and_http().await;

    http.get(&service.url).send().await.unwrap();
    let stream = reqwest::Body::wrap(Full::new(Bytes::from("body")));
    let publish = service.url.replace("doc/1", "publish");
    assert_eq!(http.put(publish).body(stream).send().await.unwrap().status(), 200);

    let (sent, keys) = (service.headers(POSITION), service.headers(KEY));
    assert!(sent[1].starts_with(&position(1)) && !sent[1].contains("doc/1=") && sent[2].contains("doc/1="));
    assert_eq!(keys[1], keys[2]);
    assert_eq!(service.received.lock().unwrap()[2].1, "body");
}

#[tokio::test]
async fn a_conflict_that_recurs_without_a_direct_read_names_its_remedy() {
    let list = || response(200, (POSITION, &position(2)), String::new());
    let stale = || rejected(412, "stale_version");
    let script = [list(), stale(), list(), stale(), direct_read(3), stale(), direct_read(4), stale()];
    let service = Service::start(script.map(Some).into()).await;
    let (_lease, mut http) = lease_and_http().await;

    for lacks_direct_read in [false, true, false] {
        http.get(&service.url).send().await.unwrap();
        let response = http.post(&service.url).send().await.unwrap();
        assert_eq!(response.text().await.unwrap().contains("retry_on_conflict"), lacks_direct_read);
    }

    http.get(&service.url).send().await.unwrap();
    let response = http.post(format!("{}/other", service.url)).send().await.unwrap();
    assert!(response.text().await.unwrap().contains("counts only for the method, URL"));
}

#[tokio::test]
async fn a_post_that_is_built_again_keeps_its_key_until_it_has_an_outcome() {
    let busy = [rejected(503, "busy"), rejected(409, "operation_in_progress"), rejected(429, "overloaded")];
    let script = [None].into_iter().chain(busy.into_iter().chain([saved(), saved()]).map(Some));
    let service = Service::start(script.collect()).await;
    let (_lease, http) = lease_and_http().await;

    for _ in 0..6 {
        http.clone().post(&service.url).body("a").send().await.ok();
    }
    let keys = service.headers(KEY);
    assert!(keys[..5].iter().all(|key| *key == keys[0]) && keys[5] != keys[0], "{keys:?}");
}

#[tokio::test]
async fn a_dropped_write_keeps_its_key() {
    struct Stall(Arc<tokio::sync::Notify>);

    #[async_trait::async_trait]
    impl Middleware for Stall {
        async fn handle(
            &self,
            request: reqwest::Request,
            extensions: &mut Extensions,
            next: Next<'_>,
        ) -> reqwest_middleware::Result<reqwest::Response> {
            next.run(request, extensions).await?;
            self.0.notify_one();
            std::future::pending().await
        }
    }

    let service = Service::start(vec![Some(saved()), Some(saved())]).await;
    let ((_lease, mut http), has_arrived) = (lease_and_http().await, Arc::default());
    let stalled = http.clone().with(Stall(Arc::clone(&has_arrived))).post(&service.url).send();
    tokio::select! {
        _ = stalled => panic!("the write has ended"),
        () = has_arrived.notified() => {}
    }

    http.post(&service.url).send().await.unwrap();
    let keys = service.headers(KEY);
    assert_eq!(keys[0], keys[1]);
}

#[tokio::test]
async fn an_equal_request_needs_a_key_unless_it_is_the_immediate_retry() {
    let script = vec![None, Some(saved()), Some(saved()), Some(saved())];
    let service = Service::start(script).await;
    let (_lease, mut http) = lease_and_http().await;
    let mut post = || http.post(&service.url).body("a");

    post().send().await.unwrap_err();
    let for_other_shard = post().header("x-shard", "2").send().await.unwrap_err();
    post().header("x-tenant", "other").send().await.unwrap();
    let after_other_write = post().send().await.unwrap_err();

    let keys = service.headers(KEY);
    assert!(keys.len() == 2 && keys[0] != keys[1], "{keys:?}");
    for error in [for_other_shard, after_other_write] {
        assert!(ErrorKind::of(&error) == ErrorKind::OutcomeUnknown && error.to_string().contains(&keys[0]));
    }
    post().header(KEY, &keys[0]).send().await.unwrap();
    post().send().await.unwrap();
    assert_ne!(service.headers(KEY)[3], keys[0]);
}

#[tokio::test]
async fn a_rejected_write_overtakes_no_lost_one_and_a_successful_update_replaces_it() {
    let script = vec![None, Some(rejected(400, "invalid_field")), None, Some(saved()), Some(saved())];
    let service = Service::start(script).await;
    let (_lease, mut http) = lease_and_http().await;

    for body in ["close", "invalid", "close", "reopen", "close"] {
        http.put(&service.url).body(body).send().await.ok();
    }
    let keys = service.headers(KEY);
    assert!(keys[2] == keys[0] && keys[4] != keys[0], "{keys:?}");
}

/// A cluster whose renewals bring new grants.
#[derive(Debug)]
struct Renewing(Memory);

impl Transport for Renewing {
    fn send(&self, request: Request<Bytes>) -> Exchange {
        if request.uri().path().starts_with("/v1/runs") {
            Granting.send(request)
        } else {
            self.0.send(request)
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_time_that_a_guard_names_before_it_spends_a_renewal() {
    for (delays_ms, status, waited_ms) in [([0; 4], 503, 0), ([34_000, 24_000, 14_000, 4_000], 200, 34_000)] {
        let busy = delays_ms.map(|delay_ms| {
            let problem = json!({"error": "busy", "field": "grant", "retry_after_ms": delay_ms});
            response(503, ("content-type", "application/problem+json"), problem.to_string())
        });
        let service = Service::start(busy.into_iter().chain([saved()]).map(Some).collect()).await;
        let builder =
            Client::builder().node("http://node-0").token("secret").clock(Arc::new(FakeClock::new()));
        let client = builder.transport(Arc::new(Renewing(Memory::new(Cluster::new())))).build().unwrap();
        let lease = client.start_run("work").await.unwrap().lease("doc/1").ttl(ms(600_000)).await.unwrap();
        let mut http = lease.http(reqwest::Client::builder().no_proxy()).unwrap();

        let started = tokio::time::Instant::now();
        assert_eq!(http.put(&service.url).send().await.unwrap().status(), status);
        assert!(started.elapsed() >= ms(waited_ms));
        assert!(service.headers("ringfence-grant").array_windows().all(|[one, next]| one != next));
    }
}

#[tokio::test]
async fn a_function_tells_the_queries_of_one_url_from_its_mutations() {
    let query = |number| Some(response(200, (POSITION, &position(number)), String::new()));
    let script = vec![query(1), Some(rejected(412, "stale_version")), query(2), Some(saved())];
    let (service, (lease, mut http)) = (Service::start(script).await, lease_and_http().await);
    http.read_if(|request| request.body().and_then(reqwest::Body::as_bytes) == Some(b"query"));

    let edit = lease.retry_on_conflict(&mut http, async |http| {
        http.post(&service.url).body("query").send().await?;
        anyhow::Ok(http.post(&service.url).body("mutation").send().await?.status())
    });
    assert_eq!(edit.await.unwrap(), 200);
    assert_eq!(service.headers("ringfence-grant"), ["", "grant", "", "grant"]);
    assert!(service.headers(POSITION)[3].starts_with(&position(2)));
}
