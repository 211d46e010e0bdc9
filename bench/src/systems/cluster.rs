//! Process management and leader discovery for replicated systems.
use super::stop_all;
use crate::{load::Pending, server::Server};
use anyhow::{Context, Result, bail};
use std::time::{Duration, Instant};

/// Maximum time for the nodes to agree on a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// A function that returns the leader's index. Fails if a node does not respond or the nodes disagree.
pub(super) type FindLeader = fn(&[String]) -> Pending<'_, usize>;

/// A three-node cluster with a known leader.
#[derive(Debug)]
pub(crate) struct Cluster {
    servers: Vec<Server>,
    addresses: Vec<String>,
    leader: usize,
    find_leader: FindLeader,
}

impl Cluster {
    /// Waits until the nodes agree on a leader.
    pub(super) async fn settle(
        servers: Vec<Server>,
        addresses: Vec<String>,
        find_leader: FindLeader,
    ) -> Result<Self> {
        let mut cluster = Self { servers, addresses, leader: 0, find_leader };
        cluster.wait_for_leader().await?;
        Ok(cluster)
    }

    async fn wait_for_leader(&mut self) -> Result<()> {
        let started = Instant::now();
        loop {
            let asked = tokio::time::timeout(LEADER_TIMEOUT, (self.find_leader)(&self.addresses)).await?;
            match asked {
                Ok(leader) => {
                    self.leader = leader;
                    return Ok(());
                }
                Err(error) => {
                    for server in &mut self.servers {
                        server.check().with_context(|| format!("{error:#}"))?;
                    }
                    if started.elapsed() > LEADER_TIMEOUT {
                        return Err(error);
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the node addresses, leader first.
    pub(super) fn addresses(&self) -> Vec<String> {
        let led = self.leader..=self.leader;
        let (before, after) = (&self.addresses[..self.leader], &self.addresses[self.leader + 1..]);
        [&self.addresses[led], before, after].concat()
    }

    /// Returns the node addresses, starting with `node`, which counts from the leader.
    pub(super) fn addresses_from(&self, node: usize) -> Vec<String> {
        let mut addresses = self.addresses();
        addresses.rotate_left(node);
        addresses
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Server::pid).collect()
    }

    /// Sends `SIGKILL` to the leader.
    pub(crate) fn kill_leader(&mut self) -> Result<()> {
        self.servers[self.leader].kill()
    }

    /// Restarts the killed node and waits until all nodes agree on a leader.
    pub(crate) async fn recover(&mut self) -> Result<()> {
        self.servers[self.leader].restart()?;
        self.wait_for_leader().await
    }

    pub(super) async fn stop(self) -> Result<()> {
        stop_all(self.servers).await
    }
}

/// Returns the leader index if all nodes report the same one.
pub(super) fn agreed_leader(named: &[usize]) -> Result<usize> {
    match named {
        [first, rest @ ..] if rest.iter().all(|other| other == first) => Ok(*first),
        _ => bail!("the nodes report different leaders: {named:?}"),
    }
}
