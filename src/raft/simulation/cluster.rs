//! A simulated cluster with fault injection.
use super::{
    checker::Checker,
    net::SimulatedNetwork,
    node::{Node, address},
};
use crate::{
    raft::{Consensus, MemberChange},
    simulated::{below, record_event, shift_wall},
    tasks::Tasks,
};
use openraft::async_runtime::watch::WatchReceiver;
use ringfence_core::Request;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};

const NODES: u64 = 3;
const SNAPSHOT_EVERY: u64 = 60;
/// Time allowed for the cluster to recover after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for one request, matching that of the HTTP server.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for a membership change during faults, which last several seconds in total.
const CHANGING: Duration = Duration::from_secs(40);

pub(super) async fn pause(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

pub(super) struct Cluster {
    directory: PathBuf,
    pub(super) wires: Arc<SimulatedNetwork>,
    /// The running nodes.
    nodes: RefCell<BTreeMap<u64, Node>>,
    /// Current and joining members. Each is restarted after a power failure.
    members: RefCell<Vec<u64>>,
    starts: Cell<u64>,
    snapshot_every: u64,
    pub(super) power_failures: Cell<u64>,
    pub(super) exchanges: Cell<u64>,
}

impl Cluster {
    /// Starts three nodes and bootstraps a cluster.
    pub(super) async fn begin(directory: &Path, tasks: Tasks) -> Self {
        Self::form(directory, SimulatedNetwork::new(tasks), NODES, SNAPSHOT_EVERY).await
    }

    pub(super) async fn form(
        directory: &Path,
        wires: Arc<SimulatedNetwork>,
        nodes: u64,
        snapshot_every: u64,
    ) -> Self {
        let cluster = Self {
            directory: directory.to_owned(),
            wires,
            snapshot_every,
            nodes: RefCell::default(),
            members: RefCell::new((1..=nodes).collect()),
            starts: Cell::new(0),
            power_failures: Cell::new(0),
            exchanges: Cell::new(0),
        };
        for node in 1..=nodes {
            let data = cluster.directory.join(format!("{node}-new"));
            cluster.start(node, &data).await;
        }
        let initial = (1..=nodes).map(|node| (node, address(node))).collect();
        let first = cluster.node(1).expect("node 1 was just started");
        first.consensus.bootstrap(&initial).await.expect("no faults have been injected yet");
        cluster
    }

    async fn start(&self, node: u64, data: &Path) {
        self.starts.set(self.starts.get() + 1);
        let image = self.directory.join(format!("{node}-{}", self.starts.get()));
        let node_started = Node::start(node, data, &image, &self.wires, self.snapshot_every, None).await;
        self.nodes.borrow_mut().insert(node, node_started);
    }

    pub(super) fn node(&self, node: u64) -> Option<Node> {
        self.nodes.borrow().get(&node).cloned()
    }

    /// Returns the leader of the highest term.
    pub(super) fn leader(&self) -> Option<Consensus> {
        let leaders = self.running().into_iter().filter(|node| node.shared().leadership().mine);
        leaders.max_by_key(|node| node.shared().leadership().term)
    }

    /// Returns a random running node.
    pub(super) fn any(&self) -> Option<Consensus> {
        let nodes = self.nodes.borrow();
        let count = u64::try_from(nodes.len()).ok().filter(|count| *count > 0)?;
        let chosen = usize::try_from(below(count)).ok()?;
        nodes.values().nth(chosen).map(|node| node.consensus.clone())
    }

    pub(super) fn running(&self) -> Vec<Consensus> {
        self.nodes.borrow().values().map(|node| node.consensus.clone()).collect()
    }

    /// Injects a power failure on each node at a log write or fsync, then restarts the nodes after a delay.
    pub(super) async fn lose_power(&self, nodes: impl IntoIterator<Item = u64>) {
        let mut lost = Vec::new();
        for number in nodes {
            let Some(node) = self.node(number) else { continue };
            node.log.fail_in(u32::try_from(below(14)).unwrap_or(0));
            if timeout(Duration::from_millis(below(400)), node.log.wait_for_power_loss()).await.is_err() {
                node.log.fail();
            }
            record_event(("power", number));
            self.power_failures.set(self.power_failures.get() + 1);
            self.nodes.borrow_mut().remove(&number);
            let image = node.log.image().to_owned();
            node.end().await;
            lost.push((number, image));
        }
        pause(below(1200)).await;
        for (number, image) in lost {
            // Do not restart a node that was removed in the meantime.
            if self.members().contains(&number) {
                self.start(number, &image).await;
            }
        }
    }

    fn members(&self) -> Vec<u64> {
        self.members.borrow().clone()
    }

    /// Replaces a running or stopped node with an empty one, concurrently with other faults.
    pub(super) async fn replace_node(&self, judge: &Checker) {
        let place = usize::try_from(below(NODES)).unwrap_or(0);
        let gone = self.members.borrow_mut().remove(place);
        if below(2) == 0 {
            self.stop_node(gone).await;
        }
        self.change(judge, MemberChange::Remove { id: gone }).await;
        self.stop_node(gone).await;
        let id = NODES + 1 + self.exchanges.replace(self.exchanges.get() + 1);
        // From here on, the new node is also subject to power failures.
        self.start(id, &self.directory.join(format!("{id}-new"))).await;
        self.members.borrow_mut().push(id);
        self.change(judge, MemberChange::Add { id, peer: address(id), learner: false }).await;
        record_event(("exchanged", gone, id));
    }

    pub(super) async fn stop_node(&self, number: u64) {
        let node = self.nodes.borrow_mut().remove(&number);
        if let Some(node) = node {
            node.log.fail();
            node.end().await;
        }
    }

    /// Retries a membership change on random nodes until it completes.
    async fn change(&self, judge: &Checker, change: MemberChange) {
        let changed = async {
            loop {
                if let Some(node) = self.any()
                    && let Ok(Ok(changed)) =
                        timeout(REQUEST_TIMEOUT, node.change_members(change.clone())).await
                    && changed.complete
                {
                    return;
                }
                pause(50 + below(200)).await;
            }
        };
        let done = timeout(CHANGING, changed).await;
        judge.expect(done.is_ok(), || format!("{change:?} did not complete within {CHANGING:?}"));
    }

    /// Delivers the leader's snapshot late, after the log has advanced.
    async fn delay_a_snapshot(&self, victim: u64) {
        let leader = self.running().into_iter().find(|node| node.status().leader == Some(node.status().node));
        // A leader does not send snapshots to itself.
        let Some(leader) = leader.filter(|leader| leader.status().node != victim) else { return };
        let raft = leader.shared().raft.clone();
        let vote = raft.metrics().borrow_watched().vote;
        let Ok(Some(snapshot)) = raft.get_snapshot().await else { return };
        pause(below(1500)).await;
        if let Some(node) = self.node(victim) {
            let raft = node.consensus.shared().raft.clone();
            // A snapshot from a deposed leader is rejected, and one older than the state must have no effect.
            timeout(REQUEST_TIMEOUT, raft.install_full_snapshot(vote, snapshot)).await.ok();
        }
    }

    /// Injects one random fault, then heals it.
    pub(super) async fn inject_fault(&self) {
        let members = self.members();
        let victim = members[usize::try_from(below(members.len() as u64)).unwrap_or(0)];
        let others = members.iter().copied().filter(|other| *other != victim);
        match below(10) {
            0..=2 => self.lose_power([victim]).await,
            3 => self.lose_power(others).await,
            4 => self.lose_power(members).await,
            5 => {
                for other in others {
                    self.wires.partition(victim, other);
                    self.wires.partition(other, victim);
                }
                pause(200 + below(2000)).await;
            }
            6 => {
                for other in others {
                    let (from, to) = if below(2) == 0 { (victim, other) } else { (other, victim) };
                    self.wires.partition(from, to);
                }
                pause(200 + below(1500)).await;
            }
            7 => {
                let hours = i64::try_from(below(5)).unwrap_or(0) - 2;
                shift_wall(hours * 3_600_000);
            }
            8 => self.delay_a_snapshot(victim).await,
            _ => {
                if let Some(node) = self.node(victim) {
                    node.set_sync_ms(300);
                    pause(below(1500)).await;
                    node.set_sync_ms(3);
                }
            }
        }
        self.wires.heal();
    }

    /// Heals the network and waits until there is a leader and all nodes have caught up.
    pub(super) async fn heal(&self, judge: &Checker) {
        self.wires.heal();
        let whole = async {
            while !self.has_recovered().await {
                pause(50).await;
            }
        };
        let healed = timeout(RECOVERY_TIMEOUT, whole).await;
        judge.expect(healed.is_ok(), || format!("not whole {RECOVERY_TIMEOUT:?} after the last fault"));
    }

    async fn has_recovered(&self) -> bool {
        let nodes = self.running();
        let leader = nodes.iter().find(|node| node.status().leader == Some(node.status().node));
        let Some(leader) = leader else { return false };
        // Committing an entry of the current term also commits those left by earlier leaders.
        let Ok(ticked) = leader.tick().await else { return false };
        let reached = nodes.iter().map(|node| node.wait_applied(ticked));
        futures_util::future::join_all(reached).await.iter().all(Result::is_ok)
            && nodes.iter().all(Consensus::has_complete_journals)
    }
}

impl Consensus {
    pub(super) async fn tick(&self) -> Result<u64, crate::raft::Unavailable> {
        self.proposals().propose(Request::Tick).await.map(|applied| applied.index)
    }

    /// The segments of this node's audit journal.
    pub(super) fn journal_files(&self) -> BTreeMap<String, Vec<u8>> {
        let files = fs::read_dir(self.data_dir().join("audit")).unwrap().map(|file| file.unwrap());
        let segments = files.map(|file| (file.file_name().into_string().unwrap(), file.path()));
        let segments = segments.filter(|(name, _)| name.ends_with(".wal"));
        segments.map(|(name, path)| (name, fs::read(path).unwrap())).collect()
    }
}
