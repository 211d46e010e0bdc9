//! The three programs of `docs/guides/tutorial.md`. It needs the tutorial's cluster and service.
use anyhow::{Context, Result};
use ringfence_client::{Client, LeaseBuilder, RunHandle, RunLease, fresh_key, reqwest};
use serde_json::{Value, from_value, json};
use std::{collections::BTreeSet, env, fs, time::Duration};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    let client = Client::from_env()?;
    let a = client.start_run("A").await?;
    let b = client.start_run("B").await?;
    let c = client.start_run("C").await?;

    write_sets(&client, &a, &b, &c).await?;
    late_write(&a, &b).await?;
    failover(&client, &a, &b).await?;
    tokio::try_join!(a.end(), b.end(), c.end())?;
    Ok(())
}

async fn write_sets(client: &Client, a: &RunHandle, b: &RunHandle, c: &RunHandle) -> Result<()> {
    let lease_a = lease(a, "prod").await?;
    println!("A holds prod with token {}", lease_a.fence());
    let lease_b = lease(b, "staging").await?;
    println!("B holds staging with token {}", lease_b.fence());

    let meanwhile = async {
        while client.resource(&"notification-policy/prod".parse()?).await?.body.waiting.is_empty() {
            sleep(POLL).await;
        }
        println!("C waits for prod");

        println!("A adds mail to prod: {}", add("prod", "mail", &lease_a).await?);
        println!("B adds chat to staging: {}", add("staging", "chat", &lease_b).await?);
        println!("B adds chat to prod: {}", add("prod", "chat", &lease_b).await?);
        anyhow::Ok(lease_a.release().await?)
    };
    let (lease_c, ()) = tokio::try_join!(async { Ok(lease(c, "prod").await?) }, meanwhile)?;
    println!("A releases prod, and C holds it with token {}", lease_c.fence());

    lease_b.release().await?;
    Ok(lease_c.release().await?)
}

async fn late_write(a: &RunHandle, b: &RunHandle) -> Result<()> {
    // This lease ends after two seconds, as it would if A froze and could not renew it.
    let old = lease(a, "billing").max_hold(Duration::from_secs(2)).await?;
    let (old_grant, write) = (old.check()?.grant, prepare("billing", "mail").await?);
    println!("A gets token {}, reads the alert and stalls", old.fence());

    let new = lease(b, "billing").await?;
    println!("B gets token {} and adds pager: {}", new.fence(), add("billing", "pager", &new).await?);
    println!("A wakes up and writes with token {}: {}", old.fence(), send(&write, &old_grant).await?);
    new.release().await?;

    let new = lease(a, "billing").await?;
    let result = send(&write, &new.check()?.grant).await?;
    println!("A gets token {} and sends the same write: {result}", new.fence());
    println!("A reads again and adds mail: {}", add("billing", "mail", &new).await?);

    let alert: Value = request("GET", "billing")?.send().await?.json().await?;
    println!("The alert notifies {}", from_value::<Vec<String>>(alert["destinations"].clone())?.join(", "));
    Ok(new.release().await?)
}

async fn failover(client: &Client, a: &RunHandle, b: &RunHandle) -> Result<()> {
    let held = lease(a, "prod").await?;
    println!("A holds prod with token {}", held.fence());

    let leader = client.cluster().await?.body.leader.context("the cluster has no leader")?;
    let local: Value = serde_json::from_slice(&fs::read(env::var("RINGFENCE_DIR")? + "/cluster.json")?)?;
    let node = local["nodes"].as_array().into_iter().flatten().find(|node| node["id"] == leader);
    let pid = &node.context("the leader is not a local node")?["pid"];
    println!("Node {leader} is the leader. In another terminal, run: kill -9 {pid}");
    let successor = loop {
        match client.cluster().await?.body.leader {
            Some(node) if node != leader => break node,
            _ => sleep(POLL).await,
        }
    };
    println!("Node {successor} is the new leader");

    println!("A's lease is still {}", client.api().lease(held.id()).await?.body.state.as_str());
    println!("A adds chat with token {}: {}", held.fence(), add("prod", "chat", &held).await?);
    held.release().await?;

    println!("A releases prod, and B holds it with token {}", lease(b, "prod").await?.fence());
    Ok(())
}

fn lease(run: &RunHandle, alert: &str) -> LeaseBuilder {
    run.lease(format!("notification-policy/{alert}")).wait(Duration::from_secs(60))
}

async fn add(alert: &str, channel: &str, lease: &RunLease) -> Result<String> {
    send(&prepare(alert, channel).await?, &lease.check()?.grant).await
}

/// Reads an alert, and returns the write that adds a channel to the version that was read.
async fn prepare(alert: &str, channel: &str) -> Result<reqwest::RequestBuilder> {
    let (read, write) = (request("GET", alert)?.send().await?, request("PUT", alert)?);
    let (mut channels, write) = match read.headers().get("ETag").cloned() {
        Some(version) => {
            let old: Value = read.json().await?;
            (from_value(old["destinations"].clone())?, write.header("If-Match", version))
        }
        None => (BTreeSet::<String>::new(), write.header("If-None-Match", "*")),
    };
    channels.insert(channel.to_owned());
    Ok(write.json(&json!({"destinations": channels, "severity": "high"})))
}

/// Sends a write, and returns "done" or the guard's error. `lease.http` would add the headers, but sends no late write.
async fn send(write: &reqwest::RequestBuilder, grant: &str) -> Result<String> {
    let write = write.try_clone().context("the body is a stream")?;
    let write = write.header("Ringfence-Grant", grant).header("Idempotency-Key", fresh_key().as_str());
    let response: Value = write.send().await?.json().await?;
    Ok(response["error"].as_str().map_or_else(|| "done".to_owned(), |error| format!("rejected with {error}")))
}

fn request(method: &str, alert: &str) -> Result<reqwest::RequestBuilder> {
    let service = env::var("ALERTS_URL").unwrap_or_else(|_| "http://127.0.0.1:8088".to_owned());
    let http = reqwest::Client::builder().no_proxy().build()?;
    Ok(http.request(method.parse()?, format!("{service}/v1/notification-policies/{alert}")))
}
