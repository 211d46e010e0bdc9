//! Approvals over HTTP: the approver's view and the statement that a target verifies.
use crate::{
    node::{OPERATOR, eventually},
    world::{Reply, TestRun, World},
};
use ringfence_protocol::{
    ErrorCode,
    claims::{APPROVAL_TYPE, ApprovalClaims, GRANT_TYPE, GrantClaims},
    jws::{Jwks, KeySet},
};
use serde_json::{Value, json};

#[tokio::test]
async fn approver_sees_the_command_and_target_gets_a_signed_statement() {
    let world = World::start().await;
    let rule = json!({"scope": "release/**", "actions": ["deploy"], "approval": "per_operation", "reversible": false, "show": ["/artifact"]});
    world.put_policies(&json!({"rules": [rule]})).await;
    let approver = world.token(&world.admin, "default", "approver", "alice").await;
    let run = world.run().await;
    let lease = world.lease(&run, "release/prod-eu").await;
    let jwks: Jwks =
        serde_json::from_value(world.get("/.well-known/jwks.json").send().await.done(200)).unwrap();
    let keys = KeySet::new(&jwks);
    let grant: GrantClaims = keys.verify(GRANT_TYPE, lease["grant"].as_str().unwrap()).unwrap();
    assert_eq!(grant.scopes[0].apr, ["deploy".parse().unwrap()], "the target knows that it has to ask");

    let body = json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": "a"}, "expected_version": "41", "lease": lease["id"]});
    let operation = world.post("/v1/operations", &body).by(&run.token).key("dep-1").send().await.done(201);
    assert_eq!(operation["state"], "awaiting_approval");
    let start = format!("/v1/operations/{}/start", operation["id"].as_str().unwrap());
    world.post(&start, &json!({})).by(&run.token).send().await.refused(ErrorCode::ApprovalPending);

    let pending = world.get("/v1/approvals?state=pending").by(&approver).send().await.done(200);
    let pending = &pending["items"][0];
    assert_eq!(pending["effect"], "deploy release/prod-eu (artifact: \"a\")");
    assert_eq!((&pending["command"], &pending["reversible"]), (&body["command"], &json!(false)));
    assert_eq!(
        (&pending["idempotency_token"], &pending["holders"][0]["run"]),
        (&json!("dep-1"), &json!(run.id))
    );
    assert_eq!((&pending["statement"], &pending["last_writes"]), (&json!(null), &json!([])));

    // The target reports that the resource has changed since version 41.
    let path = format!("/v1/approvals/{}", pending["id"].as_str().unwrap());
    for (resource, version) in [("release/prod-eu", "42"), ("release/prod-us", "7")] {
        let received = json!({"stage": "completed", "resource": resource, "resulting_etag": version, "changed_fields": ["/artifact"]});
        world.post("/v1/audit", &received).by(&world.target).send().await.done(204);
    }
    let seen = world.get(&path).by(&approver).send().await.done(200)["last_writes"].clone();
    assert_eq!(seen.as_array().unwrap().len(), 1);
    assert_eq!((&seen[0]["version"], &seen[0]["changed_fields"]), (&json!("42"), &json!(["/artifact"])));

    let path = format!("/v1/approvals/{}/approve", pending["id"].as_str().unwrap());
    let other = json!({"fingerprint": format!("sha256:{}", "0".repeat(64))});
    world.post(&path, &other).by(&approver).send().await.refused(ErrorCode::ApprovalMismatch);
    let namesake = world.token(&world.admin, "default", "approver", "planner").await;
    let shown = json!({"fingerprint": pending["fingerprint"], "valid_for_ms": 60_000});
    world.post(&path, &shown).by(&namesake).send().await.refused(ErrorCode::SelfApproval);
    let approved = world.post(&path, &shown).by(&approver).send().await.done(200);
    assert!(approved["statement"].is_null(), "the operation can still be canceled");

    world.post(&start, &json!({})).by(&run.token).send().await.done(200);
    let path = format!("/v1/approvals/{}", pending["id"].as_str().unwrap());
    let consumed = world.get(&path).by(&run.token).send().await.done(200);
    assert_eq!(consumed["state"], "consumed");
    let claims: ApprovalClaims = keys.verify(APPROVAL_TYPE, consumed["statement"].as_str().unwrap()).unwrap();
    assert_eq!((claims.key.as_str(), claims.expected_version.as_deref()), ("dep-1", Some("41")));
    assert_eq!(json!(claims.fingerprint), operation["fingerprint"]);
    assert_eq!(claims.approved_by.as_str(), "approver:alice");
}

