//! Scenario 1: a job's worker is paused in the middle of a write, another takes over, and the first resumes.
use super::{
    context::{DemoContext, GrantedLease, LONG_TTL_MS, POLICY, expect, write},
    verdict::Verdict,
    wire::{Request, is_verbose, print_line},
    worker::{self, CHANNELS, CONTROL_PREFIX},
};
use crate::shared::failure::Failure;
use ringfence_platform::process::{Process, processes};
use ringfence_protocol::RunId;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::{io, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

fn scope() -> String {
    format!("notification-policy/{POLICY}")
}

pub(super) async fn run_scenario(context: &DemoContext) -> Result<Verdict, Failure> {
    print_line(
        "\n== 1. A worker stalls and another takes over: the guard rejects the first, and no step runs twice",
    )?;
    reset_policy(context).await?;
    let id = assign(context).await?;

    let mut a = WorkerProcess::start(context, id)?;
    let old_fence = a.read_control().await?.parse::<u64>();
    let old_fence = old_fence.map_err(|error| Failure::local("failed to read the worker's fence", error))?;
    // The second message means that a write has its grant, and is about to be sent.
    a.read_control().await?;
    a.freeze().await?;
    print_line("   A is paused with SIGSTOP just before its second write. B waits until A's lease expires.")?;

    let (job, fence) =
        worker::take(&context.client()?, id, LONG_TTL_MS, |request| worker::send("B", request)).await?;
    print_line(&format!("   B takes over with fence {fence}, and A resumes."))?;
    let late = a.resume().await?;
    a.wait_for_exit().await;

    worker::run_steps("B", job, &context.policy()).await?;
    let after = Request::new("GET", context.policy()).send().await?;
    let channels = &after.body["destinations"];
    print_line(&format!("   The service has {channels}."))?;

    let mut verdict = Verdict::new("takeover");
    verdict.expect(fence > old_fence, format!("fence {old_fence}, then {fence}"));
    verdict.expect(late == "409 stale_fence", format!("A's late write: {late}"));
    verdict.expect(*channels == json!(CHANNELS), format!("the channels are {channels}"));
    Ok(verdict)
}

/// Creates the policy without channels, or empties it if the directory was used before.
async fn reset_policy(context: &DemoContext) -> Result<(), Failure> {
    let owner = context.actor("owner", "set the prod alerts up").await?;
    let acquired = context.acquire_request(&owner, &scope()).send().await?;
    let held = GrantedLease::from(&expect(acquired, 201, "acquiring")?)?;

    let current = Request::new("GET", context.policy()).send().await?;
    let put =
        write("PUT", context.policy(), &held.grant).json(json!({"destinations": [], "severity": "high"}));
    let (put, status) = match current.status {
        404 => (put.with("If-None-Match", "*"), 201),
        _ => (put.with("If-Match", current.etag()?), 200),
    };
    expect(put.send().await?, status, "setting up the policy")?;
    context.release(&owner, &held).await
}

async fn assign(context: &DemoContext) -> Result<RunId, Failure> {
    // A finished job does not run again, so each demo in a directory needs another name.
    let name = format!("add-channels-{:08x}", rand::random::<u32>());
    let job = json!({"job": name, "write_set": [{"scope": scope(), "mode": "exclusive"}], "strict": true});
    let request = context.orchestrator_request("POST", "/v1/assignments").json(job);
    let assigned = request.show("An orchestrator assigns a job: add three channels to an alert").await?;
    assigned
        .text("id")
        .parse()
        .map_err(|_| Failure::Local(format!("assigning failed with {}", assigned.verdict())))
}

/// The worker process that the scenario pauses.
struct WorkerProcess {
    child: Child,
    pid: Pid,
    cues: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl WorkerProcess {
    fn start(context: &DemoContext, job: RunId) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::local("failed to start the worker process", error);
        let mut command = context.command()?;
        command.args(["demo-agent", "worker", &job.to_string(), &context.policy()]);
        command.args(is_verbose().then_some("--verbose")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let (Some(pid), Some(cues), Some(out)) = (pid, child.stdin.take(), child.stdout.take()) else {
            return Err(Failure::Local("the worker process exited at startup".to_owned()));
        };
        Ok(Self { child, pid, cues, lines: BufReader::new(out).lines() })
    }

    /// Forwards the worker's output until the next control message, and returns that message.
    async fn read_control(&mut self) -> Result<String, Failure> {
        let cue = async {
            while let Some(line) = self
                .lines
                .next_line()
                .await
                .map_err(|error| Failure::local("failed to read from the worker process", error))?
            {
                match line.strip_prefix(CONTROL_PREFIX) {
                    Some(cue) => return Ok(cue.to_owned()),
                    None => print_line(&line)?,
                }
            }
            Err(Failure::Local("the worker process exited early".to_owned()))
        };
        timeout(TIMEOUT, cue)
            .await
            .map_err(|_| Failure::Local("timed out waiting for output from the worker process".to_owned()))?
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    async fn freeze(&self) -> Result<(), Failure> {
        kill_process(self.pid, Signal::STOP)
            .map_err(|error| Failure::local("failed to pause the worker process", error))?;
        let is_paused = |process: &Process| process.pid == self.pid.as_raw_pid() && process.is_stopped();
        let stopped = async {
            while !processes().is_some_and(|all| all.iter().any(is_paused)) {
                tokio::time::sleep(POLL).await;
            }
        };
        timeout(TIMEOUT, stopped)
            .await
            .map_err(|_| Failure::Local("timed out waiting for the worker process to pause".to_owned()))
    }

    /// Lets the worker send its write, and returns the status and error code of the response.
    async fn resume(&mut self) -> Result<String, Failure> {
        kill_process(self.pid, Signal::CONT)
            .map_err(|error| Failure::local("failed to resume the worker process", error))?;
        let written = self.cues.write_all(b"\n").await;
        written.map_err(|error| Failure::local("failed to write to the worker process", error))?;
        self.read_control().await
    }

    async fn wait_for_exit(mut self) {
        if timeout(TIMEOUT, self.child.wait()).await.is_err() {
            self.child.kill().await.ok();
        }
    }
}
