//! The MCP tools. Their doc comments become the tool descriptions that the model reads.
use super::{
    arguments::{
        Acquire, AskApproval, Claim, End, Find, Finish, KeyArgs, LeaseArgs, PlanJobs, Renew, ResourceName,
        Start,
    },
    input::Input,
    progress::with_progress,
    recovery::{explain, write_headers},
};
use crate::responses::ToolResponse;
use ringfence_client::{
    ApiResponse, Error, OperationFilter,
    agent::{Agent, AgentError, Intent, IntentRecord, Outcome},
};
use ringfence_protocol::{
    OperationState, RunId, Scope,
    body::{
        AcquireLease, CompleteOperation, CreateOperation, DoubtOperation, Ending, OperationResult, Plan,
        RenewLease,
    },
};
use rmcp::{
    RoleServer, ServerHandler,
    handler::server::wrapper::Parameters,
    model::{
        CallToolResult, CustomRequest, CustomResult, ErrorData, Implementation, ServerCapabilities,
        ServerConfig,
    },
    service::RequestContext,
    tool, tool_handler, tool_router,
};
use serde::Serialize;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The next step after an operation starts.
const WRITE_NOW: &str = "Send the write to the service now, with these headers. Then call `finish_operation`, whatever \
     the outcome.";

/// The next step if the headers were returned before, which the model may not remember.
const MAY_BE_WRITTEN: &str = "You received these headers before, so the write may have been made. Resend it only if the service \
     supports `Idempotency-Key`; otherwise check with the service whether it was applied. Then call \
     `finish_operation`.";

/// Default lease TTL. It exceeds the API's default because a model is slower between calls than a program.
const DEFAULT_TTL_MS: u64 = 300_000;

const INSTRUCTIONS: &str = "Other agents work on the same resources. Before you change anything shared, call `acquire_lease` \
     for the resources, `claim_operation` for the action, and `start_operation`. Send the write to the \
     service with the returned headers, then call `finish_operation` and `release_lease`. Follow the \
     next step and the retry rules in each response. After an interruption, call `list_mine` first.";

/// Maximum time that a tool waits. Hosts time out a call after one minute.
const MAX_WAIT_MS: u64 = 50_000;

/// The tools of one run.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    pub(super) agent: Agent,
    run: RunId,
    pub(super) gateway: Option<crate::Gateway>,
    /// Cancelled when the host closes its end of the connection.
    pub(super) closed: CancellationToken,
}

impl Tools {
    pub(super) fn new(agent: Agent, run: RunId, gateway: Option<crate::Gateway>) -> Self {
        Self { agent, run, gateway, closed: CancellationToken::new() }
    }

    pub(super) fn all() -> rmcp::handler::server::tool::ToolRouter<Self> {
        Self::tool_router() + Self::gateway_tools()
    }

    fn router(&self) -> rmcp::handler::server::tool::ToolRouter<Self> {
        if self.gateway.is_some() { Self::all() } else { Self::tool_router() }
    }

    /// Treats a disconnect as a cancellation, so that no lease is granted after the host has gone.
    pub(super) async fn cancel_on_close<T>(
        &self,
        cancel: &CancellationToken,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        if let Some(result) = self.closed.run_until_cancelled(&mut work).await {
            return result;
        }
        cancel.cancel();
        work.await
    }
}

fn record_response(record: Result<IntentRecord, AgentError>) -> CallToolResult {
    record
        .map_or_else(
            |failure| ToolResponse::from_failure(&failure),
            |record| ToolResponse::from_record(&record),
        )
        .into()
}

fn read<T: Serialize>(name: &str, response: Result<ApiResponse<T>, Error>) -> CallToolResult {
    response
        .map_or_else(
            |error| ToolResponse::from_error(&error),
            |response| ToolResponse::of(name, &response.body),
        )
        .into()
}

