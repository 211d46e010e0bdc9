//! Authorization of every role on every route.
use crate::{node::OPERATOR, world::World};
use ringfence_protocol::ErrorCode;
use std::collections::BTreeMap;

const ALL: &str = "operator admin orchestrator worker target approver auditor run gateway";
const ROLES: &str = "operator admin orchestrator target approver auditor";
const TENANT: &str = "admin orchestrator worker target approver auditor run";

/// Returns the contract's permission table, maintained independently of the implementation.
#[expect(clippy::too_many_lines, reason = "one line per route")]
fn expected() -> BTreeMap<String, &'static str> {
    let table = [
        ("POST /v1/runs", "orchestrator"),
        ("GET /v1/runs", TENANT),
        ("GET /v1/assignments", TENANT),
        ("GET /v1/assignments/{assignment}", TENANT),
        ("GET /v1/runs/{run}", TENANT),
        ("POST /v1/runs/{run}/end", "admin orchestrator worker run"),
        ("POST /v1/runs/{run}/revoke", "admin orchestrator worker"),
        ("POST /v1/runs/{run}/extend", "admin orchestrator"),
        ("POST /v1/runs/{run}/heartbeat", "admin orchestrator run"),
        ("POST /v1/runs/{run}/accept", "orchestrator run"),
        ("POST /v1/shared-runs", "orchestrator"),
        ("POST /v1/assignments/{assignment}/history", "orchestrator run"),
        ("POST /v1/assignments", "orchestrator"),
        ("POST /v1/assignments/{assignment}/take", "orchestrator worker"),
        ("POST /v1/assignments/{assignment}/continue", "orchestrator worker"),
        ("POST /v1/assignments/{assignment}/finish", "admin orchestrator run"),
        ("POST /v1/assignments/{assignment}/pause", "admin orchestrator run"),
        ("POST /v1/assignments/{assignment}/resolve", "orchestrator approver"),
        ("POST /v1/leases", "admin orchestrator run"),
        ("GET /v1/leases", TENANT),
        ("GET /v1/leases/{lease}", TENANT),
        ("DELETE /v1/leases/{lease}", "admin orchestrator run"),
        ("POST /v1/leases/{lease}/renew", "admin orchestrator run"),
        ("POST /v1/leases/{lease}/revoke", "admin orchestrator"),
        ("POST /v1/leases/renew", "admin orchestrator run"),
        ("POST /v1/leases/cancel", "admin orchestrator run"),
        ("POST /v1/leases/poll", "admin orchestrator worker run"),
        ("GET /v1/resources/{resource}", TENANT),
        ("POST /v1/plan", "orchestrator run"),
        ("POST /v1/operations", "orchestrator run"),
        ("GET /v1/operations", TENANT),
        ("GET /v1/operations/{operation}", TENANT),
        ("POST /v1/operations/{operation}/start", "orchestrator run"),
        ("POST /v1/operations/{operation}/complete", "orchestrator run"),
        ("POST /v1/operations/{operation}/cancel", "admin orchestrator run"),
        ("POST /v1/operations/{operation}/unknown", "orchestrator run"),
        ("POST /v1/operations/{operation}/requeue", "orchestrator run"),
        ("POST /v1/operations/{operation}/resume", "orchestrator run"),
        ("POST /v1/operations/{operation}/preempt", "orchestrator run"),
        ("POST /v1/operations/{operation}/resolve", "orchestrator worker approver"),
        ("POST /v1/approvals", "approver"),
        ("GET /v1/approvals", TENANT),
        ("GET /v1/approvals/{approval}", TENANT),
        ("POST /v1/approvals/{approval}/approve", "approver"),
        ("POST /v1/approvals/{approval}/deny", "approver"),
        ("GET /v1/policies", TENANT),
        ("PUT /v1/policies", "admin"),
        ("POST /v1/tokens", "operator admin"),
        ("GET /v1/tokens", "operator admin"),
        ("DELETE /v1/tokens/{token}", "operator admin"),
        ("GET /v1/audit", "auditor"),
        ("POST /v1/audit", "target"),
        ("POST /v1/audit/batch", "target"),
        ("GET /v1/audit/head", "auditor"),
        ("GET /v1/audit/export", "auditor"),
        ("GET /v1/runs/{run}/journal", "orchestrator auditor run"),
        ("GET /v1/runs/{run}/undo", TENANT),
        ("GET /v1/cluster", ALL),
        ("POST /v1/cluster/members", "operator"),
        ("DELETE /v1/cluster/members/{id}", "operator"),
        ("GET /v1/cluster/backup", "operator"),
        ("POST /v1/cluster/leader", "operator"),
        ("POST /v1/verify", "target"),
        ("GET /v1/fences", "target"),
        ("POST /v1/gateway/claim", "gateway"),
        ("POST /v1/gateway/start", "gateway"),
        ("POST /v1/gateway/begin", "gateway"),
        ("POST /v1/gateway/report", "gateway"),
        ("POST /v1/gateway/undo", "gateway"),
        ("POST /v1/gateway/rules", "gateway"),
        ("POST /v1/gateway/read", "gateway"),
        ("POST /v1/gateway/write", "gateway"),
        ("POST /v1/gateway/wait", "gateway"),
        ("POST /v1/gateway/deliveries", "gateway"),
        ("POST /v1/gateway/observations", "gateway"),
        ("POST /v1/gateway/lock", "gateway"),
        ("POST /v1/gateway/session", "gateway"),
        ("POST /v1/gateway/commits", "gateway"),
        ("POST /v1/gateway/statement", "gateway"),
        ("POST /v1/gateway/freeze", "admin approver"),
        ("GET /v1/gateway/freeze", TENANT),
        ("POST /v1/freeze", "admin approver"),
        ("GET /v1/freeze", TENANT),
        ("POST /v1/gateways/verify", "orchestrator run"),
        ("POST /v1/gateways", "gateway"),
        ("GET /v1/gateways", "admin auditor"),
        ("GET /v1/revocations", TENANT),
        ("GET /v1/cluster/audit/export", "operator"),
        ("GET /v1/watch", TENANT),
        ("GET /v1/summary", TENANT),
        ("GET /v1/scopes", TENANT),
        ("GET /v1/queue", TENANT),
        ("GET /v1/why/{id}", TENANT),
        ("GET /v1/history", "orchestrator auditor run"),
        ("GET /v1/cluster/health", ALL),
        ("POST /v1/sessions", ROLES),
        ("GET /v1/sessions/current", ROLES),
        ("DELETE /v1/sessions/current", ROLES),
    ];
    table.into_iter().map(|(route, callers)| (route.to_owned(), callers)).collect()
}

