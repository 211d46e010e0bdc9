//! Assignments over HTTP.
use crate::world::World;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

fn request(job: &str) -> Value {
    let write_set = json!([{"scope": "order/42", "mode": "exclusive"}]);
    json!({"job": job, "strict": true, "write_set": write_set, "workers": ["worker"], "wait_ms": 60_000})
}

#[tokio::test]
async fn a_job_passes_between_workers_until_one_finishes_it() {
    let world = World::start_with(3).await;
    let worker = world.token(&world.admin, "default", "orchestrator", "worker").await;
    let assign = |job| world.post("/v1/assignments", &request(job)).by(&world.orchestrator).at(1);
    let id = assign("first").send_until_available().await.done(200)["id"].clone();
    let path = format!("/v1/assignments/{}", id.as_str().unwrap());
    let take = |attempt: u64| {
        let body = json!({"strict": true, "queue_attempt": attempt, "ttl_ms": 60_000});
        world
            .post(&format!("{path}/take"), &body)
            .by(&worker)
            .key(&format!("take-{attempt}"))
            .at(2)
            .send_until_available()
    };
    let as_run = |run: &Value, path: &str, body: Value| {
        world.post(path, &body).by(run["token"].as_str().unwrap()).at(2).send_until_available()
    };
    let finish = |run: &Value| as_run(run, &format!("{path}/finish"), json!({}));
    let fence = |run: &Value| run["leases"][0]["fence"].as_u64().unwrap();

    let work = async {
        let (paused, failed) = (take(1).await.done(200), take(2).await.done(200));
        finish(&paused).await.refused(ErrorCode::RunEnded);
        let end = format!("/v1/runs/{}/end", failed["id"].as_str().unwrap());
        as_run(&failed, &end, json!({"reason": "failed"})).await.done(200);
        let last = take(3).await.done(200);
        assert!(fence(&last) > fence(&failed));
        finish(&last).await.done(200);
    };
    let (next, ()) = tokio::join!(assign("second").send_until_available(), work);
    assert_ne!(next.done(200)["id"], id);
    take(4).await.refused(ErrorCode::AssignmentFinished);
}

#[tokio::test]
async fn one_request_assigns_and_takes_a_job_and_one_finishes_it() {
    let world = World::start_with(3).await;
    let assign = |job: &str, key: &str, node: usize| {
        let mut body = request(job);
        body["take"] = json!({"strict": true, "ttl_ms": 60_000});
        let request = world.post("/v1/assignments", &body).by(&world.orchestrator).key(key).at(node);
        request.header("prefer", "batch-poll").send_until_available()
    };
    let job = assign("first", "one", 1).await.done(200);
    assert!(job["run"]["leases"][0]["grant"].is_string());
    assert_eq!(assign("first", "one", 2).await.done(200)["run"]["id"], job["run"]["id"]);
    assign("first", "two", 0).await.refused(ErrorCode::WriteSetConflict);
    assert_eq!(assign("second", "three", 0).await.done(202).get("run"), None);

    let [id, run, token] =
        [&job["id"], &job["run"]["id"], &job["run"]["token"]].map(|it| it.as_str().unwrap());
    let as_run = |path: &str, body: Value, node: usize| {
        world.post(path, &body).by(token).at(node).send_until_available()
    };
    for node in 0..3 {
        let finished = as_run(&format!("/v1/assignments/{id}/finish"), json!({}), node).await.done(200);
        assert_eq!(finished["has_ended_run"], true);
        let stored = world.get(&format!("/v1/runs/{run}")).by(&world.orchestrator).send_until_available();
        assert_eq!(stored.await.done(200)["state"], "ended");
    }
    as_run(&format!("/v1/runs/{run}/end"), json!({"reason": "finished"}), 2).await.done(200);
    as_run(&format!("/v1/assignments/{id}/pause"), json!({}), 2).await.refused(ErrorCode::RunEnded);
}

#[tokio::test]
async fn invalid_requests_reserve_nothing() {
    let world = World::start().await;
    for (field, value, code) in [
        ("job", json!(" "), ErrorCode::InvalidField),
        ("workers", json!(["a*b"]), ErrorCode::InvalidField),
        ("expires_in_ms", json!(999), ErrorCode::InvalidField),
        ("allow", json!(["order/43"]), ErrorCode::OutsideAllowance),
        ("take", json!({"strict": true, "ttl_ms": 1}), ErrorCode::InvalidField),
    ] {
        let mut body = request("job");
        body[field] = value;
        world.post("/v1/assignments", &body).by(&world.orchestrator).send().await.refused(code);
    }
    assert_eq!(world.get("/v1/runs").by(&world.orchestrator).send().await.done(200)["items"], json!([]));
}
