//! Retries and failover for one request.
//!
//! [`Sends`] sends the identical request to one node after another until a response arrives or the
//! deadline passes. Each send gets at most a quarter of the remaining time before the next starts. Earlier
//! sends stay in flight, so a slow response still counts. A long poll spends its whole wait in one send
//! as long as its node is alive.
//!
//! A request that may have taken effect is never reported as failed. This module does not interpret responses
//! for leases.
use crate::{
    backoff::Backoff,
    call::PreparedRequest,
    clock::BootInstant,
    error::Error,
    link::Link,
    liveness::with_liveness_probe,
    response::{ParsedResponse, Reply, read},
    transport::SendError,
};
use bytes::Bytes;
use ringfence_protocol::{
    ErrorCode, Problem,
    problem::{Applied, Resolver},
};
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{
    task::{AbortHandle, JoinError, JoinSet},
    time::{Instant, sleep_until},
};

/// Maximum concurrent sends. The oldest is aborted beyond this, which happens after about three quarters
/// of the deadline.
const MAX_CONCURRENT_SENDS: usize = 5;
/// Minimum send timeout that justifies another send.
const MIN_SEND_TIMEOUT: Duration = Duration::from_millis(10);
/// Maximum wait before trying the next node. A node guarantees a response within this time.
const MAX_SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra time for a long poll, to cover network latency and the node's timers.
const WAIT_SLACK: Duration = Duration::from_secs(1);
/// Time after which a pending request is assumed to have been accepted by the node.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);

/// Result of one send.
#[derive(Debug)]
struct SendResult {
    number: u32,
    node: usize,
    sent: BootInstant,
    result: Result<http::Response<Bytes>, SendError>,
}

/// Progress of a request.
#[derive(Debug)]
pub(crate) enum Step {
    /// A node failed, was unavailable or timed out. Retries continue.
    Trouble,
    /// A response arrived or the deadline passed.
    Done(Result<Reply, Error>),
}

/// The sends of one request. Dropping this aborts them all.
#[derive(Debug)]
pub(crate) struct Sends {
    link: Arc<Link>,
    request: Arc<PreparedRequest>,
    running: JoinSet<SendResult>,
    oldest_first: VecDeque<AbortHandle>,
    newest_node: usize,
    /// Time of the next send, if any.
    next_at: Option<Instant>,
    /// The longest wait for a node before trying the next, unless the request is a long poll.
    max_send_timeout: Duration,
    backoff: Backoff,
    tries: u32,
    /// Number of sends that ended without a response and may have taken effect.
    unanswered: u32,
    last_problem: Option<Box<Problem>>,
    last: String,
}

impl Sends {
    pub(crate) fn new(link: Arc<Link>, request: Arc<PreparedRequest>) -> Self {
        let nodes = link.ring.len();
        let backoff = if request.waits.is_zero() { Backoff::new(nodes) } else { Backoff::in_queue(nodes) };
        Self {
            link,
            request,
            running: JoinSet::new(),
            oldest_first: VecDeque::new(),
            newest_node: 0,
            next_at: Some(Instant::now()),
            max_send_timeout: MAX_SEND_TIMEOUT,
            backoff,
            tries: 0,
            unanswered: 0,
            last_problem: None,
            last: "nothing was sent".to_owned(),
        }
    }

    /// Tries the next node after at most this time, however distant the deadline is.
    pub(crate) const fn limit_send_timeout(&mut self, max: Duration) {
        self.max_send_timeout = max;
    }

    fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Retries until a response arrives or `until` is reached. Call again to extend the deadline.
    ///
    /// # Cancel safety
    /// Cancel safe: in-flight sends continue.
    pub(crate) async fn outcome(&mut self, until: Instant) -> Result<Reply, Error> {
        loop {
            if let Step::Done(result) = self.step(until).await {
                return result;
            }
        }
    }

