//! Who on this node waits for which lease.
//!
//! A request that waits is attached here; the entry that grants the lease, or ends the wait, wakes it. As long as it is
//! attached the node says so in the log: a waiter that no node says this of leaves the queue. Where a request ends
//! without an answer, as its connection was closed, the node says that at once. So neither a closed connection nor a dead
//! node leaves anybody behind who would be granted something and not know it.
use super::{Consensus, Unavailable, watch};
use crate::clock;
use ringfence_core::{Event, Now};
use ringfence_protocol::LeaseId;
use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// How often the node says who is still waited for: half of what a waiter may go without, beyond the grace.
const ATTEND_EVERY: Duration = Duration::from_millis(250);
/// For how long that may fail before those who wait are told to ask elsewhere.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// How long it may take to be said once: as long as it takes others to elect a leader, and no more where the network swallows it.
const SAY_LIMIT: Duration = Duration::from_secs(3);

/// What has become of a lease that was waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settled {
    /// It was granted.
    Granted {
        /// The log time at which it was.
        log_ms: u64,
    },
    /// It waits no more and was not granted, or it may have been either: the state says.
    LookAnew,
    /// This node can't say any more whether anybody waits here.
    Lost,
}

#[derive(Debug)]
struct Seat {
    attached: usize,
    settled: watch::Sender<Option<Settled>>,
}

/// Who on this node waits for which lease.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    seats: Mutex<BTreeMap<LeaseId, Seat>>,
    /// What nobody here waits for any more, though nothing has become of it.
    left: Mutex<Vec<LeaseId>>,
    has_left: Notify,
}

/// A request that waits for a lease, until it is dropped.
#[derive(Debug)]
pub struct Attachment {
    waits: Arc<Waits>,
    lease: LeaseId,
    settled: watch::Receiver<Option<Settled>>,
    is_answered: bool,
}

impl Waits {
    fn seats(&self) -> MutexGuard<'_, BTreeMap<LeaseId, Seat>> {
        self.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn attach(self: &Arc<Self>, lease: LeaseId) -> Attachment {
        let mut seats = self.seats();
        let seat =
            seats.entry(lease).or_insert_with(|| Seat { attached: 0, settled: watch::Sender::new(None) });
        seat.attached += 1;
        let settled = seat.settled.subscribe();
        drop(seats);
        Attachment { waits: Arc::clone(self), lease, settled, is_answered: false }
    }

    /// Wakes those whom the events of an entry concern.
    pub(crate) fn settle(&self, log_ms: u64, events: &[Event]) {
        for event in events {
            match event {
                Event::Granted { lease, .. } => self.tell(*lease, Settled::Granted { log_ms }),
                Event::LeftQueue { lease, .. } => self.tell(*lease, Settled::LookAnew),
                Event::Queued { .. }
                | Event::Ended { .. }
                | Event::RunOver { .. }
                | Event::Operation { .. }
                | Event::Approval { .. }
                | Event::Withdrawn { .. } => {}
            }
        }
    }

    fn tell(&self, lease: LeaseId, settled: Settled) {
        if let Some(seat) = self.seats().get(&lease) {
            seat.settled.send_replace(Some(settled));
        }
    }

    pub(crate) fn look_anew(&self) {
        self.tell_all(Settled::LookAnew);
    }

    fn tell_all(&self, settled: Settled) {
        for seat in self.seats().values() {
            seat.settled.send_replace(Some(settled));
        }
    }

    fn attended(&self) -> Vec<LeaseId> {
        self.seats().keys().copied().collect()
    }

    fn leave(&self, lease: LeaseId) {
        self.left.lock().unwrap_or_else(PoisonError::into_inner).push(lease);
        self.has_left.notify_one();
    }

    /// Those that somebody has left since this was last asked, and nobody has come back to.
    async fn next_left(&self) -> Vec<LeaseId> {
        loop {
            self.has_left.notified().await;
            let mut left = mem::take(&mut *self.left.lock().unwrap_or_else(PoisonError::into_inner));
            let seats = self.seats();
            left.retain(|lease| !seats.contains_key(lease));
            if !left.is_empty() {
                return left;
            }
        }
    }
}

impl Attachment {
    /// Notes that whoever waits is told something now: it is still there, and knows how to go on.
    pub fn answered(&mut self) {
        self.is_answered = true;
    }

