//! Tracks the requests on this node that are waiting for queued leases.
//!
//! A waiting request registers here and is woken by the entry that grants the lease or ends the wait. The
//! node replicates keepalives for the registered waiters that its [reports](super::presence) do not cover,
//! and a waiter with neither is removed from the queue. If a connection closes before the response, the node reports that immediately. A closed connection
//! or a failed node therefore leaves no waiter that would be granted a lease without knowing it.
use super::presence;
use crate::{
    clock,
    raft::{Consensus, GrantReport, Unavailable, adapter::watch},
};
use ringfence_core::Event;
use ringfence_protocol::LeaseId;
use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// Interval between waiter keepalives: half the keepalive timeout, excluding the grace period.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);
/// Time that keepalives may fail before waiters are directed to another node.
const KEEPALIVE_FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for one keepalive or disconnect proposal. Allows for an election, but limits the wait if the
/// network drops the request.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The outcome of waiting for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The lease was granted.
    Granted {
        /// The log time of the grant.
        log_ms: u64,
    },
    /// The leader has reported the grant, which this node has not applied yet.
    Reported,
    /// The lease left the queue without a grant, or its outcome is unknown. The caller must reread the state.
    Recheck,
    /// This node can no longer replicate keepalives for its waiters.
    Lost,
}

#[derive(Debug)]
struct WaiterSlot {
    attached: usize,
    settled: watch::Sender<Option<WaitOutcome>>,
    report: Option<Box<GrantReport>>,
}

/// The registry of local waiters, by lease.
#[derive(Debug, Default)]
pub(crate) struct WaiterRegistry {
    seats: Mutex<BTreeMap<LeaseId, WaiterSlot>>,
    /// Leases whose last local waiter disconnected without a response.
    left: Mutex<Vec<LeaseId>>,
    has_left: Notify,
    pub(crate) clients: Arc<presence::Clients>,
}

/// A waiter's registration for a lease. Dropping it unregisters the waiter.
#[derive(Debug)]
pub struct WaiterHandle {
    waits: Arc<WaiterRegistry>,
    lease: LeaseId,
    settled: watch::Receiver<Option<WaitOutcome>>,
    has_responded: bool,
}

impl WaiterRegistry {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<LeaseId, WaiterSlot>> {
        self.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn register(self: &Arc<Self>, lease: LeaseId) -> WaiterHandle {
        let mut seats = self.slots();
        let seat = seats.entry(lease).or_insert_with(|| WaiterSlot {
            attached: 0,
            settled: watch::Sender::new(None),
            report: None,
        });
        seat.attached += 1;
        let settled = seat.settled.subscribe();
        drop(seats);
        WaiterHandle { waits: Arc::clone(self), lease, settled, has_responded: false }
    }

    /// Wakes the waiters affected by an entry's events.
    pub(crate) fn notify_events(&self, log_ms: u64, events: &[Event]) {
        for event in events {
            match event {
                Event::Granted { lease, .. } => self.notify_lease(*lease, WaitOutcome::Granted { log_ms }),
                Event::LeftQueue { lease, .. } => self.notify_lease(*lease, WaitOutcome::Recheck),
                Event::Queued { .. }
                | Event::Ended { .. }
                | Event::RunOver { .. }
                | Event::Operation { .. }
                | Event::Approval { .. }
                | Event::Job { .. }
                | Event::Withdrawn { .. }
                | Event::PoliciesChanged { .. } => {}
            }
        }
    }

    fn notify_lease(&self, lease: LeaseId, settled: WaitOutcome) {
        if let Some(seat) = self.slots().get(&lease) {
            seat.settled.send_replace(Some(settled));
        }
    }

    /// Wakes the waiters of a lease whose grant the leader has reported, unless they have an outcome already.
    pub(crate) fn notify_report(&self, report: Box<GrantReport>) {
        if let Some(slot) = self.slots().get_mut(&report.granted.lease.id)
            && slot.settled.borrow().is_none()
        {
            slot.report = Some(report);
            slot.settled.send_replace(Some(WaitOutcome::Reported));
        }
    }