    /// Runs until a send fails or the request completes. Cancel safe, like [`outcome`](Self::outcome).
    pub(crate) async fn step(&mut self, until: Instant) -> Step {
        loop {
            let now = Instant::now();
            let next = self.next_at.filter(|next| *next < until);
            if now >= until || (next.is_none() && self.running.is_empty()) {
                if self.is_running() {
                    // Even after a short deadline: the node may be hung and would delay the next call too.
                    self.link.ring.avoid(self.newest_node);
                }
                return Step::Done(Err(self.final_error()));
            }
            // Bypass the timer, whose resolution is one millisecond.
            if next.is_some_and(|next| next <= now) {
                if self.try_next(until) {
                    return Step::Trouble;
                }
                continue;
            }
            tokio::select! {
                biased;
                // Cancel safe: `join_next` removes a task only when it returns.
                Some(ended) = self.running.join_next() => {
                    if let Some(step) = self.on_send_end(ended) {
                        return step;
                    }
                }
                () = sleep_until(next.unwrap_or(until)) => {}
            }
        }
    }

    /// Aborts all sends and waits until they have stopped.
    pub(crate) async fn stop(mut self) {
        self.running.shutdown().await;
    }

    /// Starts the next send. Returns whether the previous one timed out.
    fn try_next(&mut self, until: Instant) -> bool {
        let now = Instant::now();
        let send_limit = self.send_timeout(until.saturating_duration_since(now));
        if send_limit < MIN_SEND_TIMEOUT {
            // Only wait for in-flight sends. Retries resume if the caller extends the deadline.
            self.next_at = Some(until);
            return false;
        }
        let timeouts = !self.running.is_empty();
        if timeouts {
            self.link.ring.avoid(self.newest_node);
            self.last = format!("{} did not respond in time", self.link.ring.url(self.newest_node));
        }
        if self.running.len() >= MAX_CONCURRENT_SENDS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            oldest.abort();
        }
        self.start(self.link.ring.preferred());
        self.next_at = Some(now + send_limit);
        timeouts
    }

    /// Returns how long to wait for a node before trying the next.
    fn send_timeout(&self, left: Duration) -> Duration {
        match self.request.waits {
            Duration::ZERO => (left / 4).min(self.max_send_timeout),
            wait => left.min(wait.saturating_add(MAX_SEND_TIMEOUT).saturating_add(WAIT_SLACK)),
        }
    }

    fn start(&mut self, node: usize) {
        let sent = self.link.clock.now();
        self.tries = self.tries.saturating_add(1);
        self.newest_node = node;
        let (number, link, waits) = (self.tries, self.link.clone(), !self.request.waits.is_zero());
        let exchange = link.transport.send(self.request.at(link.ring.url(node)));
        let task = self.running.spawn(async move {
            let result =
                if waits { with_liveness_probe(exchange, &link, node).await } else { exchange.await };
            SendResult { number, node, sent, result }
        });
        self.oldest_first.push_back(task);
    }

    fn on_send_end(&mut self, ended: Result<SendResult, JoinError>) -> Option<Step> {
        self.oldest_first.retain(|task| !task.is_finished());
        let tried = match ended {
            Ok(tried) => tried,
            Err(error) => {
                self.unanswered += 1;
                // An aborted send was already reported when its successor started.
                return error.is_panic().then(|| self.failed_task(&error));
            }
        };
        let newest = tried.number == self.tries;
        if self.link.clock.now().since(tried.sent) >= ACCEPTED_AFTER {
            self.backoff.reset_if_queued();
        }
        match tried.result {
            Ok(response) => self.on_response(tried.node, tried.sent, newest, response),
            Err(error) => {
                self.unanswered += u32::from(matches!(error, SendError::NoAnswer(_)));
                let elsewhere = matches!(error, SendError::NotSent(_));
                self.last = format!("{}: {error}", self.link.ring.url(tried.node));
                Some(self.schedule_retry(tried.node, newest, elsewhere, None))
            }
        }
    }

    fn failed_task(&mut self, error: &JoinError) -> Step {
        self.last = error.to_string();
        self.schedule_retry(self.newest_node, true, false, None)
    }

    fn on_response(
        &mut self,
        node: usize,
        sent: BootInstant,
        newest: bool,
        response: http::Response<Bytes>,
    ) -> Option<Step> {
        match read(response) {
            ParsedResponse::Success(reply) => {
                self.link.ring.prefer(node);
                Some(Step::Done(Ok(Reply { response: reply, sent })))
            }
            ParsedResponse::Problem(problem) if is_unavailable(&problem) => {
                self.unanswered += u32::from(problem.applied != Some(Applied::No));
                self.last = format!("{}: {problem}", self.link.ring.url(node));
                // A queued request fails over immediately to keep its position.
                let asked = requested_delay(&problem).filter(|_| self.request.waits.is_zero());
                let wait = asked.map(|wait| wait.min(MAX_SEND_TIMEOUT / 2));
                self.last_problem = Some(problem);
                Some(self.schedule_retry(node, newest, false, wait))
            }
            ParsedResponse::Problem(problem) => {
                // After an internal error, prefer another node for the next call.
                if problem.status >= 500 {
                    self.link.ring.avoid(node);
                } else {
                    self.link.ring.prefer(node);
                }
                Some(Step::Done(Err(self.refused(problem))))
            }
            ParsedResponse::Foreign { status, detail } if matches!(status, 502..=504) => {
                // The proxy may have forwarded the request.
                self.unanswered += 1;
                self.last = format!("{}: status {status}: {detail}", self.link.ring.url(node));
                Some(self.schedule_retry(node, newest, false, None))
            }
            ParsedResponse::Foreign { status, detail } => {
                self.link.ring.avoid(node);
                Some(Step::Done(Err(Error::Unreadable { status, detail })))
            }
        }
    }

    /// Schedules the next send, unless a newer one is in flight and its timeout applies.
    fn schedule_retry(&mut self, node: usize, newest: bool, elsewhere: bool, wait: Option<Duration>) -> Step {
        self.link.ring.avoid(node);
        tracing::debug!(tries = self.tries, last = %self.last, "request failed");
        if newest && self.next_at.is_some() {
            let pause = self.backoff.after_failure(elsewhere).max(wait.unwrap_or_default());
            self.next_at = Some(Instant::now() + pause);
        }
        Step::Trouble
    }

    fn in_doubt(&self) -> bool {
        self.request.changes && (self.unanswered > 0 || self.is_running())
    }

    fn refused(&self, problem: Box<Problem>) -> Error {
        let without_response = if self.in_doubt() { self.request.key.clone() } else { None };
        Error::Refused { problem, unanswered: without_response }
    }

    fn final_error(&mut self) -> Error {
        if self.in_doubt() {
            return Error::Unknown {
                key: self.request.key.clone(),
                tries: self.tries,
                last: self.last.clone(),
            };
        }
        match self.last_problem.take() {
            Some(problem) => self.refused(problem),
            None => Error::Unreachable { tries: self.tries, last: self.last.clone() },
        }
    }
}

/// Returns whether the identical request can be retried later or on another node.
///
/// Excludes errors that need an operator (`storage_full`) or a decision by the caller, such as a conflict or
/// stale version.
fn is_unavailable(problem: &Problem) -> bool {
    problem.status == 503 && problem.error.resolver() == Resolver::Wait
}

/// Returns the delay requested by an overloaded node. Other unavailable nodes are only waiting for a leader.
fn requested_delay(problem: &Problem) -> Option<Duration> {
    let overloaded = problem.error == ErrorCode::Overloaded;
    let asked = problem.retry_after_ms.filter(|_| overloaded)?;
    Some(Duration::from_millis(asked))
}