    /// Waits until something has become of the lease.
    pub async fn settled(&mut self) -> Settled {
        // The sender lives as long as this attachment.
        match self.settled.wait_for(Option::is_some).await {
            Ok(settled) => settled.unwrap_or(Settled::LookAnew),
            Err(_) => Settled::Lost,
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        let mut seats = self.waits.seats();
        let Some(seat) = seats.get_mut(&self.lease) else { return };
        seat.attached -= 1;
        if seat.attached > 0 {
            return;
        }
        seats.remove(&self.lease);
        drop(seats);
        if !self.is_answered {
            self.waits.leave(self.lease);
        }
    }
}

/// Says in the log who is waited for on this node, and who no more, until the node stops.
pub(super) async fn attend(consensus: Consensus, waits: Arc<Waits>) {
    tokio::select! {
        () = attend_by(|leases| consensus.attend(leases), Arc::clone(&waits)) => {}
        () = tell_who_left(&consensus, &waits) => {}
    }
}

async fn tell_who_left(consensus: &Consensus, waits: &Waits) {
    loop {
        let mut left = waits.next_left().await;
        // A request may also have ended as there was nothing to wait for. One that is not known yet may be on its way to the queue.
        consensus.read(|state, _| {
            let now = Now { log_ms: state.log_ms(), wall: clock::wall() };
            left.retain(|lease| state.is_waiting(*lease) || state.view(*lease, now).is_none());
        });
        if left.is_empty() {
            continue;
        }
        match timeout(SAY_LIMIT, consensus.absent(left)).await.unwrap_or(Err(Unavailable::Uncertain)) {
            Ok(()) => {}
            Err(Unavailable::ShuttingDown) => return,
            // They leave the queue all the same, a moment later: nobody says any more that they are waited for.
            Err(error) => tracing::debug!(%error, "can't say who waits here no more"),
        }
    }
}

async fn attend_by<F: Future<Output = Result<(), Unavailable>>>(
    say: impl Fn(Vec<LeaseId>) -> F,
    waits: Arc<Waits>,
) {
    let mut said = clock::monotonic();
    loop {
        tokio::time::sleep(ATTEND_EVERY).await;
        let leases = waits.attended();
        metrics::gauge!("ringfence_requests_waiting").set(u32::try_from(leases.len()).unwrap_or(u32::MAX));
        if leases.is_empty() {
            said = clock::monotonic();
            continue;
        }
        match timeout(SAY_LIMIT, say(leases)).await.unwrap_or(Err(Unavailable::Uncertain)) {
            Ok(()) => said = clock::monotonic(),
            Err(error) if clock::since(said) > LOST_AFTER => {
                tracing::warn!(%error, "can't say who is waited for here: they are told to ask elsewhere");
                waits.tell_all(Settled::Lost);
            }
            Err(Unavailable::ShuttingDown) => return,
            Err(error) => tracing::debug!(%error, "can't say who is waited for here; trying again"),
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
    async fn who_waits_where_nothing_comes_through_any_more_is_told_to_ask_elsewhere() {
        let waits = Arc::new(Waits::default());
        let mut waiting = waits.attach(LeaseId::from_bits(1));
        let swallowed = |_| std::future::pending();
        tokio::select! {
            settled = waiting.settled() => assert_eq!(settled, Settled::Lost),
            () = attend_by(swallowed, Arc::clone(&waits)) => unreachable!("the node does not stop"),
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("nobody was told anything"),
        }
    }

    #[tokio::test]
    async fn only_those_who_wait_for_a_lease_are_woken_and_nobody_is_attended_who_has_gone() {
        let waits = Arc::new(Waits::default());
        let (a, b) = (LeaseId::from_bits(1), LeaseId::from_bits(2));
        let (mut first, mut second, other) = (waits.attach(a), waits.attach(a), waits.attach(b));
        waits.settle(7, &[left(a)]);
        assert_eq!(first.settled().await, Settled::LookAnew);
        assert_eq!(second.settled().await, Settled::LookAnew);
        assert!(other.settled.borrow().is_none());
        drop(first);
        assert_eq!(waits.attended().len(), 2, "the second one still waits for it");
        drop((second, other));
        assert!(waits.attended().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn of_those_who_leave_only_who_got_no_answer_and_has_not_come_back_is_told_of() {
        let waits = Arc::new(Waits::default());
        let [answered, back, gone] = [1, 2, 3].map(LeaseId::from_bits);
        let mut first = waits.attach(answered);
        first.answered();
        drop((first, waits.attach(back), waits.attach(gone)));
        let _still_there = waits.attach(back);
        assert_eq!(waits.next_left().await, [gone]);
        timeout(Duration::from_secs(60), waits.next_left()).await.expect_err("told twice");
    }
}
