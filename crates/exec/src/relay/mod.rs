//! The relay of `ringfence mcp`: the tools of a gateway's MCP upstreams, on standard I/O.
mod names;
mod subscriptions;
mod upstreams;

use crate::proxy::Gateway;
use futures_util::{StreamExt, future::join};
use ringfence_syntax::mcp::{
    self, CALL_TOOL, INTERNAL_ERROR, INVALID_PARAMS, LIST_TOOLS, MAX_MESSAGE_BYTES, Message, Reply,
    lifecycle::{Era, is_greeting},
    notifications::{LEVEL_KEY, Level, SET_LEVEL},
};
use serde_json::json;
use std::{collections::VecDeque, io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::timeout,
};
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};
use upstreams::Upstreams;

const MAX_QUEUED_LINES: usize = 16;
/// A call is retained after its end, because a cancellation can cross the response.
const MAX_RETAINED_CALLS: usize = 64;
/// A host that calls a tool without listing them has the list from an earlier process.
const RESTARTED_HOST: &str = "warning: the host has listed no tools, so it may have restarted this command, whose new run knows no earlier read \
    or slot; if the host starts the command for each call, add --name NAME, or for parallel calls, --run-file FILE";
/// The time limit of a request to the gateway that keeps the host's later messages waiting.
const GATEWAY_WAIT: Duration = Duration::from_secs(5);

/// The tools that a relay offers.
#[derive(Debug)]
pub struct RelayOptions {
    /// The upstreams to include. Empty means all.
    pub upstreams: Vec<String>,
    /// Whether the run ends with this process.
    pub has_transient_run: bool,
    /// Shows a line to the user.
    pub notify: fn(&str),
}

struct SentCall {
    id: String,
    tool: String,
    task: AbortHandle,
}

struct Relay {
    upstreams: Upstreams,
    to_host: mpsc::Sender<String>,
    /// The log level that a legacy host has set.
    level: watch::Sender<Option<Level>>,
}

async fn write_lines(
    mut lines: mpsc::Receiver<String>,
    mut output: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some(mut line) = lines.recv().await {
        line.push('\n');
        output.write_all(line.as_bytes()).await?;
        output.flush().await?;
    }
    output.shutdown().await
}

/// Serves a host until it closes its output. Calls that are in progress then are left undelivered.
///
/// # Errors
/// If the connection to the host fails, or a message from it exceeds 32 MiB.
pub async fn relay(
    gateway: Gateway,
    options: RelayOptions,
    from_host: Box<dyn AsyncRead + Send + Unpin>,
    to_host: Box<dyn AsyncWrite + Send + Unpin>,
) -> io::Result<()> {
    let (host_lines, for_host) = mpsc::channel(MAX_QUEUED_LINES);
    let relay = Arc::new(Relay {
        upstreams: Upstreams::new(gateway, options),
        to_host: host_lines,
        level: watch::Sender::default(),
    });
    let (read, written) = join(relay.read(from_host), write_lines(for_host, to_host)).await;
    read.and(written)
}

