//! One session with a server, on either transport and in either era.
use super::{
    child::Child,
    error::McpError,
    inbox::{Inbox, Progress},
    remote::{Post, Remote},
};
use crate::{
    mask::Secrets,
    syntax::{
        headers::set,
        mcp::{
            self, CALL_TOOL, CANCELLED, Definition, LIST_TOOLS, Object, Reply, headers,
            lifecycle::{self, DISCOVER, Era, INITIALIZE, LEGACY_VERSIONS, MODERN_VERSION},
        },
    },
    upstream::{
        UpstreamError,
        error::SendError::{self, MaybeSent},
        http::Reserved,
    },
};
use http::HeaderMap;
use serde_json::{Value, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::TaskTracker;

const MAX_TOOLS: usize = 10_000;
/// How long the stream of a write stays open after its time limit. Closing it would cancel the call.
const KEEP_STREAM: Duration = Duration::from_secs(600);
/// Time limit for a message that nothing waits for.
const FAREWELL: Duration = Duration::from_secs(1);

/// The tools of a server, in its order.
pub(crate) type Tools = Arc<[Arc<Definition>]>;

pub(super) enum Transport {
    Child(Child),
    Remote(Arc<Remote>),
}

pub(super) struct Session {
    transport: Transport,
    era: Era,
    next_id: AtomicU64,
    /// Set if a request has timed out since the server last listed its tools.
    pub(super) may_hang: AtomicBool,
    /// Exchanges that outlast their callers. Each has a time limit.
    detached: TaskTracker,
}

/// Cancels a read whose caller has left.
struct Cancellation<'a>(Option<(&'a Session, u64)>);

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        let Some((session, id)) = self.0 else { return };
        let line = mcp::request(None, CANCELLED, &Object::default().with("requestId", id));
        match (&session.transport, session.era) {
            (Transport::Child(child), _) => child.notify(line),
            (Transport::Remote(remote), Era::Legacy) => {
                let remote = Arc::clone(remote);
                session.detached.spawn(async move { timeout(FAREWELL, remote.notify(&line)).await });
            }
            // The closed stream is the cancellation.
            (Transport::Remote(_), Era::Modern) => {}
        }
    }
}

impl Session {
    /// Finds the era of the server, and does its handshake. Any failure stops a child.
    pub(super) async fn open(transport: Transport, deadline: Instant) -> Result<Self, UpstreamError> {
        // Some legacy programs exit or stay silent on an unknown request. An HTTP server is better used without a session.
        let [first, second] = match transport {
            Transport::Child(_) => [Era::Legacy, Era::Modern],
            Transport::Remote(_) => [Era::Modern, Era::Legacy],
        };
        let (next_id, may_hang) = (AtomicU64::new(1), AtomicBool::new(false));
        let mut session = Self { transport, era: first, next_id, may_hang, detached: TaskTracker::new() };
        match session.greet(deadline).await {
            Err(UpstreamError::Mcp(
                McpError::Rejected(..)
                | McpError::Unsupported(_)
                | McpError::Status(..)
                | McpError::Incomplete,
            )) => {
                session.era = second;
                session.greet(deadline).await?;
            }
            result => result?,
        }
        Ok(session)
    }

    async fn greet(&self, deadline: Instant) -> Result<(), UpstreamError> {
        if self.era == Era::Modern {
            let versions = self.ask(DISCOVER, Object::default(), deadline).await?.value("supportedVersions");
            let is_supported =
                versions.as_array().is_some_and(|versions| versions.contains(&json!(MODERN_VERSION)));
            return if is_supported { Ok(()) } else { Err(McpError::Unsupported(DISCOVER).into()) };
        }
        let version =
            self.ask(INITIALIZE, lifecycle::initialize_params(), deadline).await?.value("protocolVersion");
        let version = LEGACY_VERSIONS.into_iter().find(|known| version == *known);
        let version = version.ok_or(McpError::Unsupported(INITIALIZE))?;
        let line = mcp::request(None, "notifications/initialized", &Object::default());
        match &self.transport {
            Transport::Child(child) => child.notify(line),
            Transport::Remote(remote) => {
                remote.legacy_version.get_or_init(|| version.to_owned());
                timeout_at(deadline, remote.notify(&line)).await.map_err(|_| UpstreamError::Timeout)??;
            }
        }
        Ok(())
    }

