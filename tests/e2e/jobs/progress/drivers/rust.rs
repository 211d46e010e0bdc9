//! Runs the commands in `driver.py` with the Rust client.
use anyhow::{Error, Result, anyhow, bail};
use ringfence_client::{
    Client, Http, LeaseView, WriteSet,
    job::{Job, JobError, JobWrite},
    reqwest::{self, Method, Response},
    reqwest_middleware,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};
use tokio::task::block_in_place;

const TTL: Duration = Duration::from_mins(2);

/// The function that is running, with the arguments that the client has given it.
enum Context<'a, 'w> {
    Start(&'a Client),
    Lease(&'a LeaseView, &'a mut Http),
    Job(&'a mut Job),
    Step(&'a mut JobWrite<'w>, &'a mut Http),
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn reply(line: &Value) {
    writeln!(io::stdout(), "{line}").expect("the test reads each reply");
}

fn http_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().no_proxy()
}

async fn describe_response(response: Response) -> Value {
    let headers: BTreeMap<_, _> =
        response.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().ok())).collect();
    let mut members = json!({"status": response.status().as_u16(), "headers": headers});
    members["body"] = response.text().await.unwrap_or_default().into();
    members
}

async fn describe_error(error: &Error) -> Value {
    let message = format!("{error:#}");
    let cause = match error.downcast_ref() {
        Some(reqwest_middleware::Error::Middleware(cause)) => cause,
        _ => error,
    };
    let Some(JobError::AlreadyWritten(first)) = cause.downcast_ref() else {
        return json!({"error": "Error", "message": message});
    };
    let mut members = json!({"error": "AlreadyWritten", "message": message, "created": first.created});
    if let Some(response) = first.response.clone() {
        members["response"] = describe_response(response.into()).await;
    }
    members
}

async fn send(http: &mut Http, write: Option<&mut JobWrite<'_>>, command: &Value) -> Result<Value> {
    let (method, url) = (text(&command["method"]).parse::<Method>()?, text(&command["url"]));
    let is_read = method.is_safe() || command["is_search"] == true;
    let mut request = if is_read { http.read(method, url) } else { http.request(method, url) };
    for (name, value) in command["headers"].as_object().into_iter().flatten() {
        request = request.header(name, text(value));
    }
    if !command["json"].is_null() {
        request = request.json(&command["json"]);
    }

    let response = match write.filter(|_| !is_read) {
        None => request.send().await?,
        Some(write) => match write.send(request).await {
            Err(JobError::Status(response)) => (*response).into(),
            result => result?,
        },
    };
    Ok(describe_response(response).await)
}

async fn step(job: &mut Job, name: &str, options: &Value) -> Result<Value> {
    let function = async |write: &mut JobWrite<'_>, http: &mut Http| {
        write.uses_drafts(options["uses_drafts"] != false);
        run_function(Context::Step(write, http)).await
    };
    if options["rerunnable"] == true {
        job.rerunnable_step(name, &(), function).await
    } else {
        job.step(name, &(), function).await
    }
}

async fn under_lease(client: &Client, scope: &str) -> Result<Value> {
    let work = client.with_run("progress", async |run| {
        let lease = run.lease(WriteSet::new().optimistic(scope)).ttl(TTL).await?;
        let mut http = lease.http(http_builder())?;
        run_function(Context::Lease(&lease, &mut http)).await
    });
    work.await
}

async fn execute(context: &mut Context<'_, '_>, command: &Value) -> Result<Value> {
    match (text(&command["do"]), context) {
        ("try", _) => Ok(Value::Null),
        ("lease", Context::Start(client)) => under_lease(client, text(&command["scope"])).await,
        ("take", Context::Start(client)) => {
            let worker = client.work_on(text(&command["job"]).parse()?, http_builder()).ttl(TTL);
            worker.with(async |job| run_function(Context::Job(job)).await).await
        }
        ("step", Context::Job(job)) => step(job, text(&command["name"]), &command["options"]).await,
        ("retry_on_conflict", Context::Lease(lease, http)) => {
            let lease = *lease;
            lease.retry_on_conflict(http, async |http| run_function(Context::Lease(lease, http)).await).await
        }
        ("retry_on_conflict", Context::Step(write, http)) => {
            write
                .retry_on_conflict(http, async |write, http| run_function(Context::Step(write, http)).await)
                .await
        }
        ("send", Context::Lease(_, http)) => send(http, None, command).await,
        ("send", Context::Step(write, http)) => send(http, Some(write), command).await,
        _ => bail!("the command {command} is not valid here"),
    }
}

async fn run_function(context: Context<'_, '_>) -> Result<Value> {
    reply(&json!({"running": true}));
    Box::pin(serve(context)).await
}

/// Executes commands until one ends the function that is running.
async fn serve(mut context: Context<'_, '_>) -> Result<Value> {
    let mut latest_error = None;
    while let Some(Ok(line)) = block_in_place(|| io::stdin().lines().next()) {
        let command: Value = serde_json::from_str(&line)?;
        match text(&command["do"]) {
            "return" => return Ok(command["value"].clone()),
            "raise" => {
                let error = latest_error.filter(|_| command["is_latest"] == true);
                return Err(error.unwrap_or_else(|| anyhow!("the function has failed")));
            }
            _ => {}
        }

        match Box::pin(execute(&mut context, &command)).await {
            Ok(value) => reply(&json!({"ok": value})),
            Err(error) => reply(&describe_error(latest_error.insert(error)).await),
        }
    }
    bail!("the input has ended")
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn,ringfence_client=debug").with_writer(io::stderr).init();
    serve(Context::Start(&Client::from_env()?)).await.map(drop)
}
