//! The quorum check that all streams of a node share.
//!
//! A partitioned node receives no events, and its subscribers cannot distinguish that from an idle cluster. A frozen one
//! cannot even end their streams, so each check that passes also sends them a heartbeat.
use crate::raft::Consensus;
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Longer than an election, so that a leader change does not end streams.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The silence after which a subscriber leaves this node. It allows for an election between two checks.
pub(super) const IDLE_TIMEOUT_MS: u16 = 3500;

#[derive(Debug, Default)]
pub(crate) struct QuorumCheck {
    failures: watch::Sender<()>,
    passes: watch::Sender<()>,
}

impl QuorumCheck {
    /// Performs a linearizable read periodically while a stream is open. Never returns.
    pub(crate) async fn run(&self, consensus: &Consensus) {
        loop {
            sleep(INTERVAL).await;
            if self.failures.is_closed() {
                continue;
            }
            let is_current = consensus.exclusion().is_none()
                && matches!(timeout(TIMEOUT, consensus.read_point()).await, Ok(Ok(_)));
            let result = if is_current { &self.passes } else { &self.failures };
            result.send_replace(());
        }
    }

    pub(super) fn heartbeats(&self) -> watch::Receiver<()> {
        self.passes.subscribe()
    }

    /// Returns when the next check fails.
    pub(super) async fn lost(&self) {
        self.failures.subscribe().changed().await.ok();
    }
}
