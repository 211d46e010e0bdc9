//! Scenario 2: two commands under `exec` collide on the sample store, and `run undo` reverts the one that wrote.
use super::{
    context::{Actor, DemoContext, executable},
    verdict::Verdict,
    wire::{Request, print_line},
};
use crate::shared::{failure::Failure, local::write_private};
use axum::BoxError;
use http_body_util::BodyExt;
use ringfence_connect::{Body, HttpClient, Proxy, ProxyConfig, connector_via};
use ringfence_protocol::{Reason, RunId};
use std::time::Duration;
use tokio::{process::Command, time::timeout};

const NOTE: &str = "https://notes.test/plan";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run_scenario(context: &DemoContext) -> Result<Verdict, Failure> {
    print_line(
        "\n== 2. Two agents collide under `exec`: the gateway rejects the lost update, and a run is undone",
    )?;
    let a = context.actor("A", "bring the release forward").await?;
    let b = context.actor("B", "stop the release").await?;
    let before = exec(context, &a, None).await?;
    let first = exec(context, &b, Some("Do not release.")).await?;
    let second = exec(context, &a, Some("Release today.")).await?;
    let kept = exec(context, &a, None).await?;

    undo(context, &b).await?;
    let after = exec(context, &a, None).await?;

    let mut verdict = Verdict::new("lost update and undo");
    verdict.expect(first == "200 saved", format!("B's write: {first}"));
    verdict.expect(second == "412 stale_version", format!("A's write: {second}"));
    verdict.expect(kept == "200 Do not release.", format!("the note: {kept}"));
    verdict.expect(after == before && after != kept, format!("after the undo: {after}"));
    Ok(verdict)
}

/// Writes `text` to the note, or reads the note, with a command under `exec`. Returns the command's output.
async fn exec(context: &DemoContext, actor: &Actor, text: Option<&str>) -> Result<String, Failure> {
    let mut command = context.command()?;
    command.env("RINGFENCE_TOKEN", &actor.token).args(["exec", "--"]);
    command.arg(executable()?).args(["demo-agent", "note"]).args(text);
    let result = output_of(command, "`ringfence exec`").await?;

    let (method, step) = match text {
        Some(text) => ("PUT", format!("{} writes \"{text}\"", actor.name)),
        None => ("GET", format!("{} reads the plan", actor.name)),
    };
    Request::new(method, NOTE).print(&step, &result)?;
    Ok(result)
}

async fn undo(context: &DemoContext, actor: &Actor) -> Result<(), Failure> {
    let run =
        actor.run.parse::<RunId>().map_err(|error| Failure::local("failed to read the run's ID", error))?;
    context.client()?.api().end_run(run, Reason::shortened("finished"), None).await?;
    print_line(&format!("   {}'s run ends, and is undone: ringfence run undo {run} --apply", actor.name))?;

    let mut command = context.command()?;
    command.args(["run", "undo", &actor.run, "--apply"]);
    let output = output_of(command, "`ringfence run undo`").await?;
    output.lines().try_for_each(|line| print_line(&format!("      {line}")))
}

/// Runs a command that must succeed, and returns its standard output.
async fn output_of(mut command: Command, name: &str) -> Result<String, Failure> {
    let output = timeout(TIMEOUT, command.output())
        .await
        .map_err(|_| Failure::Local(format!("timed out waiting for {name}")))?
        .map_err(|error| Failure::local(&format!("failed to start {name}"), error))?;

    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if !output.status.success() {
        return Err(Failure::Local(format!("{name} failed ({}): {stdout}{stderr}", output.status)));
    }
    Ok(stdout.trim_end().to_owned())
}

/// Stands in for `curl`, which may not be installed. Returns the status, with the error code or else the body.
pub(super) async fn request_note(text: Option<String>) -> Result<String, BoxError> {
    let client = HttpClient::unpooled(connector_via(None, Some(&proxy_of_exec()?))?);
    let request = http::Request::builder().method(if text.is_some() { "PUT" } else { "GET" }).uri(NOTE);
    let request = request.body(Body::from(text.map(|text| text + "\n").unwrap_or_default()))?;

    let (head, body) = client.request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    let shown = head.headers.get("ringfence-error").map_or(&body[..], http::HeaderValue::as_bytes);
    Ok(format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(shown)))
}

fn proxy_of_exec() -> Result<Proxy, BoxError> {
    let url = std::env::var("HTTPS_PROXY")?;
    let (user, address) =
        url.trim_start_matches("http://").split_once('@').ok_or("HTTPS_PROXY has no user")?;
    let (name, password) = user.split_once(':').ok_or("HTTPS_PROXY has no password")?;

    // The connector takes a password only from a file. The working directory is the demo's own.
    let file = std::env::current_dir()?.join("proxy.password");
    write_private(&file, password.as_bytes())?;
    let config = ProxyConfig {
        url: format!("http://{address}"),
        username: Some(name.to_owned()),
        password_file: Some(file),
        exclude: Vec::new(),
    };
    Ok(config.load()?)
}