#[tokio::test]
async fn every_route_enforces_the_permission_table_and_requires_a_credential() {
    let world = World::start().await;
    let run = world.run().await;
    let approver = world.token(&world.admin, "default", "approver", "a").await;
    let auditor = world.token(&world.admin, "default", "auditor", "a").await;
    let worker = world.token(&world.admin, "default", "worker", "a").await;
    let callers = [
        ("operator", OPERATOR),
        ("admin", &world.admin),
        ("orchestrator", &world.orchestrator),
        ("worker", &worker),
        ("target", &world.target),
        ("approver", &approver),
        ("auditor", &auditor),
        ("run", &run.token),
    ];
    let rights = world.document.rights();
    let described: BTreeMap<_, _> =
        rights.iter().map(|(method, path, roles)| (format!("{method} {path}"), roles.join(" "))).collect();
    let expected: BTreeMap<_, _> =
        expected().into_iter().map(|(route, roles)| (route, roles.to_owned())).collect();
    assert_eq!(described, expected);

    // Successful streams never end, so they are tested separately.
    let rights = rights
        .iter()
        .filter(|(_, path, _)| !["/v1/fences", "/v1/revocations", "/v1/watch"].contains(&path.as_str()));
    for (method, template, roles) in rights {
        // Use well-formed but nonexistent IDs, so that an authorized request finds nothing.
        let path = template
            .replace("{run}", "run_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{lease}", "lse_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{token}", "tok_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{operation}", "op_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{approval}", "apr_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{assignment}", "run_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("why/{id}", "why/run_01JD5ZJ5H6S9W3V4R0K2M8N7QX")
            .replace("{id}", "9")
            .replace("{resource}", "a/b");
        let ask = || world.ask(method.clone(), &path).body("application/json", "{}");
        ask().send().await.refused(ErrorCode::Unauthenticated);
        for (kind, token) in callers {
            let reply = ask().by(token).send().await;
            let may = roles.iter().any(|role| role == kind);
            let refused = reply.status == 403 && reply.json["error"] != "foreign_assignment";
            assert_eq!(refused, !may, "{kind} on {method} {path}: {}", reply.text);
            assert_ne!(reply.status, 401, "{kind} on {method} {path}: {}", reply.text);
        }
    }
}
