//! What a model can do. The comments of the tools are what it reads.
use super::{
    answers::Told,
    arguments::{
        Acquire, AskApproval, Claim, End, Find, Finish, OfKey, OfLease, PlanJobs, Renew, ResourceName, Start,
    },
    input::Input,
    progress::with_progress,
    recovery::{explain, write_headers},
};
use ringfence_client::{
    Answer, Error, OperationFilter,
    agent::{Agent, AgentError, Intent, Note, Outcome},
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
    model::{CallToolResult, Implementation, ServerCapabilities, ServerConfig},
    service::RequestContext,
    tool, tool_handler, tool_router,
};
use serde::Serialize;

use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What is next once an operation is begun.
const WRITE_NOW: &str =
    "Write at the service now, with these headers. Then call `finish_operation`, whatever came of it.";

/// The same for whoever had the headers before, and may have forgotten.
const MAY_BE_WRITTEN: &str = "You were given these headers before, so the write may have been made. Make it again only at a service that takes an \
     `Idempotency-Key`; otherwise find out there whether it was made. Then call `finish_operation`.";

/// How long a lease lives where the model says nothing: it thinks for longer than a program does.
const TTL_MS: u64 = 300_000;

const INSTRUCTIONS: &str = "Others work on the same things. Before you change anything shared: `acquire_lease` for what \
    you will write, `claim_operation` for what you will do, `start_operation`, then write at the service with the headers \
    that it gives you, then `finish_operation` and `release_lease`. Every answer says what to do next, and has the rules \
    of repeating. After an interruption begin with `list_mine`.";

/// How long a tool may wait for somebody: hosts give a call up after a minute.
const MOST_WAITING_MS: u64 = 50_000;

/// The tools of one run.
#[derive(Debug, Clone)]
pub(super) struct Tools {
    agent: Agent,
    run: RunId,
    /// Cancelled when the host closes its end of the connection.
    pub(super) closed: CancellationToken,
}

impl Tools {
    pub(super) fn new(agent: Agent, run: RunId) -> Self {
        Self { agent, run, closed: CancellationToken::new() }
    }

    /// Treats a disconnect as a cancellation, so that no lease is granted after the host has gone.
    async fn cancel_on_close<T>(&self, cancel: &CancellationToken, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Some(result) = self.closed.run_until_cancelled(&mut work).await {
            return result;
        }
        cancel.cancel();
        work.await
    }
}

fn told(note: Result<Note, AgentError>) -> CallToolResult {
    note.map_or_else(|failure| Told::of_failure(&failure), |note| Told::of_note(&note)).into()
}

fn read<T: Serialize>(name: &str, answer: Result<Answer<T>, Error>) -> CallToolResult {
    answer.map_or_else(|error| Told::of_error(&error), |answer| Told::of(name, &answer.body)).into()
}

/// A lease that is held is listed by the cluster, and one that somebody else had was never got.
fn is_mine_to_finish(note: &Note) -> bool {
    let is_operation = matches!(note.intent, Intent::Operation(_));
    !note.is_over() && (is_operation || note.outcome() == Outcome::Unknown)
}

#[tool_router]
impl Tools {
    /// Says which jobs would get in each other's way, which live leases are in theirs, and which can run side by side.
    /// Changes nothing.
    #[tool(annotations(title = "Plan work", read_only_hint = true, open_world_hint = false))]
    async fn plan(
        &self,
        Parameters(Input(PlanJobs { jobs })): Parameters<Input<PlanJobs>>,
    ) -> CallToolResult {
        read("plan", self.agent.client().plan(&Plan { jobs, against_live: true }).await)
    }

