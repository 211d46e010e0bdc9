//! Detection of a node that was restarted from an older copy of its data directory.
//!
//! Within one term a follower never discards entries that it acknowledged to the leader. If it reports a conflict
//! at such an entry, it has lost data, possibly including votes. The leader notifies it, and it stays out of Raft
//! from then on. A leader elected after the rollback has no acknowledgement to compare, and cannot detect it.
use crate::storage::durable;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

const MARKER: &str = "rolled-back.json";

/// The error that a rolled-back node returns to peers and clients.
pub(crate) const ROLLED_BACK: &str = "the node was started from an older copy of its data directory and must not vote; \
    replace it with `ringfence cluster remove ID`, then `ringfence cluster add` with a new ID and an empty directory";

#[derive(Debug, Default)]
pub(crate) struct Rollbacks {
    local: AtomicBool,
    followers: Mutex<BTreeMap<u64, Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    term: u64,
    index: u64,
    rolled_back: bool,
}

impl Rollbacks {
    fn followers(&self) -> MutexGuard<'_, BTreeMap<u64, Progress>> {
        self.followers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the highest index that a follower acknowledged in this term.
    pub(crate) fn acknowledged(&self, node: u64, term: u64) -> Option<u64> {
        self.followers().get(&node).filter(|known| known.term == term).map(|known| known.index)
    }

    pub(crate) fn record_acknowledgement(&self, node: u64, term: u64, index: u64) {
        let mut followers = self.followers();
        let known = followers.entry(node).or_default();
        if (term, index) >= (known.term, known.index) {
            *known = Progress { term, index, rolled_back: false };
        }
    }

    pub(crate) fn report_follower(&self, node: u64) {
        if !std::mem::replace(&mut self.followers().entry(node).or_default().rolled_back, true) {
            tracing::error!(node, "a follower lost log entries: {ROLLED_BACK}");
        }
    }

    pub(crate) fn includes_follower(&self, node: u64) -> bool {
        self.followers().get(&node).is_some_and(|known| known.rolled_back)
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.local.load(Ordering::Relaxed)
    }

    /// Takes this node out of Raft.
    pub(crate) fn quarantine(&self) {
        if !self.local.swap(true, Ordering::Relaxed) {
            tracing::error!("{ROLLED_BACK}");
        }
    }
}

/// Makes the quarantine survive a restart.
pub(crate) fn flag(data_dir: &Path, acknowledged: u64) -> io::Result<()> {
    let marker = serde_json::json!({"format": 1, "acknowledged_index": acknowledged});
    durable::replace_file(data_dir, MARKER, marker.to_string().as_bytes())
}

pub(crate) fn is_flagged(data_dir: &Path) -> io::Result<bool> {
    data_dir.join(MARKER).try_exists()
}
