//! Runs the commands of the job scenarios with the Rust client. The README describes them.
mod rust_agent;
mod rust_http;
mod rust_worker;

use bytes::Bytes;
use http::{HeaderName, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::{client::legacy, rt::TokioExecutor};
use ringfence_client::{
    Client, Error, ErrorKind, SendError,
    job::{HeldJob, JobError, JobWrite, describe_with_responses},
};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, from_value, json};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    io::{self, Write},
    rc::Rc,
    time::Duration,
};
use tokio::task::block_in_place;

/// An error in the form that the scenarios read.
struct Failure(Value);

impl Failure {
    fn new(class: &str, message: &str) -> Self {
        Self(json!({"error": class, "message": message}))
    }
}

fn class_of(problem: &Value) -> &'static str {
    match (text(&problem["error"]), text(&problem["field"])) {
        ("limit_exceeded", _) => "Error",
        (_, "redo") => "WriteLost",
        (_, "paused") => "AssignmentPaused",
        (_, "step" | "result") => "StepError",
        ("assignment_expired", _) if problem["state"] == "canceled" => "AssignmentCanceled",
        ("assignment_expired", _) => "AssignmentExpired",
        ("assignment_finished", _) => "AssignmentFinished",
        ("write_set_conflict", _) => "Conflict",
        _ if problem["category"] == "forbidden" => "Forbidden",
        ("run_ended" | "credential_revoked", _) => "LeaseLost",
        _ => "Error",
    }
}

impl From<JobError> for Failure {
    fn from(error: JobError) -> Self {
        let (class, code, response) = match &error {
            JobError::Cluster(Error::Invalid(_)) => ("StepError", Some("invalid_step"), None),
            JobError::Cluster(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                ("OutcomeUnknown", None, None)
            }
            JobError::Cluster(error) => {
                (class_of(&json!(error.problem())), error.code().map(ErrorCode::as_str), None)
            }
            JobError::Lost(_) => ("LeaseLost", None, None),
            JobError::ApprovalPending(_) => ("ApprovalPending", None, None),
            JobError::ApprovalDenied(_) => ("ApprovalDenied", None, None),
            JobError::Send(_) => ("Unavailable", None, None),
            JobError::AlreadyWritten(first) => {
                ("AlreadyWritten", None, first.response.as_ref().map(describe_response))
            }
            JobError::Status(response) => ("WriteRejected", None, Some(describe_response(response))),
            JobError::Unconfirmed(_) | _ => ("WriteRejected", None, None),
        };
        let created = if let JobError::AlreadyWritten(first) = &error { &first.created[..] } else { &[] };
        let message = error.to_string();
        Self(
            json!({"error": class, "code": code, "message": message, "response": response, "created": created}),
        )
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn reply(line: &Value) {
    writeln!(io::stdout(), "{line}").expect("the scenario reads each reply");
}

fn next_command() -> Option<Value> {
    let line = block_in_place(|| io::stdin().lines().next())?.ok()?;
    Some(serde_json::from_str(&line).expect("a command"))
}

fn outcome(result: Result<Value, Failure>) -> Value {
    result.map_or_else(|failure| failure.0, |value| json!({"ok": value}))
}

fn describe_response(response: &Response<Bytes>) -> Value {
    let headers: BTreeMap<_, _> =
        response.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().ok())).collect();
    json!({"status": response.status().as_u16(), "headers": headers, "body": String::from_utf8_lossy(response.body())})
}

fn with_headers(mut request: Request<Bytes>, headers: &Value) -> Request<Bytes> {
    for (name, value) in headers.as_object().into_iter().flatten() {
        let name = HeaderName::try_from(name).expect("a header's name");
        request.headers_mut().entry(name).or_insert(text(value).parse().expect("a header's value"));
    }
    request
}

