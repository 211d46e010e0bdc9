//! Batched polls, pools and extensions, over HTTP.
use crate::{
    node::eventually,
    world::{TestRun, World, path_of},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

const HALF_AN_HOUR_MS: u64 = 1_800_000;
const LONG_TTL_MS: u64 = 600_000;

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
    assert_eq!(error["abandoned"], true);
}

#[tokio::test]
async fn a_poll_merges_repeated_ids_and_leaves_errors_beyond_a_page_to_the_next() {
    let world = World::start().await;
    // Each error lists 100 readers of this scope, and so has over 100 kB.
    let scope = vec!["s".repeat(125); 4].join("/");
    for _ in 0..100 {
        let body = json!({"write_set": [{"scope": scope, "mode": "shared"}], "ttl_ms": LONG_TTL_MS});
        world.post("/v1/leases", &body).by(&world.run().await.token).send().await.done(201);
    }
    let mut ids = Vec::new();
    for _ in 0..50 {
        let body = json!({"write_set": entries(&[&scope]), "wait_ms": 1});
        let request = world.post("/v1/leases", &body).by(&world.run().await.token);
        ids.push(request.header("prefer", "batch-poll").send().await.done(202)["id"].take());
    }
    eventually("all waits have timed out", async || {
        let waiting = world.get("/v1/leases?state=waiting").by(&world.orchestrator).send().await.done(200);
        (waiting["items"] == json!([])).then_some(())
    })
    .await;
    let results_of = async |ids: Value| poll(&world, &world.orchestrator, json!({"leases": ids})).await;

    let repeated = results_of(json!(vec![&ids[0]; 1000])).await;
    assert_eq!(repeated.as_array().unwrap().len(), 1);
    let error = &repeated[0]["error"];
    assert_eq!((&error["error"], error.get("abandoned")), (&json!("write_set_conflict"), None));

    let leases_of = |results: Value| -> Vec<Value> {
        results.as_array().unwrap().iter().map(|result| result["lease"].clone()).collect()
    };
    let first = leases_of(results_of(json!(ids)).await);
    assert!(first.len() < ids.len(), "all errors fit into one page");
    let second = leases_of(results_of(json!(ids[first.len()..])).await);
    assert_eq!([first, second].concat(), ids);
}

#[tokio::test]
async fn a_grant_from_the_queue_has_its_whole_ttl_once_it_is_signed() {
    let world = World::start_with(3).await;
    let (holder, waiter) = (world.run().await, world.run().await);
    let ttl_of = |lease: &Value| lease["expires_in_ms"].as_u64().unwrap();

    // At least two of the nodes are followers.
    for (node, way) in (0..3).flat_map(|node| ["blocking", "single", "retry", "batch"].map(|way| (node, way)))
    {
        let scope = format!("{way}/{node}");
        let held = world.lease(&holder, &scope).await;
        let release = world.delete(&path_of(&held)).by(&holder.token).send_until_available();
        let body =
            json!({"write_set": entries(&[&scope]), "ttl_ms": LONG_TTL_MS, "wait_ms": HALF_AN_HOUR_MS});
        let acquire =
            world.post("/v1/leases", &body).by(&waiter.token).key(&format!("{way}-{node}")).at(node);
        let read = async |path: &str| {
            world.get(path).by(&waiter.token).at(node).send_until_available().await.done(200)
        };

        let granted = if way == "blocking" {
            let release_once_queued = async {
                let path = format!("/v1/resources/{scope}");
                eventually("it waits", async || (read(&path).await["waiting"] != json!([])).then_some(()))
                    .await;
                release.await.done(200);
            };
            tokio::join!(acquire.send_until_available(), release_once_queued).0.done(201)
        } else {
            let queued =
                acquire.clone().header("prefer", "batch-poll").send_until_available().await.done(202);
            release.await.done(200);
            match way {
                "single" => read(&format!("{}?wait_ms=20000", path_of(&queued))).await,
                "retry" => acquire.send_until_available().await.done(201),
                _ => {
                    let body = json!({"leases": [queued["id"]], "wait_ms": 20_000});
                    let polled = world.post("/v1/leases/poll", &body).by(&waiter.token).at(node);
                    assert_eq!(polled.send_until_available().await.done(200)["results"][0]["state"], "held");
                    assert!(ttl_of(&read(&path_of(&queued)).await) <= 10_000, "a batch poll signs no grant");
                    let renew = world.post(&format!("{}/renew", path_of(&queued)), &json!({}));
                    renew.by(&waiter.token).at(node).send_until_available().await.done(200)
                }
            }
        };

        let stored = read(&path_of(&granted)).await;
        assert!(granted["grant"].is_string(), "{scope}");
        assert!(ttl_of(&granted).min(ttl_of(&stored)) > LONG_TTL_MS - 60_000, "{scope}: {granted} {stored}");
    }
}

#[tokio::test]
async fn a_pool_member_that_is_also_a_fixed_scope_is_skipped() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = |pool: &[&str]| {
        let body = json!({"write_set": entries(&["rig/a"]), "pool": entries(pool)});
        world.post("/v1/leases", &body).by(&run.token).send()
    };
    lease(&["rig/a"]).await.refused(ErrorCode::InvalidField);
    assert_eq!(lease(&["rig/a", "rig/b"]).await.done(201)["chosen"], "rig/b");

    let assign = |pool: &[&str]| {
        let body =
            json!({"job": "test", "strict": true, "write_set": entries(&["lab/a"]), "pool": entries(pool)});
        world.post("/v1/assignments", &body).by(&world.orchestrator).send()
    };
    assign(&["lab/a"]).await.refused(ErrorCode::InvalidField);
    let job = assign(&["lab/a", "lab/b"]).await.done(200);
    let take = world
        .post(&format!("/v1/assignments/{}/take", job["id"].as_str().unwrap()), &json!({"strict": true}));
    let worker = take.by(&world.orchestrator).send().await.done(200);
    let held = worker["leases"][0]["write_set"].as_array().unwrap();
    assert!(held.iter().any(|entry| entry["scope"] == "lab/b"), "{worker}");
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
