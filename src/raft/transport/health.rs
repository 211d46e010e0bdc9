//! Logging of peer failures: one line per change of state, and a periodic summary while a failure lasts.
use super::{connection::PeerError, handshake::HelloRefusal};
use crate::clock;
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Shorter outages, such as one late heartbeat, are not logged.
const GRACE: Duration = Duration::from_millis(500);
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// The current outage of each peer.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth(Mutex<BTreeMap<u64, Outage>>);

#[derive(Debug)]
struct Outage {
    since: Instant,
    failures: u64,
    logged: Option<Instant>,
    rejected: bool,
}

impl PeerHealth {
    pub(crate) fn failed(&self, node: u64, error: &PeerError) {
        let now = clock::monotonic();
        let mut outages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let outage =
            outages.entry(node).or_insert(Outage { since: now, failures: 0, logged: None, rejected: false });
        outage.failures += 1;
        if matches!(error, PeerError::Refused { .. } | PeerError::Unproven { .. }) && !outage.rejected {
            outage.rejected = true;
            tracing::error!(node, %error, "peer handshake failed");
        } else if outage.logged.is_none() && now - outage.since >= GRACE {
            tracing::warn!(node, %error, "peer is unreachable");
        } else if outage.logged.is_some_and(|at| now - at >= SUMMARY_INTERVAL) {
            let seconds = (now - outage.since).as_secs();
            tracing::warn!(node, seconds, failures = outage.failures, %error, "peer is still unreachable");
        } else {
            return;
        }
        outage.logged = Some(now);
    }

    pub(crate) fn succeeded(&self, node: u64) {
        let outage = self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&node);
        if let Some(outage) = outage.filter(|outage| outage.logged.is_some()) {
            tracing::info!(node, seconds = clock::since(outage.since).as_secs(), "peer is reachable again");
        }
    }
}

/// Logs a rejected incoming handshake, once per peer, reason and interval.
pub(super) fn log_rejection(from: u64, refusal: &HelloRefusal) {
    /// The sender chooses its own ID, so the list needs a limit.
    const MAX_RECENT: usize = 32;
    static RECENT: Mutex<Vec<(u64, HelloRefusal, Instant)>> = Mutex::new(Vec::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent.retain(|(.., at)| clock::since(*at) < SUMMARY_INTERVAL);
    if recent.len() < MAX_RECENT && !recent.iter().any(|(node, known, _)| *node == from && known == refusal) {
        recent.push((from, refusal.clone(), clock::monotonic()));
        tracing::warn!(from, %refusal, "refused a peer");
    }
}