#[tokio::test]
async fn watch_and_lookup_by_resource_find_the_operation() {
    let world = World::start().await;
    world.put_policies(&json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).await;
    let approver = world.token(&world.admin, "default", "approver", "alice").await;
    let mut stream = world.stream("/v1/watch?scope=release/a", &approver).await;
    let body = json!({"resource": "release/a", "action": "move", "command": 2});
    let run = world.run().await;
    let operation = world.post("/v1/operations", &body).by(&run.token).key("move-1").send().await.done(201);
    let (_, received) = stream.next_events().await;
    let pending = received.iter().find(|event| event["type"] == "approval").unwrap();
    assert_eq!(pending["resources"], json!(["release/a"]));
    assert_eq!(pending["to_decide"]["resource"], "release/a");

    let auditor = world.token(&world.admin, "default", "auditor", "eve").await;
    let journal = world.get("/v1/audit?resource=release/a").by(&auditor).send().await.done(200);
    let created =
        journal["items"].as_array().unwrap().iter().find(|it| it["event"] == "operation.create").unwrap();
    assert_eq!((&created["operation"], &created["run"]), (&operation["id"], &json!(run.id)));
}

/// Tenant `default` with a policy that requires approval for deployments.
struct Approved {
    world: World,
    approver: String,
    run: TestRun,
    lease: Value,
}

impl Approved {
    async fn start() -> Self {
        Self::under("per_operation").await
    }

    async fn under(approval: &str) -> Self {
        let world = World::start().await;
        let rule = json!({"scope": "release/**", "actions": ["deploy"], "approval": approval});
        world.put_policies(&json!({"rules": [rule]})).await;
        let approver = world.token(&world.admin, "default", "approver", "alice").await;
        let run = world.run().await;
        let lease = world.lease(&run, "release/prod-eu").await;
        Self { world, approver, run, lease }
    }

    /// Claims an operation with an expected version.
    async fn claim(&self, key: &str, seen: &str) -> Value {
        let body = json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": key},
            "expected_version": seen, "lease": self.lease["id"]});
        let claimed = self.world.post("/v1/operations", &body).by(&self.run.token).key(key).send().await;
        assert!(claimed.status < 300, "{}", claimed.text);
        claimed.json
    }

    async fn decide(&self, operation: &Value, what: &str, body: Value) -> Reply {
        let path = format!("/v1/approvals/{}/{what}", operation["approval"].as_str().unwrap());
        self.world.post(&path, &body).by(&self.approver).send().await
    }

    async fn approve(&self, operation: &Value) -> Reply {
        self.decide(operation, "approve", json!({"fingerprint": operation["fingerprint"]})).await
    }

    async fn say(&self, operation: &Value, what: &str, body: Value) -> Reply {
        let path = format!("/v1/operations/{}/{what}", operation["id"].as_str().unwrap());
        self.world.post(&path, &body).by(&self.run.token).send().await
    }
}