    /// Acquires a lease: for a limited time nobody else gets what you name. Asked for again it is the same lease, or the
    /// same place in the queue. Send its `grant` with every write, in the header `Ringfence-Grant`.
    #[tool(annotations(
        title = "Acquire a lease",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn acquire_lease(
        &self,
        Parameters(Input(wish)): Parameters<Input<Acquire>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let Acquire { write_set, ttl_ms, wait_ms, max_hold_ms, stall_ms, purpose } = wish;
        let wish = AcquireLease {
            run: Some(self.run),
            write_set,
            ttl_ms: Some(ttl_ms.unwrap_or(TTL_MS)),
            wait_ms: wait_ms.map(|wait_ms| wait_ms.min(MOST_WAITING_MS)),
            max_hold_ms,
            stall_ms,
            lock_delay_ms: None,
            break_glass: None,
            purpose,
        };
        let work =
            with_progress(&context, "waiting for the lease", self.agent.acquire_until(wish, &context.ct));
        told(if wait_ms > Some(0) { self.cancel_on_close(&context.ct, work).await } else { work.await })
    }

    /// Renews a lease for its whole time, and gives its new `grant`. One that is over stays over: read anew, decide anew.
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

    /// Gives a lease back, or leaves its queue. Do so as soon as you have written: others wait.
    #[tool(annotations(
        title = "Release a lease",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn release_lease(
        &self,
        Parameters(Input(OfLease { lease })): Parameters<Input<OfLease>>,
    ) -> CallToolResult {
        let released = self.agent.release(lease).await;
        released.map_or_else(|failure| Told::of_failure(&failure), |lease| Told::of("lease", &lease)).into()
    }

    /// Gives an intended action its identity and its key, before it has any effect. The same slot with the same command
    /// gives the first operation and what became of it, never a second one.
    #[tool(annotations(
        title = "Claim an operation",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn claim_operation(&self, Parameters(Input(claim)): Parameters<Input<Claim>>) -> CallToolResult {
        let Claim { slot, resource, action, command, expected_version, business_key, undoes } = claim;
        let wish = CreateOperation {
            resource,
            action,
            command: Some(command),
            expected_version,
            business_key,
            lease: None,
            steps: Vec::new(),
            undoes,
        };
        told(self.agent.once(slot, wish).await)
    }

    /// Finds out what became of what was asked for under a key: an operation, or a lease that is waited for. What never
    /// arrived is sent again, with the same key.
    #[tool(annotations(
        title = "Ask again under the same key",
        read_only_hint = false,
        destructive_hint = false,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn retry(
        &self,
        Parameters(Input(OfKey { key })): Parameters<Input<OfKey>>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        told(
            with_progress(
                &context,
                "waiting for the result",
                self.cancel_on_close(&context.ct, self.agent.retry_until(&key.0, &context.ct)),
            )
            .await,
        )
    }

