//! Tree head signing. The leader signs the record count and Merkle root, and replicates the result through
//! the Raft log.
use crate::{clock, raft::Consensus};
use ringfence_protocol::claims::AuditHeadClaims;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum interval between tree heads while any record is uncovered.
const MAX_HEAD_INTERVAL: Duration = Duration::from_secs(10);
/// The retry interval on a non-leader, and the timeout for a tree head to be written.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Signs tree heads while this node is the leader.
pub(crate) async fn sign_heads(consensus: Consensus, sign: impl Fn(&AuditHeadClaims) -> Option<String>) {
    let mut progress = consensus.journal().progress();
    loop {
        if progress.wait_for(|progress| progress.uncovered > 0).await.is_err() {
            return std::future::pending().await;
        }
        // Wait for a milestone or the maximum interval, whichever comes first.
        let milestone = progress.wait_for(|progress| progress.is_head_due);
        timeout(MAX_HEAD_INTERVAL.saturating_sub(since_last(&consensus)), milestone).await.ok();
        let Some(covered) = propose_due(&consensus, &sign).await else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        let written = progress.wait_for(|progress| progress.covered >= covered);
        timeout(RETRY_INTERVAL, written).await.ok();
    }
}

/// Proposes the due tree heads in order and returns the number of records they cover.
///
/// Stops at the first failure, because a milestone covered by a later head would never get its own.
async fn propose_due(
    consensus: &Consensus,
    sign: impl Fn(&AuditHeadClaims) -> Option<String>,
) -> Option<u64> {
    let due = consensus.journal().view().filter(|_| consensus.signs_heads())?.heads_due(clock::wall());
    for claims in &due {
        if let Err(error) = consensus.propose_head(sign(claims)?).await {
            tracing::debug!(%error, "failed to propose a signed tree head; retrying");
            return None;
        }
    }
    due.last().map(|claims| claims.size)
}

/// Returns the time since any node last signed a tree head, or since the Unix epoch if none has.
fn since_last(consensus: &Consensus) -> Duration {
    let at = consensus.journal().view().and_then(|view| view.signed_head()).map_or(0, |head| head.claims.at);
    Duration::from_millis(clock::wall().unix_ms().saturating_sub(at))
}
