//! Following a stream of the cluster, from node to node: fences for targets, and what happens for those who watch.
//!
//! A [`Follow`] gives every event behind the revision that it was told to go on from, in order, whatever connections
//! break on the way: it reconnects by itself, to whichever node answers, where it had come to. What it can't be given
//! any more it never skips silently.
mod connection;
mod count;

use crate::{
    answer::{Reading, read_refusal},
    backoff::Backoff,
    call::Call,
    client::Client,
    error::Error,
    query::Query,
    transport::Chunks,
};
use connection::Connection;
use count::Counted;
use http::{HeaderValue, Response, StatusCode, header};
use ringfence_protocol::{
    ErrorCode, Problem, Scope,
    body::{FenceEvent, TargetEvent, WatchEvent},
    sse::{EVENT_STREAM, LAST_EVENT_ID, Message},
};
use serde::de::DeserializeOwned;
use std::{marker::PhantomData, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

/// How long a node may take to answer a request for a stream: as long as for any request.
const ANSWER_PATIENCE: Duration = Duration::from_secs(6);
const TARGET_EVENTS: &str = "/v1/fences?withdrawals=true";

/// What a stream told at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Told<T> {
    /// What happened, in order; may be nothing.
    pub events: Vec<T>,
    /// All up to here has been told, this included; `None`: more of the same revision follows.
    pub revision: Option<String>,
    /// What came before isn't known any more, and the stream has begun anew here.
    pub began_anew: bool,
}

/// How a stream is doing.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FollowState {
    /// Whether a node is telling at the moment.
    pub connected: bool,
    /// Since when it is as it is.
    pub since: Instant,
    /// How far it has come; `None`: nowhere yet.
    pub revision: Option<String>,
    /// What went wrong last, where it isn't connected.
    pub trouble: Option<String>,
}

/// A stream of the cluster that is followed; see [`Client::fences`] and [`Client::watch`].
#[derive(Debug)]
pub struct Follow<T> {
    client: Client,
    path: String,
    /// Whether it begins anew, without a revision, where the cluster doesn't know what came next any more.
    begins_anew: bool,
    revision: Option<String>,
    connection: Option<Connection>,
    /// The node that was asked last.
    asked: usize,
    /// How many nodes have said in a row that they don't know what came next.
    forgotten_by: usize,
    /// Whether the node rejected `?withdrawals`, so that this connection omits it.
    is_legacy_node: bool,
    began_anew: bool,
    not_before: Instant,
    /// Until when the node that was asked last may answer: also where whoever waits for it gave up meanwhile, and comes back.
    answer_by: Option<Instant>,
    backoff: Backoff,
    state: watch::Sender<FollowState>,
    told: PhantomData<fn() -> T>,
}

impl Client {
    /// Follows the fences of the tenant, from behind a revision on; `None`: beginning with what is held.
    ///
    /// Where no node knows any more what came behind a revision, it begins anew with what is held, and says
    /// so ([`Told::began_anew`]): for marks, which only rise, nothing is lost by that.
    #[must_use]
    pub fn fences(&self, after: Option<String>) -> Follow<FenceEvent> {
        Follow::new(self.clone(), "/v1/fences".to_owned(), after, true)
    }

    /// Follows fences and withdrawn approvals, as [`Self::fences`] does for fences.
    ///
    /// A 0.1.0 node sends only fences. Each reconnect asks for withdrawals again.
    #[must_use]
    pub fn target_events(&self, after: Option<String>) -> Follow<TargetEvent> {
        Follow::new(self.clone(), TARGET_EVENTS.to_owned(), after, true)
    }

    /// Watches what happens to what overlaps `scope`, from behind a revision on; `None`: what comes next.
    ///
    /// Where no node knows any more what came behind a revision, that is an error
    /// (`410 revision_compacted`): what was missed has to be read another way.
    #[must_use]
    pub fn watch(&self, scope: Option<&Scope>, after: Option<String>) -> Follow<WatchEvent> {
        let path = Query::new("/v1/watch").with("scope", scope.map(Scope::as_str)).build();
        Follow::new(self.clone(), path, after, false)
    }
}

impl<T: DeserializeOwned> Follow<T> {
    pub(crate) fn new(client: Client, path: String, after: Option<String>, begins_anew: bool) -> Self {
        let now = Instant::now();
        Counted::expect(&path);
        let state = FollowState { connected: false, since: now, revision: after.clone(), trouble: None };
        let backoff = Backoff::new(client.link.ring.len());
        Self {
            client,
            path,
            begins_anew,
            revision: after,
            connection: None,
            asked: 0,
            forgotten_by: 0,
            is_legacy_node: false,
            began_anew: false,
            not_before: now,
            answer_by: None,
            backoff,
            state: watch::Sender::new(state),
            told: PhantomData,
        }
    }

