//! Event streams with automatic failover: fences for targets, and watch events.
//!
//! A [`Follow`] delivers every event after its starting revision, in order. If a connection breaks, it
//! resumes from the last revision on any available node. It never silently skips compacted events.
mod connection;
mod count;

use crate::{
    backoff::Backoff,
    call::Call,
    error::Error,
    link::Link,
    response::{ParsedResponse, read_error_response},
    token::Credential,
    transport::Chunks,
};
use connection::{Connection, Message};
use count::StreamGauge;
use http::{HeaderValue, Response, StatusCode, header};
use ringfence_protocol::{
    ErrorCode, Problem,
    sse::{EVENT_STREAM, HEARTBEATS_HEADER, LAST_EVENT_ID},
};
use serde::de::DeserializeOwned;
use std::{marker::PhantomData, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

/// Timeout for opening a stream. A follower that starts at a frozen node must also move on within five seconds.
const OPEN_TIMEOUT: Duration = Duration::from_millis(4500);

/// A batch of events from one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventBatch<T> {
    /// The events, in order. May be empty.
    pub events: Vec<T>,
    /// Revision up to and including which all events were delivered. `None` if more events of the same
    /// revision follow.
    pub revision: Option<String>,
    /// Whether the stream restarted here because earlier events were compacted.
    pub began_anew: bool,
}

/// Connection status of a stream.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FollowState {
    /// Whether the stream is connected to a node.
    pub connected: bool,
    /// Time at which `connected` last changed.
    pub since: Instant,
    /// The last fully delivered revision, if any.
    pub revision: Option<String>,
    /// The last error, while disconnected.
    pub trouble: Option<String>,
}

/// An event stream that reconnects automatically. See [`Client::fences`](crate::Client::fences) and
/// [`Client::watch`](crate::Client::watch).
#[derive(Debug)]
pub struct Follow<T> {
    pub(crate) link: Arc<Link>,
    pub(crate) credential: Credential,
    path: String,
    /// Whether to restart from the current state if the revision was compacted.
    may_restart: bool,
    revision: Option<String>,
    connection: Option<Connection>,
    /// The node that was tried last.
    asked: usize,
    /// Number of consecutive nodes that reported the revision as compacted.
    forgotten_by: usize,
    restarted: bool,
    not_before: Instant,
    /// Deadline of the connection that is being opened. Stored so that cancelling and calling again does not reset
    /// it.
    respond_by: Option<Instant>,
    backoff: Backoff,
    state: watch::Sender<FollowState>,
    event_type: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Follow<T> {
    pub(crate) fn new(
        link: Arc<Link>,
        credential: Credential,
        path: String,
        after: Option<String>,
        may_restart: bool,
    ) -> Self {
        let now = Instant::now();
        StreamGauge::expect(&path);
        let state = FollowState { connected: false, since: now, revision: after.clone(), trouble: None };
        let backoff = Backoff::new(link.ring.len());
        Self {
            link,
            credential,
            path,
            may_restart,
            revision: after,
            connection: None,
            asked: 0,
            forgotten_by: 0,
            restarted: false,
            not_before: now,
            respond_by: None,
            backoff,
            state: watch::Sender::new(state),
            event_type: PhantomData,
        }
    }

    /// Subscribes to the stream's status, which stays readable while the stream is not polled.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<FollowState> {
        self.state.subscribe()
    }

    /// Waits for the next message, reconnecting as often as necessary.
    ///
    /// An idle stream yields an empty message about every 15 s. Store its revision like any other.
    ///
    /// # Errors
    /// Only permanent errors are returned: [`Error::Refused`] if a node rejects the request,
    /// [`Error::Unreadable`] if a message is invalid, and [`Error::Invalid`] if the revision is not a valid
    /// header value.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call returns any undelivered message.
    pub async fn next(&mut self) -> Result<EventBatch<T>, Error> {
        loop {
            let Some(connection) = &mut self.connection else {
                sleep_until(self.not_before).await;
                if let Err(trouble) = self.connect().await? {
                    self.on_disconnect(&trouble);
                }
                continue;
            };
            match connection.next().await {
                Ok(message) => return self.decode_batch(message),
                Err(trouble) => self.on_disconnect(&trouble),
            }
        }
    }

    fn decode_batch(&mut self, message: Message) -> Result<EventBatch<T>, Error> {
        let events = serde_json::from_str(&message.data).map_err(|error| {
            self.on_disconnect("the node sent an invalid stream message");
            Error::Unreadable { status: 200, detail: error.to_string() }
        })?;
        let revision = message.revision;
        if revision.is_some() {
            self.revision.clone_from(&revision);
            self.state.send_modify(|state| state.revision.clone_from(&revision));
            self.backoff = Backoff::new(self.link.ring.len());
        }
        Ok(EventBatch { events, revision, began_anew: std::mem::take(&mut self.restarted) })
    }