/// Returns whether a record is unfinished work. A lease request counts only if its outcome is unknown: the
/// cluster lists held leases, and a conflicting request acquired nothing.
fn is_unfinished(record: &IntentRecord) -> bool {
    let is_operation = matches!(record.intent, Intent::Operation(_));
    !record.has_ended() && (is_operation || record.outcome() == Outcome::Unknown)
}

#[tool_router]
impl Tools {
    /// Reports which jobs conflict with each other or with active leases, and which can run in parallel.
    /// Changes nothing.
    #[tool(annotations(title = "Plan work", read_only_hint = true, open_world_hint = false))]
    async fn plan(
        &self,
        Parameters(Input(PlanJobs { jobs })): Parameters<Input<PlanJobs>>,
    ) -> CallToolResult {
        read("plan", self.agent.client().plan(&Plan { jobs, against_live: true }).await)
    }

    /// Acquires a lease, which blocks conflicting leases on the given scopes for a limited time. Repeating
    /// the call returns the same lease or queue position. Send the lease's `grant` with every write, in the
    /// `Ringfence-Grant` header.
    #[tool(annotations(
        title = "Acquire a lease",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn acquire_lease(
        &self,
        Parameters(Input(request)): Parameters<Input<Acquire>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let Acquire { write_set, ttl_ms, wait_ms, max_hold_ms, stall_ms, purpose } = request;
        let request = AcquireLease {
            run: Some(self.run),
            write_set,
            ttl_ms: Some(ttl_ms.unwrap_or(DEFAULT_TTL_MS)),
            wait_ms: wait_ms.map(|wait_ms| wait_ms.min(MAX_WAIT_MS)),
            max_hold_ms,
            stall_ms,
            lock_delay_ms: None,
            break_glass: None,
            purpose,
        };
        let work =
            with_progress(&context, "waiting for the lease", self.agent.acquire_until(request, &context.ct));
        record_response(if wait_ms > Some(0) {
            self.cancel_on_close(&context.ct, work).await
        } else {
            work.await
        })
    }

    /// Renews a lease for its full TTL and returns a new `grant`. An ended lease cannot be renewed: read the
    /// resource again and reconsider the change.
    #[tool(annotations(
        title = "Renew a lease",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn renew_lease(
        &self,
        Parameters(Input(Renew { lease, progress })): Parameters<Input<Renew>>,
    ) -> CallToolResult {
        read("lease", self.agent.client().renew(lease, &RenewLease { progress }).await)
    }

    /// Releases a lease or leaves the wait queue. Call it as soon as you finish writing, because other runs
    /// may be waiting.
    #[tool(annotations(
        title = "Release a lease",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn release_lease(
        &self,
        Parameters(Input(LeaseArgs { lease })): Parameters<Input<LeaseArgs>>,
    ) -> CallToolResult {
        let released = self.agent.release(lease).await;
        released
            .map_or_else(
                |failure| ToolResponse::from_failure(&failure),
                |lease| ToolResponse::of("lease", &lease),
            )
            .into()
    }

    /// Records an intended action and assigns its ID and idempotency key, before it has any effect. The same
    /// slot and command return the original operation and its outcome, never a duplicate.
    #[tool(annotations(
        title = "Claim an operation",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn claim_operation(&self, Parameters(Input(claim)): Parameters<Input<Claim>>) -> CallToolResult {
        let Claim { slot, resource, action, command, expected_version, business_key, undoes } = claim;
        let request = CreateOperation {
            resource,
            action,
            command: Some(command),
            expected_version,
            business_key,
            lease: None,
            steps: Vec::new(),
            undoes,
        };
        record_response(self.agent.once(slot, request).await)
    }

    /// Returns the outcome of the operation or queued lease request with this key. If the request never
    /// arrived, resends it with the same key.
    #[tool(annotations(
        title = "Retry with the same key",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn retry(
        &self,
        Parameters(Input(KeyArgs { key })): Parameters<Input<KeyArgs>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        record_response(
            with_progress(
                &context,
                "waiting for the result",
                self.cancel_on_close(&context.ct, self.agent.retry_until(&key.0, &context.ct)),
            )
            .await,
        )
    }

