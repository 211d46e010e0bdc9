//! Event streams: the fence stream for targets, and the watch stream.
use crate::{
    node::{OPERATOR, eventually},
    stream::Stream,
    world::{Reply, World, lease_spec, path_of},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};
use tokio::{io::AsyncWriteExt, net::TcpSocket};

impl World {
    async fn try_stream(&self, path: &str, token: &str, more: &[(&str, &str)]) -> Result<Stream, Reply> {
        let bearer = format!("Bearer {token}");
        let headers = [&[("authorization", bearer.as_str())], more].concat();
        let opened = Stream::open(self.address(0), path, &headers).await;
        opened.map_err(|refused| self.read(path, &refused))
    }

    pub(crate) async fn stream(&self, path: &str, token: &str) -> Stream {
        self.try_stream(path, token, &[]).await.map_err(|reply| reply.text).unwrap()
    }

    async fn refused(&self, path: &str, token: &str, more: &[(&str, &str)]) -> (ErrorCode, Value) {
        let Err(reply) = self.try_stream(path, token, more).await else { panic!("{path} was opened") };
        (reply.json["error"].as_str().unwrap().parse().unwrap(), reply.json)
    }

    async fn release(&self, token: &str, lease: &Value) {
        self.delete(&path_of(lease)).by(token).send().await.done(200);
    }
}

/// Returns the type and scope of each event.
fn brief(events: &[Value]) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    events.iter().map(|event| (text(&event["type"]), text(&event["write_set"][0]["scope"]))).collect()
}

fn pair(kind: &str, scope: &str) -> (String, String) {
    (kind.to_owned(), scope.to_owned())
}

#[tokio::test]
async fn fence_stream_sends_held_leases_and_recent_ends_before_live_events() {
    let world = World::start().await;
    let run = world.run().await;
    let held = world.lease(&run, "release/prod-eu").await;
    let over = world.lease(&run, "release/prod-us").await;
    world.release(&run.token, &over).await;
    let mut stream = world.stream("/v1/fences", &world.target).await;
    assert_eq!(stream.head.headers()["content-type"], "text/event-stream");
    assert_eq!(stream.head.headers()["cache-control"], "no-store");
    let (revision, mut received) = stream.next_events().await;
    assert!(revision.starts_with("inc_"));
    received.sort_by_key(|event| event["fence"].as_u64());
    let scopes = json!([{"s": "release/prod-eu", "m": "x"}]);
    let expected = json!({"lease": held["id"], "fence": held["fence"], "scopes": scopes, "ended": null, "end_fence": null});
    assert_eq!(received[0], expected);
    assert_eq!((&received[1]["lease"], &received[1]["ended"]), (&over["id"], &"released".into()));

    let path = format!("/v1/runs/{}/revoke", run.id);
    world.post(&path, &json!({"reason": "test"})).by(&world.orchestrator).send().await.done(200);
    let (later, received) = stream.next_events().await;
    assert_eq!(received.len(), 1);
    assert_eq!((&received[0]["lease"], &received[0]["ended"]), (&held["id"], &"run_ended".into()));
    assert!(received[0]["end_fence"].as_u64() > held["fence"].as_u64());

    let after = [("last-event-id", revision.as_str())];
    let mut again = world.try_stream("/v1/fences?after=nonsense", &world.target, &after).await.ok().unwrap();
    assert_eq!(
        again.next_events().await,
        (later, received),
        "a reconnect goes on from the last id, whatever it began with"
    );
}

#[tokio::test]
async fn watch_delivers_overlapping_events_in_log_order() {
    let world = World::start().await;
    let mut all = world.stream("/v1/watch", &world.orchestrator).await;
    let mut some = world.stream("/v1/watch?scope=release/eu/**", &world.orchestrator).await;
    let (first, second) = (all.next().await.unwrap(), some.next().await.unwrap());
    assert_eq!((first.data.as_str(), first.is_whole, second.is_whole), ("[]", true, true));
    let run = world.run().await;
    let one = world.lease(&run, "release/eu/one").await;
    let two = world.lease(&run, "release/us/two").await;
    world.release(&run.token, &one).await;
    world.release(&run.token, &two).await;
    let three = world.lease(&run, "release/eu/three").await;
    world
        .post(&format!("/v1/runs/{}/end", run.id), &json!({"reason": "done"}))
        .by(&run.token)
        .send()
        .await
        .done(200);
    let mut seen = Vec::new();
    while seen.last() != Some(&pair("run_over", "")) {
        seen.extend(brief(&all.next_events().await.1));
    }
    let expected = [
        pair("granted", "release/eu/one"),
        pair("granted", "release/us/two"),
        pair("ended", "release/eu/one"),
        pair("ended", "release/us/two"),
        pair("granted", "release/eu/three"),
        pair("ended", "release/eu/three"),
        pair("run_over", ""),
    ];
    assert_eq!(seen[..4], expected[..4]);
    seen.sort();
    assert_eq!(seen, BTreeSet::from(expected.clone()).into_iter().collect::<Vec<_>>());
    let (mut few, mut ends) = (Vec::new(), Vec::new());
    while few.len() < 4 {
        let (_, events) = some.next_events().await;
        few.extend(brief(&events));
        ends.extend(events.into_iter().filter(|event| event["type"] == "ended"));
    }
    let of_scope = [&expected[0], &expected[2], &expected[4], &expected[5]].map(Clone::clone);
    assert_eq!(few, of_scope);
    assert_eq!((&ends[1]["lease"], &ends[1]["reason"]), (&three["id"], &"run_ended".into()));
    assert!(ends[1]["at"].as_str().unwrap().ends_with('Z'));
}

