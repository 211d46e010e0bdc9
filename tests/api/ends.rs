//! Lease end reasons other than release and expiry, and batch renewal, over HTTP.
use crate::{
    node::eventually,
    world::{TestRun, World, path_of},
};
use ringfence_protocol::{ErrorCode, LeaseId};
use serde_json::{Value, json};

async fn acquire(world: &World, run: &TestRun, scope: &str, terms: Value) -> Value {
    let mut body = json!({"write_set": [{"scope": scope, "mode": "exclusive"}]});
    body.as_object_mut().unwrap().extend(terms.as_object().unwrap().clone());
    world.post("/v1/leases", &body).by(&run.token).send().await.done(201)
}

#[tokio::test]
async fn revoke_requires_the_matching_fence() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = world.lease(&run, "svc/orders").await;
    let fence = lease["fence"].as_u64().unwrap();
    let revoke = |by: &str, fence: u64| {
        let body = json!({"fence": fence, "reason": "wrong task"});
        world.post(&format!("{}/revoke", path_of(&lease)), &body).by(by)
    };
    revoke(&run.token, fence).send().await.refused(ErrorCode::Forbidden);
    let problem = revoke(&world.admin, fence + 1).send().await.refused(ErrorCode::StaleFence);
    assert_eq!(problem["current_fence"], lease["fence"]);
    let shown = || world.get(&path_of(&lease)).by(&run.token);
    assert_eq!(shown().send().await.done(200)["state"], "held");
    let over = revoke(&world.orchestrator, fence).send().await.done(200);
    assert_eq!((&over["reason"], over["end_fence"].as_u64()), (&json!("revoked"), Some(fence + 1)));
    assert_eq!(revoke(&world.admin, fence).send().await.done(200)["end_fence"], over["end_fence"]);
}

#[tokio::test]
async fn break_glass_requires_an_admin_and_creates_a_run() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = world.lease(&run, "svc/orders/eu").await;
    let body = json!({"write_set": [{"scope": "svc/orders/**", "mode": "exclusive"}],
        "break_glass": {"reason": "orders are lost"}});
    for by in [&run.token, &world.orchestrator] {
        world.post("/v1/leases", &body).by(by).send().await.refused(ErrorCode::Forbidden);
    }
    let taken = world.post("/v1/leases", &body).by(&world.admin).key("emergency").send().await.done(201);
    assert_eq!(taken["fence"].as_u64(), lease["fence"].as_u64().map(|fence| fence + 2), "the end took one");
    let again = world.post("/v1/leases", &body).by(&world.admin).key("emergency").send().await.done(201);
    assert_eq!(again["id"], taken["id"]);
    let over = world.get(&path_of(&lease)).by(&run.token).send().await.done(200);
    assert_eq!(over["reason"], "break_glass");
    // The admin can renew and release its break-glass lease, but not the leases of others.
    world.post(&format!("{}/renew", path_of(&taken)), &json!({})).by(&world.admin).send().await.done(200);
    let other = world.lease(&run, "svc/other").await;
    world.delete(&path_of(&other)).by(&world.admin).send().await.refused(ErrorCode::Forbidden);
    assert_eq!(world.delete(&path_of(&taken)).by(&world.admin).send().await.done(200)["reason"], "released");
}

#[tokio::test]
async fn renewals_do_not_prevent_max_hold_or_stall_expiry() {
    let world = World::start().await;
    let run = world.run().await;
    let held = acquire(&world, &run, "svc/a", json!({"ttl_ms": 60_000, "max_hold_ms": 1500})).await;
    // Without its progress, this lease would stall before the next one. Log time advances by at most 1 s per request.
    let moves = acquire(&world, &run, "svc/c", json!({"ttl_ms": 60_000, "stall_ms": 4000})).await;
    let stalls = acquire(&world, &run, "svc/b", json!({"ttl_ms": 60_000, "stall_ms": 4000})).await;
    let moving = moves["id"].as_str().unwrap();
    let mut progress = 0;
    let heartbeat = format!("/v1/runs/{}/heartbeat", run.id);
    let ended = eventually("two of them end", async || {
        progress += 1;
        let body = json!({"progress": {moving: progress, stalls["id"].as_str().unwrap(): 1}});
        let beat = world.post(&heartbeat, &body).by(&run.token).send().await.done(200);
        assert!(beat["renewed"].as_array().unwrap().iter().any(|it| it["lease"] == moves["id"]), "{beat}");
        let ended = beat["ended"].as_array().unwrap().clone();
        (ended.len() == 2).then_some(ended)
    })
    .await;
    let reason = |lease: &Value| {
        ended.iter().find(|end| end["lease"] == lease["id"]).map(|end| end["reason"].clone()).unwrap()
    };
    assert_eq!((reason(&held), reason(&stalls)), (json!("max_hold"), json!("stalled")));
}

