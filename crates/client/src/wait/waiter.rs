//! One caller's wait in the queue.
use super::poller;
use crate::{
    call::Call,
    client::{
        Client,
        waiters::{PollOutcome, WaitObserver},
    },
    error::Error,
    response::Reply,
};
use ringfence_protocol::{
    ErrorCode, LeaseId, Problem, RunId,
    api::{self, Lease, PollLeases, PolledLease, PolledLeases},
    idempotency::IdempotencyKey,
    problem::EndReason,
};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

const MAX_WAIT: Duration = Duration::from_millis(api::MAX_WAIT_MS);
/// Time after which a request is repeated. If only its response was lost, the first poll must still come in time.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a request joins the queue again.
const REQUEUE_DELAY: Duration = Duration::from_millis(100);
/// A wait that ends within this time is not reported.
const FIRST_REPORT: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The status of a request that was queued.
pub(super) const QUEUED: u16 = 202;

impl Client {
    /// Returns a clone that calls `report` every few seconds while it waits, with the waiter's position and blocker.
    /// The argument is `None` if no node has described them.
    #[doc(hidden)]
    #[must_use]
    pub fn with_wait_observer(&self, report: impl Fn(Option<&PolledLease>) + Send + Sync + 'static) -> Self {
        let mut client = self.clone();
        client.wait_observer = Some(WaitObserver(Arc::new(report)));
        client
    }
}

pub(super) fn clamped(wait_ms: Option<u64>) -> Duration {
    Duration::from_millis(wait_ms.unwrap_or(0)).min(MAX_WAIT)
}

/// Reports a failure after a request was queued, when its write set may be granted.
pub(super) fn in_doubt(key: Option<&IdempotencyKey>, error: &Error) -> Error {
    let (tries, last) = if let Error::Unreachable { tries, last } | Error::Unknown { tries, last, .. } = error
    {
        (*tries, last.clone())
    } else {
        (1, error.to_string())
    };
    Error::Unknown { key: key.cloned(), tries, last }
}

pub(super) const fn refused(problem: Box<Problem>) -> Error {
    Error::Refused { problem, unanswered: None }
}

/// The way in which a waiter has learned that it holds its write set.
pub(super) enum Followed {
    /// Has the lease if the poll has returned its first grant.
    Polled(Option<Box<Lease>>),
    /// The response to the blocking request that had to replace the polls.
    Blocked(Box<Reply>),
}

/// One caller's polled wait, which can take several requests.
pub(super) struct Wait<'a> {
    pub(super) client: &'a Client,
    pub(super) until: Instant,
    /// The waiter of the current request, once that is queued.
    waiter: watch::Sender<Option<LeaseId>>,
}

impl<'a> Wait<'a> {
    pub(super) fn new(client: &'a Client, limit: Duration) -> Self {
        Self { client, until: Instant::now() + limit, waiter: watch::Sender::new(None) }
    }

    fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    fn waiter(&self) -> Option<LeaseId> {
        *self.waiter.borrow()
    }

    /// Sends a request for the write set, which replaces the waiter of any earlier one.
    pub(super) async fn submit(&self, call: Call) -> Result<Reply, Error> {
        self.waiter.send_replace(None);
        let mut sends = self.client.sends(call)?;
        sends.limit_send_timeout(SUBMIT_TIMEOUT);
        sends.outcome(self.until + self.client.deadline).await
    }

