//! Starts, monitors and stops a local server process.
use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Maximum time for a server to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period between `SIGTERM` and `SIGKILL`.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of log lines shown when a server fails.
const TAIL_LINES: usize = 12;

/// Returns a free port below the ephemeral range, so that a killed server can bind it again on restart.
pub(crate) fn free_port() -> Result<u16> {
    let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let mut ports = std::iter::repeat_with(|| rand::rng().random_range(10_240..32_000));
    ports.by_ref().take(10_000).find(free).context("failed to find a free port")
}

/// Runs a program and returns the version it prints.
pub(crate) fn version(program: &Path, argument: &str) -> Result<String> {
    let output = Command::new(program).arg(argument).output();
    let output = output.with_context(|| format!("{} is missing: run bench/peers", program.display()))?;
    parse_version(&String::from_utf8_lossy(&output.stdout))
        .with_context(|| format!("{} did not print a version", program.display()))
}

/// Extracts the first dotted number, such as `3.8.0` from `Zookeeper version: 3.8.0-5a02, built on …`.
pub(crate) fn parse_version(text: &str) -> Option<String> {
    let mut words = text.split(|character: char| !character.is_ascii_digit() && character != '.');
    words
        .find(|word| word.contains('.') && word.starts_with(|character: char| character.is_ascii_digit()))
        .map(str::to_owned)
}

/// A server process that is killed on drop.
#[derive(Debug)]
pub(crate) struct Server {
    command: Command,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts a process with its output appended to `log`.
    pub(crate) fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        let file = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child =
            command.spawn().with_context(|| format!("failed to start {:?}", command.get_program()))?;
        Ok(Self { command, child, log })
    }

    /// Restarts a killed server with the same command.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.child = self.command.spawn()?;
        Ok(())
    }

    /// Returns an error containing the log tail if the process has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        let ended = self.child.try_wait()?;
        ensure!(ended.is_none(), "a server exited unexpectedly:\n{}", self.log_tail());
        Ok(())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Polls `ready` until it succeeds. Fails on timeout or if the process exits.
    pub(crate) async fn wait_until<T, F>(&mut self, mut ready: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let started = Instant::now();
        loop {
            let error = match tokio::time::timeout(READY_TIMEOUT, ready()).await? {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            self.check().with_context(|| format!("{error:#}"))?;
            if started.elapsed() > READY_TIMEOUT {
                return Err(error).context("timed out waiting for a server to become ready");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Sends `SIGKILL` and waits for the process to exit.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends `SIGTERM`, then `SIGKILL` if the process does not exit in time.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.check()?;
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        let asked = Instant::now();
        while asked.elapsed() < STOP_TIMEOUT {
            if self.child.try_wait()?.is_some() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.kill()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already, and `drop` cannot return an error.
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_extracted_from_program_output() {
        let found = |text| parse_version(text).unwrap_or_default();
        assert_eq!(found("etcd Version: 3.4.23\nGit SHA: Not provided"), "3.4.23");
        assert_eq!(found("Zookeeper version: 3.8.0-5a02a05e, built on"), "3.8.0");
        assert_eq!(found("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)"), "15.18");
        assert_eq!(found("Redis server v=7.0.15 sha=0"), "7.0.15");
        assert_eq!(parse_version("none."), None);
    }
}