#[tokio::test]
async fn watch_includes_queue_events_and_a_handoff_is_one_message() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let held = world.lease(&holder, "release/eu").await;
    let mut stream = world.stream("/v1/watch?scope=release/eu", &world.admin).await;
    let mut spec = lease_spec("release/eu");
    spec["wait_ms"] = 60_000.into();
    let wait = || world.post("/v1/leases", &spec).by(&waiter.token).header("prefer", "respond-async").send();
    let left = wait().await.done(202);
    assert_eq!(brief(&stream.next_events().await.1), [pair("queued", "release/eu")]);
    world.release(&waiter.token, &left).await;
    let (_, received) = stream.next_events().await;
    assert_eq!(brief(&received), [pair("left_queue", "release/eu")]);
    assert_eq!((&received[0]["lease"], &received[0]["why"]), (&left["id"], &"canceled".into()));
    let waiting = wait().await.done(202);
    stream.next_events().await;
    world.release(&holder.token, &held).await;
    let (_, received) = stream.next_events().await;
    assert_eq!(brief(&received), [pair("ended", "release/eu"), pair("granted", "release/eu")]);
    assert_eq!((&received[0]["lease"], &received[1]["lease"]), (&held["id"], &waiting["id"]));
}

#[tokio::test]
async fn streams_exclude_other_tenants() {
    let world = World::start().await;
    let admin = world.token(OPERATOR, "other", "admin", "root").await;
    let (target, auditor) = (
        world.token(&admin, "other", "target", "t").await,
        world.token(&admin, "other", "auditor", "a").await,
    );
    let run = world.run().await;
    let held = world.lease(&run, "release/prod-eu").await;
    let mut fences = world.stream("/v1/fences", &target).await;
    let mut watch = world.stream("/v1/watch", &auditor).await;
    world.release(&run.token, &held).await;
    world.lease(&run, "release/prod-eu").await;

    let orchestrator = world.token(&admin, "other", "orchestrator", "o").await;
    let theirs = world.post("/v1/runs", &json!({"name": "theirs"})).by(&orchestrator).send().await.done(201);
    let token = theirs["token"].as_str().unwrap();
    let lease = world.acquire("release/prod-eu").by(token).send().await.done(201);
    assert_eq!(fences.next().await.unwrap().data, "[]", "there was nothing held");
    assert_eq!(fences.next_events().await.1[0]["lease"], lease["id"], "the first that is told is their own");
    assert_eq!(watch.next_events().await.1[0]["lease"], lease["id"]);
}

#[tokio::test]
async fn unresumable_revision_is_rejected_instead_of_skipped() {
    let world = World::start().await;
    let (target, admin) = (world.target.clone(), world.admin.clone());
    for path in
        ["/v1/fences?after=x", "/v1/fences?after=", "/v1/fences?after=inc_01JD5ZJ5H6S9W3V4R0K2M8N7QX-01"]
    {
        let (code, problem) = world.refused(path, &target, &[]).await;
        assert_eq!((code, &problem["field"]), (ErrorCode::InvalidField, &"after".into()), "{path}");
    }
    let (code, problem) = world.refused("/v1/watch", &admin, &[("last-event-id", "7")]).await;
    assert_eq!((code, &problem["field"]), (ErrorCode::InvalidField, &"Last-Event-ID".into()));
    let (code, _) = world.refused("/v1/watch?scope=a//b", &admin, &[]).await;
    assert_eq!(code, ErrorCode::InvalidResource);

    let another_incarnation = "/v1/watch?after=inc_01JD5ZJ5H6S9W3V4R0K2M8N7QX-1";
    let (code, problem) = world.refused(another_incarnation, &admin, &[]).await;
    assert_eq!(code, ErrorCode::RevisionCompacted);
    let now = world.get("/v1/cluster").by(&admin).send().await.done(200);
    let (incarnation, index) = now["revision"].as_str().unwrap().split_once('-').unwrap();
    assert!(
        problem["detail"].as_str().unwrap().contains(&format!("{incarnation}-0")),
        "names the oldest: {problem}"
    );

    let ahead = index.parse::<u64>().unwrap() + 1_000_000;
    let (code, _) = world.refused(&format!("/v1/watch?after={incarnation}-{ahead}"), &admin, &[]).await;
    assert_eq!(code, ErrorCode::NoLeader, "this node isn't there yet");
}

