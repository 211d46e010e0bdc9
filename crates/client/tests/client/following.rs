//! Stream recovery from disconnects, errors, unresponsive nodes and compacted revisions.
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use metrics_exporter_prometheus::PrometheusBuilder;
use ringfence_client::{Chunks, Client, Error, Exchange, Follow, SendError, StreamExchange, Transport};
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{FenceEvent, WatchEvent},
    sse,
};
use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// One scripted event on a stream connection.
#[derive(Debug)]
enum Step {
    Says(String),
    Breaks,
    /// Stays open without sending more data.
    Hangs,
}

/// A response body that follows a script and ends with it.
struct Scripted(VecDeque<Step>);

impl Body for Scripted {
    type Data = Bytes;
    type Error = SendError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, SendError>>> {
        match self.0.pop_front() {
            Some(Step::Says(text)) => Poll::Ready(Some(Ok(Frame::data(text.into())))),
            Some(Step::Breaks) => Poll::Ready(Some(Err(SendError::NoAnswer("reset".to_owned())))),
            Some(Step::Hangs) => {
                self.0.push_front(Step::Hangs);
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }
}

#[derive(Debug)]
enum NodeResponse {
    Stream(Vec<Step>),
    Problem(ErrorCode),
    Unreachable,
    Silence,
}

/// Serves scripted responses in order and records the node and resume revision of each request.
#[derive(Debug, Default)]
struct Script {
    responses: Mutex<VecDeque<NodeResponse>>,
    asked: Mutex<Vec<(String, Option<String>)>>,
}

impl Transport for Script {
    fn send(&self, _: Request<Bytes>) -> Exchange {
        Box::pin(async { Err(SendError::NotSent("only streams here".to_owned())) })
    }

    fn stream(&self, request: Request<Bytes>) -> StreamExchange {
        let after = request.headers().get(sse::LAST_EVENT_ID);
        let after = after.map(|value| value.to_str().unwrap().to_owned());
        self.asked.lock().unwrap().push((request.uri().host().unwrap().to_owned(), after));
        let response =
            self.responses.lock().unwrap().pop_front().expect("asked more often than the script has it");
        Box::pin(async move {
            match response {
                NodeResponse::Stream(steps) => Ok(stream(steps)),
                NodeResponse::Problem(code) => Ok(problem(code)),
                NodeResponse::Unreachable => Err(SendError::NotSent("connection refused".to_owned())),
                NodeResponse::Silence => std::future::pending().await,
            }
        })
    }
}

fn stream(steps: Vec<Step>) -> Response<Chunks> {
    let body = Scripted(steps.into()).boxed_unsync();
    Response::builder().header("content-type", sse::EVENT_STREAM).body(body).unwrap()
}

fn problem(code: ErrorCode) -> Response<Chunks> {
    let body = Scripted([Step::Says(serde_json::to_string(&Problem::new(code, "x")).unwrap())].into());
    Response::builder().status(code.status()).body(body.boxed_unsync()).unwrap()
}

fn says(id: &str, data: &str) -> Step {
    Step::Says(sse::write(Some(id), data))
}

fn granted(number: u64) -> String {
    let lease = ringfence_protocol::LeaseId::from_bits(number.into());
    format!(r#"[{{"lease": "{lease}", "fence": {number}, "scopes": [], "ended": null, "end_fence": null}}]"#)
}

fn client(responses: Vec<NodeResponse>) -> (Client, Arc<Script>) {
    let script = Arc::new(Script { responses: Mutex::new(responses.into()), ..Script::default() });
    let client = Client::builder()
        .nodes(["http://node-0", "http://node-1", "http://node-2"])
        .token("secret")
        .transport(script.clone())
        .build();
    (client.unwrap(), script)
}

async fn fences(follow: &mut Follow<FenceEvent>) -> Vec<u64> {
    follow.next().await.unwrap().events.iter().map(|event| event.fence.get()).collect()
}

#[tokio::test(start_paused = true)]
async fn broken_stream_resumes_on_another_node_from_its_last_revision() {
    let (client, script) = client(vec![
        NodeResponse::Stream(vec![
            says("r-1", &granted(1)),
            Step::Says("id: r-2\ndata: [".to_owned()),
            Step::Breaks,
        ]),
        NodeResponse::Unreachable,
        NodeResponse::Problem(ErrorCode::NoLeader),
        NodeResponse::Stream(vec![says("r-2", &granted(2)), Step::Hangs]),
    ]);
    let mut follow = client.fences(None);
    let state = follow.state();
    assert!(!state.borrow().connected);
    assert_eq!(fences(&mut follow).await, [1]);
    assert!(state.borrow().connected);
    assert_eq!(fences(&mut follow).await, [2]);
    let asked = script.asked.lock().unwrap().clone();
    let hosts: Vec<_> = asked.iter().map(|(host, _)| host.as_str()).collect();
    assert_eq!(hosts, ["node-0", "node-1", "node-2", "node-0"]);
    let after: Vec<_> = asked.iter().map(|(_, after)| after.as_deref()).collect();
    assert_eq!(after, [None, Some("r-1"), Some("r-1"), Some("r-1")]);
    assert_eq!(state.borrow().revision.as_deref(), Some("r-2"));
}

#[tokio::test(start_paused = true)]
async fn metric_reports_whether_the_stream_is_connected() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let metrics = recorder.handle();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let open = || {
        let batch = metrics.render();
        let line = batch.lines().find(|line| line.starts_with("ringfence_client_streams{"));
        line.unwrap().rsplit(' ').next().unwrap().to_owned()
    };
    let (client, _) = client(vec![
        NodeResponse::Stream(vec![says("r-1", &granted(1)), Step::Breaks]),
        NodeResponse::Stream(vec![Step::Hangs]),
    ]);
    let mut follow = client.fences(None);
    assert_eq!(open(), "0");
    assert_eq!(fences(&mut follow).await, [1]);
    assert_eq!(open(), "1");
    // The stream breaks, and the client backs off before reconnecting.
    timeout(Duration::from_millis(1), follow.next()).await.unwrap_err();
    assert_eq!(open(), "0");
    timeout(Duration::from_secs(5), follow.next()).await.unwrap_err();
    assert_eq!(open(), "1");
    drop(follow);
    assert_eq!(open(), "0");
}

#[tokio::test(start_paused = true)]
async fn revision_advances_only_after_all_its_events_arrive() {
    let first_of_two = Step::Says(sse::write(None, &granted(1)));
    let (client, script) = client(vec![
        NodeResponse::Stream(vec![first_of_two]),
        NodeResponse::Stream(vec![
            Step::Says(sse::write(None, &granted(1))),
            says("r-7", &granted(2)),
            Step::Says(sse::write(None, &granted(3))),
        ]),
        NodeResponse::Stream(vec![Step::Hangs]),
    ]);
    let mut follow = client.fences(None);
    for (fence, revision) in [(1, None), (1, None), (2, Some("r-7")), (3, None)] {
        let batch = follow.next().await.unwrap();
        assert_eq!((batch.events[0].fence.get(), batch.revision.as_deref()), (fence, revision));
    }
    timeout(Duration::from_secs(5), follow.next()).await.unwrap_err();
    let asked = script.asked.lock().unwrap();
    let after: Vec<_> = asked.iter().map(|(_, after)| after.as_deref()).collect();
    assert_eq!(after, [None, None, Some("r-7")]);
}

#[tokio::test(start_paused = true)]
async fn compaction_restarts_a_fence_stream_and_fails_a_watch() {
    let forgotten = || NodeResponse::Problem(ErrorCode::RevisionCompacted);
    let (client, script) = client(vec![
        forgotten(),
        forgotten(),
        forgotten(),
        NodeResponse::Stream(vec![says("r-9", &granted(5)), says("r-10", "[]"), Step::Hangs]),
        forgotten(),
        forgotten(),
        forgotten(),
    ]);
    let mut follow = client.fences(Some("r-1".to_owned()));
    let batch = follow.next().await.unwrap();
    assert!(batch.began_anew);
    assert!(!follow.next().await.unwrap().began_anew);
    let mut watching: Follow<WatchEvent> = client.watch(None, Some("r-1".to_owned()));
    let error = watching.next().await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::RevisionCompacted));
    let asked = script.asked.lock().unwrap();
    let after: Vec<_> = asked.iter().map(|(_, after)| after.as_deref()).collect();
    let known = Some("r-1");
    assert_eq!(after, [known, known, known, None, known, known, known]);
}

