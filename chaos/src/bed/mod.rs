//! The test bed: real node processes on this machine that can be kept apart, killed, stopped and started again.
//!
//! [`Bed`] owns the processes, their folders and the network between them, and takes all of it away when it is dropped.
//! It does what it is told and judges nothing.
mod disk;
mod loopback;
mod namespaces;
mod net;
mod node;
mod relay;

pub(crate) use disk::{Mount, can_mount};
pub(crate) use net::Weather;
pub(crate) use node::can_fake_time;

use crate::history::{Event, Process, Recorder};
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

/// The operator's token of every cluster that is made here.
pub(crate) const OPERATOR: &str = "operator-token-of-a-test-bed";

/// The process of each node that has one.
pub(crate) type Pids = Arc<Mutex<BTreeMap<u64, u32>>>;

/// What a bed is like.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// How many nodes the cluster begins with.
    pub(crate) nodes: u64,
    /// How many more can be taken in.
    pub(crate) spares: u64,
    /// Whether the nodes that it begins with have file systems of their own.
    pub(crate) disks: bool,
    /// Whether each node's wall clock can be set.
    pub(crate) clocks: bool,
    /// Whether what nodes say to each other goes through the judge, which can then hold it up.
    pub(crate) relayed: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self { nodes: 3, spares: 0, disks: false, clocks: false, relayed: false }
    }
}

impl Plan {
    /// A bed that serves both as well as one can: a relay holds up what is said, but loses no packets, and is there only
    /// where nobody minds.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            nodes: self.nodes.max(other.nodes),
            spares: self.spares.max(other.spares),
            disks: self.disks || other.disks,
            clocks: self.clocks || other.clocks,
            relayed: self.relayed && other.relayed,
        }
    }
}

/// A cluster of processes.
#[derive(Debug)]
pub(crate) struct Bed {
    nodes: BTreeMap<u64, Node>,
    net: Net,
    program: PathBuf,
    folder: PathBuf,
    recorder: Arc<Recorder>,
    pids: Pids,
}

impl Bed {
    /// Prepares the nodes in an empty folder and starts those that the cluster begins with.
    pub(crate) fn start(plan: &Plan, program: &Path, folder: &Path, recorder: Arc<Recorder>) -> Result<Self> {
        let ids: Vec<_> = (1..=plan.nodes + plan.spares).collect();
        let net = Net::create(&ids, plan.relayed)?;
        let mut bed = Self {
            nodes: BTreeMap::new(),
            net,
            program: program.to_owned(),
            folder: folder.to_owned(),
            recorder,
            pids: Pids::default(),
        };
        let made = bed.ringfence().args(["cluster", "keygen"]).arg(folder.join("signing.pem")).output()?;
        ensure!(made.status.success(), "no signing key: {}", String::from_utf8_lossy(&made.stderr));
        fs::write(folder.join("operator.token"), OPERATOR)?;
        let initial: Vec<_> =
            (1..=plan.nodes).map(|id| format!("\"{id}={}\"", bed.net.addresses(id).found_at)).collect();
        for id in ids {
            let members = if id <= plan.nodes { initial.join(", ") } else { String::new() };
            let node = Node::prepare(folder, id, bed.net.addresses(id), &members, plan)?;
            bed.nodes.insert(id, node);
        }
        (1..=plan.nodes).try_for_each(|id| bed.spawn(id, id == 1))?;
        Ok(bed)
    }

