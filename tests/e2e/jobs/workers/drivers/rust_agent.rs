//! An agent that has no header code, for `test_rust_reads.py` and `histories.py`. It finds its cluster in the
//! environment, and reads one command from each line.
use crate::{next_command, reply, text};
use anyhow::Result;
use ringfence_client::{
    Client, ErrorKind, Http, WriteSet,
    job::JobWrite,
    reqwest::{self, Method},
    reqwest_middleware::RequestBuilder,
    resources_to_read,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn request(http: &mut Http, command: &Value) -> Result<RequestBuilder> {
    let method: Method = text(&command["method"]).parse()?;
    let mut request = http.request(method, text(&command["url"]));
    if let Some(etag) = command["if_match"].as_str() {
        request = request.header("if-match", etag);
    }
    Ok(if command["json"].is_null() { request } else { request.json(&command["json"]) })
}

/// Sends each request under one lease, with the handle of its `task`.
pub(crate) async fn under_lease(scope: &str) -> Result<()> {
    let client = Client::from_env()?;
    let run = client.start_run("agent").await?;
    let lease = run.lease(WriteSet::new().optimistic(scope)).await?;
    let (first, mut tasks) = (lease.http(reqwest::Client::builder().no_proxy())?, BTreeMap::new());

    while let Some(command) = next_command() {
        let http = tasks.entry(text(&command["task"]).to_owned()).or_insert_with(|| first.clone());
        let response = request(http, &command)?.send().await?;
        let mut result =
            json!({"status": response.status().as_u16(), "resources": resources_to_read(&response)});
        if command["with_content"] == true {
            for name in ["etag", "location"] {
                if let Some(value) = response.headers().get(name) {
                    result["headers"][name] = value.to_str()?.into();
                }
            }
            result["body"] = response.text().await?.into();
        }
        reply(&result);
    }
    Ok(run.end().await?)
}

/// Runs each command as a step with these `requests`, until the input ends. That fails the attempt.
pub(crate) async fn in_job(id: &str) -> Result<()> {
    let worker = Client::from_env()?.work_on(id.parse()?, reqwest::Client::builder().no_proxy());
    let attempt = worker.with(async |job| {
        while let Some(command) = next_command() {
            let (name, requests) = (text(&command["step"]), &command["requests"]);
            let result = if command["rerunnable"] == true {
                job.rerunnable_step(name, &(), async |write, http| step(write, http, requests).await).await
            } else {
                job.step(name, &(), async |write, http| step(write, http, requests).await).await
            };
            reply(&json!(result.unwrap_or_else(|error| format!("{:?}", ErrorKind::of(&*error)))));
        }
        Err::<(), _>(anyhow::anyhow!("the attempt has failed"))
    });
    // A worker must be able to run in a task of its own.
    require_send(attempt).await
}

const fn require_send<F: Send>(future: F) -> F {
    future
}

async fn step(write: &mut JobWrite<'_>, http: &mut Http, requests: &Value) -> Result<String> {
    for command in requests.as_array().expect("a list of requests") {
        let request = request(http, command)?;
        if command["method"] == "GET" {
            request.send().await?;
        } else {
            write.send(request).await?;
        }
    }
    Ok("done".to_owned())
}
