//! Runs one command of `test_rust_worker.py` with `new_job`, `work_on` or a list. It finds its cluster in the environment.
use crate::text;
use anyhow::{Context, Result, bail};
use ringfence_client::{
    Client, ErrorKind, RunId,
    job::{Job, JobError, JobFilter, WorkerBuilder},
    reqwest,
};
use serde_json::{Value, json};
use std::{error::Error, future::pending, time::Duration};

/// An application's own error type.
#[derive(Debug, thiserror::Error)]
#[error("failed to ship")]
struct ShipError(#[from] JobError);

pub(crate) async fn run(command: &str) -> Value {
    let command: Value = serde_json::from_str(command).expect("a command");
    match Box::pin(execute(&command)).await {
        Ok(value) => json!({"ok": value}),
        Err(error) => {
            json!({"kind": format!("{:?}", ErrorKind::of(&*error)), "message": format!("{error:#}")})
        }
    }
}

fn duration(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

async fn execute(command: &Value) -> Result<Value> {
    let client = Client::from_env()?;
    let (id, name) = (|| text(&command["id"]).parse::<RunId>(), text(&command["name"]));
    match text(&command["do"]) {
        "assign" => {
            let job = client.new_job(name, text(&command["scope"])).allow([text(&command["allow"])]);
            Ok(json!(job.expires_in(duration(&command["expires_in_ms"]).context("a duration")?).await?))
        }
        "state" => Ok(client.job(id()?).await?.body.state.as_str().into()),
        "jobs" => {
            let state: JobFilter = text(&command["state"]).parse().map_err(anyhow::Error::msg)?;
            let jobs = client.jobs().state(state).name(name).await?;
            Ok(jobs.iter().map(|job| json!([job.id, job.state.as_str()])).collect())
        }
        "queue" => {
            let queue = client.queue().scope(text(&command["scope"])).await?;
            Ok(queue.iter().map(|waiter| waiter.blockers.len()).collect())
        }
        "cancel" => {
            if command["after_take"] == true {
                client
                    .work_on(id()?, reqwest::Client::builder())
                    .await
                    .err()
                    .context("the take succeeded")?;
            }
            Ok(client.cancel_job(id()?).await?.body.state.as_str().into())
        }
        _ => {
            let mut worker = client.work_on(id()?, reqwest::Client::builder().no_proxy());
            worker = worker.ttl(Duration::from_mins(1)).name("packer-7");
            if let Some(stall) = duration(&command["stall_ms"]) {
                worker = worker.stall(stall);
            }
            if let Some(max_hold) = duration(&command["max_hold_ms"]) {
                worker = worker.max_hold(max_hold);
            }
            if let Some(old) = command["old"].as_str() {
                worker = worker.moved(old, text(&command["new"]));
            }
            work(worker, command).await.map(|()| Value::Null)
        }
    }
}

async fn work(worker: WorkerBuilder, command: &Value) -> Result<()> {
    match text(&command["do"]) {
        "boxed" => {
            let work = async |job: &mut Job| Ok::<_, Box<dyn Error + Send + Sync>>(ship(job, command).await?);
            worker.with(work).await.map_err(anyhow::Error::from_boxed)
        }
        "own type" => Ok(worker.with(async |job| ship(job, command).await.map_err(ShipError)).await?),
        _ => worker.with(async |job| attempt(job, command).await).await,
    }
}

async fn attempt(job: &mut Job, command: &Value) -> Result<()> {
    match text(&command["do"]) {
        "hang" => pending().await,
        "read" => Ok(job.http().get(text(&command["url"])).send().await.map(drop)?),
        "pause" => {
            job.pause_for(&[]).await?;
            let error = ship(job, command).await.err().context("a step ran after the pause")?;
            assert_eq!(error.kind(), ErrorKind::JobPaused);
            Ok(())
        }
        "pause with a clone" => {
            let _clone = job.clone();
            job.pause_for(&[]).await.err().map(drop).context("the job has paused")
        }
        "handled" => {
            drop(ship(job, command).await);
            bail!("something else has failed")
        }
        _ => ship(job, command).await.context("failed to ship"),
    }
}

async fn ship(job: &mut Job, command: &Value) -> Result<(), JobError> {
    let (url, body) = (text(&command["url"]), json!({"text": ""}));
    job.step("ship", &(), async |write, http| {
        let sent = if command["via"] == "gateway" {
            let request = http::Request::post(url).header("content-type", "application/json");
            write.to_gateway(request.body(body.to_string().into()).expect("a request")).await.map(drop)
        } else {
            write.send(http.post(url).json(&body)).await.map(drop)
        };
        if command["do"] == "ignored" { Ok(()) } else { sent }
    })
    .await
}
