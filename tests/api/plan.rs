//! Conflict planning over HTTP.
use crate::{
    node::{OPERATOR, eventually},
    world::{Reply, World, path_of},
};
use futures_util::future::select_all;
use hyper::Method;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

async fn ask(world: &World, body: &Value) -> Reply {
    world.post("/v1/plan", body).by(&world.orchestrator).send().await
}

fn job(name: &str, scope: &str, mode: &str) -> Value {
    json!({"name": name, "write_set": [{"scope": scope, "mode": mode}]})
}

#[tokio::test]
async fn token_rotation_and_config_publication_get_separate_waves() {
    let world = World::start().await;
    let response = ask(
        &world,
        &json!({"jobs": [
            {"name": "rotate-token", "write_set": [{"scope": "secret/payments-token", "mode": "exclusive"}]},
            {"name": "publish-config", "write_set": [
                {"scope": "config/payments", "mode": "exclusive", "actions": ["update"]},
                {"scope": "secret/payments-token", "mode": "shared"}]},
            {"name": "docs", "write_set": [{"scope": "docs/runbook", "mode": "optimistic"}]},
        ], "against_live": true}),
    )
    .await
    .done(200);
    assert_eq!(
        response,
        json!({
            "conflicts": [{
                "between": ["job:rotate-token", "job:publish-config"],
                "scope": "secret/payments-token", "kind": "write_read", "blocking": true}],
            "conflicts_truncated": false,
            "blocked": [],
            "waves": [["rotate-token", "docs"], ["publish-config"]]})
    );
}

#[tokio::test]
async fn shared_defaults_count_as_read_and_version_checks_do_not_block_each_other() {
    let world = World::start().await;
    let response = ask(
        &world,
        &json!({"jobs": [
            {"name": "deploy", "write_set": [{"reads_default_of": "defaults/eu/**"}]},
            job("retune", "defaults/eu/limits", "optimistic"),
            job("retune too", "defaults/eu/**", "optimistic")]}),
    )
    .await
    .done(200);
    let kinds: Vec<_> = response["conflicts"]
        .as_array()
        .unwrap()
        .iter()
        .map(|met| {
            (
                met["kind"].as_str().unwrap(),
                met["blocking"].as_bool().unwrap(),
                met["scope"].as_str().unwrap(),
            )
        })
        .collect();
    assert_eq!(
        kinds,
        [
            ("write_read", true, "defaults/eu/limits"),
            ("write_read", true, "defaults/eu/**"),
            ("optimistic", false, "defaults/eu/limits"),
        ]
    );
    assert_eq!(response["waves"], json!([["deploy"], ["retune", "retune too"]]));
}

#[tokio::test]
async fn live_lease_blocks_jobs_until_it_ends_and_only_if_requested() {
    let world = World::start().await;
    let run = world.run().await;
    let lease = world.lease(&run, "release/prod-eu").await;
    let jobs = json!([job("deploy", "release/prod-eu/**", "shared"), job("docs", "docs/a", "exclusive")]);
    let plan = json!({"jobs": jobs});
    let response = ask(&world, &plan).await.done(200);
    let blocked = &response["blocked"][0];
    assert_eq!((&blocked["job"], &blocked["by_truncated"]), (&json!("deploy"), &json!(false)));
    let by = &blocked["by"][0];
    assert_eq!((&by["lease"], &by["run"]), (&lease["id"], &json!(run.id)));
    assert_eq!((&by["scope"], &by["mode"]), (&json!("release/prod-eu"), &json!("exclusive")));
    assert!((1..=10_000).contains(&by["expires_in_ms"].as_u64().unwrap()), "{by}");
    assert_eq!(response["waves"], json!([["docs"], ["deploy"]]));

    let among_themselves = ask(&world, &json!({"jobs": jobs, "against_live": false})).await.done(200);
    assert_eq!(among_themselves["blocked"], json!([]));
    assert_eq!(among_themselves["waves"], json!([["deploy", "docs"]]));

    let path = path_of(&lease);
    world.delete(&path).by(&run.token).send().await.done(200);
    let free = ask(&world, &plan).await.done(200);
    assert_eq!((&free["blocked"], &free["waves"]), (&json!([]), &json!([["deploy", "docs"]])));
}

#[tokio::test]
async fn expired_lease_does_not_block_jobs() {
    let world = World::start().await;
    let run = world.run().await;
    let held = world.lease(&run, "release/prod-eu").await;
    let plan = json!({"jobs": [job("deploy", "release/prod-eu", "exclusive")]});
    let first = ask(&world, &plan).await.done(200);
    assert_eq!(first["waves"], json!([[], ["deploy"]]), "all are blocked: nothing can start now");
    world.delete(&path_of(&held)).by(&run.token).send().await.done(200);

    let request = json!({"write_set": [{"scope": "release/prod-eu", "mode": "exclusive"}], "ttl_ms": 1000});
    world.post("/v1/leases", &request).by(&run.token).send().await.done(201);
    eventually("the lease has expired", async || {
        let response = ask(&world, &plan).await.done(200);
        (response["waves"] == json!([["deploy"]])).then_some(())
    })
    .await;
}

#[tokio::test]
async fn leases_of_another_tenant_are_invisible_and_do_not_block() {
    let world = World::start().await;
    let run = world.run().await;
    world.lease(&run, "release/prod-eu").await;
    let other = world.token(OPERATOR, "other", "orchestrator", "planner").await;
    let plan = json!({"jobs": [job("deploy", "release/prod-eu", "exclusive")]});
    let response = world.post("/v1/plan", &plan).by(&other).send().await.done(200);
    assert_eq!((&response["blocked"], &response["waves"]), (&json!([]), &json!([["deploy"]])));
}