    /// How the stream is doing, to be read or followed by others: it lives on while nobody asks for the next message.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<FollowState> {
        self.state.subscribe()
    }

    /// Waits for the next message; connects where there is no connection, as often as it takes.
    ///
    /// Cancel safe: a message that was not given back comes with the next call. Empty ones come too, about every 15 s:
    /// their revision is to be kept like any other.
    ///
    /// # Errors
    /// What no patience cures: [`Error::Refused`] where a node judged the request and said no, [`Error::Unreadable`]
    /// where a message isn't one of this API, [`Error::Invalid`] where the revision is none that could be sent.
    pub async fn next(&mut self) -> Result<Told<T>, Error> {
        loop {
            let Some(connection) = &mut self.connection else {
                sleep_until(self.not_before).await;
                if let Err(trouble) = self.connect().await? {
                    self.lost(&trouble);
                }
                continue;
            };
            match connection.next().await {
                Ok(message) => return self.tell(message),
                Err(trouble) => self.lost(&trouble),
            }
        }
    }

    fn tell(&mut self, message: Message) -> Result<Told<T>, Error> {
        let events = serde_json::from_str(&message.data).map_err(|error| {
            self.lost("it sent what is no message of this API");
            Error::Unreadable { status: 200, detail: error.to_string() }
        })?;
        let revision = message.id.filter(|_| message.is_whole);
        if revision.is_some() {
            self.revision.clone_from(&revision);
            self.state.send_modify(|state| state.revision.clone_from(&revision));
            self.backoff = Backoff::new(self.client.link.ring.len());
        }
        Ok(Told { events, revision, began_anew: std::mem::take(&mut self.began_anew) })
    }

    /// Asks a node for the stream. The inner error is one that passes.
    async fn connect(&mut self) -> Result<Result<(), String>, Error> {
        let node = self.client.link.ring.preferred();
        self.asked = node;
        let mut request = self
            .client
            .outgoing(Call::get(if self.is_legacy_node { "/v1/fences" } else { &self.path }))?
            .at(self.client.link.ring.url(node));
        let headers = request.headers_mut();
        headers
            .insert(header::ACCEPT, HeaderValue::from_static("text/event-stream, application/problem+json"));
        if let Some(revision) = &self.revision {
            let value = HeaderValue::try_from(revision.as_str());
            headers.insert(LAST_EVENT_ID, value.map_err(|error| Error::Invalid(error.to_string()))?);
        }
        let until = *self.answer_by.get_or_insert_with(|| Instant::now() + ANSWER_PATIENCE);
        let asked = timeout_at(until, self.client.link.transport.stream(request)).await;
        self.answer_by = None;
        let response = match asked {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Ok(Err(error.to_string())),
            Err(_) => return Ok(Err("no answer in time".to_owned())),
        };
        if is_stream(&response) {
            self.connected(response.into_body());
            return Ok(Ok(()));
        }
        self.refused(response).await
    }

    fn connected(&mut self, body: Chunks) {
        self.client.link.ring.prefer(self.asked);
        self.forgotten_by = 0;
        self.connection = Some(Connection::new(body, &self.path));
        self.state.send_modify(|state| {
            (state.connected, state.since, state.trouble) = (true, Instant::now(), None);
        });
    }

    async fn refused(&mut self, response: Response<Chunks>) -> Result<Result<(), String>, Error> {
        let status = response.status();
        let Some(refusal) = read_refusal(response, ANSWER_PATIENCE).await else {
            return Ok(Err(format!("status {status} and no answer")));
        };
        match refusal {
            Reading::Problem(problem) => self.judge(problem),
            Reading::Foreign { status, detail } if status >= 500 => {
                Ok(Err(format!("status {status}: {detail}")))
            }
            Reading::Foreign { status, detail } => Err(Error::Unreadable { status, detail }),
            Reading::Success(answer) => {
                Err(Error::Unreadable { status: answer.status, detail: "it is no stream".to_owned() })
            }
        }
    }

    fn judge(&mut self, problem: Box<Problem>) -> Result<Result<(), String>, Error> {
        if problem.error == ErrorCode::RevisionCompacted && self.may_go_on_after(&problem) {
            return Ok(Ok(()));
        }
        if self.path == TARGET_EVENTS
            && problem.status == 400
            && !std::mem::replace(&mut self.is_legacy_node, true)
        {
            return Ok(Ok(()));
        }
        let is_too_much = matches!(problem.error, ErrorCode::RateLimited | ErrorCode::Overloaded);
        if is_too_much {
            self.not_before = Instant::now() + Duration::from_millis(problem.retry_after_ms.unwrap_or(0));
        }
        // Of all that is refused these alone pass by themselves.
        if is_too_much || problem.status >= 500 {
            return Ok(Err(problem.to_string()));
        }
        Err(Error::Refused { problem, unanswered: None })
    }

    /// What one node doesn't know any more another may: one that was restarted knows less than the others.
    fn may_go_on_after(&mut self, compacted: &Problem) -> bool {
        let ring = &self.client.link.ring;
        self.forgotten_by += 1;
        self.is_legacy_node = false;
        if self.forgotten_by < ring.len() {
            ring.avoid(self.asked);
            return true;
        }
        self.forgotten_by = 0;
        if !self.begins_anew || self.revision.is_none() {
            return false;
        }
        tracing::info!(%compacted, "the stream begins anew");
        self.revision = None;
        self.began_anew = true;
        true
    }

    fn lost(&mut self, trouble: &str) {
        self.connection = None;
        self.is_legacy_node = false;
        self.client.link.ring.avoid(self.asked);
        self.not_before = self.not_before.max(Instant::now() + self.backoff.after_failure(false));
        tracing::debug!(trouble, revision = self.revision, "the stream is down");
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
