//! Recent chain history, used to sign tree heads and to check those signed by the leader.
use ringfence_audit::{Body, Chain, Hash, Link, Origin};
use ringfence_protocol::claims::AuditHeadClaims;
use std::{collections::VecDeque, sync::Arc};

/// Number of recent hashes retained.
const MAX_HASHES: usize = 8192;
/// Maximum number of milestones awaiting a tree head (about four million records). Beyond this, the oldest
/// get no head of their own.
const MAX_MILESTONES: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct ChainHistory {
    /// Hashes of the most recent records.
    hashes: VecDeque<Hash>,
    /// Milestones not covered by a tree head, oldest first.
    pub(super) milestones: Arc<VecDeque<AuditHeadClaims>>,
}

impl ChainHistory {
    /// Updates the history after `link` was appended to the chain.
    pub(super) fn observe(&mut self, origin: &Origin, chain: &Chain, link: &Link) {
        // An archive has no tree heads.
        if matches!(link.body, Body::Operation(_)) {
            return;
        }
        self.hashes.push_back(*chain.last());
        if self.hashes.len() > MAX_HASHES {
            self.hashes.pop_front();
        }
        if chain.is_at_milestone() {
            Arc::make_mut(&mut self.milestones).push_back(chain.head(origin, 0));
        }
        while self.milestones.len() > MAX_MILESTONES
            || self.milestones.front().is_some_and(|oldest| oldest.size <= chain.covered())
        {
            Arc::make_mut(&mut self.milestones).pop_front();
        }
    }

    /// Returns whether a tree head matches the chain, or `None` if it is too old to check.
    pub(super) fn agrees_with(&self, chain: &Chain, head: &AuditHeadClaims) -> Option<bool> {
        if let Some(own) = self.milestones.iter().find(|own| own.size == head.size) {
            return Some(own.hash == head.hash);
        }
        let ago = usize::try_from(chain.size().saturating_sub(head.size)).ok()?;
        self.hashes.iter().nth_back(ago).map(|own| hex::encode(own) == head.hash)
    }
}
