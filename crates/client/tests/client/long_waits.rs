//! Waits of hours: batched polls, pools and the extension of runs.
use crate::support::{
    ms,
    polled::{POLL, PolledCluster, RUN, lease_id},
};
use ringfence_client::{Client, Error, HeldLease, Hold, KeepAlive};
use ringfence_protocol::{
    ErrorCode,
    api::{AcquireLease, CreateAssignment, MAX_WAIT_MS},
};
use serde_json::{from_value, json};
use std::{collections::BTreeSet, fs, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::task::TaskTracker;

const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;

fn request(wait_ms: u64) -> AcquireLease {
    let write_set = json!([{"scope": "svc/orders", "mode": "exclusive"}]);
    from_value(json!({"write_set": write_set, "ttl_ms": 1000, "wait_ms": wait_ms})).unwrap()
}

fn hold(client: &Client, request: AcquireLease) -> JoinHandle<Result<HeldLease, Error>> {
    let client = client.clone();
    TaskTracker::new()
        .spawn(async move { client.hold(Hold::of(request, KeepAlive::default()).unwrap()).await })
}

fn assignment() -> CreateAssignment {
    from_value(json!({"job": "job", "write_set": request(0).write_set, "wait_ms": DAY_MS})).unwrap()
}

/// Creates a run, and returns a client with its credential.
async fn create_run(client: &Client, lifetime_ms: Option<u64>) -> Client {
    let body = from_value(json!({"name": "work", "lifetime_ms": lifetime_ms})).unwrap();
    let run = client.api().create_run(&body, None).await.unwrap().body;
    client.with_token(&run.token.unwrap()).unwrap()
}

fn longest_gap(cluster: &PolledCluster) -> Duration {
    cluster.received(POLL).windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_wait_of_hours_is_one_request_and_its_lease_is_renewed_first() {
    let (cluster, client) = PolledCluster::start();
    let waiter = hold(&client, request(u64::MAX));
    sleep(MINUTE * 240).await;
    cluster.settle(0, Ok(()));

    let lease = waiter.await.unwrap().unwrap();
    assert!(lease.remaining() > ms(900), "{:?}", lease.remaining());
    let sent = cluster.received("/v1/leases");
    assert_eq!((sent.len(), &sent[0].body["wait_ms"]), (1, &json!(MAX_WAIT_MS)));
    assert!(longest_gap(&cluster) < ms(5000));
}

/// Holds a lease with a TTL of an hour after a wait, and returns it with the paths of the requests so far.
async fn hand_off(wait: Duration, takes_early_grant: bool) -> (PolledCluster, HeldLease, Vec<String>) {
    let (cluster, client) = PolledCluster::start();
    let mut request = request(DAY_MS);
    (request.ttl_ms, cluster.state().early_ttl_ms) = (Some(3_600_000), Some(3_600_000));
    let hold = Hold::of(request, KeepAlive::default()).unwrap();
    let hold = if takes_early_grant { hold } else { hold.without_early_grant() };
    let grant = async {
        sleep(wait).await;
        cluster.settle(0, Ok(()));
    };
    let (lease, ()) = tokio::join!(client.hold(hold), grant);
    let paths = cluster.received("").into_iter().map(|request| request.path).collect();
    (cluster, lease.unwrap(), paths)
}

#[tokio::test(start_paused = true)]
async fn a_holder_starts_on_the_grant_of_its_poll_and_renews_before_the_first_deadline() {
    let (cluster, lease, paths) = hand_off(ms(1000), true).await;
    assert_eq!(paths, ["/v1/leases", POLL]);
    assert!((ms(8000)..ms(9000)).contains(&lease.remaining()), "{:?}", lease.remaining());

    sleep(ms(5000)).await;
    assert!(lease.remaining() > MINUTE * 50 && cluster.received("/renew").len() == 1);
}

#[tokio::test(start_paused = true)]
async fn a_holder_renews_first_after_a_long_wait_or_if_its_first_grant_must_last() {
    for (wait_ms, takes_early_grant) in [(5000, true), (1000, false)] {
        let (cluster, lease, _) = hand_off(ms(wait_ms), takes_early_grant).await;
        assert!(lease.remaining() > MINUTE * 50 && cluster.received("/renew").len() == 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_wait_is_polled_and_its_lease_renewed_even_without_a_grant() {
    let (cluster, client) = PolledCluster::start();
    let mut request = request(2000);
    request.grant = false;
    let grant = async {
        sleep(ms(1000)).await;
        cluster.settle(0, Ok(()));
    };
    let api = client.api();
    let (lease, ()) = tokio::join!(api.acquire(&request, None), grant);
    assert_eq!(lease.unwrap().status, 201);
    let paths: Vec<_> = cluster.received("").into_iter().map(|request| request.path).collect();
    assert_eq!(paths, ["/v1/leases", POLL, &format!("/v1/leases/{}/renew", lease_id(0))]);
}

#[tokio::test(start_paused = true)]
async fn a_plain_acquire_reports_its_wait_in_the_body_and_the_raw_response() {
    let (cluster, client) = PolledCluster::start();
    let request = request(DAY_MS);
    let grant = async {
        sleep(MINUTE).await;
        cluster.settle(0, Ok(()));
    };
    let api = client.api();
    let lease = tokio::join!(api.acquire(&request, None), grant).0.unwrap();
    assert_eq!((lease.status, lease.body.waited_ms / 1000), (201, 60));
    let raw: serde_json::Value = serde_json::from_slice(&lease.raw).unwrap();
    assert_eq!(raw["waited_ms"], lease.body.waited_ms);
}

#[tokio::test(start_paused = true)]
async fn polls_continue_through_a_hung_node_a_proxy_and_an_outage() {
    let (cluster, client) = PolledCluster::start();
    let waiter = hold(&client, request(DAY_MS));
    sleep(MINUTE).await;
    cluster.state().hung_node = Some("node-0");
    sleep(MINUTE).await;
    cluster.state().hung_node = None;
    cluster.state().proxy_limit = Some(ms(2000));
    sleep(MINUTE).await;
    assert!(longest_gap(&cluster) < ms(8000), "{:?}", longest_gap(&cluster));

    cluster.state().is_down = true;
    sleep(MINUTE * 10).await;
    cluster.state().is_down = false;
    cluster.settle(0, Ok(()));
    let recovered = Instant::now();
    assert_eq!(waiter.await.unwrap().unwrap().id(), lease_id(0));
    assert!(recovered.elapsed() < ms(500));
}

#[tokio::test(start_paused = true)]
async fn a_thousand_waiters_share_a_few_polls() {
    let (cluster, client) = PolledCluster::start();
    let mut waiters = Vec::new();
    for _ in 0..1000 {
        waiters.push(hold(&client, request(DAY_MS)));
        sleep(ms(3)).await;
    }
    sleep(ms(400)).await;
    let polls = cluster.received(POLL);
    let polled = polls.iter().flat_map(|poll| poll.body["leases"].as_array().unwrap());
    assert_eq!(polled.map(|lease| lease.as_str().unwrap()).collect::<BTreeSet<_>>().len(), 1000);

    sleep(ms(10_000)).await;
    let before = cluster.received(POLL).len();
    sleep(MINUTE).await;
    let idle = cluster.received(POLL).len();
    assert!(idle - before <= 225, "{} polls in a minute", idle - before);

    cluster.settle(0, Ok(()));
    let _first = waiters.remove(0).await.unwrap().unwrap();
    assert!(cluster.received(POLL).len() - idle <= 1, "a grant ends only its own poll");
}

#[tokio::test(start_paused = true)]
async fn a_lost_position_is_requested_again_and_cancelled_with_its_own_key() {
    let (cluster, client) = PolledCluster::start();
    let waiter = hold(&client, request(DAY_MS));
    sleep(MINUTE).await;
    cluster.settle(0, Err(ErrorCode::WriteSetConflict));
    sleep(MINUTE).await;
    let sent = cluster.received("/v1/leases");
    assert_eq!(sent.len(), 2);
    assert!(sent[0].key != sent[1].key && sent[1].body["wait_ms"].as_u64().unwrap() <= DAY_MS - 60_000);

    waiter.abort();
    sleep(ms(100)).await;
    assert!(
        cluster
            .received("/cancel")
            .iter()
            .any(|cancel| cancel.body["key"].as_str() == sent[1].key.as_deref())
    );
    let polls = cluster.received(POLL).len();
    sleep(MINUTE).await;
    assert_eq!(cluster.received(POLL).len(), polls);
}

#[tokio::test(start_paused = true)]
async fn only_an_abandoned_wait_warns_when_it_queues_again() {
    for (is_job, abandons) in [(false, true), (true, true), (false, false), (true, false)] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _default = tracing::subscriber::set_default(subscriber);

        let (cluster, client) = PolledCluster::start();
        cluster.state().abandons = abandons;
        let wait = async {
            if is_job {
                client.assign_job(&assignment()).await.map(drop)
            } else {
                client.api().acquire(&request(DAY_MS), None).await.map(drop)
            }
        };
        let settle = async {
            sleep(MINUTE).await;
            cluster.settle(0, Err(ErrorCode::WriteSetConflict));
            sleep(MINUTE).await;
            cluster.settle(1, Ok(()));
        };
        tokio::join!(wait, settle).0.unwrap();

        let log = fs::read_to_string(log.path()).unwrap();
        assert_eq!(log.matches("lost its place").count(), usize::from(abandons), "{log}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_its_time_or_with_a_rejection() {
    let (cluster, client) = PolledCluster::start();
    let started = Instant::now();
    let error = hold(&client, request(600_000)).await.unwrap().unwrap_err();
    assert_eq!((error.code(), started.elapsed().as_secs()), (Some(ErrorCode::WriteSetConflict), 600));

    let waiter = hold(&client, request(DAY_MS));
    sleep(MINUTE).await;
    cluster.settle(1, Err(ErrorCode::Deadlock));
    assert_eq!(waiter.await.unwrap().unwrap_err().code(), Some(ErrorCode::Deadlock));
    assert_eq!(cluster.arrivals(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_wait_whose_polls_are_rejected_continues_as_a_blocking_request() {
    let (cluster, client) = PolledCluster::start();
    cluster.state().has_filter = true;
    let waiter = hold(&create_run(&client, None).await, request(DAY_MS));
    sleep(MINUTE * 45).await;
    assert_eq!(cluster.arrivals(), 1);
    cluster.settle(0, Ok(()));
    assert_eq!(waiter.await.unwrap().unwrap().id(), lease_id(0));
    assert_eq!(cluster.received("/extend").len(), 1, "a refused extension is not repeated");
}

#[tokio::test(start_paused = true)]
async fn a_job_waits_with_and_without_polls() {
    for has_filter in [false, true] {
        for continues in [false, true] {
            let (cluster, client) = PolledCluster::start();
            cluster.state().has_filter = has_filter;
            let reserve = async {
                if continues {
                    client.continue_job(RUN, Duration::MAX).await
                } else {
                    client.assign_job(&assignment()).await
                }
            };
            let grant = async {
                sleep(MINUTE * 12).await;
                assert_eq!(cluster.arrivals(), 1);
                cluster.settle(0, Ok(()));
            };
            let reserved = tokio::join!(reserve, grant).0.unwrap();
            assert_eq!((reserved.status, reserved.body.id, reserved.body.reservation), (200, RUN, None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pool_yields_its_member() {
    let (cluster, client) = PolledCluster::start();
    let mut pooled = request(DAY_MS);
    let member = |scope: &str| json!({"scope": scope, "mode": "exclusive"});
    pooled.pool = from_value(json!([member("staging/a"), member("staging/b")])).unwrap();
    let waiter = hold(&client, pooled);
    sleep(MINUTE).await;
    cluster.settle(0, Ok(()));
    assert_eq!(waiter.await.unwrap().unwrap().chosen().unwrap().as_str(), "staging/b");
}

#[tokio::test(start_paused = true)]
async fn a_run_is_extended_in_time_and_overlapping_waits_count_once() {
    let (cluster, client) = PolledCluster::start();
    let (started, agent) = (Instant::now(), create_run(&client, None).await);
    let waiters = [hold(&agent, request(DAY_MS)), hold(&agent, request(DAY_MS))];
    sleep(MINUTE * 200).await;
    for (number, waiter) in waiters.into_iter().enumerate() {
        cluster.settle(number, Ok(()));
        drop(waiter.await.unwrap().unwrap());
    }

    let (extensions, mut ends) = (cluster.received("/extend"), started + MINUTE * 60);
    for extension in &extensions {
        assert!(extension.at + MINUTE * 29 < ends, "half of the lifetime is left");
        assert_eq!(extension.authorization, "Bearer creator");
        ends += ms(extension.body["by_ms"].as_u64().unwrap());
    }
    assert_eq!(extensions.len(), 7);
    assert!((ends - Instant::now()).abs_diff(MINUTE * 60) < ms(1000));
    assert!(cluster.received(POLL).iter().all(|poll| poll.authorization == "Bearer creator"));
}

#[tokio::test(start_paused = true)]
async fn a_wait_extends_only_a_run_with_the_default_lifetime() {
    for (lifetime_ms, expected) in [(None, vec![120]), (Some(3_600_000), vec![])] {
        let (cluster, client) = PolledCluster::start();
        let waiter = hold(&create_run(&client, lifetime_ms).await, request(300_000));
        sleep(MINUTE * 2).await;
        cluster.settle(0, Ok(()));
        drop(waiter.await.unwrap().unwrap());
        client.settled().await;

        let extensions = cluster.received("/extend");
        let seconds: Vec<u64> =
            extensions.iter().map(|it| it.body["by_ms"].as_u64().unwrap() / 1000).collect();
        assert_eq!(seconds, expected);
    }
}