    pub(crate) fn request_recheck(&self) {
        self.notify_all(WaitOutcome::Recheck);
    }

    pub(super) fn direct_elsewhere(&self) {
        self.notify_all(WaitOutcome::Lost);
    }

    fn notify_all(&self, settled: WaitOutcome) {
        for seat in self.slots().values() {
            seat.settled.send_replace(Some(settled));
        }
    }

    fn awaited_leases(&self) -> Vec<LeaseId> {
        self.slots().keys().copied().collect()
    }

    fn record_disconnect(&self, lease: LeaseId) {
        self.left.lock().unwrap_or_else(PoisonError::into_inner).push(lease);
        self.has_left.notify_one();
    }

    /// Waits for leases whose waiters have disconnected since the last call and not reconnected.
    async fn next_disconnected(&self) -> Vec<LeaseId> {
        loop {
            self.has_left.notified().await;
            let mut left = mem::take(&mut *self.left.lock().unwrap_or_else(PoisonError::into_inner));
            let seats = self.slots();
            left.retain(|lease| !seats.contains_key(lease));
            if !left.is_empty() {
                return left;
            }
        }
    }
}

impl WaiterHandle {
    /// Records the waiter as having received a response, so that dropping this handle does not report a
    /// disconnect.
    pub fn note_responded(&mut self) {
        self.has_responded = true;
    }

    /// Returns the leader's report after [`WaitOutcome::Reported`].
    pub(crate) fn report(&self) -> Option<Box<GrantReport>> {
        self.waits.slots().get(&self.lease)?.report.clone()
    }

    /// Waits until the leader reports the grant, which may never happen.
    pub(crate) async fn reported(&mut self) {
        self.settled.wait_for(|outcome| *outcome == Some(WaitOutcome::Reported)).await.ok();
    }

    /// Like [`Self::settled`], but waits until this node has applied a grant that the leader has reported.
    pub(crate) async fn applied(&mut self) -> WaitOutcome {
        let is_applied =
            |outcome: &Option<WaitOutcome>| outcome.is_some_and(|it| it != WaitOutcome::Reported);
        self.settled
            .wait_for(is_applied)
            .await
            .map_or(WaitOutcome::Lost, |it| it.unwrap_or(WaitOutcome::Recheck))
    }

