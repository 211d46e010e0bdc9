//! Fault injection for the cluster and its clients.
//!
//! A fault is *installed* if it took effect, *skipped* if the testbed does not support it, or *indeterminate*
//! if injection failed partway. [`Scenario::heal`] reverts it in every case. A fault that could not be injected
//! is no evidence for or against ringfence.
mod clocks;
mod disks;
mod final_restore;
mod hangs;
mod members;
mod network;
mod processes;
mod progress;
mod reconcile;
mod replication;

use crate::{
    history::{Event, FaultPhase},
    testbed::{NetworkConditions, Testbed, TestbedConfig, can_fake_time, can_mount},
    workload::RunContext,
};
use anyhow::Result;
use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// Maximum time for a node to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason a fault was not injected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FaultError {
    /// The testbed does not support the fault.
    #[error("{0}")]
    Skipped(String),
    /// The harness failed during injection.
    #[error("{0:#}")]
    Broken(#[from] anyhow::Error),
}

impl From<std::io::Error> for FaultError {
    fn from(error: std::io::Error) -> Self {
        Self::Broken(error.into())
    }
}

type FaultResult = Result<(), FaultError>;

macro_rules! faults {
    ($( $name:ident = $text:literal, $what:literal; )*) => {
        /// A fault that the harness can inject.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, clap::ValueEnum)]
        pub(crate) enum Fault {
            $( #[doc = $what] #[value(name = $text)] $name, )*
        }

        impl Fault {
            pub(crate) const ALL: &'static [Self] = &[$(Self::$name),*];

            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$name => $text),* }
            }
        }
    };
}

faults! {
    KillOne = "kill-one", "kill one node with SIGKILL, with a bias towards the leader";
    KillMajority = "kill-majority", "kill a majority with SIGKILL at the same time";
    KillAll = "kill-all", "kill all nodes with SIGKILL at the same time";
    PauseLeader = "pause-leader", "pause the leader with SIGSTOP for longer than an election and a lease TTL";
    PauseMajority = "pause-majority", "pause a majority with SIGSTOP for longer than a lease TTL";
    CutLeader = "cut-leader", "partition the leader from all other nodes";
    CutHalves = "cut-halves", "partition the cluster into a majority and a minority";
    CutOneWay = "cut-one-way", "block only the outgoing peer traffic of one node";
    CutBridge = "cut-bridge", "partition the cluster, leaving one node connected to both sides";
    Flapping = "flapping", "partition and reconnect one node every few hundred milliseconds";
    Loss = "loss", "drop a fraction of the packets between nodes";
    Delay = "delay", "delay all traffic between nodes";
    RandomLinks = "random-links", "draw each direction's delay, loss and bandwidth, and require progress meanwhile";
    StarvedLeader = "starved-leader", "let the leader run for only a few milliseconds at a time, and require progress meanwhile";
    FrozenStream = "frozen-stream", "pause the node that a guard follows, and limit how long a revoked grant passes";
    HungDisk = "hung-disk", "hang the leader's whole file system, and require a new leader and a timely revocation";
    ClockJump = "clock-jump", "step one node's wall clock forward or backward by seconds or hours";
    ClockDrift = "clock-drift", "run each node's wall clock at a different rate";
    FullDisk = "full-disk", "fill the disks of one or two nodes";
    SlowDisk = "slow-disk", "repeatedly stall one node's writes and fsyncs for up to 800 ms";
    FailingDisk = "failing-disk", "fail the next write or fsync of one node";
    TornTail = "torn-tail", "simulate a power loss that tears a follower's last write";
    FlippedBit = "flipped-bit", "kill a follower, flip bits in its log and restart it";
    ExchangeNodes = "exchange-nodes", "add a new node and remove another";
    HandOver = "hand-over", "transfer leadership repeatedly";
    RollingRestart = "rolling-restart", "restart each node in turn";
    Restore = "restore", "take a backup under load, kill all nodes and restore";
    LargeEntries = "large-entries", "make a follower catch up on megabytes of large log entries";
    LimitedBandwidth = "limited-bandwidth", "run large-entries over 8 Mbit/s links";
    DirectoryRollback = "directory-rollback", "restart a follower from an older copy of its data directory";
    LostResponses = "lost-answers", "drop responses to clients and duplicate their requests";
}

/// The testbed and run state that faults act on.
pub(crate) struct Scenario {
    pub(crate) testbed: Testbed,
    pub(crate) stage: Arc<RunContext>,
    pub(crate) random: SmallRng,
    /// Nodes that must be running after healing.
    pub(crate) members: Vec<u64>,
    /// Nodes that have never been members.
    spares: Vec<u64>,
    number: u32,
    name: &'static str,
}