    /// Opens the stream on a node. The inner error is transient.
    async fn connect(&mut self) -> Result<Result<(), String>, Error> {
        let node = self.link.ring.preferred();
        self.asked = node;
        let mut request = self.credential.prepare(Call::get(&self.path))?.at(self.link.ring.url(node));
        let headers = request.headers_mut();
        headers
            .insert(header::ACCEPT, HeaderValue::from_static("text/event-stream, application/problem+json"));
        headers.insert(HEARTBEATS_HEADER, HeaderValue::from_static("1"));
        if let Some(revision) = &self.revision {
            let value = HeaderValue::try_from(revision.as_str());
            headers.insert(LAST_EVENT_ID, value.map_err(|error| Error::Invalid(error.to_string()))?);
        }
        let until = *self.respond_by.get_or_insert_with(|| Instant::now() + OPEN_TIMEOUT);
        let asked = timeout_at(until, self.link.transport.stream(request)).await;
        self.respond_by = None;
        let response = match asked {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Ok(Err(error.to_string())),
            Err(_) => return Ok(Err("timed out opening the stream".to_owned())),
        };
        if is_stream(&response) {
            self.connected(response);
            return Ok(Ok(()));
        }
        self.refused(response).await
    }

    fn connected(&mut self, response: Response<Chunks>) {
        self.link.ring.prefer(self.asked);
        self.forgotten_by = 0;
        self.connection = Some(Connection::new(response, &self.path));
        self.state.send_modify(|state| {
            (state.connected, state.since, state.trouble) = (true, Instant::now(), None);
        });
    }

    async fn refused(&mut self, response: Response<Chunks>) -> Result<Result<(), String>, Error> {
        let status = response.status();
        let Some(refusal) = read_error_response(response, OPEN_TIMEOUT).await else {
            return Ok(Err(format!("status {status} with an unreadable body")));
        };
        match refusal {
            ParsedResponse::Problem(problem) => self.handle_problem(problem),
            ParsedResponse::Foreign { status, detail } if status >= 500 => {
                Ok(Err(format!("status {status}: {detail}")))
            }
            ParsedResponse::Foreign { status, detail } => Err(Error::Unreadable { status, detail }),
            ParsedResponse::Success(reply) => {
                Err(Error::Unreadable { status: reply.status, detail: "expected an event stream".to_owned() })
            }
        }
    }

    fn handle_problem(&mut self, problem: Box<Problem>) -> Result<Result<(), String>, Error> {
        if problem.error == ErrorCode::RevisionCompacted && self.recover_from_compaction(&problem) {
            return Ok(Ok(()));
        }
        let is_too_much = matches!(problem.error, ErrorCode::RateLimited | ErrorCode::Overloaded);
        if is_too_much {
            self.not_before = Instant::now() + Duration::from_millis(problem.retry_after_ms.unwrap_or(0));
        }
        // Only these errors are transient.
        if is_too_much || problem.status >= 500 {
            return Ok(Err(problem.to_string()));
        }
        Err(Error::Refused { problem, unanswered: None })
    }

    /// Returns whether to retry after a compaction error. Other nodes may retain more history than one that
    /// restarted.
    fn recover_from_compaction(&mut self, compacted: &Problem) -> bool {
        let ring = &self.link.ring;
        self.forgotten_by += 1;
        if self.forgotten_by < ring.len() {
            ring.avoid(self.asked);
            return true;
        }
        self.forgotten_by = 0;
        if !self.may_restart || self.revision.is_none() {
            return false;
        }
        tracing::info!(%compacted, "restarting the stream from the current state");
        self.revision = None;
        self.restarted = true;
        true
    }

    fn on_disconnect(&mut self, trouble: &str) {
        self.connection = None;
        self.link.ring.avoid(self.asked);
        self.not_before = self.not_before.max(Instant::now() + self.backoff.after_failure(false));
        tracing::debug!(trouble, revision = self.revision, "stream disconnected");
        self.state.send_modify(|state| {
            if state.connected {
                state.since = Instant::now();
            }
            state.connected = false;
            state.trouble = Some(trouble.to_owned());
        });
    }
}

fn is_stream(response: &Response<Chunks>) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    response.status() == StatusCode::OK && content_type.is_some_and(|text| text.starts_with(EVENT_STREAM))
}
