//! Reports to the cluster which waiters have a client on this node.
//!
//! A report names only what has changed since the one before it, so an idle queue costs one small log entry per
//! interval, whatever its length.
use super::waiters::WaiterRegistry;
use crate::{
    clock, ids,
    raft::{Consensus, Unavailable},
};
use ringfence_core::{Presence, PresenceReport, ReporterId, Request};
use ringfence_protocol::LeaseId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// Interval between reports: half the time for which the cluster waits for one, excluding the grace period.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Interval after a failed report, and the least between any two, so that a burst of changes shares one entry.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Time that reports may fail before waiters are directed to another node.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for one report. Allows for an election, but limits the wait if the network drops the request.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after a response for which a client that polls in batches counts as connected, because it polls again at once.
const NEXT_POLL_WITHIN: Duration = Duration::from_secs(1);
/// Time for which such a client keeps its positions without a poll. The cluster's grace period follows.
const BATCH_GRACE: Duration = Duration::from_millis(4500);

/// The way in which a client waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Polling {
    /// With a blocking request, or a poll of one lease.
    Single,
    /// With polls of several leases.
    Batched,
}

#[derive(Debug)]
struct Client {
    open_requests: usize,
    polling: Polling,
    /// The end of the last request, and whether that got its response.
    last_end: (Instant, bool),
    /// Whether a request has ended since the last report, which must still show whether that was a disconnect.
    is_fresh: bool,
}

impl Client {
    /// Returns the state to report, or `None` once the node no longer serves the waiter.
    fn presence(&self, now: Instant) -> Option<Presence> {
        let is_batched = self.polling == Polling::Batched;
        let (ended, has_responded) = self.last_end;
        let idle = now.saturating_duration_since(ended);

        let is_served = self.open_requests > 0 || self.is_fresh || (is_batched && idle < BATCH_GRACE);
        let is_between_polls = has_responded && idle < NEXT_POLL_WITHIN;
        is_served.then_some(Presence { is_connected: self.open_requests > 0 || is_between_polls, is_batched })
    }
}

/// The clients that wait on this node, by lease.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    by_lease: Mutex<BTreeMap<LeaseId, Client>>,
    /// Notified of a change that must not wait for the interval.
    urgent: Notify,
}

/// An open request of a client that waits for some leases. Dropping it without a response is a disconnect.
#[derive(Debug)]
pub(crate) struct OpenWait {
    clients: Arc<Clients>,
    leases: Vec<LeaseId>,
    has_responded: bool,
}

impl Clients {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LeaseId, Client>> {
        self.by_lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a request. The leases must have been queued, because the cluster ignores a report of any other.
    /// `is_absent` says that the cluster may be holding a grant back for one of them.
    pub(crate) fn open(
        self: &Arc<Self>,
        leases: Vec<LeaseId>,
        polling: Polling,
        is_absent: bool,
    ) -> OpenWait {
        let mut by_lease = self.lock();
        // Until its first report, a waiter would not outlast a failure of this node.
        let is_new_batch =
            polling == Polling::Batched && leases.iter().any(|lease| !by_lease.contains_key(lease));
        for lease in &leases {
            let client = by_lease.entry(*lease).or_insert(Client {
                open_requests: 0,
                polling,
                last_end: (Instant::now(), false),
                is_fresh: true,
            });
            client.open_requests += 1;
            if polling == Polling::Batched {
                client.polling = polling;
            }
        }
        drop(by_lease);
        if is_absent || is_new_batch {
            self.urgent.notify_one();
        }
        OpenWait { clients: Arc::clone(self), leases, has_responded: false }
    }

    /// Removes the leases for which reports replace keepalives.
    pub(super) fn retain_unreported(&self, leases: &mut Vec<LeaseId>) {
        let by_lease = self.lock();
        leases.retain(|lease| !by_lease.contains_key(lease));
    }