#[tokio::test]
async fn batch_renewal_returns_one_result_per_lease_in_order() {
    let world = World::start().await;
    let (run, other) = (world.run().await, world.run().await);
    let leases = [world.lease(&run, "svc/a").await, world.lease(&run, "svc/b").await];
    let foreign = world.lease(&other, "svc/c").await;
    world.delete(&path_of(&leases[1])).by(&run.token).send().await.done(200);
    let ids: Vec<&Value> = [&leases[1], &foreign, &leases[0]].iter().map(|lease| &lease["id"]).collect();
    let named: Vec<Value> = ids.iter().map(|id| json!({"lease": id})).collect();
    let body = json!({"leases": named, "grants": true});
    let renewed = world.post("/v1/leases/renew", &body).by(&run.token).send().await.done(200);
    let results = renewed["results"].as_array().unwrap();
    assert_eq!((&results[0]["error"], &results[0]["reason"]), (&json!("lease_ended"), &json!("released")));
    assert_eq!(results[1]["error"], "forbidden");
    assert_eq!((&results[2]["fence"], &results[2]["error"]), (&leases[0]["fence"], &json!(null)));
    assert!(results[2]["grant"].is_string() && results[0]["grant"].is_null());
    let twice = json!({"leases": [{"lease": ids[0]}, {"lease": ids[0]}]});
    let problem = world.post("/v1/leases/renew", &twice).by(&run.token).send().await;
    assert_eq!(problem.refused(ErrorCode::InvalidField)["field"], "leases[1].lease");

    let so_many = |count: u64| {
        let unknown = (1..count).map(|number| json!({"lease": LeaseId::from_bits(number.into())}));
        let all: Vec<_> = [json!({"lease": ids[2]})].into_iter().chain(unknown).collect();
        json!({"leases": all})
    };
    let max = world.post("/v1/leases/renew", &so_many(10_000)).by(&run.token).send().await.done(200);
    let results = max["results"].as_array().unwrap();
    assert_eq!(
        (results.len(), &results[0]["error"], &results[9999]["error"]),
        (10_000, &json!(null), &json!("not_found"))
    );
    let beyond = world.post("/v1/leases/renew", &so_many(10_001)).by(&run.token).send().await;
    assert_eq!(beyond.refused(ErrorCode::InvalidField)["field"], "leases");
}

#[tokio::test]
async fn lock_delay_blocks_all_runs_except_the_previous_holder() {
    let world = World::start().await;
    let (run, other) = (world.run().await, world.run().await);
    let lease = acquire(&world, &run, "svc/legacy", json!({"lock_delay_ms": 60_000})).await;
    let body = json!({"fence": lease["fence"], "reason": "stuck"});
    world.post(&format!("{}/revoke", path_of(&lease)), &body).by(&world.admin).send().await.done(200);
    let problem =
        world.acquire("svc/legacy").by(&other.token).send().await.refused(ErrorCode::WriteSetConflict);
    let conflict = &problem["conflicts"][0];
    assert_eq!((&conflict["state"], &conflict["lease"]), (&json!("ended"), &lease["id"]));
    world.lease(&run, "svc/legacy").await;
}

#[tokio::test]
async fn invalid_terms_error_names_the_field() {
    let world = World::start().await;
    let run = world.run().await;
    for (field, value) in [
        ("wait_ms", 2_592_000_001_u64),
        ("max_hold_ms", 999),
        ("stall_ms", 3_600_001),
        ("lock_delay_ms", 60_001),
        ("ttl_ms", 999),
    ] {
        let body = json!({"write_set": [{"scope": "svc/a", "mode": "exclusive"}], field: value});
        let problem = world.post("/v1/leases", &body).by(&run.token).send().await;
        assert_eq!(problem.refused(ErrorCode::InvalidField)["field"], field);
    }
}
