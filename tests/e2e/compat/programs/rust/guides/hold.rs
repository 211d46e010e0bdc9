//! Holds a lease, and writes under it to the tutorial's service. `docs/guides/client.md` explains it.
use anyhow::Result;
use http::Request;
use hyper_util::{client::legacy, rt::TokioExecutor};
use ringfence_client::{Client, Hold, KeepAlive, LeaseView, fresh_key};
use ringfence_protocol::{
    Mode,
    api::{AcquireLease, Actions, WriteSetEntry},
};
use serde_json::{from_value, json};
use std::env;

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    let client = Client::new(env::var("RINGFENCE_URL")?.split(','), &env::var("RINGFENCE_TOKEN")?)?;
    let run = client.api().create_run(&from_value(json!({"name": "add-alert"}))?, None).await?.body;

    let scope = "notification-policy/search".parse()?;
    let mut request =
        AcquireLease::new(vec![WriteSetEntry { scope, mode: Mode::Exclusive, actions: Actions::ANY }]);
    request.run = Some(run.id);
    request.wait_ms = Some(60_000);

    let outcome = client.run_while_held(Hold::of(request, KeepAlive::default())?, create_alert).await?;
    client.api().end_run(run.id, "finished".parse()?, None).await?;
    outcome.value
}

async fn create_alert(lease: LeaseView) -> Result<()> {
    let service = env::var("ALERTS_URL").unwrap_or_else(|_| "http://127.0.0.1:8088".to_owned());
    let write = Request::put(format!("{service}/v1/notification-policies/search"))
        .header("Ringfence-Grant", &*lease.check()?.grant)
        .header("Idempotency-Key", fresh_key().as_str())
        .header("If-None-Match", "*")
        .header("Content-Type", "application/json")
        .body(json!({"destinations": ["mail"], "severity": "low"}).to_string())?;

    let http = legacy::Client::builder(TokioExecutor::new()).build_http();
    tokio::select! {
        response = http.request(write) => println!("token {}: {}", lease.fence(), response?.status()),
        () = lease.cancelled() => println!("the lease was lost"),
    }
    Ok(())
}