    /// Returns the state of each waiter, and evicts those that the node no longer serves.
    fn snapshot(&self, now: Instant) -> BTreeMap<LeaseId, Presence> {
        let mut present = BTreeMap::new();
        self.lock().retain(|lease, client| {
            let presence = client.presence(now);
            client.is_fresh = false;
            present.extend(presence.map(|presence| (*lease, presence)));
            presence.is_some()
        });
        present
    }
}

impl OpenWait {
    pub(crate) const fn note_responded(&mut self) {
        self.has_responded = true;
    }
}

impl Drop for OpenWait {
    fn drop(&mut self) {
        let last_end = (Instant::now(), self.has_responded);
        let mut by_lease = self.clients.lock();
        for lease in &self.leases {
            if let Some(client) = by_lease.get_mut(lease) {
                client.open_requests -= 1;
                client.last_end = last_end;
                client.is_fresh = true;
            }
        }
        drop(by_lease);
        if !self.has_responded {
            self.clients.urgent.notify_one();
        }
    }
}

/// The sender of one process's reports.
struct Reporter {
    id: ReporterId,
    sequence: u64,
    /// The states that the cluster has, or `None` if a report has failed and they are unknown.
    reported: Option<BTreeMap<LeaseId, Presence>>,
}

impl Reporter {
    /// Returns the next report, or `None` if the node has no waiters and the cluster knows that.
    fn next_report(&mut self, present: &BTreeMap<LeaseId, Presence>) -> Option<PresenceReport> {
        // The cluster evicts a reporter that has been silent, so the first report after a pause is complete too.
        let reported = self.reported.as_ref().filter(|reported| !reported.is_empty());
        if present.is_empty() && reported.is_none() {
            return None;
        }

        let is_new =
            |lease: &LeaseId, presence: &Presence| reported.and_then(|it| it.get(lease)) != Some(presence);
        let changed =
            present.iter().filter(|(lease, it)| is_new(lease, it)).map(|(lease, it)| (*lease, Some(*it)));
        let gone = reported.into_iter().flat_map(BTreeMap::keys).filter(|lease| !present.contains_key(lease));
        let changes = changed.chain(gone.map(|lease| (*lease, None))).collect();
        self.sequence += 1;
        Some(PresenceReport {
            reporter: self.id,
            sequence: self.sequence,
            is_complete: reported.is_none(),
            changes,
        })
    }
}

/// Sends this node's reports until it stops.
pub(super) async fn report(consensus: &Consensus, waits: &WaiterRegistry) {
    let [bytes @ .., _, _, _, _, _, _, _, _] = ids::ulid_bits().to_le_bytes();
    let mut reporter = Reporter { id: ReporterId(u64::from_le_bytes(bytes)), sequence: 0, reported: None };
    let (mut succeeded, mut interval) = (clock::monotonic(), REPORT_INTERVAL);
    loop {
        tokio::time::sleep(MIN_INTERVAL).await;
        timeout(interval.saturating_sub(MIN_INTERVAL), waits.clients.urgent.notified()).await.ok();

        let mut present = waits.clients.snapshot(Instant::now());
        // A lease that this node has not seen yet stays, because the node may only lag.
        consensus.read(|state, _| present.retain(|lease, _| !state.has_left_queue(*lease)));
        interval = REPORT_INTERVAL;
        let Some(report) = reporter.next_report(&present) else {
            succeeded = clock::monotonic();
            continue;
        };

        let request = Request::Presence(report);
        let proposed = timeout(PROPOSAL_TIMEOUT, consensus.propose_with_retry(&request)).await;
        match proposed.unwrap_or(Err(Unavailable::Uncertain)) {
            Ok((Ok(_), _)) => {
                (reporter.reported, succeeded) = (Some(present), clock::monotonic());
                continue;
            }
            Ok((Err(_), _)) => {
                tracing::debug!("the cluster has evicted this node's waiters; reporting all of them");
            }
            Err(Unavailable::ShuttingDown) => return,
            Err(error) if clock::since(succeeded) > FAILURE_TIMEOUT => {
                tracing::warn!(%error, "waiter keepalives keep failing; directing waiters to another node");
                waits.direct_elsewhere();
            }
            Err(error) => tracing::debug!(%error, "a report of waiters failed; retrying"),
        }
        (reporter.reported, interval) = (None, REPORT_INTERVAL / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = LeaseId::from_bits(1);

    fn connected_after(clients: &Clients, ms: u64) -> Option<bool> {
        let present = clients.snapshot(Instant::now() + Duration::from_millis(ms));
        present.get(&LEASE).map(|presence| presence.is_connected)
    }

    #[tokio::test(start_paused = true)]
    async fn a_batched_waiter_outlasts_its_poll_but_is_then_not_granted() {
        let clients = Arc::new(Clients::default());
        clients.open(vec![LEASE], Polling::Batched, false).note_responded();
        assert_eq!(
            [0, 999, 1000, 4499, 4500].map(|ms| connected_after(&clients, ms)),
            [Some(true), Some(true), Some(false), Some(false), None]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_disconnects_a_waiter_unless_it_has_another() {
        let clients = Arc::new(Clients::default());
        let [first, second] = [0, 1].map(|_| clients.open(vec![LEASE], Polling::Single, false));
        drop(first);
        assert_eq!(connected_after(&clients, 0), Some(true));
        drop(second);
        assert_eq!(connected_after(&clients, 0), Some(false));
        assert_eq!(connected_after(&clients, 0), None);
    }

    #[test]
    fn a_report_names_only_changes_unless_the_one_before_it_failed() {
        let presence = Presence { is_connected: true, is_batched: true };
        let waiters = |ids: std::ops::Range<u128>| ids.map(|id| (LeaseId::from_bits(id), presence)).collect();
        let mut reporter = Reporter { id: ReporterId(1), sequence: 0, reported: Some(waiters(0..1000)) };

        assert_eq!(reporter.next_report(&waiters(0..1000)).unwrap().changes, []);
        let changes = reporter.next_report(&waiters(1..1001)).unwrap().changes;
        assert_eq!(changes, [(LeaseId::from_bits(1000), Some(presence)), (LeaseId::from_bits(0), None)]);

        reporter.reported = None;
        let complete = reporter.next_report(&waiters(1..1001)).unwrap();
        assert_eq!((complete.is_complete, complete.changes.len(), complete.sequence), (true, 1000, 3));
        assert_eq!(reporter.next_report(&BTreeMap::new()), None);
    }
}
