//! The quorum check that all streams of a node share.
//!
//! A partitioned node receives no events, and its subscribers cannot distinguish that from an idle cluster.
use crate::raft::Consensus;
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Longer than an election, so that a leader change does not end streams.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct QuorumCheck {
    failures: watch::Sender<()>,
}

impl QuorumCheck {
    /// Performs a linearizable read periodically while a stream is open. Never returns.
    pub(crate) async fn run(&self, consensus: &Consensus) {
        loop {
            sleep(INTERVAL).await;
            if !self.failures.is_closed()
                && (consensus.exclusion().is_some()
                    || !matches!(timeout(TIMEOUT, consensus.read_point()).await, Ok(Ok(_))))
            {
                self.failures.send_replace(());
            }
        }
    }

    /// Returns when the next check fails.
    pub(super) async fn lost(&self) {
        self.failures.subscribe().changed().await.ok();
    }
}
