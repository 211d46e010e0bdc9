//! The configuration, process, data directory and clock of one node.
use super::{TestbedConfig, disk::Mount, net::Addresses};
use crate::history::ProcessState;
use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

/// Maximum time for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of log lines shown when a node exits.
const TAIL_LINES: usize = 12;
/// Path of libfaketime, which is used to shift the wall clock but never the monotonic clock.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
/// Common node settings. State comparisons and snapshots are frequent, so that short runs exercise both.
const SETTINGS: &str = "insecure_plaintext = true\nraft.compare_every_ms = 1000\nraft.snapshot_every = 400\n";
/// Log filter. Enables the state digest messages, which are copied into the history.
const LOG: &str = "info,openraft=warn,ringfence_client=warn,ringfence::raft::peer_status=debug";

/// Returns whether libfaketime is installed.
pub(crate) fn can_fake_time() -> bool {
    Path::new(FAKETIME).exists()
}

#[derive(Debug)]
pub(crate) struct Node {
    config: PathBuf,
    data_dir: PathBuf,
    log: PathBuf,
    /// File from which libfaketime reads the clock offset, or `None` if clock faults are disabled.
    clock: Option<PathBuf>,
    mount: Option<Mount>,
    child: Option<Child>,
    paused: bool,
}

impl Node {
    pub(super) fn prepare(
        root: &Path,
        id: u64,
        addresses: &Addresses,
        initial: &str,
        plan: &TestbedConfig,
    ) -> Result<Self> {
        let data_dir = match plan.disks && id <= plan.nodes {
            true => root.join(format!("disk-{id}/data")),
            false => root.join(format!("node-{id}")),
        };
        let config = root.join(format!("node-{id}.toml"));
        let Addresses { api, peer, found_at } = addresses;
        // Alternate `api.threads`, so that faults exercise both threading modes.
        let threads = if id.is_multiple_of(2) { 2 } else { 0 };
        let text = format!(
            "{SETTINGS}node = {{ id = {id}, data_dir = \"{}\" }}\napi.listen = \"{api}\"\napi.threads = {threads}\n\
             peer = {{ listen = \"{peer}\", advertise = \"{found_at}\" }}\ncluster.initial = [{initial}]\n\
             auth.operator_token_file = \"operator.token\"\nsigning.key_files = [\"signing.pem\"]\n\
             audit.key_file = \"audit.key\"\n",
            data_dir.display()
        );
        fs::write(&config, text)?;
        let mount = (plan.disks && id <= plan.nodes).then(|| Mount::new(&root.join(format!("disk-{id}"))));
        let mount = mount.transpose()?;
        let clock = plan.clocks.then(|| root.join(format!("clock-{id}")));
        let log = root.join(format!("node-{id}.log"));
        let node = Self { config, data_dir, log, clock, mount, child: None, paused: false };
        node.set_clock("+0")?;
        Ok(node)
    }

    pub(crate) const fn state(&self) -> ProcessState {
        match (&self.child, self.paused) {
            (None, _) => ProcessState::Down,
            (Some(_), true) => ProcessState::Paused,
            (Some(_), false) => ProcessState::Up,
        }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn config(&self) -> &Path {
        &self.config
    }

    /// Returns the path of the node's log file.
    pub(crate) fn log(&self) -> &Path {
        &self.log
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(super) fn spawn(&mut self, mut command: Command) -> Result<()> {
        if self.child.is_some() {
            bail!("the node for {} is already running", self.config.display());
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        command.arg("--config").arg(&self.config).env("RINGFENCE_LOG", LOG);
        if let Some(clock) = &self.clock {
            command.env("LD_PRELOAD", FAKETIME).env("FAKETIME_TIMESTAMP_FILE", clock);
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().context("failed to start a node")?);
        self.paused = false;
        Ok(())
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    pub(super) async fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM, ProcessState::Up)?;
        let asked = Instant::now();
        while asked.elapsed() < STOP_TIMEOUT {
            if let Some(child) = &mut self.child
                && child.try_wait()?.is_some()
            {
                self.child = None;
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        bail!("the node for {} did not stop within {STOP_TIMEOUT:?}", self.config.display())
    }

    pub(super) fn signal(&mut self, signal: Signal, then: ProcessState) -> Result<()> {
        let child = self
            .child
            .as_ref()
            .with_context(|| format!("the node for {} is not running", self.config.display()))?;
        kill_process(Pid::from_child(child), signal)?;
        self.paused = then == ProcessState::Paused;
        Ok(())
    }

    pub(super) fn poll_exit(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Returns the last lines of the node's log.
    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Sets the wall clock offset, in libfaketime syntax: `+3600`, `-90`, `+0 x1.05`.
    pub(crate) fn set_clock(&self, offset: &str) -> Result<()> {
        match &self.clock {
            // Replace the file atomically, because libfaketime may be reading it.
            Some(clock) => {
                let next = clock.with_extension("next");
                fs::write(&next, format!("{offset}\n"))?;
                Ok(fs::rename(next, clock)?)
            }
            None => Ok(()),
        }
    }

    /// Returns the node's dedicated file system, if any.
    pub(crate) const fn mount(&self) -> Option<&Mount> {
        self.mount.as_ref()
    }

    pub(super) fn heal_disk(&self) -> Result<()> {
        self.mount.as_ref().map_or(Ok(()), Mount::heal)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already, and `drop` cannot return an error.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}
