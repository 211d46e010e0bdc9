//! The tools of an MCP upstream as a run sees them. A call becomes a read or a write in transparent mode.
mod notices;
mod read;
mod write;

pub(crate) use notices::still_running;

use crate::{
    cluster::{Cluster, Deliveries, PendingDelivery},
    config::{Config, Limits, Route},
    mask::Secrets,
    read::{allow_list, may_reach},
    request::{Address, Call},
    spool::Spool,
    syntax::{
        encoding::sha256,
        mcp::{
            Definition, Directory, INTERNAL_ERROR, INVALID_PARAMS, NO_SUCH_TOOL, Object, Reply, headers,
            lifecycle::Era,
        },
    },
    upstream::{
        Backend, Context,
        mcp::{Link, Listener, MAX_LIST_AGE, Mcp, Server, ToolState, User},
    },
};
use http::HeaderMap;
use ringfence_protocol::{ErrorCode, Problem, RunId, Scope};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// One MCP upstream, on behalf of one run.
#[derive(Clone, Copy)]
pub(crate) struct Toolbox<'a> {
    pub(crate) cluster: &'a Cluster<'a>,
    pub(crate) run: RunId,
    pub(crate) address: Address<'a>,
    pub(crate) backend: &'a Backend,
    pub(crate) secrets: &'a Secrets,
    pub(crate) limits: Limits,
    pub(crate) spool: &'a Spool,
    pub(crate) deliveries: &'a Arc<Deliveries>,
}

/// The stage of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Reading,
    Writing,
    AwaitingApproval,
}

/// The connection between a call and the host that waits for it.
pub(crate) struct Host {
    /// Cancelled when the call must stop waiting. A write that has been sent still runs to its end.
    pub(crate) impatient: CancellationToken,
    pub(crate) stage: watch::Sender<Stage>,
    pub(crate) listener: Listener,
    pub(crate) era: Era,
    /// The `_meta` for the server.
    pub(crate) meta: Object,
    /// The headers of the request, if they must repeat the arguments that the tool flags.
    pub(crate) mirrors: Option<HeaderMap>,
}

/// The response to a call, with the confirmation that the cluster expects once the host has it.
pub(crate) type Outcome = (Reply, Option<Arc<PendingDelivery>>);

/// Returns the scopes whose tools a run is shown, or `None` for all. Fails only if the run is not active.
///
/// A host lists the tools once, so a freeze, a pending admission or an election must not leave it without them.
async fn visible(cluster: &Cluster<'_>) -> Result<Option<Vec<Scope>>, Problem> {
    match allow_list(cluster).await {
        Err(problem) if problem.status == 401 || problem.error == ErrorCode::RunEnded => Err(problem),
        result => Ok(result.ok().flatten()),
    }
}

/// Lists the configured tools that a run can reach. Starts no server.
pub(crate) async fn directory(cluster: &Cluster<'_>, config: &Config) -> Result<Directory, Problem> {
    let allow = visible(cluster).await?;
    let upstreams =
        config.upstreams.iter().filter(|(_, upstream)| upstream.mcp.is_some()).map(|(name, upstream)| {
            let routes = upstream.routes.iter().filter(|route| may_reach(allow.as_deref(), route));
            (name.clone(), routes.filter_map(|route| route.tool.clone()).collect())
        });
    Ok(Directory { upstreams: upstreams.collect() })
}