    /// Says how the approval of an operation stands, and asks for it anew where you have seen another version since. Only a person
    /// approves. Once it was denied or nobody decided in time, the operation is canceled.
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
        let within = Duration::from_millis(ask.wait_ms.min(MOST_WAITING_MS));
        let asked = self.agent.ask_approval(&ask.key.0, ask.expected_version).await;
        let decided = match asked {
            Ok(note) if !within.is_zero() => {
                with_progress(
                    &context,
                    "waiting for an approver",
                    self.agent.await_decision(&note.key, within),
                )
                .await
            }
            asked => asked,
        };
        let note = match decided {
            Ok(note) => note,
            Err(failure) => return Told::of_failure(&failure).into(),
        };
        let Some(approval) = note.operation().and_then(|operation| operation.approval) else {
            return Told::of_note(&note).with("approval", &"none is needed").into();
        };
        match self.agent.client().approval(approval).await {
            Ok(approval) => Told::of_note(&note).with("approval", &approval.body).into(),
            Err(error) => Told::of_error(&error).with("key", &note.key.as_str()).into(),
        }
    }

    /// Begins an operation under a lease, and gives the headers for the write at the service. From here on it may have an
    /// effect: finish it, whatever happens. Send the write again only with the same `Idempotency-Key`, and only to a
    /// service that takes such keys.
    #[tool(annotations(
        title = "Begin an operation",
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
        // First, so that nothing begins under a lease that is over.
        let grant = match client.renew(lease, &RenewLease::default()).await {
            Ok(renewed) => renewed.body.grant,
            Err(error) => return explain(&self.agent, &key.0, &error.into()).await.into(),
        };
        let note = match self.agent.start(&key.0, Some(lease)).await {
            Ok(note) => note,
            Err(failure) => return explain(&self.agent, &key.0, &failure).await.into(),
        };
        let mut headers = write_headers(&note);
        headers.insert("Ringfence-Grant".to_owned(), grant.into());
        if let Some(approval) = note.operation().and_then(|operation| operation.approval) {
            match client.approval(approval).await {
                Ok(approval) => {
                    headers.extend(
                        approval
                            .body
                            .statement
                            .map(|statement| ("Ringfence-Approval".to_owned(), statement.into())),
                    );
                }
                Err(error) => return Told::of_error(&error).with("key", &note.key.as_str()).into(),
            };
        }
        let told = Told::of_note(&note).with("headers", &headers);
        if note.operation().is_none_or(|operation| operation.state != OperationState::Running) {
            return told.into();
        }
        // It is under way by this very call: nobody else is waited for.
        match self.agent.hand_out(&key.0).await {
            Ok(is_first) => told.with("next", if is_first { &WRITE_NOW } else { &MAY_BE_WRITTEN }).into(),
            Err(failure) => Told::of_failure(&failure).into(),
        }
    }

    /// Says what came of an operation that was begun. After a time-out it has not failed: it is `unknown`, unless you have
    /// found out.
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
            Ok(note) => Told::of_note(&note).into(),
            Err(failure) => explain(&self.agent, &key.0, &failure).await.into(),
        }
    }

    /// Calls an operation off before it begins.
    #[tool(annotations(
        title = "Call an operation off",
        read_only_hint = false,
        destructive_hint = true,
        idempotent_hint = true,
        open_world_hint = false
    ))]
    async fn cancel_operation(
        &self,
        Parameters(Input(OfKey { key })): Parameters<Input<OfKey>>,
    ) -> CallToolResult {
        match self.agent.cancel(&key.0).await {
            Ok(note) => Told::of_note(&note).wished_for("It was called off, and will not happen.").into(),
            Err(failure) => Told::of_failure(&failure).into(),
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
            Ok(id) => Told::of("resource", &id).into(),
            Err(error) => Told::of_error(&Error::Invalid(format!("`name`: {error}"))).into(),
        }
    }

    /// Lists operations, also those of others: what was done to a resource, and what is under way.
    #[tool(annotations(title = "Look operations up", read_only_hint = true, open_world_hint = false))]
    async fn find_operations(&self, Parameters(Input(find)): Parameters<Input<Find>>) -> CallToolResult {
        let Find { resource, business_key, state } = find;
        let filter = OperationFilter { resource, business_key, state, ..OperationFilter::default() };
        read("operations", self.agent.client().operations(&filter).await)
    }

    /// Lists what this run holds and what it has begun and not finished, with the keys. Begin with it after an
    /// interruption.
    #[tool(annotations(title = "List what is mine", read_only_hint = true, open_world_hint = false))]
    async fn list_mine(&self) -> CallToolResult {
        let mut open = match self.agent.notes().await {
            Ok(notes) => notes.into_iter().filter(is_mine_to_finish).collect::<Vec<_>>(),
            Err(failure) => return Told::of_failure(&failure).into(),
        };
        for index in 0..open.len() {
            match self.agent.refresh(&open[index].key).await {
                Ok(current) => open[index] = current,
                // This run may not read the operation, so its stored state cannot be confirmed.
                Err(AgentError::Call(Error::Refused { problem, .. })) if problem.status < 500 => {
                    open[index].standing.iter_mut().for_each(|standing| standing.outcome = Outcome::Unknown);
                }
                Err(failure) => {
                    return Told::of_failure(&failure).with("not_over", &open).with("stale", &true).into();
                }
            }
        }
        open.retain(is_mine_to_finish);
        match self.agent.client().run(self.run).await {
            Ok(run) => Told::of("run", &run.body).with("not_over", &open).into(),
            Err(error) => Told::of_error(&error).with("not_over", &open).into(),
        }
    }
}

#[tool_handler]
impl ServerHandler for Tools {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("ringfence", env!("CARGO_PKG_VERSION")))
            .with_instructions(INSTRUCTIONS)
    }
}