#[tokio::test]
async fn superseded_approval_reports_the_version_and_can_be_requested_again() {
    let here = Approved::start().await;
    let (first, second) = (here.claim("dep-1", "41").await, here.claim("dep-2", "41").await);
    for operation in [&first, &second] {
        here.approve(operation).await.done(200);
    }
    here.say(&second, "start", json!({})).await.done(200);
    here.say(&second, "complete", json!({"state": "succeeded"})).await.done(200);
    let received = json!({"stage": "completed", "resource": "release/prod-eu", "resulting_etag": "42", "changed_fields": ["/artifact"]});
    here.world.post("/v1/audit", &received).by(&here.world.target).send().await.done(204);

    let begun = here.say(&first, "start", json!({})).await.refused(ErrorCode::ApprovalRequired);
    let approved = here.approve(&first).await.refused(ErrorCode::ApprovalMismatch);
    for problem in [begun, approved] {
        let versions = (&problem["expected_etag"], &problem["current_etag"], &problem["changed_fields"]);
        assert_eq!(versions, (&json!("41"), &json!("42"), &json!(["/artifact"])), "{problem}");
        assert_eq!((&problem["resource"], &problem["operation"]), (&json!("release/prod-eu"), &first["id"]));
    }
    let fresh = here.claim("dep-1", "42").await;
    assert_ne!(fresh["approval"], first["approval"]);
    here.approve(&fresh).await.done(200);
    here.say(&fresh, "start", json!({})).await.done(200);
}

#[tokio::test]
async fn denied_expired_and_missing_approvals_have_distinct_errors() {
    let here = Approved::start().await;
    let denied = here.claim("dep-1", "41").await;
    here.decide(&denied, "deny", json!({"reason": "not on a friday"})).await.done(200);
    here.decide(&denied, "deny", json!({"reason": "as I said"})).await.done(200);
    here.approve(&denied).await.refused(ErrorCode::InvalidTransition);
    let problem = here.say(&denied, "start", json!({})).await.refused(ErrorCode::ApprovalDenied);
    assert_eq!(problem["retryable"], false);

    let late = here.claim("dep-2", "41").await;
    let short = json!({"fingerprint": late["fingerprint"], "valid_for_ms": 1000});
    here.decide(&late, "approve", short).await.done(200);
    let path = format!("/v1/approvals/{}", late["approval"].as_str().unwrap());
    eventually("its time is over", async || {
        let approval = here.world.get(&path).by(&here.approver).send().await.done(200);
        (approval["state"] == "expired").then_some(())
    })
    .await;
    here.say(&late, "start", json!({})).await.refused(ErrorCode::ApprovalExpired);

    for (operation, reason, detail) in [
        (&denied, "approval_denied", "its approval was denied: not on a friday"),
        (&late, "approval_expired", "its approval expired or was voided"),
    ] {
        assert_eq!(operation.get("cancel_reason"), None);
        let path = format!("/v1/operations/{}", operation["id"].as_str().unwrap());
        let canceled = here.world.get(&path).by(&here.approver).send().await.done(200);
        assert_eq!((&canceled["cancel_reason"], &canceled["detail"]), (&json!(reason), &json!(detail)));
    }
}

#[tokio::test]
async fn allowance_limits_the_operations_a_run_can_start() {
    let here = Approved::under("per_run").await;
    let allow = json!({"run": here.run.id, "scopes": ["release/prod-eu"], "actions": ["deploy"], "count": 1});
    let allow = async |token: &str| here.world.post("/v1/approvals", &allow).by(token).send().await;
    allow(&here.world.orchestrator).await.refused(ErrorCode::Forbidden);
    let namesake = here.world.token(&here.world.admin, "default", "approver", "planner").await;
    allow(&namesake).await.refused(ErrorCode::SelfApproval);
    let allowed = allow(&here.approver).await.done(201);
    assert_eq!((&allowed["state"], &allowed["allowance"]["left"]), (&json!("approved"), &json!(1)));
    let first = here.claim("dep-1", "41").await;
    assert_eq!(first["state"], "queued");
    assert_eq!(here.claim("dep-2", "41").await["state"], "awaiting_approval");
    here.say(&first, "start", json!({})).await.done(200);
}

