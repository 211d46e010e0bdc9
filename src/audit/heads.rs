//! Signed heads: how many records there are, and the root over all of them, put into the log by whoever leads.
use crate::{clock, raft::Consensus};
use ringfence_protocol::claims::AuditHeadClaims;
use std::time::Duration;
use tokio::time::timeout;

/// After this time a head is signed for however few there are.
const LONGEST: Duration = Duration::from_secs(10);
/// How long to wait before a node that does not lead looks again, and for a head to be written.
const PAUSE: Duration = Duration::from_secs(1);

/// Signs heads while this node leads.
pub(crate) async fn sign_heads(consensus: Consensus, sign: impl Fn(&AuditHeadClaims) -> Option<String>) {
    let mut progress = consensus.journal().progress();
    loop {
        if progress.wait_for(|progress| progress.uncovered > 0).await.is_err() {
            return std::future::pending().await;
        }
        // Whichever comes first.
        let milestone = progress.wait_for(|progress| progress.is_head_due);
        timeout(LONGEST.saturating_sub(since_last(&consensus)), milestone).await.ok();
        let Some(covered) = propose_due(&consensus, &sign).await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let written = progress.wait_for(|progress| progress.covered >= covered);
        timeout(PAUSE, written).await.ok();
    }
}

/// Puts the heads that are due into the log, and gives back how many records they cover. One after the other, and none behind one that
/// failed: a milestone that a later head covers would never get its own.
async fn propose_due(
    consensus: &Consensus,
    sign: impl Fn(&AuditHeadClaims) -> Option<String>,
) -> Option<u64> {
    let due = consensus.journal().view().filter(|_| consensus.signs_heads())?.heads_due(clock::wall());
    for claims in &due {
        if let Err(error) = consensus.propose_head(sign(claims)?).await {
            tracing::debug!(%error, "a signed head was not taken: it is signed again");
            return None;
        }
    }
    due.last().map(|claims| claims.size)
}

/// How long ago the last head was signed, by whichever node; for ever where there is none.
fn since_last(consensus: &Consensus) -> Duration {
    let at = consensus.journal().view().and_then(|view| view.signed_head()).map_or(0, |head| head.claims.at);
    Duration::from_millis(clock::wall().unix_ms().saturating_sub(at))
}
