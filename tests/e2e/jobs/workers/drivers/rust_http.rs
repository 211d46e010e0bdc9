//! Runs one attempt of a job scenario with `Job`, whose HTTP client remembers reads and has `retry_on_conflict`.
use crate::{Failure, describe_response, next_command, outcome, reply, request_of, text, with_headers};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_client::{
    Client, Http,
    job::{Job, JobError, JobWrite},
    reqwest, reqwest_middleware,
};
use serde_json::{Value, json};
use std::time::Duration;

/// Takes the job, and executes commands until one ends the attempt. Returns the outcome of that command.
pub(crate) async fn attempt(client: Client, take: &Value) -> Result<Value, Failure> {
    let login = with_headers(Request::default(), &take["headers"]).into_parts().0.headers;
    let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).default_headers(login);
    let millis = |name: &str| take[name].as_u64().map(Duration::from_millis);

    let mut worker = match take["scope"].as_str() {
        Some(scope) => {
            let wait = millis("wait_ms").unwrap_or_default();
            client.new_job(text(&take["assignment"]), scope).wait(wait).work(http)
        }
        None => client.work_on(text(&take["assignment"]).parse().expect("an assignment"), http),
    };
    worker = worker.wait(millis("wait_ms").unwrap_or_default());
    if let Some(ttl) = millis("ttl_ms") {
        worker = worker.ttl(ttl);
    }
    if let Some(names) = take["routing"].as_array() {
        worker = worker.routing(&names.iter().map(text).collect::<Vec<_>>());
    }
    for (old, new) in take["moved"].as_object().into_iter().flatten() {
        worker = worker.moved(old, text(new));
    }

    let result = async {
        let job = worker.await?;
        reply(&json!({"ok": job.lease().attempt()}));
        serve_attempt(job).await
    };
    let result = Box::pin(result).await;
    client.settled().await;
    Ok(result.map(|()| Value::Null)?)
}

async fn serve_attempt(mut job: Job) -> Result<(), JobError> {
    let token = job.lease().run().token.clone().unwrap_or_default();
    while let Some(command) = next_command() {
        let result = match text(&command["do"]) {
            "finish" => return job.finish().await,
            "pause" => return job.pause_for(&[]).await,
            "release" => break,
            "step" => Box::pin(step(&mut job, &token, &command)).await,
            "send" => read(job.http(), &token, &command).await,
            other => Err(Failure::new("StepError", other)),
        };
        reply(&outcome(result));
    }
    Ok(())
}

async fn step(job: &mut Job, token: &str, command: &Value) -> Result<Value, Failure> {
    let (name, arguments) = (text(&command["name"]), &command["arguments"]);
    let function = async |write: &mut JobWrite<'_>, http: &mut Http| {
        serve(write.uses_drafts(command["uses_drafts"] != false), http, token).await
    };
    if command["rerunnable"] == true {
        job.rerunnable_step(name, arguments, function).await
    } else {
        job.step(name, arguments, function).await
    }
}

/// Executes the commands of a step's function or of an invocation.
async fn serve(write: &mut JobWrite<'_>, http: &mut Http, token: &str) -> Result<Value, Failure> {
    reply(&json!({"running": true}));
    while let Some(command) = next_command() {
        let result = match text(&command["do"]) {
            "return" => return Ok(command["value"].clone()),
            "raise" => break,
            "retry_on_conflict" => {
                Box::pin(write.retry_on_conflict(http, async |write, http| serve(write, http, token).await))
                    .await
            }
            "send" if command["method"] == "GET" || command["read"] == true => {
                read(http, token, &command).await
            }
            "send" => Box::pin(crate::write(write, &command)).await,
            other => Err(Failure::new("StepError", other)),
        };
        reply(&outcome(result));
    }
    Err(Failure::new("Crash", "the function has failed"))
}

async fn read(http: &mut Http, token: &str, command: &Value) -> Result<Value, Failure> {
    let (head, body) = request_of(command).into_parts();
    let mut request = http.read(head.method, text(&command["url"])).headers(head.headers).body(body);
    if command["via"] == "gateway" {
        request = request.bearer_auth(token);
    }

    let whole = async {
        let response = request.send().await?;
        let mut whole = Response::new(Bytes::new());
        (*whole.status_mut(), *whole.headers_mut()) = (response.status(), response.headers().clone());
        *whole.body_mut() = response.bytes().await?;
        anyhow::Ok(describe_response(&whole))
    };
    whole.await.map_err(|error| {
        let is_refused = matches!(error.downcast_ref(), Some(reqwest_middleware::Error::Middleware(_)));
        Failure::new(if is_refused { "StepError" } else { "OutcomeUnknown" }, &format!("{error:#}"))
    })
}