impl Relay {
    async fn read(self: Arc<Self>, from_host: impl AsyncRead + Unpin) -> io::Result<()> {
        let codec = AnyDelimiterCodec::new_with_max_length(b"\n".to_vec(), Vec::new(), MAX_MESSAGE_BYTES);
        let (mut lines, mut tasks) = (FramedRead::new(from_host, codec), JoinSet::new());
        let (mut calls, mut is_new_run) =
            (VecDeque::<SentCall>::new(), self.upstreams.options.has_transient_run);
        let mut subscriptions = subscriptions::Subscriptions::default();
        while let Some(line) = lines.next().await.transpose().map_err(io::Error::other)? {
            while tasks.try_join_next().is_some() {}
            let (relay, message) = (Arc::clone(&self), Message::parse(&line));
            if let Ok(message) = &message
                && subscriptions.handle(&self, message).await
            {
                continue;
            }
            let canceled = message.as_ref().ok().and_then(Message::canceled_id);
            if let Some(call) = canceled.and_then(|id| calls.iter().rfind(|call| call.id == id)) {
                call.task.abort();
                // The host's next call may be the repeat, which must not overtake the cancellation.
                self.cancel(&call.tool, String::from_utf8_lossy(&line).into_owned()).await;
                continue;
            }
            let finished = calls.iter().position(|call| call.task.is_finished());
            finished.filter(|_| calls.len() > MAX_RETAINED_CALLS).and_then(|oldest| calls.remove(oldest));
            let name = message
                .as_ref()
                .ok()
                .and_then(|it| it.param("name").as_str().map(str::to_owned))
                .unwrap_or_default();
            let id = message.as_ref().ok().and_then(Message::id).map(str::to_owned);
            if let Some(request) = message.as_ref().ok().filter(|it| it.is(CALL_TOOL) || it.is(LIST_TOOLS))
                && std::mem::take(&mut is_new_run)
                && request.is(CALL_TOOL)
            {
                (self.upstreams.options.notify)(RESTARTED_HOST);
            }
            match (message, id) {
                (Ok(message), Some(id)) if message.is(CALL_TOOL) => {
                    let task = tasks.spawn(relay.call(message, name.clone()));
                    calls.push_back(SentCall { id, tool: name, task });
                }
                (Ok(message), Some(_)) if message.is(LIST_TOOLS) => {
                    drop(tasks.spawn(relay.list(message)));
                }
                (Ok(message), _) => self.handle_locally(&message).await,
                (Err(_), _) if line.trim_ascii().is_empty() => {}
                (Err(response), _) => drop(self.to_host.send(response).await),
            }
        }
        // A host that only lists the tools may close its output at once, and still read the list.
        for call in calls.iter().filter(|call| !call.task.is_finished()) {
            call.task.abort();
            (self.upstreams.options.notify)(&format!(
                "note: standard input closed during a call of {:.200?}, which may not have run; keep it open until the result arrives",
                call.tool
            ));
        }
        while tasks.join_next().await.is_some() {}
        Ok(())
    }

    /// Responds to a request that is not about tools.
    async fn handle_locally(&self, message: &Message) {
        if message.method.is_none() {
            return;
        }
        if message.is(SET_LEVEL) {
            self.level.send_modify(|level| *level = Level::requested(message).ok().or(*level));
        }
        let instructions = if message.id().is_some() && is_greeting(message) {
            timeout(GATEWAY_WAIT, self.upstreams.instructions()).await.ok().flatten()
        } else {
            None
        };
        self.respond(message, |era| era.respond(message, instructions.as_deref())).await;
    }

    /// Sends nothing for a notification.
    async fn respond(&self, request: &Message, reply: impl FnOnce(Era) -> Reply) {
        if let Some(id) = request.id() {
            let (Ok(reply) | Err(reply)) = Era::of(request).map(reply);
            self.to_host.send(reply.to(id)).await.ok();
        }
    }

    async fn list(self: Arc<Self>, request: Message) {
        let tools = self.upstreams.list().await;
        let reply = |era: Era| {
            tools.map_or_else(|error| Reply::error(INTERNAL_ERROR, &error), |it| era.tool_list(&it))
        };
        self.respond(&request, reply).await;
    }

    async fn call(self: Arc<Self>, request: Message, name: String) {
        let result = match self.upstreams.find(&name).await {
            Ok(Some((upstream, tool))) => {
                let mut params = request.params.clone().unwrap_or_default().with("name", json!(tool));
                if let Some(level) = *self.level.borrow() {
                    let meta = params.object("_meta").with(LEVEL_KEY, level.to_json());
                    params = params.with("_meta", meta);
                }
                self.upstreams
                    .post(&upstream, mcp::request(request.id(), CALL_TOOL, &params), Some(&self.to_host))
                    .await
            }
            Ok(None) => {
                let detail = format!("the gateway offers no tool `{name:.200}`; use one from `tools/list`");
                Ok(Reply::error(INVALID_PARAMS, &detail))
            }
            Err(error) => Err(Upstreams::unreachable(&error)),
        };
        let reply =
            |era: Era| result.unwrap_or_else(|it| era.adapt(Reply::notice(it.error, &it.detail, None)));
        self.respond(&request, reply).await;
    }

    /// The closed connection cancels a call too, but a proxy in front of the gateway may not pass that on.
    async fn cancel(&self, name: &str, line: String) {
        if let Some((upstream, _)) = self.upstreams.known(name) {
            timeout(GATEWAY_WAIT, self.upstreams.post(&upstream, line, None)).await.ok();
        }
    }
}
