//! Scenario 5: an API without the guard is behind the gateway, and a write to it needs an approval.
use super::{
    context::{DemoContext, expect, fresh_key},
    verdict::Verdict,
    wire::{Request, print_line},
};
use crate::shared::{
    failure::Failure,
    local::{ClusterFile, TOKEN_FILE, write_private},
};
use axum::{Json, Router, routing::post};
use http::{HeaderMap, StatusCode};
use ringfence_client::Client;
use ringfence_gateway::Server;
use ringfence_protocol::Role;
use serde_json::json;
use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::sync::CancellationToken;

const SECRET_FILE: &str = "payments.token";

pub(super) async fn run_scenario(
    context: &DemoContext,
    file: &ClusterFile,
    dir: &Path,
) -> Result<Verdict, Failure> {
    print_line("\n== 5. A payments API without the guard, behind the gateway: one approval, one refund")?;
    // Dropping the set stops both servers.
    let mut servers = JoinSet::new();
    let refunds = Arc::new(AtomicU64::new(0));
    let api = start_api(dir, Arc::clone(&refunds), &mut servers).await;
    let api = api.map_err(|error| Failure::local("failed to start the payments API", error))?;
    let gateway = start_gateway(context, dir, &api, &mut servers).await?;

    let a = context.actor("A", "refund order 1001").await?;
    let held = context.hold(&a, "orders/1001").await?;
    let refund = Request::new("POST", format!("{gateway}/payments/orders/1001/refunds"))
        .bearer(&a.token)
        .with("Idempotency-Key", fresh_key())
        .json(json!({"amount": 2500}));
    let pending = refund.show("A requests a refund through the gateway").await?;
    let before_approval = refunds.load(Ordering::Relaxed);
    approve(context, file, pending.text("operation")).await?;
    let sent = refund.show("A retries, and the gateway sends the request with the API's token").await?;
    let retried = refund.show("A retries again, as if the response had been lost").await?;
    let total = refunds.load(Ordering::Relaxed);
    print_line(&format!("   Refunds that the API has made: {total}."))?;
    context.release(&a, &held).await?;

    let mut verdict = Verdict::new("gateway and approval");
    let is_held_back = pending.text("error") == "approval_pending" && before_approval == 0;
    verdict.expect(
        is_held_back,
        format!("before the approval: {}, {before_approval} refunds", pending.verdict()),
    );
    verdict.expect(sent.status == 201, format!("after it: {}", sent.verdict()));
    verdict.expect(retried.body == sent.body, format!("the retry returned {}", retried.body));
    verdict.expect(total == 1, format!("refunds: {total}"));
    Ok(verdict)
}

async fn approve(context: &DemoContext, file: &ClusterFile, operation: &str) -> Result<(), Failure> {
    let read = context.orchestrator_request("GET", &format!("/v1/operations/{operation}")).send().await?;
    let operation = expect(read, 200, "reading the operation")?;
    let url = context.api(&format!("/v1/approvals/{}/approve", operation.text("approval")));
    let approval = Request::new("POST", url)
        .bearer(&file.token(Role::Approver).unwrap_or_default())
        .json(json!({"fingerprint": operation.text("fingerprint")}));
    expect(approval.show("An approver approves exactly this request").await?, 200, "approving").map(drop)
}

/// Starts an API that makes a refund for every request with its token, even for a retry. Returns its URL.
async fn start_api(dir: &Path, refunds: Arc<AtomicU64>, servers: &mut JoinSet<()>) -> io::Result<String> {
    let secret = hex::encode(rand::random::<[u8; 32]>());
    write_private(&dir.join(SECRET_FILE), secret.as_bytes())?;
    let refund = move |headers: HeaderMap| async move {
        if headers.get("authorization").is_none_or(|value| *value != format!("Bearer {secret}")) {
            return Err(StatusCode::UNAUTHORIZED);
        }
        Ok((StatusCode::CREATED, Json(json!({"refund": refunds.fetch_add(1, Ordering::Relaxed) + 1}))))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let routes = Router::new().route("/orders/{order}/refunds", post(refund));
    servers.spawn(async { drop(axum::serve(listener, routes).await) });
    Ok(url)
}

async fn start_gateway(
    context: &DemoContext,
    dir: &Path,
    api: &str,
    servers: &mut JoinSet<()>,
) -> Result<String, Failure> {
    let config = format!(
        r#"listen = "127.0.0.1:0"

[upstreams.payments]
mode = "explicit"
url = "{api}"
auth = {{ type = "bearer", secret_file = "{SECRET_FILE}" }}
approval = "writes"
routes = [{{ method = "POST", path = "/orders/{{order}}/refunds", resource = "orders/{{order}}", action = "refund" }}]
"#
    );
    let failed = |error| Failure::local("failed to configure the gateway", error);
    let file = dir.join("payments-gateway.toml");
    write_private(&file, config.as_bytes()).map_err(failed)?;
    let token = ringfence_input::file::read_config(dir.join(TOKEN_FILE)).map_err(failed)?;
    let client = Client::new(context.nodes.iter().map(|node| node.api.clone()), &token)
        .map_err(|error| Failure::local("failed to create the API client", error))?;
    let server = Server::bind(&file, client).await?;
    let url = server.url().to_owned();
    servers.spawn(server.run(CancellationToken::new()));
    Ok(url)
}
