//! Waiting for a lease, over HTTP.
use crate::{
    assembled::Api,
    http::Connection,
    node::eventually,
    world::{TestRun, World, path_of},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

fn lease_spec(scope: &str, wait_ms: u64) -> Value {
    json!({"write_set": [{"scope": scope, "mode": "exclusive"}], "wait_ms": wait_ms})
}

/// Waits until the resource has `number` waiters.
async fn waiting(world: &World, by: &TestRun, resource: &str, number: usize) -> Value {
    eventually("they wait", async || {
        let shown = world.get(&format!("/v1/resources/{resource}")).by(&by.token).send().await.done(200);
        (shown["waiting"].as_array().unwrap().len() == number).then_some(shown)
    })
    .await
}

async fn release(world: &World, lease: &Value, by: &TestRun) {
    world.delete(&path_of(lease)).by(&by.token).send().await.done(200);
}

#[tokio::test]
async fn waiter_is_granted_on_release_and_receives_its_wait_time() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let lease = world.lease(&holder, "svc/orders").await;
    let ask = world.post("/v1/leases", &lease_spec("svc/orders", 20_000)).by(&waiter.token).key("w");
    let (granted, ()) = tokio::join!(ask.send(), async {
        let shown = waiting(&world, &holder, "svc/orders", 1).await;
        assert_eq!(shown["waiting"][0]["run"], json!(waiter.id));
        release(&world, &lease, &holder).await;
    });
    assert_eq!(granted.header("idempotency-replayed"), Some("false"));
    let granted = granted.done(201);
    assert_eq!((&granted["state"], &granted["run"]), (&json!("held"), &json!(waiter.id)));
    assert_eq!(granted["fence"].as_u64(), lease["fence"].as_u64().map(|fence| fence + 1));
    assert!(granted["grant"].is_string());
    assert!(granted["waited_ms"].as_u64().unwrap() < 20_000);
    // A retry returns the same lease with zero wait time.
    let again =
        world.post("/v1/leases", &lease_spec("svc/orders", 20_000)).by(&waiter.token).key("w").send().await;
    let again = again.done(201);
    assert_eq!((&again["id"], &again["waited_ms"]), (&granted["id"], &json!(0)));
}

#[tokio::test]
async fn wait_timeout_reports_blockers_and_queue_position() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let lease = world.lease(&holder, "svc/orders").await;
    let problem =
        world.post("/v1/leases", &lease_spec("svc/orders", 50)).by(&waiter.token).key("w").send().await;
    let problem = problem.refused(ErrorCode::WriteSetConflict);
    assert_eq!((&problem["queue_position"], &problem["conflicts"][0]["lease"]), (&json!(1), &lease["id"]));
    release(&world, &lease, &holder).await;
    // The rejected request did not consume its key, so the retry is evaluated again.
    let granted =
        world.post("/v1/leases", &lease_spec("svc/orders", 50)).by(&waiter.token).key("w").send().await;
    assert_eq!(granted.done(201)["waited_ms"], 0);
}

#[tokio::test]
async fn disconnect_removes_the_waiter_and_advances_the_queue() {
    let world = World::start().await;
    let runs = [world.run().await, world.run().await, world.run().await];
    let lease = world.lease(&runs[0], "svc/orders").await;
    let gone = async {
        let mut connection = Connection::open(world.address(0)).await;
        let ask = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&runs[1].token);
        tokio::select! {
            reply = ask.send_over(&mut connection) => panic!("{reply:?}"),
            _ = waiting(&world, &runs[0], "svc/orders", 1) => {}
        }
    };
    gone.await;
    let patient = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&runs[2].token);
    let (granted, ()) = tokio::join!(patient.send(), async {
        eventually("only the patient request waits", async || {
            let left = waiting(&world, &runs[0], "svc/orders", 1).await;
            (left["waiting"][0]["run"] == runs[2].id).then_some(())
        })
        .await;
        release(&world, &lease, &runs[0]).await;
    });
    assert_eq!(granted.done(201)["run"], json!(runs[2].id));
}

/// The holder's lease ends shortly after the disconnect, within the waiter's grace period.
#[tokio::test]
async fn recently_disconnected_waiter_is_not_granted() {
    let (nodes, consensus) = Api::single_node(None).await;
    let world = World::of(nodes).await.with_tokens().await;
    let runs = [world.run().await, world.run().await, world.run().await];
    for round in 0..3 {
        let scope = format!("svc/{round}");
        let lease = world.lease(&runs[0], &scope).await;
        let mut connection = Connection::open(world.address(0)).await;
        let ask = world.post("/v1/leases", &lease_spec(&scope, 60_000)).by(&runs[1].token);
        let shown = tokio::select! {
            reply = ask.send_over(&mut connection) => panic!("{reply:?}"),
            shown = waiting(&world, &runs[0], &scope, 1) => shown,
        };
        drop(connection);
        let waiter = shown["waiting"][0]["lease"].as_str().unwrap().parse().unwrap();
        eventually("the state has the waiter as absent", async || {
            // On a busy machine, the grace period can pass between two looks.
            consensus.read(|state, _| state.is_absent(waiter) || !state.is_waiting(waiter)).then_some(())
        })
        .await;
        release(&world, &lease, &runs[0]).await;
        let next =
            world.post("/v1/leases", &lease_spec(&scope, 60_000)).by(&runs[2].token).send().await.done(201);
        assert_eq!(next["run"], json!(runs[2].id));
        let fences = [&lease, &next].map(|lease| lease["fence"].as_u64().unwrap());
        assert_eq!(fences[1], fences[0] + 1, "nobody was granted it in between");
    }
}

