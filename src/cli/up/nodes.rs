//! The node processes of a local cluster.
use super::{
    args::UpArgs,
    layout::{is_listening, log_file},
};
use ringfence_cli::shared::{failure::Failure, local::LocalNode, output};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    ffi::OsStr,
    fs::{self, File},
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

/// Time that a node has to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of log lines to show if a node fails to start.
const TAIL_LINES: usize = 5;

/// The processes, in node order. Any that are still running are killed on drop.
pub(super) struct Nodes {
    running: Vec<(LocalNode, Child)>,
}

impl Nodes {
    /// Starts one process per node. With `bootstrap`, node 1 initializes the cluster.
    ///
    /// # Errors
    /// Fails if a port is in use or a process cannot be started.
    pub(super) fn start(nodes: Vec<LocalNode>, bootstrap: bool, args: &UpArgs) -> Result<Self, Failure> {
        nodes.iter().try_for_each(require_free_ports)?;
        let mut running = Vec::new();
        for mut node in nodes {
            let child = spawn(&node, bootstrap && node.id == 1, args)
                .map_err(|error| Failure::local(&format!("failed to start node {}", node.id), error))?;
            node.pid = child.id().unwrap_or(0);
            running.push((node, child));
        }
        Ok(Self { running })
    }

    pub(super) fn list(&self) -> Vec<LocalNode> {
        self.running.iter().map(|(node, _)| node.clone()).collect()
    }

    /// Checks that no node has exited.
    ///
    /// # Errors
    /// Returns [`Failure::Local`] with the last lines of the exited node's log.
    pub(super) fn all_running(&mut self) -> Result<(), Failure> {
        for (node, child) in &mut self.running {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(Failure::Local(format!(
                    "node {} did not start ({status}):\n{}",
                    node.id,
                    tail(node)
                )));
            }
        }
        Ok(())
    }

    /// Reports each node that exits. Never returns.
    pub(super) async fn watch(&mut self) {
        loop {
            let (at, status) = self.next_exit().await;
            let (node, _) = self.running.remove(at);
            output::note(&format!(
                "node {} (pid {}) exited: {status}. Its log is {}. Restart it with:\n  ringfence \
                 serve --config {}",
                node.id,
                node.pid,
                log_file(&node).display(),
                node.config.display()
            ));
        }
    }

    pub(super) async fn next_exit(&mut self) -> (usize, String) {
        if self.running.is_empty() {
            return std::future::pending().await;
        }
        let ends = self.running.iter_mut().map(|(_, child)| Box::pin(child.wait()));
        let (status, at, _) = futures_util::future::select_all(ends).await;
        (at, status.map_or_else(|error| error.to_string(), |status: ExitStatus| status.to_string()))
    }

    /// Stops the nodes that are not members.
    pub(super) async fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        Self { running: self.running.extract_if(.., |(node, _)| !is_member(node.id)).collect() }.stop().await;
    }

    /// Sends SIGTERM to all nodes, and kills those that do not exit in time.
    pub(super) async fn stop(&mut self) {
        // The PID of a process that was already reaped may have been reused.
        for (node, _) in self.running.iter().filter(|(_, child)| child.id().is_some()) {
            signal(node, Signal::TERM);
        }
        for (node, child) in &mut self.running {
            if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
                output::note(&format!("node {} did not shut down in time; killing it", node.id));
                child.kill().await.ok();
            }
        }
        self.running.clear();
    }
}

fn signal(node: &LocalNode, signal: Signal) {
    if let Some(pid) = i32::try_from(node.pid).ok().and_then(Pid::from_raw) {
        // The process may have just exited.
        kill_process(pid, signal).ok();
    }
}

fn spawn(node: &LocalNode, bootstrap: bool, args: &UpArgs) -> std::io::Result<Child> {
    log_file(node).parent().map_or(Ok(()), fs::create_dir_all)?;
    let log = File::options().create(true).append(true).open(log_file(node))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("serve").arg("--config").arg(&node.config);
    if bootstrap {
        command.arg("--bootstrap");
    }
    // Configuration variables are meant for one node, but here they would override every node's file.
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(name)) {
        command.env_remove(name);
    }
    command
        .envs(args.max_feature_level.map(|level| ("RINGFENCE_CLUSTER_MAX_FEATURE_LEVEL", level.to_string())));
    // With a separate process group, Ctrl-C reaches only `up`, which stops the nodes in order.
    command.process_group(0).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    if args.background {
        // No person would stop the node if this process were killed. The pipe stays open for as long as it lives.
        let (reader, writer) = std::io::pipe()?;
        std::mem::forget(writer);
        command.envs(SETTINGS).arg("--until-end-of-input").stdin(reader);
    }
    command.spawn()
}

fn is_setting(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with("RINGFENCE_") && name != "RINGFENCE_LOG"
}

fn require_free_ports(node: &LocalNode) -> Result<(), Failure> {
    for address in [node.api.trim_start_matches("http://"), &node.peer] {
        if is_listening(address) {
            return Err(Failure::Local(format!(
                "address {address} for node {} is already in use. Stop any nodes left by an \
                 earlier `ringfence up` (their PIDs are in cluster.json), or use a new --dir with \
                 another --port or --port 0",
                node.id
            )));
        }
    }
    Ok(())
}

fn tail(node: &LocalNode) -> String {
    let text = fs::read_to_string(log_file(node)).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

pub(super) const POLL: Duration = Duration::from_millis(20);

/// The node's further settings, which bound its disk use. A single node needs no quick heartbeat.
pub(super) const SETTINGS: [(&str, &str); 4] = [
    ("RINGFENCE_AUDIT_KEEP_DAYS", "90"),
    ("RINGFENCE_RAFT_SNAPSHOT_EVERY", "10000"),
    ("RINGFENCE_RAFT_HEARTBEAT_MS", "2000"),
    ("RINGFENCE_RAFT_ELECTION_MS", "6000"),
];