impl Fault {
    /// Returns the testbed configuration that this fault requires.
    pub(crate) fn testbed_config(self) -> TestbedConfig {
        let plan = TestbedConfig::default();
        match self {
            Self::LimitedBandwidth | Self::Delay | Self::RandomLinks | Self::StarvedLeader => {
                TestbedConfig { relayed: true, ..plan }
            }
            // If the feature is unavailable, the fault reports itself as skipped.
            Self::ClockJump | Self::ClockDrift => TestbedConfig { clocks: can_fake_time(), ..plan },
            Self::FullDisk | Self::SlowDisk | Self::FailingDisk | Self::HungDisk => {
                TestbedConfig { disks: can_mount(), ..plan }
            }
            Self::FlippedBit | Self::DirectoryRollback | Self::ExchangeNodes => {
                TestbedConfig { spares: 10, ..plan }
            }
            Self::Restore => TestbedConfig { spares: 15, ..plan },
            Self::KillOne
            | Self::KillMajority
            | Self::KillAll
            | Self::PauseLeader
            | Self::FrozenStream
            | Self::PauseMajority
            | Self::CutLeader
            | Self::CutHalves
            | Self::CutOneWay
            | Self::CutBridge
            | Self::Flapping
            | Self::Loss
            | Self::TornTail
            | Self::LargeEntries
            | Self::HandOver
            | Self::RollingRestart
            | Self::LostResponses => plan,
        }
    }

    async fn inject(self, scenario: &mut Scenario) -> FaultResult {
        match self {
            Self::KillOne => processes::kill(scenario, 1).await,
            Self::KillMajority => processes::kill(scenario, scenario.majority()).await,
            Self::KillAll => processes::kill(scenario, scenario.members.len()).await,
            Self::PauseLeader => processes::pause(scenario, 1).await,
            Self::PauseMajority => processes::pause(scenario, scenario.majority()).await,
            Self::CutLeader => network::isolate_leader(scenario).await,
            Self::CutHalves => network::halves(scenario).await,
            Self::CutOneWay => network::one_way(scenario).await,
            Self::CutBridge => network::bridge(scenario).await,
            Self::Flapping => network::flapping(scenario).await,
            Self::Loss => network::loss(scenario).await,
            Self::Delay => network::delay(scenario).await,
            Self::RandomLinks => progress::random_links(scenario).await,
            Self::StarvedLeader => progress::starved_leader(scenario).await,
            Self::FrozenStream => hangs::frozen_stream(scenario).await,
            Self::HungDisk => hangs::hung_disk(scenario).await,
            Self::ClockJump => clocks::jump(scenario).await,
            Self::ClockDrift => clocks::drift(scenario).await,
            Self::FullDisk => disks::full(scenario).await,
            Self::SlowDisk => disks::slow(scenario).await,
            Self::FailingDisk => disks::failing(scenario).await,
            Self::TornTail => disks::torn_tail(scenario).await,
            Self::FlippedBit => disks::flipped_bit(scenario).await,
            Self::ExchangeNodes => members::exchange(scenario).await,
            Self::HandOver => members::transfer_leadership(scenario).await,
            Self::RollingRestart => members::rolling_restart(scenario).await,
            Self::LargeEntries => replication::large_entries(scenario).await,
            Self::LimitedBandwidth => replication::limited_bandwidth(scenario).await,
            Self::DirectoryRollback => replication::directory_rollback(scenario).await,
            Self::Restore => members::restore(scenario).await,
            Self::LostResponses => {
                let client_faults = &scenario.stage.access.client_faults;
                client_faults.lost.store(250, Ordering::Relaxed);
                client_faults.doubled.store(150, Ordering::Relaxed);
                scenario.installed("25 % of responses dropped, 15 % of requests duplicated");
                scenario.hold(2000, 5000).await;
                Ok(())
            }
        }
    }
}

impl Scenario {
    pub(crate) fn new(testbed: Testbed, stage: Arc<RunContext>, members: Vec<u64>) -> Self {
        let random = stage.rng_for(0);
        let spares = testbed.ids().into_iter().filter(|id| !members.contains(id)).rev().collect();
        Self { testbed, stage, random, members, spares, number: 0, name: "" }
    }

    fn record_phase(&self, phase: FaultPhase, detail: &str) {
        let (number, name, detail) = (self.number, self.name.to_owned(), detail.to_owned());
        self.stage.recorder.record(Event::Fault { number, name, phase, detail });
    }