#[tokio::test]
async fn async_acquire_can_be_polled_until_granted() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let lease = world.lease(&holder, "svc/orders").await;
    let ask = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&waiter.token);
    let accepted = ask.header("prefer", "respond-async").send().await;
    assert!(accepted.header("location").is_some());
    let accepted = accepted.done(202);
    assert_eq!((&accepted["state"], &accepted["fence"]), (&json!("waiting"), &json!(null)));
    assert_eq!(accepted["queue_position"], 1);
    // Polling on any connection keeps the request queued.
    for _ in 0..3 {
        let followed =
            world.get(&format!("{}?wait_ms=600", path_of(&accepted))).by(&waiter.token).send().await;
        assert_eq!(followed.done(200)["state"], "waiting");
    }
    let follow = world.get(&format!("{}?wait_ms=30000", path_of(&accepted))).by(&waiter.token);
    let (granted, ()) = tokio::join!(follow.send(), release(&world, &lease, &holder));
    let granted = granted.done(200);
    assert_eq!((&granted["state"], &granted["id"]), (&json!("held"), &accepted["id"]));
    assert!(granted["grant"].is_string(), "its holder needs it");

    // A poll after the lease was granted also returns the grant, but only to its holder.
    let grant_for = async |by: &TestRun| {
        let asked = world.get(&format!("{}?wait_ms=30000", path_of(&accepted))).by(&by.token).send().await;
        asked.done(200)["grant"].clone()
    };
    assert!(grant_for(&waiter).await.is_string());
    assert!(grant_for(&holder).await.is_null());
}

#[tokio::test]
async fn unpolled_waiter_leaves_the_queue_and_remains_readable() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    world.lease(&holder, "svc/orders").await;
    let ask = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&waiter.token);
    let accepted = ask.header("prefer", "respond-async").send().await.done(202);
    waiting(&world, &holder, "svc/orders", 0).await;
    let shown = world.get(&path_of(&accepted)).by(&waiter.token).send().await.done(200);
    assert_eq!((&shown["state"], &shown["reason"]), (&json!("ended"), &json!("expired")));
}

#[tokio::test]
async fn cancel_by_key_handles_queued_granted_and_future_requests() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let cancel =
        |by: &TestRun, key: &str| world.post("/v1/leases/cancel", &json!({"key": key})).by(&by.token);
    let held = world.acquire("svc/orders").by(&holder.token).key("h").send().await.done(201);
    let ask = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&waiter.token).key("w");
    let (refused, ()) = tokio::join!(ask.clone().send(), async {
        waiting(&world, &holder, "svc/orders", 1).await;
        assert_eq!(cancel(&waiter, "w").send().await.done(200)["outcome"], "left_queue");
    });
    refused.refused(ErrorCode::Canceled);
    ask.send().await.refused(ErrorCode::Canceled);
    let found = cancel(&holder, "h").send().await.done(200);
    assert_eq!((&found["outcome"], &found["lease"]), (&json!("released"), &held["id"]));
    assert_eq!(cancel(&holder, "early").send().await.done(200)["outcome"], "prevented");
    world.acquire("svc/orders").by(&holder.token).key("early").send().await.refused(ErrorCode::Canceled);
}

#[tokio::test]
async fn deadlock_is_rejected_immediately_with_its_cycle() {
    let world = World::start().await;
    let (a, b) = (world.run().await, world.run().await);
    let (held_a, held_b) = (world.lease(&a, "svc/a").await, world.lease(&b, "svc/b").await);
    let ask = world.post("/v1/leases", &lease_spec("svc/b", 60_000)).by(&a.token).send();
    let (granted, ()) = tokio::join!(ask, async {
        waiting(&world, &b, "svc/b", 1).await;
        let problem = world.post("/v1/leases", &lease_spec("svc/a", 60_000)).by(&b.token).send().await;
        let problem = problem.refused(ErrorCode::Deadlock);
        let cycle = problem["cycle"].as_array().unwrap();
        assert_eq!((&cycle[0]["run"], &cycle[0]["lease"]), (&json!(b.id), &held_a["id"]));
        assert_eq!((&cycle[1]["run"], &cycle[1]["waits_for"]), (&json!(a.id), &json!(b.id)));
        release(&world, &held_b, &b).await;
    });
    granted.done(201);
}

#[tokio::test]
async fn stopping_node_asks_waiters_to_retry_on_another_node() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    world.lease(&holder, "svc/orders").await;
    let ask = world.post("/v1/leases", &lease_spec("svc/orders", 60_000)).by(&waiter.token).key("w");
    let mut connection = Connection::open(world.address(0)).await;
    let stop = world.nodes.nodes[0].stop.clone();
    let (refused, ()) = tokio::join!(ask.send_over(&mut connection), async {
        waiting(&world, &holder, "svc/orders", 1).await;
        stop.cancel();
    });
    let problem = refused.refused(ErrorCode::OutcomeUncertain);
    assert_eq!(problem["applied"], "unknown");
}
