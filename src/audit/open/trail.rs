//! Where the chain has been: what heads are signed for, and what signed heads are held against.
use ringfence_audit::{Body, Chain, Hash, Link, Origin, hex};
use ringfence_protocol::claims::AuditHeadClaims;
use std::{collections::VecDeque, sync::Arc};

/// How many of the last hashes are remembered.
const HASHES: usize = 8192;
/// How many milestones may wait for their heads: those of four million records. Beyond that the oldest get none of their own.
const MILESTONES: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Trail {
    /// Of the last records.
    hashes: VecDeque<Hash>,
    /// Those that no head covers, the oldest first.
    pub(super) milestones: Arc<VecDeque<AuditHeadClaims>>,
}

impl Trail {
    /// A link was added to the chain.
    pub(super) fn follow(&mut self, origin: &Origin, chain: &Chain, link: &Link) {
        // An archive has no heads.
        if matches!(link.body, Body::Operation(_)) {
            return;
        }
        self.hashes.push_back(*chain.last());
        if self.hashes.len() > HASHES {
            self.hashes.pop_front();
        }
        if chain.is_at_milestone() {
            Arc::make_mut(&mut self.milestones).push_back(chain.head(origin, 0));
        }
        while self.milestones.len() > MILESTONES
            || self.milestones.front().is_some_and(|oldest| oldest.size <= chain.covered())
        {
            Arc::make_mut(&mut self.milestones).pop_front();
        }
    }

    /// Whether a head was signed for the records that the chain has; `None` where that is too long ago to say.
    pub(super) fn agrees_with(&self, chain: &Chain, head: &AuditHeadClaims) -> Option<bool> {
        if let Some(own) = self.milestones.iter().find(|own| own.size == head.size) {
            return Some(own.hash == head.hash);
        }
        let ago = usize::try_from(chain.size().saturating_sub(head.size)).ok()?;
        self.hashes.iter().nth_back(ago).map(|own| hex(own) == head.hash)
    }
}
