//! The testbed: local node processes that can be partitioned, killed, paused and restarted.
//!
//! [`Testbed`] owns the processes, their directories and their network, and cleans up on drop. It injects faults
//! but performs no checks.
mod disk;
mod loopback;
mod namespaces;
mod net;
mod node;
mod relay;

pub(crate) use disk::{Mount, can_mount};
pub(crate) use net::{LinkQuality, NetworkConditions};
pub(crate) use node::can_fake_time;

use crate::history::{Event, ProcessState, Recorder};
use anyhow::{Context, Result, ensure};
use net::Net;
use node::Node;
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Operator token of every test cluster.
pub(crate) const OPERATOR: &str = "operator-token-of-a-test-bed";

/// Process IDs of the running nodes, by node ID.
pub(crate) type Pids = Arc<Mutex<BTreeMap<u64, u32>>>;

/// Testbed configuration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TestbedConfig {
    /// Number of initial members.
    pub(crate) nodes: u64,
    /// Number of spare nodes that can be added later.
    pub(crate) spares: u64,
    /// Whether each initial member has its own file system.
    pub(crate) disks: bool,
    /// Whether each node's wall clock can be set.
    pub(crate) clocks: bool,
    /// Whether peer traffic passes through relays, which can delay it.
    pub(crate) relayed: bool,
}

impl Default for TestbedConfig {
    fn default() -> Self {
        Self { nodes: 3, spares: 0, disks: false, clocks: false, relayed: false }
    }
}

impl TestbedConfig {
    /// Merges two configurations. Relays are used only if both require them, because relays rule out packet
    /// loss.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            nodes: self.nodes.max(other.nodes),
            spares: self.spares.max(other.spares),
            disks: self.disks || other.disks,
            clocks: self.clocks || other.clocks,
            relayed: self.relayed && other.relayed,
        }
    }
}

/// A cluster of local node processes.
#[derive(Debug)]
pub(crate) struct Testbed {
    nodes: BTreeMap<u64, Node>,
    net: Net,
    program: PathBuf,
    /// The feature level above which the nodes that start from now on do not let the cluster rise.
    held_level: Option<u64>,
    directory: PathBuf,
    recorder: Arc<Recorder>,
    pids: Pids,
}

impl Testbed {
    /// Prepares all nodes in an empty directory and starts the initial members.
    pub(crate) fn start(
        plan: &TestbedConfig,
        program: &Path,
        directory: &Path,
        recorder: Arc<Recorder>,
    ) -> Result<Self> {
        let ids: Vec<_> = (1..=plan.nodes + plan.spares).collect();
        let net = Net::create(&ids, plan.relayed)?;
        let mut testbed = Self {
            nodes: BTreeMap::new(),
            net,
            program: program.to_owned(),
            held_level: None,
            directory: directory.to_owned(),
            recorder,
            pids: Pids::default(),
        };
        for (group, file) in [("cluster", "signing.pem"), ("audit", "audit.key")] {
            let made = testbed.ringfence().args([group, "keygen"]).arg(directory.join(file)).output()?;
            ensure!(
                made.status.success(),
                "failed to generate {file}: {}",
                String::from_utf8_lossy(&made.stderr)
            );
        }
        fs::write(directory.join("operator.token"), OPERATOR)?;
        let initial: Vec<_> =
            (1..=plan.nodes).map(|id| format!("\"{id}={}\"", testbed.net.addresses(id).found_at)).collect();
        for id in ids {
            let members = if id <= plan.nodes { initial.join(", ") } else { String::new() };
            let node = Node::prepare(directory, id, testbed.net.addresses(id), &members, plan)?;
            testbed.nodes.insert(id, node);
        }
        (1..=plan.nodes).try_for_each(|id| testbed.spawn(id, id == 1))?;
        Ok(testbed)
    }

