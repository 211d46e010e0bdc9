//! Batched polls, which keep the waiters of one credential in the queue.
//!
//! A new waiter is polled at once. A poll is not aborted to add one, because a closed connection reports all its waiters
//! as away. Instead, all polls time out together, and their waiters are then regrouped into full chunks. A grant ends
//! only the poll of its own chunk, so the cost of a handoff does not grow with the queue.
use crate::{
    backoff::jittered,
    call::Call,
    client::{
        Client,
        waiters::{PollOutcome, Waiter},
    },
    clock::millis,
    error::{Error, is_transient},
    response::decode,
    sends::Step,
};
use ringfence_protocol::{
    LeaseId,
    api::{EARLY_GRANT, PollLeases, PolledLease, PolledLeases},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_util::task::TaskTracker;

pub(super) const PATH: &str = "/v1/leases/poll";
const CHUNK_SIZE: usize = 100;
/// Number of polls in flight beyond which waiters that fill no chunk share one brief poll.
const MAX_POLLS: usize = 16;
/// A waiter keeps its position for 5.5 s after a poll has ended. If the next poll is lost, the one after it must arrive
/// in that time, so this, [`RESPONSE_TIMEOUT`] and [`RETRY_DELAY`] add up to well below it.
const POLL_WAIT: Duration = Duration::from_secs(3);
const BRIEF_POLL_WAIT: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a poll that has timed out waits for the others.
const REGROUP_DELAY: Duration = Duration::from_millis(50);
/// Short enough to try several nodes before a waiter loses its position.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Waiters by their number of arrival.
type Chunk = BTreeMap<u64, Waiter>;

/// Polls a lease through any outage, until it no longer waits or the future is dropped.
pub(super) async fn poll_until_settled(client: &Client, lease: LeaseId) -> PollOutcome {
    let (outcome, settled) = oneshot::channel();
    enqueue(client, Waiter { lease, outcome });
    // The task stops early only with its runtime, which may be another caller's.
    settled.await.unwrap_or(PollOutcome::Unsupported)
}

fn enqueue(client: &Client, waiter: Waiter) {
    let mut arrivals = client.poller.lock();
    let sender = match arrivals.take().filter(|sender| !sender.is_closed()) {
        Some(sender) => sender,
        None => {
            let (sender, received) = mpsc::unbounded_channel();
            // Not tracked by the client: the task has nothing to clean up, and ends with its last waiter.
            drop(TaskTracker::new().spawn(PollTask::new(client.clone()).run(received)));
            sender
        }
    };
    drop(sender.send(waiter));
    *arrivals = Some(sender);
}

/// A poll that has ended.
#[derive(Debug)]
struct EndedPoll {
    waiting: Chunk,
    /// The time until the next poll of those waiters.
    pause: Duration,
    is_brief: bool,
}

#[derive(Debug)]
struct PollTask {
    client: Client,
    unpolled: Chunk,
    arrived: u64,
    polls: JoinSet<EndedPoll>,
    has_brief_poll: bool,
    /// The time at which the polls in flight time out.
    round_end: Instant,
    /// The time at which `unpolled` is sent.
    due: Option<Instant>,
}

impl PollTask {
    fn new(client: Client) -> Self {
        Self {
            client,
            unpolled: Chunk::new(),
            arrived: 0,
            polls: JoinSet::new(),
            has_brief_poll: false,
            round_end: Instant::now(),
            due: None,
        }
    }

    async fn run(mut self, mut arrivals: mpsc::UnboundedReceiver<Waiter>) {
        let poller = Arc::clone(&self.client.poller);
        loop {
            let due = self.due;
            tokio::select! {
                // All branches are cancel safe.
                biased;
                Some(waiter) = arrivals.recv() => {
                    self.arrived += 1;
                    self.unpolled.insert(self.arrived, waiter);
                    self.schedule(Duration::ZERO);
                }
                Some(ended) = self.polls.join_next() => {
                    // After a panic, all waiters fall back to blocking requests.
                    let Ok(EndedPoll { waiting, pause, is_brief }) = ended else { return };
                    self.has_brief_poll &= !is_brief;
                    self.unpolled.extend(waiting);
                    self.schedule(pause);
                }
                () = sleep_until(due.unwrap_or(self.round_end)), if due.is_some() => {}
            }

            if arrivals.is_empty() && self.due.is_some_and(|due| due <= Instant::now()) {
                self.start_polls();
            }
            if self.polls.is_empty() && self.unpolled.is_empty() {
                // Under the lock, so that a new waiter either is seen here or starts another task.
                let mut sender = poller.lock();
                if arrivals.is_empty() {
                    *sender = None;
                    return;
                }
            }
        }
    }

    fn schedule(&mut self, pause: Duration) {
        let at = Instant::now() + pause;
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn start_polls(&mut self) {
        let now = Instant::now();
        if self.round_end < now + BRIEF_POLL_WAIT {
            self.round_end = now + POLL_WAIT;
        }
        self.due = None;
        self.unpolled.retain(|_, waiter| !waiter.outcome.is_closed());

        while !self.unpolled.is_empty() {
            let is_brief = self.unpolled.len() < CHUNK_SIZE && self.polls.len() >= MAX_POLLS;
            if is_brief && self.has_brief_poll {
                // These waiters join that poll's when it ends.
                return;
            }
            self.has_brief_poll |= is_brief;

            let chunk: Chunk = std::iter::from_fn(|| self.unpolled.pop_first()).take(CHUNK_SIZE).collect();
            let wait = if is_brief { BRIEF_POLL_WAIT } else { self.round_end - now };
            self.polls.spawn(poll_chunk(self.client.clone(), chunk, wait, is_brief));
        }
    }
}

/// Polls once, and passes the outcomes to the waiters.
async fn poll_chunk(client: Client, mut chunk: Chunk, wait: Duration, is_brief: bool) -> EndedPoll {
    // Two calls that assign one job have the same reservation.
    let leases: BTreeSet<LeaseId> = chunk.values().map(|waiter| waiter.lease).collect();
    let polled = tokio::select! {
        biased;
        polled = send_poll(&client, &leases, wait) => polled,
        // Closing the connection keeps the cluster from granting a write set that no caller awaits.
        () = until_abandoned(&mut chunk) => Ok(Some(Vec::new())),
    };

    let settled = |polled: &PolledLease| Some((polled.lease, PollOutcome::of(polled)?));
    let (outcomes, pause): (BTreeMap<LeaseId, PollOutcome>, Duration) = match polled {
        Ok(Some(results)) => {
            let outcomes: BTreeMap<_, _> = results.iter().filter_map(settled).collect();
            let pause = if outcomes.is_empty() { REGROUP_DELAY } else { Duration::ZERO };
            (outcomes, pause)
        }
        Err(error) if !is_transient(&error) => {
            tracing::debug!(%error, "the poll was rejected; its waiters use blocking requests");
            (leases.iter().map(|lease| (*lease, PollOutcome::Unsupported)).collect(), Duration::ZERO)
        }
        Ok(None) | Err(_) => (BTreeMap::new(), jittered(RETRY_DELAY)),
    };

    let mut waiting = Chunk::new();
    for (number, waiter) in chunk {
        match outcomes.get(&waiter.lease) {
            Some(outcome) => drop(waiter.outcome.send(outcome.clone())),
            None => drop(waiting.insert(number, waiter)),
        }
    }
    EndedPoll { waiting, pause, is_brief }
}

/// Tries one node. Returns `None` if that has failed, and the next poll goes to another.
async fn send_poll(
    client: &Client,
    leases: &BTreeSet<LeaseId>,
    wait: Duration,
) -> Result<Option<Vec<PolledLease>>, Error> {
    let body = PollLeases::new(leases.iter().copied().collect(), millis(wait));
    let mut sends = client.sends(Call::read_only_post(PATH, &body).prefer(EARLY_GRANT).waiting(wait))?;
    match sends.step(Instant::now() + wait + RESPONSE_TIMEOUT).await {
        Step::Trouble => Ok(None),
        Step::Done(reply) => Ok(Some(decode::<PolledLeases>(reply?.response)?.body.results)),
    }
}

async fn until_abandoned(chunk: &mut Chunk) {
    for waiter in chunk.values_mut() {
        waiter.outcome.closed().await;
    }
}