#[tokio::test]
async fn stream_waits_for_a_revision_slightly_ahead_of_the_node() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = world.lease(&run, "release/a").await;
    let reply = world.get("/v1/leases?consistency=stale").by(&run.token).send().await;
    let (incarnation, index) = reply.header("ringfence-revision").unwrap().split_once('-').unwrap();
    let soon = format!("/v1/watch?after={incarnation}-{}", index.parse::<u64>().unwrap() + 2);
    let asking = world.stream(&soon, &run.token);
    let writing = async {
        world.release(&run.token, &lease).await;
        for scope in ["release/b", "release/c", "release/d"] {
            world.lease(&run, scope).await;
        }
    };
    let (mut stream, ()) = tokio::join!(asking, writing);
    // Ticks are log entries too, so only the last of the four grants is certain to follow the revision.
    let mut seen = Vec::new();
    while seen.last() != Some(&pair("granted", "release/d")) {
        seen.extend(brief(&stream.next_events().await.1));
    }
    assert!(!seen.contains(&pair("granted", "release/a")));
}

#[tokio::test]
async fn revoking_a_credential_ends_its_streams_before_further_events() {
    let world = World::start().await;
    let body = json!({"name": "gone", "role": "target", "tenant": "default"});
    let token = world.post("/v1/tokens", &body).by(&world.admin).send().await.done(201);
    let mut stream = world.stream("/v1/fences", token["secret"].as_str().unwrap()).await;
    assert_eq!(stream.next().await.unwrap().data, "[]");
    let path = format!("/v1/tokens/{}", token["id"].as_str().unwrap());
    world.delete(&path).by(&world.admin).send().await.done(204);
    let run = world.run().await;
    world.lease(&run, "release/prod-eu").await;
    assert_eq!(stream.rest().await, [] as [Value; 0]);
    let cut = "ringfence_streams_cut_total{reason=\"credential\"}";
    assert!(world.get("/metrics").send().await.text.contains(cut));
}

#[tokio::test]
async fn streams_require_permission() {
    let world = World::start().await;
    let run = world.run().await;
    assert_eq!(world.refused("/v1/fences", &run.token, &[]).await.0, ErrorCode::Forbidden);
    assert_eq!(world.refused("/v1/watch", OPERATOR, &[]).await.0, ErrorCode::Forbidden);
    assert_eq!(world.refused("/v1/watch", "rft_nothing", &[]).await.0, ErrorCode::Unauthenticated);
    world.stream("/v1/watch", &run.token).await;
}

#[tokio::test]
async fn shutdown_ends_streams_cleanly() {
    let mut world = World::start().await;
    let mut fences = world.stream("/v1/fences", &world.target).await;
    let mut watch = world.stream("/v1/watch", &world.admin).await;
    let node = world.nodes.nodes.remove(0);
    let reading = async {
        // An aborted connection fails the test here.
        assert_eq!(fences.rest().await, [] as [Value; 0]);
        assert_eq!(watch.rest().await, [] as [Value; 0]);
    };
    tokio::join!(node.stop(), reading);
}

/// Builds a request with many long scopes, so that its event fills buffers.
fn large_lease_spec() -> Value {
    let segment = "x".repeat(100);
    let entry =
        |number| json!({"scope": format!("{segment}/{segment}/{segment}/{number}"), "mode": "exclusive"});
    json!({"write_set": (0..256).map(entry).collect::<Vec<_>>()})
}

#[tokio::test]
async fn only_the_stalled_reader_is_disconnected() {
    let world = World::start().await;
    let mut healthy = world.stream("/v1/watch?scope=release/**", &world.admin).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut lazy = socket.connect(world.address(0)).await.unwrap();
    let head = format!("GET /v1/watch HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\r\n", world.admin);
    lazy.write_all(head.as_bytes()).await.unwrap();
    let run = world.run().await;
    let cut = "ringfence_streams_cut_total{reason=\"slow\"} 1";
    eventually("the lazy reader is cut off", async || {
        let lease = world.post("/v1/leases", &large_lease_spec()).by(&run.token).send().await.done(201);
        world.release(&run.token, &lease).await;
        world.get("/metrics").send().await.text.contains(cut).then_some(())
    })
    .await;
    // The backlog was discarded and the connection closed, although kernel buffers may still hold data.
    let mut buffer = vec![0; 1 << 20];
    let ended = async {
        loop {
            match tokio::io::AsyncReadExt::read(&mut lazy, &mut buffer).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ended).await.unwrap();
    let lease = world.post("/v1/leases", &lease_spec("release/a")).by(&run.token).send().await.done(201);
    assert_eq!(healthy.next_events().await.1[0]["lease"], lease["id"]);
}

#[tokio::test]
async fn empty_messages_advance_an_idle_stream() {
    let world = World::start().await;
    let mut stream = world.stream("/v1/watch?scope=release/**", &world.admin).await;
    let first = stream.next().await.unwrap();
    let run = world.run().await;
    world.lease(&run, "elsewhere/a").await;
    let second = stream.next().await.unwrap();
    assert_eq!((second.data.as_str(), second.is_whole), ("[]", true));
    let index = |id: Option<String>| id.unwrap().split_once('-').unwrap().1.parse::<u64>().unwrap();
    assert!(index(second.id) > index(first.id));
}
