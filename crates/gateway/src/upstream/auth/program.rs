//! One run of a program that prints a credential.
use futures_util::future::try_join;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::{io, process::Stdio};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
};

const MAX_OUTPUT_BYTES: u64 = 64 << 10;

/// Kills a program that has not finished, with its children.
struct Unfinished(Option<Pid>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            kill_process_group(group, Signal::KILL).ok();
        }
    }
}

async fn read_start(mut pipe: impl AsyncRead + Unpin, start: &mut Vec<u8>) -> io::Result<u64> {
    (&mut pipe).take(MAX_OUTPUT_BYTES).read_to_end(start).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await
}

/// Runs a credential's program and returns its JSON output. Dropping the future kills the program.
///
/// # Errors
/// Returns the rest of a sentence that starts with the program. `message` then has its standard error.
pub async fn run_credential_program(
    words: &[String],
    variables: &[(String, String)],
    message: &mut Vec<u8>,
) -> Result<Value, String> {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env_remove("RINGFENCE_TOKEN").envs(variables.iter().cloned()).process_group(0);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("`{}` cannot start ({error})", words[0]))?;
    let mut unfinished = Unfinished(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));

    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or("has no pipes")?;
    let mut output = Vec::new();
    // A daemon that the program starts, such as a key agent, can keep the standard error open.
    let log = async {
        read_start(stderr, message).await.ok();
        std::future::pending().await
    };
    let finished = tokio::select! {
        biased;
        never = log => never,
        finished = try_join(child.wait(), read_start(stdout, &mut output)) => finished,
    };
    let (status, ..) = finished.map_err(|error| format!("cannot be read ({error})"))?;
    unfinished.0.take();
    if !status.success() {
        return Err(format!("failed with {status}"));
    }

    // The parser's error could quote the secret.
    serde_json::from_slice(&output).map_err(|_| "did not print JSON".to_owned())
}
