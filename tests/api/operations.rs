//! Operations over HTTP: keys, executors and outcomes.
use crate::{
    node::eventually,
    world::{Ask, Reply, TestRun, World},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

fn deploy(artifact: &str) -> Value {
    json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": artifact}})
}

fn claim<'a>(world: &'a World, run: &TestRun, key: &str, body: &Value) -> Ask<'a> {
    world.post("/v1/operations", body).by(&run.token).key(key)
}

/// Posts a state transition for an operation as its run.
async fn say(world: &World, run: &TestRun, operation: &Value, what: &str, body: Value) -> Reply {
    let path = format!("/v1/operations/{}/{what}", operation["id"].as_str().unwrap());
    world.post(&path, &body).by(&run.token).send().await
}

/// Acquires a lease and starts a deployment under it.
async fn begun(world: &World, run: &TestRun) -> (Value, Value) {
    let lease = world.lease(run, "release/prod-eu").await;
    let under = json!({"lease": lease["id"]});
    let operation = claim(world, run, "k", &deploy("a")).send().await.done(201);
    (lease, say(world, run, &operation, "start", under).await.done(200))
}

#[tokio::test]
async fn operation_starts_once_completes_and_replays_its_outcome_by_key() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = world.lease(&run, "release/prod-eu").await;
    let created = claim(&world, &run, "dep-118", &deploy("a")).send().await;
    assert!(created.header("location").unwrap().starts_with("/v1/operations/op_"));
    let operation = created.done(201);
    assert_eq!((&operation["outcome"], &operation["state"]), (&json!("created"), &json!("queued")));
    assert_eq!((&operation["key"], &operation["run"]), (&json!("dep-118"), &json!(run.id)));

    say(&world, &run, &operation, "start", json!({})).await.refused(ErrorCode::InvalidField);
    let under = json!({"lease": lease["id"]});
    let running = say(&world, &run, &operation, "start", under.clone()).await.done(200);
    assert_eq!(running["executor"], json!({"run": run.id, "lease": lease["id"], "by_creator": false}));
    let second = say(&world, &run, &operation, "start", under).await.refused(ErrorCode::OperationInProgress);
    assert_eq!((&second["operation"], &second["retryable"]), (&operation["id"], &json!(true)));
    // A different payload with the same key is rejected even while the first is running.
    let changed =
        claim(&world, &run, "dep-118", &deploy("b")).send().await.refused(ErrorCode::FingerprintConflict);
    assert_eq!((&changed["operation"], &changed["state"]), (&operation["id"], &json!("running")));

    let result = json!({"status": 201, "body": {"deployment": 9}, "reference": "dep-9"});
    let ending = json!({"state": "succeeded", "result": result});
    say(&world, &run, &operation, "complete", ending).await.done(200);
    let again = claim(&world, &run, "dep-118", &deploy("a")).send().await;
    assert_eq!(again.header("idempotency-replayed"), Some("true"));
    let again = again.done(200);
    assert_eq!(
        (&again["outcome"], &again["state"], &again["result"]),
        (&json!("replayed"), &json!("succeeded"), &result)
    );
}