    /// Describes how the nodes are isolated.
    pub(crate) const fn kind(&self) -> &'static str {
        self.net.kind()
    }

    /// Returns a command that runs the `ringfence` binary.
    pub(crate) fn ringfence(&self) -> Command {
        Command::new(&self.program)
    }

    /// Returns the IDs of all nodes, including stopped ones.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the API URL of each node.
    pub(crate) fn urls(&self) -> Vec<(u64, String)> {
        self.nodes.keys().map(|id| (*id, format!("http://{}", self.net.addresses(*id).api))).collect()
    }

    /// Returns a node's advertised peer address.
    pub(crate) fn peer(&self, id: u64) -> String {
        self.net.addresses(id).found_at.clone()
    }

    pub(crate) fn node(&self, id: u64) -> Result<&Node> {
        self.nodes.get(&id).with_context(|| format!("node {id} is not in the testbed"))
    }

    fn node_mut(&mut self, id: u64) -> Result<&mut Node> {
        self.nodes.get_mut(&id).with_context(|| format!("node {id} is not in the testbed"))
    }

    fn spawn(&mut self, id: u64, bootstrap: bool) -> Result<()> {
        let mut command = self.net.enter(id, &self.program);
        command.arg("serve");
        command.envs(self.held_level.map(|level| ("RINGFENCE_CLUSTER_MAX_FEATURE_LEVEL", level.to_string())));
        if bootstrap {
            command.arg("--bootstrap");
        }
        self.node_mut(id)?.spawn(command)?;
        self.net.started(id, self.node(id)?.pid());
        self.record_state(id, ProcessState::Up);
        Ok(())
    }

    /// Selects the binary for the nodes that start from now on.
    pub(crate) fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// Sets or removes `cluster.max_feature_level` for the nodes that start from now on.
    pub(crate) const fn hold_level(&mut self, level: Option<u64>) {
        self.held_level = level;
    }

    /// Starts a stopped node.
    pub(crate) fn start_node(&mut self, id: u64) -> Result<()> {
        self.spawn(id, false)
    }

    /// Sends `SIGKILL` and waits for the process to exit.
    pub(crate) fn kill(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.kill()?;
        self.record_state(id, ProcessState::Down);
        Ok(())
    }

    /// Simulates power loss: kills the node and discards the buffered socket data that the kernel would
    /// otherwise still send.
    pub(crate) fn lose_power(&mut self, id: u64) -> Result<()> {
        self.kill(id)?;
        self.net.destroy_sockets(id)
    }

    /// Sends `SIGTERM` and waits for the process to exit.
    pub(crate) async fn terminate(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.terminate().await?;
        self.record_state(id, ProcessState::Down);
        Ok(())
    }

    /// Pauses a node with `SIGSTOP` or resumes it with `SIGCONT`.
    pub(crate) fn pause(&mut self, id: u64, paused: bool) -> Result<()> {
        let (signal, state) =
            if paused { (Signal::STOP, ProcessState::Paused) } else { (Signal::CONT, ProcessState::Up) };
        self.node_mut(id)?.signal(signal, state)?;
        self.record_state(id, state);
        Ok(())
    }

    /// Returns a shared view of the current process IDs, for monitoring.
    pub(crate) fn pids(&self) -> Pids {
        Arc::clone(&self.pids)
    }

    fn record_state(&self, node: u64, state: ProcessState) {
        let mut pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner);
        match self.nodes.get(&node).and_then(Node::pid) {
            Some(pid) => pids.insert(node, pid),
            None => pids.remove(&node),
        };
        drop(pids);
        self.recorder.record(Event::Node { node, state });
    }

    /// Sets the network conditions between nodes.
    pub(crate) fn set_network(&mut self, conditions: &NetworkConditions) -> Result<()> {
        self.net.apply(conditions)
    }

    /// Returns whether the testbed can inject packet loss.
    pub(crate) const fn can_lose_packets(&self) -> bool {
        self.net.can_lose_packets()
    }

    /// Waits for a node that is expected to exit. Returns `false` on timeout.
    pub(crate) async fn wait_for_exit(&mut self, id: u64, max_wait: Duration) -> Result<bool> {
        let started = Instant::now();
        while started.elapsed() < max_wait {
            if self.node_mut(id)?.poll_exit()?.is_some() {
                self.record_state(id, ProcessState::Down);
                return Ok(true);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(false)
    }

    /// Reverts all process, clock, disk and network faults. Stopped nodes are restarted only if they are in
    /// `members`.
    pub(crate) fn heal(&mut self, members: &[u64]) -> Result<()> {
        self.net.apply(&NetworkConditions::default())?;
        for id in self.ids() {
            self.node(id)?.set_clock("+0")?;
            self.node(id)?.heal_disk()?;
            match self.node(id)?.state() {
                ProcessState::Up => {}
                ProcessState::Paused => self.pause(id, false)?,
                ProcessState::Down | ProcessState::Ended if members.contains(&id) => self.start_node(id)?,
                ProcessState::Down | ProcessState::Ended => {}
            }
        }
        Ok(())
    }

    /// Records the nodes that exited unexpectedly, and returns the exit status and log tail of each.
    pub(crate) fn unexpected_exits(&mut self) -> Result<Vec<(u64, String)>> {
        let mut ended = Vec::new();
        for (id, node) in &mut self.nodes {
            if let Some(status) = node.poll_exit()? {
                self.recorder.record(Event::Node { node: *id, state: ProcessState::Ended });
                ended.push((*id, format!("{status}\n{}", node.log_tail())));
            }
        }
        Ok(ended)
    }

    /// Returns the paths of the nodes' log files.
    pub(crate) fn logs(&self) -> Vec<PathBuf> {
        self.nodes.values().map(|node| node.log().to_owned()).collect()
    }

    /// Returns the testbed's root directory.
    pub(crate) fn root_dir(&self) -> &Path {
        &self.directory
    }
}