    /// Returns the approval status of an operation, and requests approval again if you pass a different
    /// version. Only a person can approve. If the approval is denied or times out, the operation is canceled.
    #[tool(annotations(
        title = "Ask for approval",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn ask_approval(
        &self,
        Parameters(Input(ask)): Parameters<Input<AskApproval>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let within = Duration::from_millis(ask.wait_ms.min(MAX_WAIT_MS));
        let asked = self.agent.ask_approval(&ask.key.0, ask.expected_version).await;
        let decided = match asked {
            Ok(record) if !within.is_zero() => {
                with_progress(
                    &context,
                    "waiting for an approver",
                    self.agent.await_decision(&record.key, within),
                )
                .await
            }
            asked => asked,
        };
        let record = match decided {
            Ok(record) => record,
            Err(failure) => return ToolResponse::from_failure(&failure).into(),
        };
        let Some(approval) = record.operation().and_then(|operation| operation.approval) else {
            return ToolResponse::from_record(&record).with("approval", &"none is needed").into();
        };
        match self.agent.client().approval(approval).await {
            Ok(approval) => ToolResponse::from_record(&record).with("approval", &approval.body).into(),
            Err(error) => ToolResponse::from_error(&error).with("key", &record.key.as_str()).into(),
        }
    }

    /// Starts an operation under a lease and returns the headers to send with the write. The operation may
    /// now take effect, so always call `finish_operation`. Resend the write only with the same
    /// `Idempotency-Key`, and only if the service supports that header.
    #[tool(annotations(
        title = "Start an operation",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn start_operation(
        &self,
        Parameters(Input(Start { key, lease })): Parameters<Input<Start>>,
    ) -> CallToolResult {
        let client = self.agent.client();
        // Renew first, so that no operation starts under an ended lease.
        let grant = match client.renew(lease, &RenewLease::default()).await {
            Ok(renewed) => renewed.body.grant,
            Err(error) => return explain(&self.agent, &key.0, &error.into()).await.into(),
        };
        let record = match self.agent.start(&key.0, Some(lease)).await {
            Ok(record) => record,
            Err(failure) => return explain(&self.agent, &key.0, &failure).await.into(),
        };
        let mut headers = write_headers(&record);
        headers.insert("Ringfence-Grant".to_owned(), grant.into());
        if let Some(approval) = record.operation().and_then(|operation| operation.approval) {
            match client.approval(approval).await {
                Ok(approval) => {
                    headers.extend(
                        approval
                            .body
                            .statement
                            .map(|statement| ("Ringfence-Approval".to_owned(), statement.into())),
                    );
                }
                Err(error) => {
                    return ToolResponse::from_error(&error).with("key", &record.key.as_str()).into();
                }
            };
        }
        let response = ToolResponse::from_record(&record).with("headers", &headers);
        if record.operation().is_none_or(|operation| operation.state != OperationState::Running) {
            return response.into();
        }
        // The caller is the executor, so it must not be told to wait for another one.
        match self.agent.mark_dispatched(&key.0).await {
            Ok(is_first) => response.with("next", if is_first { &WRITE_NOW } else { &MAY_BE_WRITTEN }).into(),
            Err(failure) => ToolResponse::from_failure(&failure).into(),
        }
    }

    /// Records the outcome of a started operation. A timeout is not a failure: report `unknown` unless you
    /// have confirmed the outcome.
    #[tool(annotations(
        title = "Finish an operation",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn finish_operation(&self, Parameters(Input(finish)): Parameters<Input<Finish>>) -> CallToolResult {
        let Finish { key, end, status, reference, detail } = finish;
        let result = Some(OperationResult { status, body: None, reference: reference.clone() });
        let finished = match end {
            End::Succeeded => {
                self.agent.finish(&key.0, &CompleteOperation { state: Ending::Succeeded, result }).await
            }
            End::Failed => {
                self.agent.finish(&key.0, &CompleteOperation { state: Ending::Failed, result }).await
            }
            End::Unknown => self.agent.doubt(&key.0, &DoubtOperation { detail, reference }).await,
        };
        match finished {
            Ok(record) => ToolResponse::from_record(&record).into(),
            Err(failure) => explain(&self.agent, &key.0, &failure).await.into(),
        }
    }

