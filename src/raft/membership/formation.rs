//! Automatic formation of a new cluster (`cluster.auto_bootstrap`).
//!
//! Only the initial member with the lowest ID forms it, and only if every other one responds that it has no
//! cluster. A node that lost its data therefore cannot form a second cluster: the others either have one or do
//! not respond.
use super::bootstrap::{BootstrapError, new_cluster_identity, probe_once};
use crate::{
    clock,
    raft::{consensus::Consensus, transport::handshake::Welcome},
};
use futures_util::future::join_all;
use std::{collections::BTreeMap, time::Duration};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time before the first log message, by which a normal start has finished.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

impl Consensus {
    /// Returns once this node is in a cluster, which it forms if it is the one to do so.
    pub(crate) async fn form_or_wait(&self, initial: &BTreeMap<u64, String>) -> Result<(), BootstrapError> {
        let (shared, at_start) = (self.shared(), self.shared().local_identity.get());
        let founder = initial.keys().next().copied().unwrap_or_default();
        let mut next_log = clock::monotonic() + FIRST_LOG_DELAY;
        while !self.is_initialized().await? {
            let probed = self.probe_founders(initial).await;
            // A handshake has made this node a member, and its log follows.
            if shared.local_identity.get().identity != at_start.identity {
                break;
            }
            let status = match probed {
                // Only the founder knows that the cluster is new. An empty node may also join an old one without a key.
                Ok(_) if founder == at_start.node && self.journal().is_keyless() => {
                    return Err(BootstrapError::NoAuditKey);
                }
                // An identity from an interrupted try is known to no other node, so it is replaced.
                Ok(welcomes) if founder == at_start.node => {
                    let identity = new_cluster_identity();
                    tracing::info!(cluster = %identity.cluster, "all initial members are empty; forming a new cluster");
                    return self.found(initial, welcomes, identity).await;
                }
                Ok(_) => {
                    format!("waiting for node {founder} to form the cluster; if it does not, check its log")
                }
                Err(status) => status,
            };
            if clock::monotonic() >= next_log {
                tracing::warn!("{status}");
                next_log = clock::monotonic() + LOG_INTERVAL;
            }
            self.set_bootstrap_hint(Some(status));
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Returns the handshakes of all initial members if none has a cluster, or else what this node waits for.
    async fn probe_founders(
        &self,
        initial: &BTreeMap<u64, String>,
    ) -> Result<BTreeMap<u64, Welcome>, String> {
        let (local_identity, local) = (&self.shared().local_identity, &self.shared().local_identity.get());
        let probes =
            initial.iter().filter(|(node, _)| **node != local.node).map(|(&node, address)| async move {
                (node, probe_once(&local_identity.transport, local, node, address).await)
            });
        let responses = join_all(probes).await;
        let has_cluster = |welcome: &Welcome| welcome.identity.is_some();
        if let Some((node, _)) =
            responses.iter().find(|(_, response)| response.as_ref().is_ok_and(has_cluster))
        {
            return Err(format!(
                "node {node} already belongs to a cluster, so this empty node will not form one; if node {} was a member, \
                 check node.data_dir and its mount; if its data was lost, replace it under a new ID (`ringfence cluster issue`, `remove` and `add`); after a \
                 restore, run `ringfence cluster add`",
                local.node
            ));
        }
        let welcomes = responses.into_iter().map(|(node, response)| match response {
            Ok(welcome) => Ok((node, welcome)),
            Err(error) => Err(format!(
                "waiting for node {node}, because a cluster forms only with all initial members: {error}; start that \
                 node, or check its host name, port and certificate"
            )),
        });
        welcomes.chain([Ok((local.node, Welcome::of(local)))]).collect()
    }
}