impl Toolbox<'_> {
    fn server(&self) -> &Mcp {
        self.backend.as_mcp().expect("only an MCP upstream has a toolbox")
    }

    const fn user(&self, era: Era) -> User<'_> {
        User { cluster: self.cluster, run: self.run, era }
    }

    fn requires_slot(&self) -> bool {
        self.address.upstream.mcp.as_ref().is_some_and(|mcp| mcp.require_slot)
    }

    pub(crate) async fn list(&self, era: Era) -> Result<Reply, Problem> {
        let (upstream, allow) = (self.address.upstream, visible(self.cluster).await?);
        let server = self.server().for_listing(self.user(era)).await;
        let tools = match self.server().tools(Some(&server), upstream, Duration::ZERO).await {
            Ok(tools) => tools,
            Err(problem) => return Ok(Reply::error(INTERNAL_ERROR, &problem.detail)),
        };
        let offered = tools.iter().filter(|(_, state)| state.is_offered()).filter_map(|(tool, _)| {
            let route = upstream.tool_route(&tool.name).filter(|route| may_reach(allow.as_deref(), route))?;
            Some(if route.is_read() { tool.as_read() } else { tool.as_write(self.requires_slot()) })
        });
        Ok(era.tool_list(&offered.collect::<Vec<_>>()))
    }

    /// Runs a call to its end. Not cancel safe: the caller must keep polling even if the host has left.
    pub(crate) async fn call(&self, params: &Object, host: &Host) -> Outcome {
        let name = params.value("name");
        let Some(route) = name.as_str().and_then(|name| self.address.upstream.tool_route(name)) else {
            let detail =
                format!("{NO_SUCH_TOOL} {name:.200}; use one from `tools/list`", name = name.to_string());
            return (Reply::error(INVALID_PARAMS, &detail), None);
        };
        let Some(arguments) =
            Object::parse(params.get("arguments").filter(|text| *text != "null").unwrap_or("{}"))
        else {
            return (
                Reply::error(INVALID_PARAMS, "`arguments` must be an object in which no name occurs twice"),
                None,
            );
        };
        host.stage.send_replace(if route.is_read() { Stage::Reading } else { Stage::Writing });
        let (mcp, user, began) = (self.server(), self.user(host.era), Instant::now());
        let server = match Box::pin(mcp.bind(user, began)).await {
            Ok(server) => server,
            Err(problem) => return (notices::of_problem(&problem), None),
        };
        let link = Link {
            server,
            listener: host.listener.clone(),
            meta: host.meta.clone(),
            replayed: std::sync::OnceLock::new(),
        };
        let (reply, delivery) = self
            .dispatch(route, arguments, host, &link)
            .await
            .unwrap_or_else(|problem| (notices::of_problem(&problem), None));
        mcp.note_use(self.run);
        match reply.as_notice() {
            // This notice would advise the same call again, which would then miss the run's state.
            Some((ErrorCode::Busy | ErrorCode::NotFound | ErrorCode::ApprovalPending, _))
                if mcp.has_lost(&link.server) =>
            {
                if !host.impatient.is_cancelled() {
                    mcp.clear_loss(user, began).await;
                }
                (notices::lost_session(), delivery)
            }
            None if link.replayed.get().is_none() && mcp.has_restarted(user, &link.server).await => {
                (notices::with_restart_warning(reply), delivery)
            }
            Some(_) | None => (reply, delivery),
        }
    }

    async fn dispatch(
        &self,
        route: &Route,
        mut arguments: Object,
        host: &Host,
        link: &Link,
    ) -> Result<Outcome, Problem> {
        let (definition, mut key) = (self.definition(route, &link.server).await?, None);
        if let Some(sent) = &host.mirrors {
            let mut expected = HeaderMap::new();
            headers::mirror(
                &mut expected,
                definition.input_schema(),
                &arguments.to_string().parse().unwrap_or_default(),
            );
            if let Err(reply) = headers::check(sent, &expected, true) {
                return Ok((reply, None));
            }
        }
        if !route.is_read() {
            key = self.key(&definition, &arguments)?;
            arguments = arguments.without(definition.slot_name());
        }
        let call = Call::of_tool(self.address, route, definition, arguments.to_string())?;
        if call.contains(self.cluster.credential) || link.meta.to_string().contains(self.cluster.credential) {
            return Err(Problem::invalid_field(
                "arguments",
                "the arguments contain the run credential; leave it out",
            ));
        }
        let Self { cluster, secrets, limits, spool, .. } = *self;
        let context = Context { cluster, secrets, limits, spool, call: &call, link: Some(link) };
        if route.is_read() {
            let read = Box::pin(read::run(context, self.server())).instrument(call.log_span());
            let read = host.impatient.run_until_cancelled(read).await;
            let stopped =
                || crate::response::unavailable("the call was canceled, or the gateway is stopping");
            return Ok((read.ok_or_else(stopped)??, None));
        }
        Box::pin(write::run(self, context, key.as_deref(), host)).instrument(call.log_span()).await
    }

    async fn definition(&self, route: &Route, server: &Arc<Server>) -> Result<Arc<Definition>, Problem> {
        let (Address { name, upstream, .. }, tool) =
            (self.address, route.tool.as_deref().unwrap_or_default());
        let tools = match self.server().tools(Some(server), upstream, MAX_LIST_AGE).await {
            // The retry of a write must still get its stored result.
            Err(_) if self.server().has_lost(server) && !route.is_read() => {
                self.server().tools(None, upstream, MAX_LIST_AGE).await?
            }
            tools => tools?,
        };
        match tools.into_iter().find(|(own, _)| own.name == tool) {
            Some((_, ToolState::Changed)) => Err(Problem::new(
                ErrorCode::Forbidden,
                format!(
                    "the tool `{tool}` is disabled, because its description or schema has changed; the operator must \
                     review it with `ringfence gateway tools {name}`, and accept its new digest"
                ),
            )),
            Some((definition, _)) => Ok(definition),
            None => Err(Problem::new(
                ErrorCode::NotFound,
                format!("the server `{name}` does not have the tool `{tool}`"),
            )),
        }
    }

    /// Returns the idempotency key for a slot. Keys belong to a principal, and its other runs may choose the same name.
    fn key(&self, tool: &Definition, arguments: &Object) -> Result<Option<String>, Problem> {
        let name = tool.slot_name();
        let slot = match arguments.value(name) {
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Number(_) => arguments.get(name).unwrap_or_default().to_owned(),
            Value::Bool(_) | Value::Array(_) | Value::Object(_) => {
                return Err(Problem::invalid_field(
                    name,
                    format!("`{name}` must be a string, such as `step-2`"),
                ));
            }
        };
        // Models fill an optional argument with such text, which must not make their calls repeats of one another.
        if !matches!(slot.trim().to_ascii_lowercase().as_str(), "" | "null" | "none") {
            let parts = json!([self.run, self.address.name, tool.name, slot]);
            return Ok(Some(format!("slot-{}", &sha256(parts.to_string().as_bytes())[..40])));
        }
        if self.requires_slot() {
            let detail = format!(
                "this tool requires `{name}`; call it again with a name for this step, such as `step-2`"
            );
            return Err(Problem::new(ErrorCode::IdempotencyKeyMissing, detail));
        }
        Ok(None)
    }
}