    /// Records that the fault is now active.
    fn installed(&self, detail: &str) {
        self.record_phase(FaultPhase::Installed, detail);
    }

    /// Keeps the current conditions for a random time in the given range.
    async fn hold(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.random.random_range(least_ms..=most_ms);
        tokio::time::sleep(Duration::from_millis(time)).await;
    }

    async fn leader(&self) -> Result<u64> {
        let status = self.stage.access.wait_for_leader(&self.members).await?;
        status.leader.ok_or_else(|| anyhow::anyhow!("the cluster has no leader"))
    }

    fn set_members(&mut self, change: impl FnOnce(&mut Vec<u64>)) {
        change(&mut self.members);
        self.stage.access.set_members(&self.members);
    }

    /// Returns the quorum size.
    const fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Picks a random follower.
    async fn follower(&mut self) -> Result<u64> {
        let leader = self.leader().await?;
        let followers: Vec<_> = self.members.iter().copied().filter(|node| *node != leader).collect();
        Ok(followers[self.random.random_range(0..followers.len())])
    }

    fn need_spare(&self) -> FaultResult {
        match self.spares.is_empty() {
            true => Err(FaultError::Skipped("no spare node remains".to_owned())),
            false => Ok(()),
        }
    }

    /// Waits until each of the nodes responds to a status request.
    async fn wait_until_responsive(&self, nodes: &[u64]) -> Result<()> {
        let started = Instant::now();
        for node in nodes {
            while self.stage.access.node_status(*node).await.is_none() {
                anyhow::ensure!(
                    started.elapsed() < START_TIMEOUT,
                    "node {node} did not respond after starting"
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Records a violation observed by a fault injector.
    fn unexpected(&self, what: &str) {
        self.stage.recorder.record(Event::Unexpected { what: what.to_owned() });
    }

    /// Picks `count` random members. The leader is moved to the front with probability 0.5.
    async fn victims(&mut self, count: usize) -> Result<Vec<u64>> {
        let leader = self.leader().await?;
        let mut nodes = self.members.clone();
        nodes.shuffle(&mut self.random);
        if self.random.random_bool(0.5) {
            nodes.retain(|node| *node != leader);
            nodes.insert(0, leader);
        }
        nodes.truncate(count);
        Ok(nodes)
    }

    /// Injects a fault and heals it. Returns whether the injection succeeded.
    pub(crate) async fn run_fault(&mut self, fault: Fault) -> Result<bool> {
        self.number += 1;
        self.name = fault.name();
        let struck = fault.inject(self).await;
        match &struck {
            Ok(()) => {}
            Err(FaultError::Skipped(why)) => self.record_phase(FaultPhase::Skipped, why),
            Err(FaultError::Broken(error)) => {
                self.record_phase(FaultPhase::Indeterminate, &format!("{error:#}"));
            }
        }
        self.heal()?;
        // Wait for the processes first, so that recovery time excludes their startup.
        if let Err(error) = self.wait_until_responsive(&self.members).await {
            self.unexpected(&error.to_string());
        }
        if !matches!(struck, Err(FaultError::Skipped(_))) {
            self.record_phase(FaultPhase::Undone, "");
        }
        Ok(struck.is_ok())
    }

    /// Returns the lowest feature level among the members.
    pub(crate) async fn feature_level(&self) -> u64 {
        let mut lowest = u64::MAX;
        for node in &self.members {
            lowest =
                lowest.min(self.stage.access.metric(*node, "ringfence_feature_level").await.unwrap_or(0));
        }
        lowest
    }

    /// Returns whether no node exited unexpectedly and the members agree on a leader. Prints the log tail of
    /// each exited node.
    pub(crate) async fn is_healthy(&mut self) -> Result<bool> {
        let ended = self.testbed.unexpected_exits()?;
        for (node, last) in &ended {
            crate::print_progress(&format!("node {node} exited unexpectedly: {last}"));
        }
        Ok(ended.is_empty() && self.stage.access.wait_for_leader(&self.members).await.is_ok())
    }

    /// Reverts all reversible faults.
    fn heal(&mut self) -> Result<()> {
        let client_faults = &self.stage.access.client_faults;
        client_faults.lost.store(0, Ordering::Relaxed);
        client_faults.doubled.store(0, Ordering::Relaxed);
        self.stage.is_suspended.send_replace(false);
        self.testbed.heal(&self.members)
    }

    fn set_network(&mut self, conditions: &NetworkConditions) -> Result<()> {
        self.testbed.set_network(conditions)
    }
}
