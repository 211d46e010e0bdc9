//! Holds a lease, and writes under it to the tutorial's service. `docs/guides/client.md` explains it.
use ringfence_client::{Client, reqwest};
use serde_json::json;
use std::{env, time::Duration};

#[tokio::main]
pub(crate) async fn main() -> anyhow::Result<()> {
    let service = env::var("ALERTS_URL").unwrap_or_else(|_| "http://127.0.0.1:8088".to_owned());
    let url = format!("{service}/v1/notification-policies/search");

    Client::from_env()?
        .with_run("add-alert", async |run| {
            let lease = run.lease("notification-policy/search").wait(Duration::from_secs(60)).await?;
            let mut http = lease.http(reqwest::Client::builder())?;

            let alert = json!({"destinations": ["mail"], "severity": "low"});
            let response = http.put(url).header("If-None-Match", "*").json(&alert).send().await?;
            println!("token {}: {}", lease.fence(), response.status());
            Ok(())
        })
        .await
}