    /// How the nodes are kept apart.
    pub(crate) const fn kind(&self) -> &'static str {
        self.net.kind()
    }

    /// The `ringfence` program.
    pub(crate) fn ringfence(&self) -> Command {
        Command::new(&self.program)
    }

    /// All nodes, running or not.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Where the API of each node is.
    pub(crate) fn urls(&self) -> Vec<(u64, String)> {
        self.nodes.keys().map(|id| (*id, format!("http://{}", self.net.addresses(*id).api))).collect()
    }

    /// Where its peers find a node.
    pub(crate) fn peer(&self, id: u64) -> String {
        self.net.addresses(id).found_at.clone()
    }

    pub(crate) fn node(&self, id: u64) -> Result<&Node> {
        self.nodes.get(&id).with_context(|| format!("there is no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> Result<&mut Node> {
        self.nodes.get_mut(&id).with_context(|| format!("there is no node {id}"))
    }

    fn spawn(&mut self, id: u64, bootstrap: bool) -> Result<()> {
        let mut command = self.net.enter(id, &self.program);
        command.arg("serve");
        if bootstrap {
            command.arg("--bootstrap");
        }
        self.node_mut(id)?.spawn(command)?;
        self.net.started(id, self.node(id)?.pid());
        self.note(id, Process::Up);
        Ok(())
    }

    /// Selects the binary for the nodes that start from now on.
    pub(crate) fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// Starts a node that isn't running.
    pub(crate) fn start_node(&mut self, id: u64) -> Result<()> {
        self.spawn(id, false)
    }

    /// `SIGKILL`, and waits until the process is gone.
    pub(crate) fn kill(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.kill()?;
        self.note(id, Process::Down);
        Ok(())
    }

    /// The whole machine goes: nothing that the node has not got rid of yet is sent for it any more, as the kernel does for
    /// a process that was killed.
    pub(crate) fn lose_power(&mut self, id: u64) -> Result<()> {
        self.kill(id)?;
        self.net.forget_connections(id)
    }

    /// Asks a node to stop, and waits until it has.
    pub(crate) async fn terminate(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.terminate().await?;
        self.note(id, Process::Down);
        Ok(())
    }

    /// Stops a process in its tracks, or lets it go on.
    pub(crate) fn pause(&mut self, id: u64, paused: bool) -> Result<()> {
        let (signal, state) =
            if paused { (Signal::STOP, Process::Paused) } else { (Signal::CONT, Process::Up) };
        self.node_mut(id)?.signal(signal, state)?;
        self.note(id, state);
        Ok(())
    }

    /// The processes of now, for those who look on.
    pub(crate) fn pids(&self) -> Pids {
        Arc::clone(&self.pids)
    }

    fn note(&self, node: u64, state: Process) {
        let mut pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner);
        match self.nodes.get(&node).and_then(Node::pid) {
            Some(pid) => pids.insert(node, pid),
            None => pids.remove(&node),
        };
        drop(pids);
        self.recorder.note(Event::Node { node, state });
    }

    /// Sets what happens to what nodes say to each other.
    pub(crate) fn set_weather(&mut self, weather: &Weather) -> Result<()> {
        self.net.apply(weather)
    }

    /// Whether what nodes say can be lost here, packet by packet.
    pub(crate) const fn can_lose_packets(&self) -> bool {
        self.net.can_lose_packets()
    }

    /// Waits until the process of a node has ended by itself, as was to be expected.
    pub(crate) async fn has_ended(&mut self, id: u64, patience: Duration) -> Result<bool> {
        let started = Instant::now();
        while started.elapsed() < patience {
            if self.node_mut(id)?.ended_by_itself()?.is_some() {
                self.note(id, Process::Down);
                return Ok(true);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(false)
    }

    /// Takes back all that was done to processes, clocks, disks and network, but for nodes of another life.
    pub(crate) fn heal(&mut self, members: &[u64]) -> Result<()> {
        self.net.apply(&Weather::default())?;
        for id in self.ids() {
            self.node(id)?.set_clock("+0")?;
            self.node(id)?.heal_disk()?;
            match self.node(id)?.state() {
                Process::Up => {}
                Process::Paused => self.pause(id, false)?,
                Process::Down | Process::Ended if members.contains(&id) => self.start_node(id)?,
                Process::Down | Process::Ended => {}
            }
        }
        Ok(())
    }

    /// Notes nodes whose process has ended by itself, and gives back the end of what they wrote.
    pub(crate) fn ended_by_themselves(&mut self) -> Result<Vec<(u64, String)>> {
        let mut ended = Vec::new();
        for (id, node) in &mut self.nodes {
            if let Some(status) = node.ended_by_itself()? {
                self.recorder.note(Event::Node { node: *id, state: Process::Ended });
                ended.push((*id, format!("{status}\n{}", node.log_tail())));
            }
        }
        Ok(ended)
    }

    /// Where the nodes write what they have to say.
    pub(crate) fn logs(&self) -> Vec<PathBuf> {
        self.nodes.values().map(|node| node.log().to_owned()).collect()
    }

    /// The folder of all that belongs to the cluster.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }
}