#[tokio::test(start_paused = true)]
async fn compacted_revision_is_retried_on_another_node() {
    let (client, script) = client(vec![
        NodeResponse::Problem(ErrorCode::RevisionCompacted),
        NodeResponse::Stream(vec![says("r-2", &granted(2)), Step::Hangs]),
    ]);
    let mut follow = client.fences(Some("r-1".to_owned()));
    let batch = follow.next().await.unwrap();
    assert_eq!((batch.revision.as_deref(), batch.began_anew), (Some("r-2"), false));
    let asked = script.asked.lock().unwrap().clone();
    assert_eq!(asked, ["node-0", "node-1"].map(|host| (host.to_owned(), Some("r-1".to_owned()))));
}

#[tokio::test(start_paused = true)]
async fn silent_stream_times_out() {
    let (client, _) = client(vec![
        NodeResponse::Stream(vec![says("r-1", &granted(1)), Step::Hangs]),
        NodeResponse::Stream(vec![says("r-2", &granted(2)), Step::Hangs]),
    ]);
    let mut follow = client.fences(None);
    assert_eq!(fences(&mut follow).await, [1]);
    let before = Instant::now();
    assert_eq!(fences(&mut follow).await, [2]);
    let waited = before.elapsed();
    assert!(waited > Duration::from_secs(30) && waited < Duration::from_secs(60), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn rate_limited_stream_backs_off() {
    let (client, script) = client(vec![
        NodeResponse::Problem(ErrorCode::RateLimited),
        NodeResponse::Stream(vec![says("r-1", &granted(1)), Step::Hangs]),
    ]);
    assert_eq!(fences(&mut client.fences(None)).await, [1]);
    assert_eq!(script.asked.lock().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn permanent_error_is_returned_immediately() {
    for code in [ErrorCode::CredentialRevoked, ErrorCode::Forbidden, ErrorCode::InvalidField] {
        let (client, script) = client(vec![NodeResponse::Problem(code)]);
        let error = client.fences(None).next().await.unwrap_err();
        assert_eq!(error.code(), Some(code));
        assert_eq!(script.asked.lock().unwrap().len(), 1);
    }
    let (client, _) = client(vec![NodeResponse::Stream(vec![says("r-1", "{}"), Step::Hangs])]);
    assert!(matches!(client.fences(None).next().await, Err(Error::Unreadable { .. })));
}

#[tokio::test(start_paused = true)]
async fn waiting_for_the_next_message_is_cancel_safe() {
    let two = format!("{}{}", sse::write(Some("r-1"), &granted(1)), sse::write(Some("r-2"), &granted(2)));
    let (client, script) =
        client(vec![NodeResponse::Unreachable, NodeResponse::Stream(vec![Step::Says(two), Step::Hangs])]);
    let mut follow = client.fences(None);
    let mut seen = Vec::new();
    while seen.len() < 2 {
        if let Ok(batch) = timeout(Duration::from_millis(1), follow.next()).await {
            seen.extend(batch.unwrap().events.iter().map(|event| event.fence.get()));
        }
    }
    assert_eq!(seen, [1, 2]);
    assert_eq!(script.asked.lock().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn hung_node_times_out_across_cancelled_polls() {
    let (client, script) = client(vec![
        NodeResponse::Silence,
        NodeResponse::Silence,
        NodeResponse::Stream(vec![says("r-1", &granted(1)), Step::Hangs]),
    ]);
    let mut follow = client.fences(None);
    let mut tries = 0;
    let batch = loop {
        tries += 1;
        if let Ok(batch) = timeout(Duration::from_secs(4), follow.next()).await {
            break batch.unwrap();
        }
    };
    assert_eq!((batch.events.len(), tries), (1, 2));
    let asked = script.asked.lock().unwrap();
    assert_eq!(asked.iter().map(|(host, _)| &**host).collect::<Vec<_>>(), ["node-0", "node-0", "node-1"]);
}