    /// Waits until a queued request is granted.
    ///
    /// `blocking` is that request without its preferences.
    pub(super) async fn follow(
        &self,
        lease: LeaseId,
        run: RunId,
        blocking: Call,
        key: Option<&IdempotencyKey>,
    ) -> Result<Followed, Error> {
        self.waiter.send_replace(Some(lease));
        // The creator's token polls for all its runs together.
        let creator = self.client.as_creator_of(run);
        let mut polled =
            std::pin::pin!(poller::poll_until_settled(creator.as_ref().unwrap_or(self.client), lease));
        let mut until = self.until;
        let outcome = loop {
            if let Ok(outcome) = timeout_at(until + self.client.deadline, &mut polled).await {
                break outcome;
            }
            match self.final_outcome(lease).await.map_err(|error| in_doubt(key, &error))? {
                Some(outcome) => break outcome,
                None => until = Instant::now() + REPORT_INTERVAL,
            }
        };

        match outcome {
            PollOutcome::Held(lease) => Ok(Followed::Polled(lease)),
            PollOutcome::Ended(problem) => Err(refused(problem)),
            PollOutcome::Unsupported => {
                let left = self.left().max(REQUEUE_DELAY);
                self.client.exchange(blocking.waiting(left)).await.map(Box::new).map(Followed::Blocked)
            }
        }
    }

    /// Ends a wait that the cluster has not ended in time, as its clock stops while it has no leader. Returns `None` if a
    /// freeze has extended the wait.
    async fn final_outcome(&self, lease: LeaseId) -> Result<Option<PollOutcome>, Error> {
        let described = self.describe(lease).await?;
        if described.as_ref().is_some_and(|polled| polled.is_extended) {
            return Ok(None);
        }
        Ok(described.as_ref().and_then(PollOutcome::of).or_else(|| {
            let detail = "the write set did not become free in time; retry with a longer wait";
            let mut problem = Problem::new(ErrorCode::WriteSetConflict, detail);
            problem.queue_position = described.as_ref().and_then(|polled| polled.queue_position);
            Some(PollOutcome::Ended(Box::new(problem)))
        }))
    }

    /// Returns whether a queued request has lost its position, or its grant has expired unseen.
    pub(super) fn has_lost_position(&self, error: &Error) -> bool {
        let is_lost = |problem: &Problem| {
            problem.error == ErrorCode::WriteSetConflict
                || (problem.error == ErrorCode::LeaseEnded && problem.reason == Some(EndReason::Expired))
        };
        self.waiter().is_some() && error.problem().is_some_and(is_lost)
    }

    /// Pauses before the request that follows `error`, and returns its wait. Returns `None` if the time is up.
    pub(super) async fn next_limit(&self, error: &Error) -> Option<Duration> {
        let limit = self.left().checked_sub(REQUEUE_DELAY).filter(|limit| *limit >= REQUEUE_DELAY)?;
        let lease = self.waiter().map(tracing::field::display);
        if error.problem().is_some_and(|problem| problem.abandoned) {
            tracing::warn!(
                lease,
                "the wait lost its place in the queue, because no poll arrived for about 6 s (the process was \
                 suspended, its runtime was blocked, or the network failed); it has queued again at the back"
            );
        } else if error.code() == Some(ErrorCode::LeaseEnded) {
            tracing::warn!(
                lease,
                "the lease expired before its first renewal; the wait has queued again at the back"
            );
        } else {
            tracing::debug!(lease, ?limit, "the request has left the queue, and joins it again");
        }
        sleep(REQUEUE_DELAY).await;
        Some(limit)
    }

    async fn describe(&self, lease: LeaseId) -> Result<Option<PolledLease>, Error> {
        let mut body = PollLeases::new(vec![lease], 0);
        body.describe = true;
        let polled = self.client.ask::<PolledLeases>(Call::read_only_post(poller::PATH, &body)).await?;
        Ok(polled.body.results.into_iter().next())
    }

    /// Reports to the client's observer, if it has one.
    pub(super) async fn report(&self) -> ! {
        let Some(WaitObserver(report)) = &self.client.wait_observer else { pending::<!>().await };
        sleep(FIRST_REPORT).await;
        loop {
            let described = match self.waiter() {
                Some(lease) => self.describe(lease).await.ok().flatten(),
                None => None,
            };
            if described.as_ref().and_then(PollOutcome::of).is_none() {
                report(described.as_ref());
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}
