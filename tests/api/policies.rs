//! Policies over HTTP: an update must name the current version.
use crate::world::{World, lease_spec};
use hyper::Method;
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};

impl World {
    /// Replaces the initial, empty policies.
    pub(crate) async fn put_policies(&self, policies: &Value) {
        let ask = self.ask(Method::PUT, "/v1/policies").body("application/json", policies.to_string());
        ask.by(&self.admin).header("if-match", "\"0\"").send().await.done(200);
    }
}

#[tokio::test]
async fn policy_update_requires_the_current_version() {
    let world = World::start().await;
    let none = world.get("/v1/policies").by(&world.target).send().await;
    assert_eq!(none.header("etag"), Some("\"0\""));
    assert_eq!(none.done(200), json!({"rules": [], "registered": null, "retention_days": {}}));
    let body = json!({"rules": [{"scope": "release/**", "max_ttl_ms": 5000}]});
    let put = |if_match: Option<&str>| {
        let ask = world
            .ask(Method::PUT, "/v1/policies")
            .by(&world.admin)
            .body("application/json", body.to_string());
        if let Some(tag) = if_match { ask.header("if-match", tag) } else { ask }
    };
    for (if_match, code) in [
        (None, ErrorCode::PreconditionRequired),
        (Some("*"), ErrorCode::PreconditionRequired),
        (Some("0"), ErrorCode::InvalidPrecondition),
        (Some("W/\"0\""), ErrorCode::StaleVersion),
        (Some("\"7\""), ErrorCode::StaleVersion),
    ] {
        let refused = put(if_match).send().await.refused(code);
        if code == ErrorCode::StaleVersion {
            assert_eq!(refused["current_etag"], "\"0\"");
        }
    }
    let done = put(Some("\"0\"")).send().await;
    assert_eq!(done.header("etag"), Some("\"1\""));
    assert_eq!(done.done(200)["rules"][0]["max_ttl_ms"], 5000);
    // Retry as if the response had been lost.
    assert_eq!(put(Some("\"0\"")).send().await.header("etag"), Some("\"1\""));
    let auditor = world.token(&world.admin, "default", "auditor", "eve").await;
    let journal = world.get("/v1/audit").by(&auditor).send().await.done(200);
    let done = |record: &&Value| record["event"] == "policies.put" && record["error"].is_null();
    let record = journal["items"].as_array().unwrap().iter().find(done).unwrap();
    assert_eq!((&record["precondition"], &record["resulting_etag"]), (&json!("0"), &json!("1")));

    let run = world.run().await;
    let refused =
        world.acquire("release/prod-eu").by(&run.token).send().await.refused(ErrorCode::InvalidField);
    assert_eq!(refused["field"], "ttl_ms");
    let mut short = lease_spec("release/prod-eu");
    short["ttl_ms"] = json!(5000);
    world.post("/v1/leases", &short).by(&run.token).send().await.done(201);
}
