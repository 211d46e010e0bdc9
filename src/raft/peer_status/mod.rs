//! Peer status polling. Every node polls all other members once per second.
//!
//! The reports drive four decisions:
//!
//! - A node stops if its state diverges from the majority.
//! - A node switches to a signing key once all voters publish it.
//! - The feature level rises once all members support a higher one.
//! - Finished operations are retained for the longest period configured on any member.
pub(crate) mod bulletin;
pub(crate) mod comparison;
mod digest;
pub(crate) mod health;
mod leader;
mod poll;
pub(crate) mod problems;
pub(crate) mod refusals;
mod upgrade;
mod verdict;

pub(crate) use digest::follow as follow_digests;
pub(crate) use leader::run as lead;
pub(crate) use poll::{founding_level, has_journals, others, run};

use crate::clock;
use ringfence_core::Retention;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// Number of recent state digests retained for comparison with peers that are slightly behind or ahead.
const MAX_DIGESTS: usize = 4;
/// Maximum age at which a status report counts as current.
const MAX_REPORT_AGE: Duration = Duration::from_secs(5);

/// SHA-256 of a state's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest(pub(crate) [u8; 32]);

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The status that a node reports to its peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    /// The node's software version.
    pub(crate) build: String,
    /// The highest feature level that the node supports.
    pub(crate) level: u32,
    /// The IDs of the keys that the node publishes.
    pub(crate) kids: Vec<String>,
    /// The configured retention period of finished operations.
    pub(crate) retention: Retention,
    /// Whether the node's journals are complete.
    pub(crate) has_journals: bool,
    /// The most recent state digests, with their log indexes.
    pub(crate) digests: Vec<(u64, Digest)>,
}

/// A member's status and the time it was received.
#[derive(Debug, Clone)]
struct Report {
    at: Instant,
    said: PeerStatus,
}

/// This node's status and the latest reports from its peers.
#[derive(Debug)]
pub(crate) struct PeerStatusTracker {
    /// The local key IDs, in configuration order.
    kids: Vec<String>,
    retention: Retention,
    max_level: u32,
    /// The level that all founding members support, if this node bootstrapped the cluster.
    pub(crate) founding_level: std::sync::OnceLock<u32>,
    reports: Mutex<BTreeMap<u64, Report>>,
    digests: Mutex<VecDeque<(u64, Digest)>>,
    /// The index of the signing key in `kids`.
    signing: AtomicUsize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PeerStatusTracker {
    pub(crate) fn new(kids: Vec<String>, retention: Retention, max_level: u32) -> Self {
        // Until peers have reported, use the oldest key, which is listed last.
        let signing = AtomicUsize::new(kids.len().saturating_sub(1));
        Self {
            kids,
            retention,
            max_level,
            founding_level: std::sync::OnceLock::new(),
            reports: Mutex::default(),
            digests: Mutex::default(),
            signing,
        }
    }

    pub(crate) fn describe(&self) -> PeerStatus {
        PeerStatus {
            build: env!("CARGO_PKG_VERSION").to_owned(),
            level: self.max_level,
            kids: self.kids.clone(),
            retention: self.retention,
            has_journals: false,
            digests: lock(&self.digests).iter().copied().collect(),
        }
    }

    /// Returns the index of the current signing key.
    pub(crate) fn signing_key(&self) -> usize {
        self.signing.load(Ordering::Relaxed)
    }

    fn record_status(&self, node: u64, said: PeerStatus) {
        lock(&self.reports).insert(node, Report { at: clock::monotonic(), said });
    }

    fn record_digest(&self, index: u64, digest: Digest) {
        let mut digests = lock(&self.digests);
        digests.push_back((index, digest));
        if digests.len() > MAX_DIGESTS {
            digests.pop_front();
        }
    }

    /// Discards the reports of nodes that are no longer members.
    fn retain_members(&self, is_member: impl Fn(u64) -> bool) {
        lock(&self.reports).retain(|node, _| is_member(*node));
    }

    /// Returns each peer's latest report, regardless of age.
    fn latest_reports(&self) -> BTreeMap<u64, PeerStatus> {
        lock(&self.reports).iter().map(|(node, report)| (*node, report.said.clone())).collect()
    }

    /// Returns the reports that are recent enough to count as current.
    fn fresh_reports(&self) -> BTreeMap<u64, PeerStatus> {
        let now = clock::monotonic();
        let reports = lock(&self.reports);
        let fresh =
            reports.iter().filter(|(_, report)| now.saturating_duration_since(report.at) <= MAX_REPORT_AGE);
        fresh.map(|(node, report)| (*node, report.said.clone())).collect()
    }
}