#[tokio::test]
async fn watch_reports_each_approval_and_its_outcome() {
    let here = Approved::start().await;
    let mut stream = here.world.stream("/v1/watch?scope=release/prod-eu", &here.approver).await;
    let received = json!({"stage": "completed", "resource": "release/prod-eu", "resulting_etag": "42", "changed_fields": ["/artifact"]});
    here.world.post("/v1/audit", &received).by(&here.world.target).send().await.done(204);
    let operation = here.claim("dep-1", "41").await;
    let path = format!("/v1/approvals/{}", operation["approval"].as_str().unwrap());
    let shown = here.world.get(&path).by(&here.approver).send().await.done(200);
    for state in ["pending", "approved", "consumed"] {
        let (_, received) = stream.next_events().await;
        let approval = received.iter().find(|event| event["type"] == "approval").unwrap();
        assert_eq!((&approval["approval"], &approval["state"]), (&operation["approval"], &json!(state)));
        assert_eq!(approval["operation"], operation["id"]);
        let to_decide = &approval["to_decide"];
        if state == "pending" {
            for member in ["action", "command", "effect", "reversible", "expected_version", "fingerprint"] {
                assert_eq!(to_decide[member], shown[member], "{member}");
            }
            assert_eq!(to_decide["holders"][0]["lease"], shown["holders"][0]["lease"]);
            assert_eq!(to_decide["last_writes"][0]["version"], "42", "what was changed since");
            here.approve(&operation).await.done(200);
            here.say(&operation, "start", json!({})).await.done(200);
        } else {
            assert!(to_decide.is_null(), "{to_decide}");
        }
    }
}

#[tokio::test]
async fn another_tenant_finds_neither_operations_nor_approvals() {
    let here = Approved::start().await;
    let operation = here.claim("dep-1", "41").await;
    let admin = here.world.token(OPERATOR, "other", "admin", "root").await;
    let stranger = here.world.token(&admin, "other", "orchestrator", "planner").await;
    let approver = here.world.token(&admin, "other", "approver", "alice").await;
    let (id, approval) = (operation["id"].as_str().unwrap(), operation["approval"].as_str().unwrap());
    let paths = [format!("/v1/operations/{id}"), format!("/v1/approvals/{approval}")];
    for path in &paths {
        here.world.get(path).by(&stranger).send().await.refused(ErrorCode::NotFound);
    }
    let shown = json!({"fingerprint": operation["fingerprint"]});
    let approve = here.world.post(&format!("{}/approve", paths[1]), &shown).by(&approver);
    approve.send().await.refused(ErrorCode::NotFound);
    let start = here.world.post(&format!("{}/start", paths[0]), &json!({})).by(&stranger);
    start.send().await.refused(ErrorCode::NotFound);
    for list in ["/v1/operations?key=dep-1", "/v1/approvals"] {
        let found = here.world.get(list).by(&stranger).send().await.done(200);
        assert_eq!(found["items"], json!([]), "{list}");
    }
}

#[tokio::test]
async fn credentials_in_a_command_are_not_stored_and_still_identify_it() {
    let world = World::start().await;
    let rule = json!({"scope": "users/**", "approval": "per_operation", "show": ["/secret/pin"]});
    world.put_policies(&json!({"rules": [rule]})).await;
    let approver = world.token(&world.admin, "default", "approver", "alice").await;
    let run = world.run().await;
    let body = |password: &str, pin: Value| {
        let command = json!({
            "users": [{"name": "ann", "password": password}], "secret": {"pin": pin}, "page_token": "p",
            "api_key": {"hmac": "0".repeat(64)},
        });
        json!({"resource": "users/ann", "action": "create", "command": command})
    };
    let (first, other) = (body("hunter2", json!(1234)), body("hunter3", json!(1234)));
    let hidden = body("(hidden)", json!("(hidden)"));

    // The creator gets the command as it is stored.
    let operation = world.post("/v1/operations", &first).by(&run.token).key("k").send().await.done(201);
    assert_eq!(operation["command"], hidden["command"]);
    let pending = world.get("/v1/approvals?state=pending").by(&approver).send().await.done(200);
    assert_eq!(pending["items"][0]["command"], hidden["command"]);
    assert_eq!(pending["items"][0]["effect"], "create users/ann (secret/pin: \"(hidden)\")");

    world.post("/v1/operations", &first).by(&run.token).key("k").send().await.done(200);
    for changed in [other, hidden] {
        let reply = world.post("/v1/operations", &changed).by(&run.token).key("k").send().await;
        reply.refused(ErrorCode::FingerprintConflict);
    }
}