    pub(super) fn inbox(&self) -> &Inbox {
        match &self.transport {
            Transport::Child(child) => child.inbox(),
            Transport::Remote(remote) => &remote.inbox,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        match &self.transport {
            Transport::Child(child) => child.has_ended(),
            Transport::Remote(remote) => remote.has_ended(),
        }
    }

    pub(super) async fn close(&self) {
        match &self.transport {
            Transport::Child(child) => child.stop().await,
            Transport::Remote(remote) => drop(timeout(FAREWELL, remote.end_session()).await),
        }
    }

    /// Returns the tools with every secret masked.
    pub(super) async fn list_tools(
        &self,
        secrets: &Secrets,
        deadline: Instant,
    ) -> Result<Tools, UpstreamError> {
        let (mut tools, mut params) = (Vec::<Arc<Definition>>::new(), Object::default());
        let mut names = std::collections::BTreeSet::new();
        loop {
            let page = self.ask(LIST_TOOLS, params, deadline).await?;
            let (listed, mask) =
                (page.objects("tools").ok_or(McpError::Unsupported(LIST_TOOLS))?, secrets.mask());
            let masked = listed.iter().filter_map(|tool| Object::parse(mask.json(&tool.to_string())?));
            tools.extend(
                masked.filter_map(Definition::new).filter(|it| names.insert(it.name.clone())).map(Arc::new),
            );
            if tools.len() > MAX_TOOLS {
                return Err(McpError::TooManyTools(MAX_TOOLS).into());
            }
            let cursor = page.value("nextCursor");
            if cursor.as_str().is_none_or(str::is_empty) {
                break;
            }
            params = Object::default().with("cursor", cursor);
        }
        self.may_hang.store(false, Ordering::Relaxed);
        Ok(tools.into())
    }

    /// Opens the connection for a write, if the transport has connections.
    pub(super) async fn connect(&self) -> Result<Option<Reserved>, UpstreamError> {
        match &self.transport {
            Transport::Child(_) => Ok(None),
            Transport::Remote(remote) => remote.open().await.map(Some),
        }
    }

    /// Returns a call of a tool. `fields` is the parsed form of `arguments`.
    pub(super) fn call(
        &self,
        tool: &Definition,
        arguments: &str,
        fields: &Value,
        progress: Option<&Progress>,
    ) -> Post {
        let params = Object::default().with("name", json!(tool.name)).with("arguments", arguments);
        let mut post = self.post(CALL_TOOL, params, progress);
        if self.era == Era::Modern {
            set(&mut post.headers, headers::NAME, &headers::encode(&tool.name));
            headers::mirror(&mut post.headers, tool.input_schema(), fields);
        }
        post
    }

    fn post(&self, method: &str, mut params: Object, progress: Option<&Progress>) -> Post {
        let (id, mut own) = (self.next_id.fetch_add(1, Ordering::Relaxed), HeaderMap::new());
        let meta = progress.iter().fold(self.era.request_meta(), |meta, _| meta.with("progressToken", id));
        if meta != Object::default() {
            params = params.with("_meta", meta);
        }
        if self.era == Era::Modern {
            set(&mut own, headers::VERSION, MODERN_VERSION);
            set(&mut own, headers::METHOD, method);
        }
        Post {
            id,
            line: mcp::request(Some(&id.to_string()), method, &params),
            headers: own,
            progress: progress.cloned(),
        }
    }

    async fn ask(
        &self,
        method: &'static str,
        params: Object,
        deadline: Instant,
    ) -> Result<Object, UpstreamError> {
        match self
            .exchange(self.post(method, params, None), None, deadline)
            .await
            .map_err(SendError::into_cause)?
        {
            Reply::Result(result) => Ok(Object::parse(result).ok_or(McpError::Unsupported(method))?),
            Reply::Error(error) => Err(McpError::Rejected(method, error).into()),
        }
    }

    /// Calls a read tool. Dropping the future cancels the call.
    pub(super) async fn read(&self, post: Post, deadline: Instant) -> Result<Reply, UpstreamError> {
        let mut cancellation = Cancellation(Some((self, post.id)));
        let reply = self.exchange(post, None, deadline).await.map_err(SendError::into_cause)?;
        cancellation.0 = None;
        Ok(reply)
    }

    /// Sends a request once, and never cancels one that has a `connection` or goes to a child.
    pub(super) async fn exchange(
        &self,
        post: Post,
        mut connection: Option<Reserved>,
        deadline: Instant,
    ) -> Result<Reply, SendError> {
        let cause = match &self.transport {
            Transport::Child(child) => {
                let mut pending = child.request(post.id, post.line, post.progress)?;
                match timeout_at(deadline, pending.reply()).await {
                    Ok(result) => return result,
                    Err(_) if pending.saw_other_text() => McpError::NotJson.into(),
                    Err(_) => UpstreamError::Timeout,
                }
            }
            Transport::Remote(remote) => {
                if let Some(connection) = &mut connection {
                    remote.refresh(connection, deadline).await?;
                }
                let (remote, is_write) = (Arc::clone(remote), connection.is_some());
                let mut exchange = Box::pin(async move { remote.exchange(post, connection).await });
                if let Ok(result) = timeout_at(deadline, &mut exchange).await {
                    return result;
                }
                if is_write {
                    self.detached.spawn(timeout(KEEP_STREAM, exchange));
                }
                UpstreamError::Timeout
            }
        };
        self.may_hang.store(true, Ordering::Relaxed);
        Err(MaybeSent(cause))
    }
}