#[tokio::test]
async fn run_can_plan_and_the_idempotency_key_is_ignored() {
    let world = World::start().await;
    let run = world.run().await;
    let plan = json!({"jobs": []});
    world.post("/v1/plan", &plan).by(&run.token).send().await.done(200);
    for key in ["k-1", "not (a key"] {
        let reply = world.post("/v1/plan", &plan).by(&world.orchestrator).key(key).send().await;
        assert_eq!(reply.header("idempotency-replayed"), None, "{key}");
        assert_eq!(reply.done(200)["waves"], json!([]), "{key}");
    }
}

#[tokio::test]
async fn invalid_plan_error_names_the_field() {
    let world = World::start().await;
    let with = |entries: &str| format!(r#"{{"jobs":[{{"name":"a","write_set":[{entries}]}}]}}"#);
    let ok = r#"{"scope":"a/b/c","mode":"shared"}"#;
    let cases = [
        ("{}".to_owned(), ErrorCode::InvalidField, Some("jobs")),
        (r#"{"jobs":[],"against_life":true}"#.to_owned(), ErrorCode::UnknownField, Some("against_life")),
        (r#"{"jobs":[],"jobs":[]}"#.to_owned(), ErrorCode::DuplicateField, Some("jobs")),
        (
            r#"{"jobs":[{"name":"","write_set":[]}]}"#.to_owned(),
            ErrorCode::InvalidField,
            Some("jobs[0].name"),
        ),
        (
            r#"{"jobs":[{"name":"a","write_set":[]},{"name":"a","write_set":[]}]}"#.to_owned(),
            ErrorCode::InvalidField,
            Some("jobs[1].name"),
        ),
        (
            with(r#"{"scope":"a//b","mode":"shared"}"#),
            ErrorCode::InvalidResource,
            Some("jobs[0].write_set[0].scope"),
        ),
        (with(r#"{"scope":"a/b"}"#), ErrorCode::InvalidField, Some("jobs[0].write_set[0].mode")),
        (
            with(&format!(r#"{ok},{{"reads_default_of":"a/b/**"}}"#)),
            ErrorCode::InvalidField,
            Some("jobs[0].write_set[1].reads_default_of"),
        ),
        (with(r#"{"scope":"a/**","mode":"shared"}"#), ErrorCode::ScopeTooBroad, None),
        (with(&vec![ok; 257].join(",")), ErrorCode::InvalidField, Some("jobs[0].write_set")),
    ];
    for (body, code, field) in cases {
        let ask = world.ask(Method::POST, "/v1/plan").by(&world.orchestrator);
        let problem = ask.body("application/json", body.clone()).send().await.refused(code);
        assert_eq!(problem.get("field").and_then(Value::as_str), field, "{body}");
    }
    let many: Vec<_> = (0..1001).map(|at| job(&at.to_string(), "a/b", "shared")).collect();
    let problem = ask(&world, &json!({"jobs": many})).await.refused(ErrorCode::InvalidField);
    assert_eq!(problem["field"], "jobs");
}

#[tokio::test]
async fn plan_has_a_larger_body_limit_and_returns_complete_waves() {
    let world = World::start().await;
    let run = world.run().await;
    world.lease(&run, "orders/999/item-9").await;
    let jobs: Vec<_> = (0..1000)
        .map(|at| {
            let entries: Vec<_> = (0..10)
                .map(|item| json!({"scope": format!("orders/{at}/item-{item}"), "mode": "exclusive"}))
                .collect();
            json!({"name": at.to_string(), "write_set": entries})
        })
        .collect();
    let response = ask(&world, &json!({"jobs": jobs})).await.done(200);
    assert_eq!(response["conflicts"], json!([]));
    assert_eq!(response["blocked"][0]["job"], "999", "the last of 10,000 entries");
    let waves: Vec<_> =
        response["waves"].as_array().unwrap().iter().map(|wave| wave.as_array().unwrap().len()).collect();
    assert_eq!(waves, [999, 1]);

    let large = format!(r#"{{"jobs":[]}}{}"#, " ".repeat(4 * 1024 * 1024));
    let ask = world.ask(Method::POST, "/v1/plan").by(&world.orchestrator).body("application/json", large);
    ask.send().await.refused(ErrorCode::BodyTooLarge);
}

#[tokio::test]
async fn plans_over_the_concurrency_limit_are_rejected_until_permits_return() {
    let world = World::start().await;
    let head = format!(
        "POST /v1/plan HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\
         content-type: application/json\r\ncontent-length: 100\r\n\r\n{{",
        world.orchestrator
    );
    let mut stalled = Vec::new();
    // One more than this caller's share, which is three quarters of the 32 permits.
    for _ in 0..25 {
        let mut stream = TcpStream::connect(world.address(0)).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stalled.push(stream);
    }
    let plan = json!({"jobs": []});
    // Wait for the rejection first. An earlier request could take the last permit from one of the stalled
    // ones.
    select_all(stalled.iter_mut().map(|stream| Box::pin(stream.read_u8()))).await.0.unwrap();
    ask(&world, &plan).await.refused(ErrorCode::Overloaded);
    drop(stalled);
    eventually("places are free again", async || (ask(&world, &plan).await.status == 200).then_some(()))
        .await;
}