#[tokio::test]
async fn retried_claim_is_not_counted_as_a_new_operation() {
    let world = World::start().await;
    let run = world.run().await;
    claim(&world, &run, "dep-118", &deploy("a")).send().await.done(201);
    for _ in 0..3 {
        claim(&world, &run, "dep-118", &deploy("a")).send().await.done(200);
    }
    claim(&world, &run, "dep-118", &deploy("b")).send().await.refused(ErrorCode::FingerprintConflict);
    let mut alert = deploy("c");
    alert["business_key"] = json!("alert-7c91");
    claim(&world, &run, "dep-119", &alert).send().await.done(201);
    let reused = claim(&world, &run, "dep-120", &alert).send().await.done(200);
    assert_eq!(reused["outcome"], "reused");
    let count = |metrics: &str, stage: &str| {
        let name = format!("ringfence_audit_stages_total{{event=\"operation.create\",stage=\"{stage}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)).map(str::to_owned)
    };
    // The request is recorded shortly after the response.
    eventually("all seven are counted", async || {
        let metrics = world.get("/metrics").send().await.text;
        let counted = ["accepted", "replayed", "rejected"].map(|stage| count(&metrics, stage));
        (counted == ["2", "4", "1"].map(|count| Some(count.to_owned()))).then_some(())
    })
    .await;
}

#[tokio::test]
async fn lease_end_records_the_operation_unknown_and_notifies_the_next_holder() {
    let world = World::start().await;
    let run = world.run().await;
    let (lease, operation) = begun(&world, &run).await;
    let revoke = json!({"fence": lease["fence"], "reason": "stuck"});
    let path = format!("/v1/leases/{}/revoke", lease["id"].as_str().unwrap());
    world.post(&path, &revoke).by(&world.orchestrator).send().await.done(200);

    let next = world.lease(&world.run().await, "release/prod-eu").await;
    assert_eq!(next["previous"][0]["unknown_operations"], json!([operation["id"]]));
    let unknown = world.get("/v1/operations?state=unknown").by(&world.target).send().await.done(200);
    assert_eq!(unknown["items"][0]["id"], operation["id"]);
    let without = json!({"state": "failed"});
    let path = format!("/v1/operations/{}/resolve", operation["id"].as_str().unwrap());
    world.post(&path, &without).by(&world.orchestrator).send().await.refused(ErrorCode::InvalidField);
    let resolved = json!({"state": "failed", "evidence": "the target has no such deployment"});
    let resolved = world.post(&path, &resolved).by(&world.orchestrator).send().await.done(200);
    assert_eq!(
        (&resolved["state"], &resolved["resolved_by"]),
        (&json!("failed"), &json!("orchestrator:planner"))
    );
}

#[tokio::test]
async fn operation_reported_unknown_cannot_be_restarted() {
    let world = World::start().await;
    let run = world.run().await;
    let lost = json!({"detail": "the connection broke", "reference": "dep-9"});
    let waits = claim(&world, &run, "not-begun", &deploy("b")).send().await.done(201);
    say(&world, &run, &waits, "unknown", lost.clone()).await.refused(ErrorCode::InvalidTransition);
    let (lease, operation) = begun(&world, &run).await;
    let unknown = say(&world, &run, &operation, "unknown", lost).await.done(200);
    assert_eq!((&unknown["state"], &unknown["detail"]), (&json!("unknown"), &json!("the connection broke")));
    let under = json!({"lease": lease["id"]});
    let again = say(&world, &run, &operation, "start", under).await.refused(ErrorCode::OutcomeUnknown);
    assert_eq!((&again["retryable"], &again["operation"]), (&json!(false), &operation["id"]));
    let same = claim(&world, &run, "k", &deploy("a")).send().await.done(200);
    assert_eq!((&same["outcome"], &same["state"]), (&json!("replayed"), &json!("unknown")));
}

#[tokio::test]
async fn weak_key_is_accepted_with_a_warning() {
    let world = World::start().await;
    let run = world.run().await;
    for (key, warning) in [
        ("8e03978e-40d5-43dd-bc93-6894a57f9324", None),
        ("\"roll out the new release\"", Some("prose")),
        ("call_a1", Some("call_id")),
        ("dep-7", Some("short")),
    ] {
        let claimed = claim(&world, &run, key, &deploy("a")).send().await;
        assert_eq!((claimed.status, claimed.header("ringfence-key-warning")), (201, warning), "{key}");
    }
}

#[tokio::test]
async fn claim_is_validated_strictly_and_requires_a_key() {
    let world = World::start().await;
    let run = world.run().await;
    world
        .post("/v1/operations", &deploy("a"))
        .by(&run.token)
        .send()
        .await
        .refused(ErrorCode::IdempotencyKeyMissing);
    let with = |field: &str, value: Value| {
        let mut body = deploy("a");
        body[field] = value;
        body
    };
    let deep = json!({"lines": [{"amount": 9_007_199_254_740_993_u64}]});
    for (body, code, field) in [
        (with("comand", json!(1)), ErrorCode::UnknownField, "comand"),
        (json!({"resource": "a/b", "action": "deploy"}), ErrorCode::InvalidField, "command"),
        (with("command", deep), ErrorCode::InexactNumber, "command.lines[0].amount"),
        (with("resource", json!("a//b")), ErrorCode::InvalidResource, "resource"),
        // An approval covers one specific action, never a wildcard.
        (with("action", json!("*")), ErrorCode::InvalidField, "action"),
    ] {
        let refused = claim(&world, &run, "k", &body).send().await.refused(code);
        assert_eq!(refused["field"], field);
    }
    let broad = with("resource", json!("production"));
    claim(&world, &run, "k", &broad).send().await.refused(ErrorCode::ScopeTooBroad);
    // None of the rejected requests consumed the key.
    claim(&world, &run, "k", &deploy("a")).send().await.done(201);
    let found = world.get("/v1/operations?key=k").by(&world.orchestrator).send().await.done(200);
    assert_eq!(found["items"].as_array().unwrap().len(), 1);
    let unmatched = world.get("/v1/operations?key=k").by(&world.admin).send().await.done(200);
    assert_eq!(unmatched["items"], json!([]));
    world.get("/v1/operations?state=done").by(&run.token).send().await.refused(ErrorCode::InvalidField);
}

#[tokio::test]
async fn watch_reports_operation_changes_on_a_resource() {
    let world = World::start().await;
    let run = world.run().await;
    let elsewhere = json!({"resource": "release/us", "action": "deploy", "command": 1});
    claim(&world, &run, "k0", &elsewhere).send().await.done(201);
    let mut stream = world.stream("/v1/watch?scope=release/prod-eu", &world.target).await;
    claim(&world, &run, "k1", &elsewhere).send().await.done(201);
    let operation = claim(&world, &run, "k2", &deploy("a")).send().await.done(201);
    say(&world, &run, &operation, "cancel", json!({})).await.done(200);
    for (from, to) in [(Value::Null, "queued"), ("queued".into(), "canceled")] {
        let (_, received) = stream.next_events().await;
        assert_eq!(
            (&received[0]["type"], &received[0]["operation"]),
            (&"operation".into(), &operation["id"])
        );
        assert_eq!((&received[0]["from"], &received[0]["to"]), (&from, &to.into()));
    }
}
