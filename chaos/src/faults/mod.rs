//! What is done to the cluster and to those who use it.
//!
//! A fault is *installed*, *skipped* where it can't be had here, or *indeterminate* where it may be there in part; in the
//! end everything is undone ([`Scene::heal`]), whatever came of it. A fault that can't be installed proves nothing
//! about ringfence, neither good nor bad.
mod clocks;
mod disks;
mod members;
mod network;
mod processes;
mod replication;

use crate::{
    bed::{Bed, Plan, Weather, can_fake_time, can_mount},
    history::{Event, FaultPhase},
    workload::Stage,
};
use anyhow::Result;
use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// How long a program may take to start here, where much else is going on.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Why a fault isn't there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Trouble {
    /// It can't be had on this machine.
    #[error("{0}")]
    Skipped(String),
    /// The judge failed on the way.
    #[error("{0:#}")]
    Broken(#[from] anyhow::Error),
}

impl From<std::io::Error> for Trouble {
    fn from(error: std::io::Error) -> Self {
        Self::Broken(error.into())
    }
}

type Struck = Result<(), Trouble>;

macro_rules! faults {
    ($( $name:ident = $text:literal, $what:literal; )*) => {
        /// Everything that can be done to a cluster.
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
    KillOne = "kill-one", "kill -9 of one node, the leader as often as not";
    KillMajority = "kill-majority", "kill -9 of a majority at the same time";
    KillAll = "kill-all", "kill -9 of all nodes at the same time";
    PauseLeader = "pause-leader", "SIGSTOP of the leader, for longer than an election and a lease";
    PauseMajority = "pause-majority", "SIGSTOP of a majority, for longer than a lease";
    CutLeader = "cut-leader", "the leader can't reach the others, nor they it";
    CutHalves = "cut-halves", "a majority on one side, a minority on the other";
    CutOneWay = "cut-one-way", "nothing of one node reaches the others; what they say reaches it";
    CutBridge = "cut-bridge", "two nodes can't reach each other; a third one reaches both";
    Flapping = "flapping", "a node is cut off and back again every few hundred milliseconds";
    Loss = "loss", "a part of all packets between nodes is lost";
    Delay = "delay", "everything that nodes say to each other is late";
    ClockJump = "clock-jump", "the wall clock of one node jumps by seconds or hours, forward and back";
    ClockDrift = "clock-drift", "the wall clocks of all nodes run at different speeds";
    FullDisk = "full-disk", "the disk of one node, or those of two, have no space left";
    SlowDisk = "slow-disk", "writes and fsyncs of one node wait for up to 800 ms, again and again";
    FailingDisk = "failing-disk", "the next write or fsync of one node fails";
    TornTail = "torn-tail", "a follower loses its power, and its last write is on the disk in part only";
    FlippedBit = "flipped-bit", "kill -9 of a follower whose log has another bit when it starts again";
    ExchangeNodes = "exchange-nodes", "a new node is added, another one removed";
    HandOver = "hand-over", "leadership is handed over again and again";
    RollingRestart = "rolling-restart", "every node is stopped and started, one after the other";
    Restore = "restore", "a backup under load, the loss of all nodes, and a restore";
    LargeEntries = "large-entries", "a follower misses megabytes of large log entries and has to catch up";
    LimitedBandwidth = "limited-bandwidth", "the same over links of 8 Mbit/s";
    DirectoryRollback = "directory-rollback", "a follower restarts from an older copy of its data directory";
    LostAnswers = "lost-answers", "clients lose answers to what was done; requests arrive twice";
}

/// All that a fault can reach.
pub(crate) struct Scene {
    pub(crate) bed: Bed,
    pub(crate) stage: Arc<Stage>,
    pub(crate) random: SmallRng,
    /// Those that are to be there in the end.
    pub(crate) members: Vec<u64>,
    /// Those that were never part of the cluster.
    spares: Vec<u64>,
    number: u32,
    name: &'static str,
}

impl Fault {
    /// What the bed has to be like for it.
    pub(crate) fn bed(self) -> Plan {
        let plan = Plan::default();
        match self {
            Self::LimitedBandwidth | Self::Delay => Plan { relayed: true, ..plan },
            // Where it can't be had, the fault says so.
            Self::ClockJump | Self::ClockDrift => Plan { clocks: can_fake_time(), ..plan },
            Self::FullDisk | Self::SlowDisk | Self::FailingDisk => Plan { disks: can_mount(), ..plan },
            Self::FlippedBit | Self::DirectoryRollback | Self::ExchangeNodes => Plan { spares: 10, ..plan },
            Self::Restore => Plan { spares: 15, ..plan },
            Self::KillOne
            | Self::KillMajority
            | Self::KillAll
            | Self::PauseLeader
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
            | Self::LostAnswers => plan,
        }
    }

    async fn strike(self, scene: &mut Scene) -> Struck {
        match self {
            Self::KillOne => processes::kill(scene, 1).await,
            Self::KillMajority => processes::kill(scene, scene.majority()).await,
            Self::KillAll => processes::kill(scene, scene.members.len()).await,
            Self::PauseLeader => processes::pause(scene, 1).await,
            Self::PauseMajority => processes::pause(scene, scene.majority()).await,
            Self::CutLeader => network::leader_alone(scene).await,
            Self::CutHalves => network::halves(scene).await,
            Self::CutOneWay => network::one_way(scene).await,
            Self::CutBridge => network::bridge(scene).await,
            Self::Flapping => network::flapping(scene).await,
            Self::Loss => network::loss(scene).await,
            Self::Delay => network::delay(scene).await,
            Self::ClockJump => clocks::jump(scene).await,
            Self::ClockDrift => clocks::drift(scene).await,
            Self::FullDisk => disks::full(scene).await,
            Self::SlowDisk => disks::slow(scene).await,
            Self::FailingDisk => disks::failing(scene).await,
            Self::TornTail => disks::torn_tail(scene).await,
            Self::FlippedBit => disks::flipped_bit(scene).await,
            Self::ExchangeNodes => members::exchange(scene).await,
            Self::HandOver => members::hand_over(scene).await,
            Self::RollingRestart => members::rolling_restart(scene).await,
            Self::LargeEntries => replication::large_entries(scene).await,
            Self::LimitedBandwidth => replication::limited_bandwidth(scene).await,
            Self::DirectoryRollback => replication::directory_rollback(scene).await,
            Self::Restore => members::restore(scene).await,
            Self::LostAnswers => {
                let mishaps = &scene.stage.access.mishaps;
                mishaps.lost.store(250, Ordering::Relaxed);
                mishaps.doubled.store(150, Ordering::Relaxed);
                scene.installed("25 % of answers are lost, 15 % of requests arrive twice");
                scene.hold(2000, 5000).await;
                Ok(())
            }
        }
    }
}

impl Scene {
    pub(crate) fn new(bed: Bed, stage: Arc<Stage>, members: Vec<u64>) -> Self {
        let random = stage.chance(0);
        let spares = bed.ids().into_iter().filter(|id| !members.contains(id)).rev().collect();
        Self { bed, stage, random, members, spares, number: 0, name: "" }
    }

    fn note(&self, phase: FaultPhase, detail: &str) {
        let (number, name, detail) = (self.number, self.name.to_owned(), detail.to_owned());
        self.stage.recorder.note(Event::Fault { number, name, phase, detail });
    }

    /// The fault is there from now on.
    fn installed(&self, detail: &str) {
        self.note(FaultPhase::Installed, detail);
    }

    /// Leaves everything as it is for a while.
    async fn hold(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.random.random_range(least_ms..=most_ms);
        tokio::time::sleep(Duration::from_millis(time)).await;
    }

    async fn leader(&self) -> Result<u64> {
        let status = self.stage.access.settled(&self.members).await?;
        status.leader.ok_or_else(|| anyhow::anyhow!("there is no leader"))
    }

    fn set_members(&mut self, change: impl FnOnce(&mut Vec<u64>)) {
        change(&mut self.members);
        self.stage.access.set_members(&self.members);
    }

    /// So many that the rest can't decide anything.
    const fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// A member that doesn't lead.
    async fn follower(&mut self) -> Result<u64> {
        let leader = self.leader().await?;
        let followers: Vec<_> = self.members.iter().copied().filter(|node| *node != leader).collect();
        Ok(followers[self.random.random_range(0..followers.len())])
    }

    fn need_spare(&self) -> Struck {
        match self.spares.is_empty() {
            true => Err(Trouble::Skipped("no node is left that was never part of it".to_owned())),
            false => Ok(()),
        }
    }

    /// Waits until the processes of these nodes answer, whatever they have to say.
    async fn answering(&self, nodes: &[u64]) -> Result<()> {
        let started = Instant::now();
        for node in nodes {
            while self.stage.access.seen_by(*node).await.is_none() {
                anyhow::ensure!(
                    started.elapsed() < START_LIMIT,
                    "node {node} does not answer after its start"
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Something that no node may do, seen by a fault itself.
    fn unexpected(&self, what: &str) {
        self.stage.recorder.note(Event::Unexpected { what: what.to_owned() });
    }

    /// So many members in any order; the leader comes first as often as not.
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

    /// Has a fault strike, and takes it back. Gives back whether it was there.
    pub(crate) async fn play(&mut self, fault: Fault) -> Result<bool> {
        self.number += 1;
        self.name = fault.name();
        let struck = fault.strike(self).await;
        match &struck {
            Ok(()) => {}
            Err(Trouble::Skipped(why)) => self.note(FaultPhase::Skipped, why),
            Err(Trouble::Broken(error)) => self.note(FaultPhase::Indeterminate, &format!("{error:#}")),
        }
        self.heal()?;
        // From here on the cluster itself is waited for, no more its programs.
        if let Err(error) = self.answering(&self.members).await {
            self.unexpected(&error.to_string());
        }
        if !matches!(struck, Err(Trouble::Skipped(_))) {
            self.note(FaultPhase::Undone, "");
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

    /// Whether all processes are as they were left here. Says what those wrote last that are not.
    pub(crate) async fn all_well(&mut self) -> Result<bool> {
        let ended = self.bed.ended_by_themselves()?;
        for (node, last) in &ended {
            crate::say(&format!("node {node} has ended by itself: {last}"));
        }
        Ok(ended.is_empty() && self.stage.access.settled(&self.members).await.is_ok())
    }

    /// Takes back all that can be taken back.
    fn heal(&mut self) -> Result<()> {
        let mishaps = &self.stage.access.mishaps;
        mishaps.lost.store(0, Ordering::Relaxed);
        mishaps.doubled.store(0, Ordering::Relaxed);
        self.bed.heal(&self.members)
    }

    fn set_weather(&mut self, weather: &Weather) -> Result<()> {
        self.bed.set_weather(weather)
    }
}
