//! The three programs of `docs/guides/tutorial.md`. It needs the tutorial's cluster and service.
use anyhow::{Context, Result};
use http::{HeaderValue, Request, Response, header::ETAG};
use http_body_util::BodyExt;
use hyper_util::{client::legacy, rt::TokioExecutor};
use ringfence_client::{Client, HeldLease, Hold, KeepAlive, fresh_key};
use ringfence_protocol::{
    Mode, RunId,
    api::{AcquireLease, Actions, WriteSetEntry},
};
use serde_json::{Value, from_value, json};
use std::{collections::BTreeSet, env, fs, time::Duration};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    let file = format!("{}/cluster.json", env::var("RINGFENCE_DIR").context("set RINGFENCE_DIR")?);
    let cluster: Value = serde_json::from_slice(&fs::read(file)?)?;
    let nodes = cluster["nodes"].as_array().context("cluster.json has no nodes")?;
    let token = cluster["tokens"]["orchestrator"].as_str().context("cluster.json has no token")?;
    let client = Client::new(nodes.iter().filter_map(|node| node["api"].as_str()), token)?;

    let a = Worker::new(&client, "A").await?;
    let b = Worker::new(&client, "B").await?;
    let c = Worker::new(&client, "C").await?;
    write_sets(&client, &a, &b, &c).await?;
    late_write(&a, &b).await?;
    failover(&client, nodes, &a, &b).await
}

async fn write_sets(client: &Client, a: &Worker, b: &Worker, c: &Worker) -> Result<()> {
    let lease_a = a.lease("prod", None).await?;
    println!("A holds prod with token {}", lease_a.fence());
    let lease_b = b.lease("staging", None).await?;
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
    let (lease_c, _) = tokio::try_join!(c.lease("prod", None), meanwhile)?;
    println!("A releases prod, and C holds it with token {}", lease_c.fence());

    lease_b.release().await?;
    lease_c.release().await?;
    Ok(())
}

async fn late_write(a: &Worker, b: &Worker) -> Result<()> {
    // This lease ends after two seconds, as it would if A froze and could not renew it.
    let old = a.lease("billing", Some(2_000)).await?;
    let (old_grant, write) = (old.check()?.grant, prepare("billing", "mail").await?);
    println!("A gets token {}, reads the alert and stalls", old.fence());

    let lease = b.lease("billing", None).await?;
    println!("B gets token {} and adds pager: {}", lease.fence(), add("billing", "pager", &lease).await?);
    println!("A wakes up and writes with token {}: {}", old.fence(), send(write.clone(), &old_grant).await?);
    lease.release().await?;

    let lease = a.lease("billing", None).await?;
    let result = send(write, &lease.check()?.grant).await?;
    println!("A gets token {} and sends the same write: {result}", lease.fence());
    println!("A reads again and adds mail: {}", add("billing", "mail", &lease).await?);
    lease.release().await?;

    let channels: Vec<String> = from_value(read("billing").await?.body()["destinations"].clone())?;
    println!("The alert notifies {}", channels.join(", "));
    Ok(())
}

async fn failover(client: &Client, nodes: &[Value], a: &Worker, b: &Worker) -> Result<()> {
    let lease = a.lease("prod", None).await?;
    println!("A holds prod with token {}", lease.fence());

    let leader = client.cluster().await?.body.leader.context("the cluster has no leader")?;
    let node = nodes.iter().find(|node| node["id"] == leader).context("the leader is not a local node")?;
    println!("Node {leader} is the leader. In another terminal, run: kill -9 {}", node["pid"]);
    let successor = loop {
        match client.cluster().await?.body.leader {
            Some(node) if node != leader => break node,
            _ => sleep(POLL).await,
        }
    };
    println!("Node {successor} is the new leader");

    let state = serde_json::to_value(client.api().lease(lease.id()).await?.body.state)?;
    println!("A's lease is still {}", state.as_str().unwrap_or_default());
    println!("A adds chat with token {}: {}", lease.fence(), add("prod", "chat", &lease).await?);
    lease.release().await?;

    let lease = b.lease("prod", None).await?;
    println!("A releases prod, and B holds it with token {}", lease.fence());
    lease.release().await?;
    Ok(())
}

struct Worker {
    client: Client,
    run: RunId,
}

impl Worker {
    async fn new(client: &Client, name: &str) -> Result<Self> {
        let run = client.api().create_run(&from_value(json!({"name": name}))?, None).await?.body;
        Ok(Self { client: client.clone(), run: run.id })
    }

    /// Waits for a lease on an alert. The client renews it in the background.
    async fn lease(&self, alert: &str, max_hold_ms: Option<u64>) -> Result<HeldLease> {
        let scope = format!("notification-policy/{alert}").parse()?;
        let mut request =
            AcquireLease::new(vec![WriteSetEntry { scope, mode: Mode::Exclusive, actions: Actions::ANY }]);
        request.run = Some(self.run);
        request.wait_ms = Some(60_000);
        request.max_hold_ms = max_hold_ms;
        Ok(self.client.hold(Hold::of(request, KeepAlive::default())?).await?)
    }
}

async fn add(alert: &str, channel: &str, lease: &HeldLease) -> Result<String> {
    send(prepare(alert, channel).await?, &lease.check()?.grant).await
}

/// Reads an alert, and returns the write that adds a channel to the version that was read.
async fn prepare(alert: &str, channel: &str) -> Result<Request<String>> {
    let old = read(alert).await?;
    let write = Request::put(url(alert)).header("Content-Type", "application/json");
    let (mut channels, write) = match old.headers().get(ETAG) {
        Some(version) => (from_value(old.body()["destinations"].clone())?, write.header("If-Match", version)),
        None => (BTreeSet::<String>::new(), write.header("If-None-Match", "*")),
    };

    channels.insert(channel.to_owned());
    Ok(write.body(json!({"destinations": channels, "severity": "high"}).to_string())?)
}

/// Sends a write under a lease's grant, and returns "done" or the guard's error.
async fn send(mut write: Request<String>, grant: &str) -> Result<String> {
    write.headers_mut().insert("ringfence-grant", HeaderValue::from_str(grant)?);
    write.headers_mut().insert("idempotency-key", HeaderValue::from_str(fresh_key().as_str())?);
    Ok(match exchange(write).await?.body()["error"].as_str() {
        Some(error) => format!("rejected with {error}"),
        None => "done".to_owned(),
    })
}

async fn read(alert: &str) -> Result<Response<Value>> {
    exchange(Request::get(url(alert)).body(String::new())?).await
}

fn url(alert: &str) -> String {
    let service = env::var("ALERTS_URL").unwrap_or_else(|_| "http://127.0.0.1:8088".to_owned());
    format!("{service}/v1/notification-policies/{alert}")
}

async fn exchange(request: Request<String>) -> Result<Response<Value>> {
    let http = legacy::Client::builder(TokioExecutor::new()).build_http();
    let (head, body) = http.request(request).await?.into_parts();
    Ok(Response::from_parts(head, serde_json::from_slice(&body.collect().await?.to_bytes())?))
}
