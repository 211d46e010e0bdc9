//! Early grants, and the log entries of a handoff.
use crate::{
    node::eventually,
    verify::claims,
    world::{Reply, TestRun, World, path_of},
};
use ringfence_protocol::Timestamp;
use serde_json::{Value, from_value, json};

const TTL_MS: u64 = 600_000;
const FIRST_DEADLINE_MS: u64 = 10_000;
const WAYS: [Way; 3] = [Way::Blocking, Way::Single, Way::Batch];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Blocking,
    Single,
    Batch,
}

#[derive(Debug, Clone, Copy)]
struct Waiter {
    way: Way,
    node: usize,
    prefers: &'static str,
    lock_delay_ms: u64,
}

struct Handoff {
    /// The lease as the wait has returned it, or `null` if a poll has only reported it as held.
    granted: Value,
    /// The lease as the cluster had it afterwards.
    stored: Value,
    /// The log entries from the holder's release to the waiter's, including any that the nodes add by themselves.
    entries: u64,
}

fn index_of(reply: &Reply) -> u64 {
    reply.header("ringfence-revision").unwrap().rsplit('-').next().unwrap().parse().unwrap()
}

fn left_ms(lease: &Value) -> u64 {
    lease["expires_in_ms"].as_u64().unwrap()
}

/// Releases a lease while another run waits for it, and then releases that run's.
async fn hand_off(world: &World, [holder, run]: &[TestRun; 2], waiter: Waiter) -> Handoff {
    let Waiter { way, node, prefers, lock_delay_ms } = waiter;
    let held = world.lease(holder, "staging/a").await;
    let write_set = json!([{"scope": "staging/a", "mode": "exclusive"}]);
    let body =
        json!({"write_set": write_set, "ttl_ms": TTL_MS, "wait_ms": TTL_MS, "lock_delay_ms": lock_delay_ms});
    let acquire = world.post("/v1/leases", &body).by(&run.token).at(node);
    let read = async |path: &str| world.get(path).by(&run.token).send_until_available().await.done(200);

    let wait = async {
        if way == Way::Blocking {
            return acquire.header("prefer", prefers).send_until_available().await.done(201);
        }
        let queued = acquire.header("prefer", "batch-poll").send_until_available().await.done(202);
        let poll = match way {
            Way::Single => world.get(&format!("{}?wait_ms=20000", path_of(&queued))),
            Way::Blocking | Way::Batch => {
                world.post("/v1/leases/poll", &json!({"leases": [queued["id"]], "wait_ms": 20_000}))
            }
        };
        let mut polled =
            poll.by(&run.token).at(node).header("prefer", prefers).send_until_available().await.done(200);
        if way == Way::Single {
            return polled;
        }
        assert_eq!(polled["results"][0]["state"], "held");
        polled["results"][0]["granted"].take()
    };
    let release = async {
        let first_waiter = async || read("/v1/resources/staging/a").await["waiting"].get(0).cloned();
        let queued = eventually("it waits", first_waiter).await;
        (queued, world.delete(&path_of(&held)).by(&holder.token).send_until_available().await)
    };
    let (granted, (queued, released)) = tokio::join!(wait, release);

    let path = format!("/v1/leases/{}", queued["lease"].as_str().unwrap());
    let stored = read(&path).await;
    let ended = world.delete(&path).by(&run.token).send_until_available().await;
    Handoff { granted, stored, entries: index_of(&ended) - index_of(&released) }
}

#[tokio::test]
async fn an_early_grant_ends_with_the_first_deadline_of_its_lease() {
    let world = World::start_with(3).await;
    let runs = [world.run().await, world.run().await];

    // At least two of the nodes are followers.
    for (node, way) in (0..3).flat_map(|node| WAYS.map(|way| (node, way))) {
        let waiter = Waiter { way, node, prefers: "early-grant", lock_delay_ms: 0 };
        let Handoff { granted, stored, .. } = hand_off(&world, &runs, waiter).await;
        assert!(left_ms(&granted).max(left_ms(&stored)) <= FIRST_DEADLINE_MS, "{waiter:?}");

        // Log time and wall time are rounded separately.
        let granted_at: Timestamp = from_value(stored["granted_at"].clone()).unwrap();
        let ends_at_ms = granted_at.unix_ms() + FIRST_DEADLINE_MS + 2;
        let expiry_ms = claims(&granted).exp * 1000;
        assert!((granted_at.unix_ms()..=ends_at_ms).contains(&expiry_ms), "{waiter:?}");
    }
}

#[tokio::test]
async fn a_lease_with_a_lock_delay_is_collected_before_any_grant() {
    let world = World::start_with(3).await;
    let runs = [world.run().await, world.run().await];

    for (node, way) in (0..3).flat_map(|node| WAYS.map(|way| (node, way))) {
        let waiter = Waiter { way, node, prefers: "early-grant", lock_delay_ms: 1000 };
        let Handoff { granted, stored, .. } = hand_off(&world, &runs, waiter).await;
        if way == Way::Batch {
            assert!(granted.is_null() && left_ms(&stored) <= FIRST_DEADLINE_MS, "{waiter:?}");
        } else {
            assert!(left_ms(&granted).min(left_ms(&stored)) > TTL_MS / 2, "{waiter:?}");
        }
    }
}

#[tokio::test]
async fn an_early_grant_saves_the_log_entry_of_the_collection() {
    let world = World::start().await;
    let runs = [world.run().await, world.run().await];

    let early = WAYS.map(|way| (way, "early-grant", 1));
    for (way, prefers, expected) in early.into_iter().chain([(Way::Blocking, "none", 2)]) {
        // A tick or a report of waiters can come in between, but not every time.
        let (waiter, mut fewest) = (Waiter { way, node: 0, prefers, lock_delay_ms: 0 }, u64::MAX);
        for _ in 0..10 {
            fewest = fewest.min(hand_off(&world, &runs, waiter).await.entries);
        }
        assert_eq!(fewest, expected, "{waiter:?}");
    }
}

#[tokio::test]
async fn a_poll_has_no_grant_for_the_reservation_of_a_job() {
    let world = World::start_with(3).await;
    let holder = world.run().await;
    for node in 0..3 {
        let scope = format!("orders/{node}");
        let held = world.lease(&holder, &scope).await;
        let write_set = json!([{"scope": scope, "mode": "exclusive"}]);
        let job = json!({"job": scope, "strict": true, "write_set": write_set, "wait_ms": TTL_MS});
        let post = |path: &str, body: &Value| {
            let request = world.post(path, body).by(&world.orchestrator).at(node);
            request.header("prefer", "batch-poll, early-grant").send_until_available()
        };
        let reservation = post("/v1/assignments", &job).await.done(202)["reservation"].take();

        let poll = post("/v1/leases/poll", &json!({"leases": [reservation], "wait_ms": 20_000}));
        let release = world.delete(&path_of(&held)).by(&holder.token).send_until_available();
        let (polled, _) = tokio::join!(poll, release);
        assert_eq!(polled.done(200)["results"], json!([{"lease": reservation, "state": "held"}]));
    }
}