    /// Waits until the lease is granted or the wait otherwise ends.
    pub async fn settled(&mut self) -> WaitOutcome {
        // The sender lives as long as this registration.
        match self.settled.wait_for(Option::is_some).await {
            Ok(settled) => settled.unwrap_or(WaitOutcome::Recheck),
            Err(_) => WaitOutcome::Lost,
        }
    }
}

impl Drop for WaiterHandle {
    fn drop(&mut self) {
        let mut seats = self.waits.slots();
        let Some(seat) = seats.get_mut(&self.lease) else { return };
        seat.attached -= 1;
        if seat.attached > 0 {
            return;
        }
        seats.remove(&self.lease);
        drop(seats);
        if !self.has_responded {
            self.waits.record_disconnect(self.lease);
        }
    }
}

/// Replicates waiter keepalives and disconnects until the node stops.
pub(crate) async fn report_waiters(consensus: Consensus, waits: Arc<WaiterRegistry>) {
    tokio::select! {
        () = send_keepalives(|leases| consensus.keep_waiters_alive(leases), Arc::clone(&waits)) => {}
        () = report_disconnects(&consensus, &waits) => {}
        () = presence::report(&consensus, &waits) => {}
    }
}

async fn report_disconnects(consensus: &Consensus, waits: &WaiterRegistry) {
    loop {
        let mut left = waits.next_disconnected().await;
        waits.clients.retain_unreported(&mut left);
        // Skip leases that are no longer queued. Keep unknown ones, whose acquire request may still be in
        // flight.
        consensus.read(|state, _| left.retain(|lease| !state.has_left_queue(*lease)));
        if left.is_empty() {
            continue;
        }
        match timeout(PROPOSAL_TIMEOUT, consensus.report_disconnected(left))
            .await
            .unwrap_or(Err(Unavailable::Uncertain))
        {
            Ok(()) => {}
            Err(Unavailable::ShuttingDown) => return,
            // Without keepalives, these waiters soon leave the queue anyway.
            Err(error) => tracing::debug!(%error, "failed to report disconnected waiters"),
        }
    }
}

async fn send_keepalives<F: Future<Output = Result<(), Unavailable>>>(
    say: impl Fn(Vec<LeaseId>) -> F,
    waits: Arc<WaiterRegistry>,
) {
    let mut said = clock::monotonic();
    loop {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        let mut leases = waits.awaited_leases();
        metrics::gauge!("ringfence_requests_waiting").set(u32::try_from(leases.len()).unwrap_or(u32::MAX));
        waits.clients.retain_unreported(&mut leases);
        if leases.is_empty() {
            said = clock::monotonic();
            continue;
        }
        match timeout(PROPOSAL_TIMEOUT, say(leases)).await.unwrap_or(Err(Unavailable::Uncertain)) {
            Ok(()) => said = clock::monotonic(),
            Err(error) if clock::since(said) > KEEPALIVE_FAILURE_TIMEOUT => {
                tracing::warn!(%error, "waiter keepalives keep failing; directing waiters to another node");
                waits.direct_elsewhere();
            }
            Err(Unavailable::ShuttingDown) => return,
            Err(error) => tracing::debug!(%error, "waiter keepalive failed; retrying"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_core::WaitEnd;
    use ringfence_protocol::RunId;

    fn left(lease: LeaseId) -> Event {
        Event::LeftQueue {
            tenant: "t".parse().unwrap(),
            lease,
            run: RunId::from_bits(1),
            write_set: Arc::from([]),
            why: WaitEnd::TimedOut,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_on_a_partitioned_node_are_directed_elsewhere() {
        let waits = Arc::new(WaiterRegistry::default());
        let mut waiting = waits.register(LeaseId::from_bits(1));
        let swallowed = |_| std::future::pending();
        tokio::select! {
            settled = waiting.settled() => assert_eq!(settled, WaitOutcome::Lost),
            () = send_keepalives(swallowed, Arc::clone(&waits)) => unreachable!("the node does not stop"),
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("nobody was told anything"),
        }
    }

    #[tokio::test]
    async fn only_matching_waiters_wake_and_dropped_waiters_get_no_keepalive() {
        let waits = Arc::new(WaiterRegistry::default());
        let (a, b) = (LeaseId::from_bits(1), LeaseId::from_bits(2));
        let (mut first, mut second, other) = (waits.register(a), waits.register(a), waits.register(b));
        waits.notify_events(7, &[left(a)]);
        assert_eq!(first.settled().await, WaitOutcome::Recheck);
        assert_eq!(second.settled().await, WaitOutcome::Recheck);
        assert!(other.settled.borrow().is_none());
        drop(first);
        assert_eq!(waits.awaited_leases().len(), 2, "the second one still waits for it");
        drop((second, other));
        assert!(waits.awaited_leases().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn disconnect_is_reported_only_without_a_response_or_reconnect() {
        let waits = Arc::new(WaiterRegistry::default());
        let [responded, back, gone] = [1, 2, 3].map(LeaseId::from_bits);
        let mut first = waits.register(responded);
        first.note_responded();
        drop((first, waits.register(back), waits.register(gone)));
        let _still_there = waits.register(back);
        assert_eq!(waits.next_disconnected().await, [gone]);
        timeout(Duration::from_secs(60), waits.next_disconnected()).await.expect_err("told twice");
    }
}