async fn exchange(request: Request<Bytes>) -> Result<Response<Bytes>, SendError> {
    let http = legacy::Client::builder(TokioExecutor::new()).build_http();
    let (head, body) = match http.request(request.map(Full::new)).await {
        Ok(response) => response.into_parts(),
        Err(error) if error.is_connect() => return Err(SendError::NotSent(error.to_string())),
        Err(error) => return Err(SendError::NoAnswer(error.to_string())),
    };
    let body = body.collect().await.map_err(|error| SendError::NoAnswer(error.to_string()))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

fn request_of(command: &Value) -> Request<Bytes> {
    let request = Request::builder().method(text(&command["method"])).uri(text(&command["url"]));
    let request = request.body(text(&command["body"]).to_owned().into()).expect("a request");
    with_headers(request, &command["headers"])
}

async fn send(job: &HeldJob, step: Option<&mut JobWrite<'_>>, command: &Value) -> Result<Value, Failure> {
    let request = request_of(command);
    if request.method().is_safe() {
        let token = job.lease().run().token.as_ref().filter(|_| command["via"] == "gateway");
        let headers = token.map(|token| json!({"authorization": format!("Bearer {token}")}));
        let result = exchange(with_headers(request, &headers.unwrap_or_default())).await;
        return describe_result(result.map_err(JobError::from));
    }
    match step {
        Some(step) => write(step, command).await,
        None => {
            write(&mut job.resume().await?.write(command["name"].as_str().unwrap_or("write"))?, command).await
        }
    }
}

async fn write(write: &mut JobWrite<'_>, command: &Value) -> Result<Value, Failure> {
    if command["via"] == "gateway" {
        return describe_result(write.to_gateway(request_of(command)).await);
    }
    let wait = Duration::from_millis(command["wait_ms"].as_u64().unwrap_or(0));
    write.request_approval(command["request_approval"] != false);
    describe_result(write.wait_for_approval(wait).to_guard(request_of(command)).await)
}

fn describe_result(result: Result<Response<Bytes>, JobError>) -> Result<Value, Failure> {
    match result {
        Ok(response) => Ok(describe_response(&response)),
        Err(JobError::Status(response)) => {
            // The other SDKs raise the cluster's refusal of a gateway write, because they return any other status.
            let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            if response.headers().contains_key("ringfence-error") && problem["field"] == "write_set" {
                return Err(Failure::new(class_of(&problem), text(&problem["detail"])));
            }
            Ok(describe_response(&response))
        }
        Err(JobError::Send(error)) => Err(Failure::new("OutcomeUnknown", &error.to_string())),
        Err(error) => Err(error.into()),
    }
}

async fn assign(command: &Value) -> Result<Value, Failure> {
    let client = Client::new([text(&command["url"])], text(&command["token"])).expect("a client");
    let write_set = json!([{"scope": command["scope"], "mode": "exclusive"}]);
    let request = json!({"job": command["job"], "write_set": write_set, "redo": command["redo"], "wait_ms": command["wait_ms"]});
    let assigned = client.assign_job(&from_value(request).expect("an assignment")).await;
    Ok(json!(assigned.map_err(JobError::from)?.body.id))
}

async fn resume(job: &HeldJob) -> Result<Value, Failure> {
    let resumed = job.resume().await?;
    let (job, responses) = (&resumed.job, resumed.responses().await?);
    let writes = job.history.iter().filter(|entry| entry.target.is_some()).map(|entry| {
        let response = responses.get(&entry.number).map(describe_response);
        json!({"name": entry.name, "outcome": entry.outcome, "response": response})
    });
    let (text, writes) = (describe_with_responses(job, &responses), writes.collect::<Vec<_>>());
    Ok(json!({"text": text, "may_be_incomplete": job.may_be_incomplete, "writes": writes}))
}

#[derive(Default)]
struct Driver {
    workers: RefCell<BTreeMap<String, Rc<HeldJob>>>,
    /// The URL and token of the latest `take`, and its client.
    client: RefCell<Option<([String; 2], Client)>>,
}

impl Driver {
    /// Executes commands until one ends the function that is running.
    async fn serve(&self, mut write: Option<&mut JobWrite<'_>>) -> Result<Value, Failure> {
        while let Some(command) = next_command() {
            let result = match text(&command["do"]) {
                "return" => return Ok(command["value"].clone()),
                "raise" => break,
                "assign" => Box::pin(assign(&command)).await,
                "cancel" => Box::pin(self.cancel(&command)).await,
                "take" if command["remembers_reads"] == true => {
                    Box::pin(rust_http::attempt(self.client_for(&command), &command)).await
                }
                "take" => self.take(&command).await,
                "finish" | "pause" | "release" => self.end(&command).await,
                _ => Box::pin(self.execute(write.as_deref_mut(), &command)).await,
            };
            reply(&outcome(result));
        }
        Err(Failure::new("Crash", "the function has failed"))
    }

    async fn cancel(&self, command: &Value) -> Result<Value, Failure> {
        let (_, client) = self.client.borrow().clone().expect("an earlier take");
        let id = text(&command["assignment"]).parse().expect("an assignment");
        let canceled = match command["only_this_id"].as_bool() {
            Some(only_this_id) => client.cancel_job_with(id, only_this_id).await,
            None => client.cancel_job(id).await,
        };
        match canceled {
            // The other SDKs log this refusal.
            Err(error) if error.code() == Some(ErrorCode::InvalidTransition) => tracing::warn!("{error}"),
            result => drop(result.map_err(JobError::from)?),
        }
        Ok(Value::Null)
    }

    /// Reuses the client, which retains its failed takes. Beside another worker, `settled` would wait for that one.
    fn client_for(&self, command: &Value) -> Client {
        let address = ["url", "token"].map(|name| text(&command[name]).to_owned());
        let client = match self.client.take() {
            Some((latest, client)) if latest == address && self.workers.borrow().is_empty() => client,
            _ => Client::new([address[0].as_str()], &address[1]).expect("a client"),
        };
        *self.client.borrow_mut() = Some((address, client.clone()));
        client
    }

    async fn take(&self, command: &Value) -> Result<Value, Failure> {
        let client = self.client_for(command);
        let id = text(&command["assignment"]).parse().expect("an assignment");
        let terms = from_value(json!({"ttl_ms": command["ttl_ms"], "queue_attempt": command["attempt"]}))
            .expect("terms");
        let (wait, headers) =
            (Duration::from_millis(command["wait_ms"].as_u64().unwrap_or(0)), command["headers"].clone());

        let routing: Vec<_> = command["routing"].as_array().into_iter().flatten().map(text).collect();
        let http = move |request| exchange(with_headers(request, &headers));
        let taken = if let Some(moved) = command["moved"].as_object() {
            let moved: Vec<_> = moved.iter().map(|(old, new)| (old.as_str(), text(new))).collect();
            let routing = command["routing"].is_array().then_some(routing.as_slice());
            Box::pin(client.take_job_with_moved(id, &terms, wait, routing, &moved, http)).await
        } else if command["routing"].is_null() {
            Box::pin(client.take_job(id, &terms, wait, http)).await
        } else {
            Box::pin(client.take_job_with_routing(id, &terms, wait, &routing, http)).await
        };
        if taken.is_err() {
            client.settled().await;
        }

        let job = taken?;
        let attempt = json!(job.lease().attempt());
        self.workers.borrow_mut().insert(command["worker"].to_string(), Rc::new(job));
        Ok(attempt)
    }

    async fn end(&self, command: &Value) -> Result<Value, Failure> {
        let worker =
            self.workers.borrow_mut().remove(&command["worker"].to_string()).and_then(Rc::into_inner);
        let job = worker.ok_or_else(|| Failure::new("StepError", "a step is still running"))?;
        let client = job.lease().client().clone();

        let result = match text(&command["do"]) {
            "finish" => job.finish().await,
            "pause" => job.pause().await,
            _ => {
                drop(job);
                Ok(())
            }
        };
        client.settled().await;
        Ok(result.map(|()| Value::Null)?)
    }

    async fn execute(&self, write: Option<&mut JobWrite<'_>>, command: &Value) -> Result<Value, Failure> {
        let worker = self.workers.borrow().get(&command["worker"].to_string()).cloned();
        let job = &*worker.ok_or_else(|| Failure::new("LeaseLost", "the attempt has ended"))?;

        match text(&command["do"]) {
            "step" => self.step(job, command).await,
            "send" => send(job, write, command).await,
            "resume" => resume(job).await,
            "env" => Ok(job.env().await?.into_iter().collect()),
            other => Err(Failure::new("Unsupported", other)),
        }
    }

    async fn step(&self, job: &HeldJob, command: &Value) -> Result<Value, Failure> {
        let (name, arguments) = (text(&command["name"]), &command["arguments"]);
        let function = async |write: &mut JobWrite<'_>| {
            reply(&json!({"running": true}));
            self.serve(Some(write)).await
        };
        match command["undoes"].as_str() {
            Some(original) => {
                job.undo(name, original, arguments, function).await.map(Option::unwrap_or_default)
            }
            None if command["rerunnable"] == true => job.rerunnable_step(name, arguments, function).await,
            None => job.step(name, arguments, function).await,
        }
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() {
    tracing_subscriber::fmt()
        .with_env_filter("warn,ringfence_client::job=debug")
        .with_ansi(false)
        .with_writer(io::stderr)
        .init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [mode, scope] if mode == "lease" => rust_agent::under_lease(scope).await.expect("the agent works"),
        [mode, id] if mode == "job" => {
            let error = rust_agent::in_job(id).await.expect_err("every attempt fails");
            tracing::warn!("{error:#}");
        }
        [mode, command] if mode == "worker" => reply(&rust_worker::run(command).await),
        _ => drop(Driver::default().serve(None).await),
    }
}
