//! The workers of scenario 1. Each step appends a channel to a policy, so a repeated step would leave a duplicate.
use super::wire::{Request, Response, print_line};
use crate::shared::{connection::ConnectionArgs, failure::Failure};
use axum::{BoxError, body::Bytes};
use ringfence_client::{Client, SendError, job::HeldJob};
use ringfence_protocol::{
    Role, RunId,
    api::{Lookup, TakeAssignment},
};
use serde_json::{Value, json};
use std::{io, time::Duration};

/// The job has one step for each channel.
pub(super) const CHANNELS: [&str; 3] = ["mail", "chat", "pager"];
/// Prefix of the first worker's control messages, which the demo parses instead of printing.
pub(super) const CONTROL_PREFIX: char = '@';
/// TTL of the first worker's lease.
const SHORT_TTL_MS: u64 = 5_000;
const TAKEOVER_WAIT: Duration = Duration::from_secs(60);

/// Takes the job once no other worker holds it, and returns it with its fence. `send` sends the job's requests.
pub(super) async fn take<F>(
    client: &Client,
    id: RunId,
    ttl_ms: u64,
    send: fn(http::Request<Bytes>) -> F,
) -> Result<(HeldJob, u64), Failure>
where
    F: Future<Output = Result<Response, Failure>> + Send + 'static,
{
    let mut terms = TakeAssignment::default();
    terms.ttl_ms = Some(ttl_ms);
    let exchange = move |request: http::Request<Bytes>| async move {
        send(request).await.map(Response::into_http).map_err(|error| SendError::NoAnswer(error.to_string()))
    };

    let job = client.take_job(id, &terms, TAKEOVER_WAIT, exchange).await;
    let job = job.map_err(|error| Failure::local("failed to take the job", error))?;
    let authority = job.lease().check().map_err(|lost| Failure::local("the job's lease was lost", lost))?;
    Ok((job, authority.fence.get()))
}

/// Calls every step, and finishes the job.
pub(super) async fn run_steps(name: &str, job: HeldJob, policy: &str) -> Result<(), Failure> {
    for channel in CHANNELS {
        let mut has_run = false;
        let step = job.step(channel, &channel, async |write| {
            has_run = true;
            write.to_guard(append_request(policy, channel).await?).await?;
            Ok::<(), BoxError>(())
        });
        step.await.map_err(|error| Failure::local(&format!("the step `{channel}` failed"), error))?;

        if !has_run {
            print_line(&format!("   {name} skips {channel}, because that step has finished."))?;
        }
    }
    job.finish().await.map_err(|error| Failure::local("failed to finish the job", error))
}

/// Reads the policy, and builds the write that appends a channel.
async fn append_request(policy: &str, channel: &str) -> Result<http::Request<Bytes>, BoxError> {
    let read = Request::new("GET", policy).send().await?;
    let mut channels = read.body["destinations"].as_array().cloned().unwrap_or_default();
    channels.push(Value::from(channel));

    let body = Bytes::from(json!({"destinations": channels}).to_string());
    Ok(http::Request::patch(policy).header("if-match", read.etag()?).body(body)?)
}

/// Returns the channel that a request appends, with its body, or `None` for a lookup.
fn parse_write(request: &http::Request<Bytes>) -> Option<(String, Value)> {
    let body: Value = serde_json::from_slice(request.body()).ok()?;
    let channel = body["destinations"].as_array()?.last()?.as_str()?.to_owned();
    Some((channel, body))
}

/// Sends a request of the worker `name`, and prints it if it is a write.
pub(super) async fn send(name: &'static str, request: http::Request<Bytes>) -> Result<Response, Failure> {
    let write = parse_write(&request);
    let mut copy = Request::new(if write.is_some() { "PATCH" } else { "GET" }, request.uri().to_string());
    for header in ["Ringfence-Grant", "Idempotency-Key", "If-Match", Lookup::HEADER] {
        if let Some(value) = request.headers().get(header).and_then(|value| value.to_str().ok()) {
            copy = copy.with(header, value);
        }
    }

    match write {
        Some((channel, body)) => copy.json(body).show(&format!("{name} adds {channel}")).await,
        None => copy.send().await,
    }
}

/// Runs the first worker, which the demo pauses.
pub(super) async fn run_first(id: RunId, policy: &str, cluster: &ConnectionArgs) -> Result<(), Failure> {
    let client = cluster.client(Role::Orchestrator)?;
    let (job, fence) = take(&client, id, SHORT_TTL_MS, send_with_pause).await?;
    print_line(&format!("   A takes the job with fence {fence}."))?;
    print_line(&format!("{CONTROL_PREFIX}{fence}"))?;

    // This worker is meant to fail, and the demo checks the response that it has reported.
    if let Err(failure) = run_steps("A", job, policy).await {
        print_line(&format!("   A stops: {failure}"))?;
    }
    Ok(())
}

/// Holds the second write back until a line arrives on standard input. The client has already checked its lease by
/// then, so only the service can stop that write.
async fn send_with_pause(request: http::Request<Bytes>) -> Result<Response, Failure> {
    if parse_write(&request).is_none_or(|(channel, _)| channel != CHANNELS[1]) {
        return send("A", request).await;
    }

    print_line(&format!("{CONTROL_PREFIX}waiting"))?;
    // Blocking is safe, because the whole process is about to be paused.
    let read = io::stdin().read_line(&mut String::new());
    read.map_err(|error| Failure::local("failed to read standard input", error))?;

    let response = send("A", request).await?;
    print_line(&format!("{CONTROL_PREFIX}{}", response.verdict()))?;
    Ok(response)
}