    /// Cancels an operation that has not started.
    #[tool(annotations(
        title = "Cancel an operation",
        read_only_hint = false,
        destructive_hint = true,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn cancel_operation(
        &self,
        Parameters(Input(KeyArgs { key })): Parameters<Input<KeyArgs>>,
    ) -> CallToolResult {
        match self.agent.cancel(&key.0).await {
            Ok(record) => ToolResponse::from_record(&record)
                .into_success("The operation was canceled and will not run.")
                .into(),
            Err(failure) => ToolResponse::from_failure(&failure).into(),
        }
    }

    /// Converts a name with spaces or other special characters to the resource ID that all clients and targets use for it.
    #[tool(annotations(
        title = "Convert a name to a resource ID",
        read_only_hint = true,
        open_world_hint = false
    ))]
    fn resource_id(
        &self,
        Parameters(Input(ResourceName { name })): Parameters<Input<ResourceName>>,
    ) -> CallToolResult {
        match Scope::from_name(&name) {
            Ok(id) => ToolResponse::of("resource", &id).into(),
            Err(error) => ToolResponse::from_error(&Error::Invalid(format!("`name`: {error}"))).into(),
        }
    }

    /// Lists finished and in-progress operations, including those of other runs.
    #[tool(annotations(title = "Find operations", read_only_hint = true, open_world_hint = false))]
    async fn find_operations(&self, Parameters(Input(find)): Parameters<Input<Find>>) -> CallToolResult {
        let Find { resource, business_key, state } = find;
        let filter = OperationFilter { resource, business_key, state, ..OperationFilter::default() };
        read("operations", self.agent.client().operations(&filter).await)
    }

    /// Lists this run's leases and unfinished actions, with their keys. Call it first after an interruption.
    #[tool(annotations(
        title = "List this run's leases and unfinished actions",
        read_only_hint = true,
        open_world_hint = false
    ))]
    async fn list_mine(&self) -> CallToolResult {
        let mut open = match self.agent.records().await {
            Ok(notes) => notes.into_iter().filter(is_unfinished).collect::<Vec<_>>(),
            Err(failure) => return ToolResponse::from_failure(&failure).into(),
        };
        for index in 0..open.len() {
            match self.agent.refresh(&open[index].key).await {
                Ok(current) => open[index] = current,
                // This run may not read the operation, so its stored state cannot be confirmed.
                Err(AgentError::Call(Error::Refused { problem, .. })) if problem.status < 500 => {
                    open[index].standing.iter_mut().for_each(|standing| standing.outcome = Outcome::Unknown);
                }
                Err(failure) => {
                    return ToolResponse::from_failure(&failure)
                        .with("not_over", &open)
                        .with("stale", &true)
                        .into();
                }
            }
        }
        open.retain(is_unfinished);
        match self.agent.client().api().run(self.run).await {
            Ok(run) => ToolResponse::of("run", &run.body).with("not_over", &open).into(),
            Err(error) => ToolResponse::from_error(&error).with("not_over", &open).into(),
        }
    }
}

#[tool_handler(router = self.router())]
impl ServerHandler for Tools {
    async fn on_custom_request(
        &self,
        request: CustomRequest,
        _: RequestContext<RoleServer>,
    ) -> Result<CustomResult, ErrorData> {
        Err(crate::unparsable::rejection(request))
    }

    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("ringfence", env!("CARGO_PKG_VERSION")))
            .with_instructions(
                self.gateway.as_ref().map_or("", |_| crate::gateway::INSTRUCTIONS).to_owned() + INSTRUCTIONS,
            )
    }
}
