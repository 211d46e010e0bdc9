//! The run's calls of MCP read tools, which the gateway repeats around a write to find changes that have bypassed it.
use super::{Write, attempt::REPORT_MARGIN_MS};
use crate::{
    check::tool_result,
    request::{Address, Call, Via},
    upstream::{
        Context,
        mcp::{Link, Listener, MAX_LIST_AGE},
    },
};
use ringfence_protocol::{Problem, gateway::ToolResult};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tracing::debug;

impl Write<'_> {
    /// Returns the results that a successful write has left, in time for the report of an attempt that began at `start`.
    pub(super) async fn repeat_reads_after_write(
        &self,
        calls: Vec<String>,
        start: Instant,
    ) -> Vec<ToolResult> {
        let deadline = start + Duration::from_millis(self.context.call.timeout_ms() + REPORT_MARGIN_MS / 2);
        if let Ok(Ok(results)) = timeout_at(deadline, self.repeat_reads(&calls)).await {
            return results;
        }

        debug!(
            "the reads could not be repeated after the write, so the run must read again before its next one"
        );
        calls.into_iter().map(|call| ToolResult { call, digest: 0 }).collect()
    }

    /// Returns the present results of calls, in the run's own session. Cancel safe.
    pub(super) async fn repeat_reads(&self, calls: &[String]) -> Result<Vec<ToolResult>, Problem> {
        let write = self.context.call;
        let (Some(mcp), Some(link), false) = (self.backend.as_mcp(), self.context.link, calls.is_empty())
        else {
            return Ok(Vec::new());
        };

        // The host has not made these calls, so it gets none of their notifications.
        let link = Link {
            server: Arc::clone(&link.server),
            listener: Listener { run: link.listener.run, sender: mpsc::channel(1).0 },
            meta: link.meta.clone().without("progressToken"),
            replayed: OnceLock::new(),
        };
        let tools = mcp.tools(Some(&link.server), write.upstream, MAX_LIST_AGE).await?;
        let address = Address { name: write.name, upstream: write.upstream, via: Via::Listener };

        let mut results = Vec::new();
        for text in calls {
            let Some((name, arguments)) = text.split_once(' ') else { continue };
            let route = write.upstream.tool_route(name).filter(|it| it.is_read() && it.checks_stale_reads());
            let tool = tools.iter().find(|(tool, state)| tool.name == name && state.is_offered());
            let (Some(route), Some((tool, _))) = (route, tool) else {
                debug!(tool = name, "a read is not repeated: its tool no longer counts as one");
                continue;
            };

            let call = Call::of_tool(address, route, Arc::clone(tool), arguments.to_owned())?;
            let reply = mcp.read(Context { call: &call, link: Some(&link), ..self.context }).await?;
            results.extend(tool_result::of(&call, &reply));
        }
        debug!(calls = results.len(), "repeated the run's reads");
        Ok(results)
    }
}
