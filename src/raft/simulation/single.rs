//! A cluster of one node, whose only fault is a restart on request.
use super::{
    net::SimulatedNetwork,
    node::{Node, address},
};
use crate::{raft::Consensus, simulated, tasks::Tasks};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::time::sleep;

const DAY_MS: u32 = 86_400_000;
/// Long enough for each of the node's periodic tasks to run.
const TIME_PER_STEP: Duration = Duration::from_millis(5100);
/// The first days pass one at a time, and the others in larger steps, which keeps a year cheap.
const SINGLE_DAYS: u32 = 10;
const DAYS_PER_STEP: u32 = 5;
const DAYS_PER_SNAPSHOT: u32 = 10;

#[derive(Clone)]
pub(crate) struct SingleNode {
    node: Node,
    network: Arc<SimulatedNetwork>,
    level: u32,
}

impl SingleNode {
    /// Starts the cluster, and waits until it has reached a feature level, which it then holds.
    pub(crate) async fn start(directory: &Path, tasks: &Tasks, level: u32) -> Self {
        let single = Self::open(&directory.join("node"), SimulatedNetwork::new(tasks.clone()), level).await;
        single.consensus().bootstrap(&[(1, address(1))].into()).await.unwrap();
        single.wait_until_ready().await;
        single
    }

    /// Cuts the power, and starts the node from the data that has survived.
    pub(crate) async fn restart(self) -> Self {
        self.node.log.fail();
        let image = self.node.log.image().to_owned();
        self.node.end().await;

        let single = Self::open(&image, self.network, self.level).await;
        single.wait_until_ready().await;
        single
    }

    /// Advances log time and the wall clock. A real node would write two entries in each second of these days.
    pub(crate) async fn age(&self, days: u32) {
        for day in 1..=days {
            self.consensus().shared().clock.skip(DAY_MS.into());
            simulated::shift_wall(DAY_MS.into());
            if day <= SINGLE_DAYS || day % DAYS_PER_STEP == 0 || day == days {
                sleep(TIME_PER_STEP).await;
            }
            if day % DAYS_PER_SNAPSHOT == 0 {
                self.consensus().shared().raft.trigger().snapshot().await.unwrap();
            }
        }
    }

    pub(crate) const fn consensus(&self) -> &Consensus {
        &self.node.consensus
    }

    async fn open(data: &Path, network: Arc<SimulatedNetwork>, level: u32) -> Self {
        let node =
            Node::start(1, data, &data.with_added_extension("image"), &network, 100_000, Some(level)).await;
        node.set_sync_ms(0);
        Self { node, network, level }
    }

    async fn wait_until_ready(&self) {
        let consensus = self.consensus();
        while consensus.shared().ready_term().is_none()
            || consensus.read(|state, _| state.identity().is_none() || state.level() < self.level)
        {
            sleep(Duration::from_millis(50)).await;
        }
    }
}
