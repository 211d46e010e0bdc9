//! `/v1/cluster` routes on a single-node cluster.
use crate::{node::OPERATOR, world::World};
use hyper::Method;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

#[tokio::test]
async fn invalid_membership_changes_are_rejected() {
    let world = World::start().await;
    let status = world.get("/v1/cluster").by(OPERATOR).send().await.done(200);
    let peer = status["nodes"][0]["peer"].clone();
    let add = |body: &Value| world.post("/v1/cluster/members", body).by(OPERATOR);
    for (body, code) in [
        (json!({"id": 0, "peer": "a:1"}), ErrorCode::InvalidField),
        (json!({"id": 2, "peer": "a"}), ErrorCode::InvalidField),
        (json!({"id": 2}), ErrorCode::InvalidField),
        (json!({"id": 2, "peer": "a:1", "voter": true}), ErrorCode::UnknownField),
        (json!({"id": 2, "peer": peer}), ErrorCode::InvalidTransition),
        (json!({"id": 1, "peer": "127.0.0.1:1"}), ErrorCode::InvalidTransition),
        (json!({"id": 1, "peer": peer, "learner": true}), ErrorCode::InvalidTransition),
        (json!({"id": 2, "peer": "127.0.0.1:1"}), ErrorCode::InvalidTransition),
    ] {
        add(&body).send().await.refused(code);
    }
    let again = add(&json!({"id": 1, "peer": peer})).send().await.done(200);
    assert_eq!((&again["id"], &again["voter"]), (&json!(1), &json!(true)));

    let remove = |id: &str| world.ask(Method::DELETE, &format!("/v1/cluster/members/{id}")).by(OPERATOR);
    let last = remove("1").send().await.refused(ErrorCode::InvalidTransition);
    assert!(last["detail"].as_str().unwrap().contains("last voter"), "{last}");
    for id in ["9", "0", "x"] {
        remove(id).send().await.refused(ErrorCode::NotFound);
    }

    let lead = |body: &Value| world.post("/v1/cluster/leader", body).by(OPERATOR);
    assert_eq!(lead(&json!({"node": 1})).send().await.done(200)["leader"], 1);
    lead(&json!({"node": 9})).send().await.refused(ErrorCode::NotFound);
    lead(&json!({})).send().await.refused(ErrorCode::InvalidField);
}

#[tokio::test]
async fn backup_is_self_describing_and_contains_no_secrets() {
    let world = World::start().await;
    let backup = world.get("/v1/cluster/backup").by(OPERATOR).send().await;
    assert_eq!((backup.status, backup.header("content-type")), (200, Some("application/octet-stream")));
    let status = world.get("/v1/cluster").by(OPERATOR).send().await.done(200);
    for reported in [&status["cluster"], &status["incarnation"]] {
        assert!(backup.text.contains(reported.as_str().unwrap()));
    }
    for secret in [OPERATOR, &world.admin, &world.orchestrator] {
        assert!(!backup.text.contains(secret));
    }
}
