//! Batched polls, pools and extensions, over HTTP.
use crate::{
    node::eventually,
    world::{TestRun, World, path_of},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

const HALF_AN_HOUR_MS: u64 = 1_800_000;

fn entries(scopes: &[&str]) -> Value {
    scopes.iter().map(|scope| json!({"scope": scope, "mode": "exclusive"})).collect()
}

async fn queue(world: &World, run: &TestRun, pool: &[&str]) -> Value {
    let body = json!({"write_set": [], "pool": entries(pool), "wait_ms": HALF_AN_HOUR_MS});
    world.post("/v1/leases", &body).by(&run.token).header("prefer", "batch-poll").send().await.done(202)
}

async fn poll(world: &World, token: &str, body: Value) -> Value {
    world.post("/v1/leases/poll", &body).by(token).send().await.done(200)["results"].take()
}

#[tokio::test]
async fn one_poll_waits_for_the_leases_of_several_runs_and_a_renewal_returns_the_grant() {
    let world = World::start().await;
    let [holder, first, second] = [world.run().await, world.run().await, world.run().await];
    let (_, lease) = (world.lease(&holder, "staging/a").await, world.lease(&holder, "staging/b").await);
    let pool = ["staging/a", "staging/b"];
    let waiters = [queue(&world, &first, &pool).await, queue(&world, &second, &pool).await];
    assert_eq!(
        (&waiters[1]["queue_position"], &waiters[1]["pool"][1]["scope"]),
        (&json!(2), &json!("staging/b"))
    );

    let body = json!({"leases": [waiters[1]["id"], waiters[0]["id"]], "wait_ms": 20_000});
    let release = world.delete(&path_of(&lease)).by(&holder.token).send();
    let (results, _) = tokio::join!(poll(&world, &world.orchestrator, body), release);
    assert_eq!(results, json!([{"lease": waiters[0]["id"], "state": "held"}]));

    let path = format!("{}/renew", path_of(&waiters[0]));
    let renewed = world.post(&path, &json!({})).by(&first.token).send().await.done(200);
    assert_eq!((&renewed["chosen"], renewed.get("pool")), (&json!("staging/b"), None));
    assert!(renewed["grant"].is_string());
}

#[tokio::test]
async fn a_poll_describes_the_holder_and_reports_another_runs_lease_as_forbidden() {
    let world = World::start().await;
    let (holder, waiter) = (world.run_with(json!({"name": "deploy \"eu\""})).await, world.run().await);
    let body = json!({"write_set": entries(&["staging/a"]), "purpose": "migration"});
    let lease = world.post("/v1/leases", &body).by(&holder.token).send().await.done(201);
    let conflict =
        world.acquire("staging/a").by(&waiter.token).send().await.refused(ErrorCode::WriteSetConflict);
    let detail = conflict["detail"].as_str().unwrap();
    assert!(detail.ends_with(r#"is named "deploy \"eu\"", and its purpose is "migration""#), "{detail}");

    let queued = queue(&world, &waiter, &["staging/a"]).await;
    let results =
        poll(&world, &waiter.token, json!({"leases": [queued["id"], lease["id"]], "describe": true})).await;
    let blocker = &results[0]["blocker"];
    assert_eq!((&blocker["run_name"], &blocker["purpose"]), (&json!("deploy \"eu\""), &json!("migration")));
    assert_eq!(
        (&results[0]["queue_position"], &results[1]["error"]["error"]),
        (&json!(1), &json!("forbidden"))
    );
}

#[tokio::test]
async fn a_waiter_that_is_no_longer_polled_leaves_the_queue() {
    let world = World::start().await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let body = json!({"write_set": entries(&["staging/a"]), "ttl_ms": 300_000});
    world.post("/v1/leases", &body).by(&holder.token).send().await.done(201);
    let queued = queue(&world, &waiter, &["staging/a"]).await;

    eventually("it has left", async || {
        (world.get(&path_of(&queued)).by(&holder.token).send().await.done(200)["state"] == "ended")
            .then_some(())
    })
    .await;
    let error = poll(&world, &waiter.token, json!({"leases": [queued["id"]]})).await[0]["error"].take();
    assert_eq!((&error["error"], &error["queue_position"]), (&json!("write_set_conflict"), &json!(1)));
}

#[tokio::test]
async fn a_poll_past_its_limits_names_the_field() {
    let world = World::start().await;
    let run = world.run().await;
    let id = world.lease(&run, "staging/a").await["id"].take();
    for (field, body) in [
        ("leases", json!({"leases": []})),
        ("leases", json!({"leases": vec![&id; 1001]})),
        ("leases", json!({"leases": vec![&id; 17], "describe": true})),
        ("wait_ms", json!({"leases": [id], "wait_ms": 300_001})),
    ] {
        let problem = world.post("/v1/leases/poll", &body).by(&run.token).send().await;
        assert_eq!(problem.refused(ErrorCode::InvalidField)["field"], field);
    }
}

#[tokio::test]
async fn a_queued_job_returns_its_reservation_only_to_a_client_that_polls_in_batches() {
    let world = World::start().await;
    let holder = world.run().await;
    let lease = world.lease(&holder, "staging/a").await;
    let body = json!({"job": "deploy", "strict": true, "write_set": entries(&["staging/a"]), "wait_ms": HALF_AN_HOUR_MS});
    let assign =
        |prefer| world.post("/v1/assignments", &body).by(&world.orchestrator).header("prefer", prefer).send();
    let queued = assign("batch-poll").await.done(202);

    let (blocking, _) =
        tokio::join!(assign("respond-async"), world.delete(&path_of(&lease)).by(&holder.token).send());
    assert_eq!(blocking.done(200), json!({"id": queued["id"], "job": "deploy"}));
    let results = poll(&world, &world.orchestrator, json!({"leases": [queued["reservation"]]})).await;
    assert_eq!(results[0]["state"], "held");
}

#[tokio::test]
async fn the_creator_extends_a_run_whose_credential_stays_valid() {
    let world = World::start().await;
    let run = world.run().await;
    let (path, body) = (format!("/v1/runs/{}/extend", run.id), json!({"by_ms": 3_600_000}));
    world.post(&path, &body).by(&run.token).send().await.refused(ErrorCode::Forbidden);
    let extended = world.post(&path, &body).by(&world.orchestrator).key("more").send().await.done(200);
    assert!(extended["expires_in_ms"].as_u64().unwrap() > 7_000_000);
    world.lease(&run, "staging/a").await;

    let auditor = world.token(&world.admin, "default", "auditor", "audit").await;
    eventually("the journal has it", async || {
        let page = world.get("/v1/audit?limit=1000").by(&auditor).send().await.done(200);
        let is_it = |record: &Value| record["event"] == "run.extend" && record["reason"] == "by 3600000 ms";
        page["items"].as_array().unwrap().iter().any(is_it).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_name_of_one_word_gets_an_example() {
    let world = World::start().await;
    let problem =
        world.acquire("deploy").by(&world.run().await.token).send().await.refused(ErrorCode::ScopeTooBroad);
    assert!(problem["detail"].as_str().unwrap().ends_with("such as `locks/deploy`"), "{problem}");
}
