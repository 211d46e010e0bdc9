//! `ringfence op`: creates operations and records their outcomes.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::{document::read_operation, values::value},
    listing::Listing,
    options::{Key, Paging},
    runs::{RunArg, show_named},
    show::{Output, Rows, optional, step_and_compensation, wire_name},
};
use clap::{Args, Subcommand, ValueEnum};

use ringfence_protocol::{
    Action, LeaseId, OperationId, OperationState, Reason, ResourceId, Role,
    api::{
        CompleteOperation, CreateOperation, DoubtOperation, Ending, Json, Operation, OperationResult,
        ResolveOperation, SkippedStep, WriteCheck,
    },
    gateway::{MARKER, OperationKind},
    idempotency::IdempotencyKey,
    name::{BusinessKey, Version},
};
use std::{path::PathBuf, process::ExitCode};

/// Manage operations: records of intended actions and their outcomes.
#[derive(Debug, Subcommand)]
pub(crate) enum OpCommand {
    /// Create an operation before executing it. A retry with the same key returns its current state.
    #[command(after_help = "Examples:
  ringfence op create release/prod-eu deploy --key dep-a1b2c3 --command '{\"artifact\": \"sha256:…\"}' --lease lse_…
  ringfence op create --key dep-d4e5f6 --file deploy.yaml      # the body of POST /v1/operations

Generate and save the key before the first try. A retry with a different key creates a second operation.")]
    Create(CreateArgs),
    /// List operations.
    List {
        /// Filter by idempotency key.
        #[arg(long, value_parser = key)]
        key: Option<IdempotencyKey>,
        /// Filter by business key.
        #[arg(long)]
        business_key: Option<BusinessKey>,
        /// Filter by state.
        #[arg(long, value_parser = state)]
        state: Option<OperationState>,
        /// Filter by the ID of a run, or by the name of a job with all its attempts.
        #[arg(long)]
        run: Option<RunArg>,
        /// Filter by resource.
        #[arg(long)]
        resource: Option<ResourceId>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show an operation.
    Show {
        /// ID of the operation to show.
        operation: OperationId,
    },
    /// Start an operation. Only one executor can start it.
    Start {
        /// ID of the operation to start.
        operation: OperationId,
        /// ID of the lease to run under. Default: the lease given at creation.
        #[arg(long)]
        lease: Option<LeaseId>,
        #[command(flatten)]
        key: Key,
    },
    /// Record the outcome of a started operation.
    Complete {
        /// ID of the operation to complete.
        operation: OperationId,
        /// Outcome of the operation.
        #[arg(value_enum)]
        ending: End,
        #[command(flatten)]
        result: ResultArgs,
    },
    /// Cancel an operation that has not started.
    Cancel {
        /// ID of the operation to cancel.
        operation: OperationId,
    },
    /// Record the outcome of an operation as unknown.
    Unknown {
        /// ID of the operation.
        operation: OperationId,
        /// Known facts that will help resolve the outcome.
        #[arg(long)]
        detail: Option<Reason>,
        /// ID assigned by the target, if known.
        #[arg(long)]
        reference: Option<Reason>,
    },
    /// Resolve an unknown outcome, with evidence.
    Resolve {
        /// ID of the operation to resolve.
        operation: OperationId,
        /// Outcome of the operation.
        #[arg(value_enum)]
        ending: End,
        /// Description of the evidence for the outcome.
        #[arg(long)]
        evidence: String,
        #[command(flatten)]
        result: ResultArgs,
    },
    /// Import the slots of an intent store, so that they do not run again without it.
    #[command(
        after_help = "Stop the program, import with its token, and then remove `store` from its calls of `once`. \
The command can be repeated.

A slot with a result replays it, and one that has started without an ending becomes unknown. A store of the Rust agent \
or of `ringfence mcp` is not imported: the command prints its task's steps and their outcomes."
    )]
    Import {
        /// Directory of the intent store.
        #[arg(value_name = "DIR")]
        store: PathBuf,
    },
}

/// Arguments of `op create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// ID of the resource to change.
    #[arg(required_unless_present = "file")]
    resource: Option<ResourceId>,
    /// Action to perform, such as `deploy`.
    #[arg(required_unless_present = "file")]
    action: Option<Action>,
    /// Idempotency key. Use one key per intended action, and reuse it for every retry.
    #[arg(long, value_parser = key)]
    key: IdempotencyKey,
    /// All arguments that determine the effect, as JSON.
    #[arg(long, value_name = "JSON", value_parser = value, required_unless_present = "file")]
    command: Option<Json>,
    /// Version of the resource that you last read.
    #[arg(long)]
    expected_version: Option<Version>,
    /// External ID used to deduplicate operations, such as an alert or order ID.
    #[arg(long)]
    business_key: Option<BusinessKey>,
    /// ID of the lease to run under.
    #[arg(long)]
    lease: Option<LeaseId>,
    /// ID of the operation that this one rolls back.
    #[arg(long)]
    undoes: Option<OperationId>,
    /// Read the operation from a YAML or JSON file; `-` for standard input.
    #[arg(long, conflicts_with_all = ["resource", "action", "command", "expected_version", "business_key", "lease", "undoes"])]
    file: Option<PathBuf>,
}

/// The target's response.
#[derive(Debug, Args)]
pub(crate) struct ResultArgs {
    /// HTTP status that the target returned.
    #[arg(long)]
    status: Option<u16>,
    /// Response body, as JSON. Do not include secrets.
    #[arg(long, value_name = "JSON", value_parser = value)]
    body: Option<Json>,
    /// ID assigned by the target, such as a deployment ID.
    #[arg(long)]
    reference: Option<Reason>,
}

/// Outcome of an operation.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum End {
    /// The operation took effect.
    Succeeded,
    /// The operation did not take effect and never will.
    Failed,
}

impl From<End> for Ending {
    fn from(end: End) -> Self {
        match end {
            End::Succeeded => Self::Succeeded,
            End::Failed => Self::Failed,
        }
    }
}

pub(crate) fn key(text: &str) -> Result<IdempotencyKey, String> {
    IdempotencyKey::from_text(text).map_err(|error| error.to_string())
}

fn state(text: &str) -> Result<OperationState, String> {
    let words = || OperationState::ALL.map(OperationState::as_str).join(", ");
    crate::shared::input::flags::keyword(text).parse().map_err(|()| format!("expected one of {}", words()))
}

impl CreateArgs {
    fn into_request(self) -> Result<(CreateOperation, IdempotencyKey), Failure> {
        let Self { resource, action, key, command, expected_version, business_key, lease, undoes, file } =
            self;
        if let Some(file) = file {
            return Ok((read_operation(&file)?, key));
        }
        let (Some(resource), Some(action)) = (resource, action) else {
            return Err(Failure::Usage("specify a resource and an action, or --file".to_owned()));
        };
        let mut request = CreateOperation::new(resource, action, command);
        request.expected_version = expected_version;
        request.business_key = business_key;
        request.lease = lease;
        request.undoes = undoes;
        Ok((request, key))
    }
}

impl ResultArgs {
    fn get(self) -> Option<OperationResult> {
        let result = OperationResult { status: self.status, body: self.body, reference: self.reference };
        (result != OperationResult::default()).then_some(result)
    }
}

pub(crate) async fn run(
    command: OpCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Orchestrator)?;
    match command {
        OpCommand::Create(args) => {
            let (request, key) = args.into_request()?;
            show_named(target, how, &client.api().create_operation(&request, key).await?).await
        }
        OpCommand::List { key, business_key, state, run, resource, paging } => {
            let keyed = Listing::new(&client)
                .with("key", key.as_ref().map(IdempotencyKey::as_str))
                .with("business_key", business_key);
            keyed
                .with("state", state)
                .with("resource", resource)
                .show_of_run::<Operation>(target, run, paging, how)
                .await
        }
        OpCommand::Show { operation } => {
            show_named(target, how, &client.api().operation(operation).await?).await
        }
        OpCommand::Start { operation, lease, key } => {
            show_named(target, how, &client.api().start_operation(operation, lease, key.get()?).await?).await
        }
        OpCommand::Complete { operation, ending, result } => {
            let ending = CompleteOperation { state: ending.into(), result: result.get() };
            show_named(target, how, &client.api().complete_operation(operation, &ending).await?).await
        }
        OpCommand::Cancel { operation } => {
            show_named(target, how, &client.api().cancel_operation(operation).await?).await
        }
        OpCommand::Unknown { operation, detail, reference } => {
            show_named(
                target,
                how,
                &client.api().doubt_operation(operation, &DoubtOperation { detail, reference }).await?,
            )
            .await
        }
        OpCommand::Resolve { operation, ending, evidence, result } => {
            let evidence = Json::from(&serde_json::Value::String(evidence));
            let resolution = ResolveOperation { state: ending.into(), result: result.get(), evidence };
            show_named(target, how, &client.api().resolve_operation(operation, &resolution).await?).await
        }
        OpCommand::Import { store } => super::upgrade::run(&store, &client, how).await,
    }
}

fn row(operation: &Operation) -> Vec<String> {
    let reference = operation.result.as_ref().and_then(|result| result.reference.as_ref());
    vec![
        operation.id.to_string(),
        operation.state.to_string(),
        operation.action.to_string(),
        operation.resource.to_string(),
        operation.key.clone(),
        optional(operation.run.as_ref()),
        optional(reference),
    ]
}

/// Describes the effect of a gateway write of unknown outcome on other writes.
fn blocking(operation: &Operation) -> Option<String> {
    let text = match (operation.is_settled, operation.settles_at) {
        (true, Some(at)) => format!("nothing; it settled at {at}"),
        (true, None) => "only its own retry".to_owned(),
        (false, Some(at)) => format!("overlapping writes until it settles at {at}"),
        (false, None) => "overlapping writes until it is resolved with `ringfence op resolve`".to_owned(),
    };
    (operation.state == OperationState::Unknown).then_some(text)
}

/// Names the parts that the cluster has left out for this caller, which would otherwise seem to be empty.
fn withheld(operation: &Operation) -> Option<String> {
    let is_gateway = operation.kind() == OperationKind::Gateway;
    let is_hidden = match &operation.command {
        Some(command) => is_gateway && command.value()[MARKER].is_null(),
        None => operation.steps.is_empty(),
    };
    if is_hidden {
        let parts = if operation.result.is_some() { "the command" } else { "the command and any result" };
        let runs = if is_gateway { " (among its runs, only this job's)" } else { "" };
        return Some(format!("{parts}; readable by approvers, auditors and {}{runs}", operation.created_by));
    }

    let lacks_response = operation.result.as_ref().is_some_and(|it| it.status.is_some() && it.body.is_none());
    (is_gateway && lacks_response && operation.resolved_by.is_none())
        .then(|| "the response, because it has a credential or was not stored".to_owned())
}

/// Describes the findings of the gateway's check for lost updates.
fn findings(check: &WriteCheck) -> String {
    let unseen = check
        .unseen_change
        .iter()
        .map(|it| format!("sent although {}", ringfence_messages::text::of_unseen(it)));
    let notes = [
        (check.conflict, "follows a conflict"),
        (check.skipped.contains(&SkippedStep::Read), "the object could not be read"),
        (check.skipped.contains(&SkippedStep::Pin), "the upstream takes no condition"),
    ];
    unseen
        .chain(notes.iter().filter(|(holds, _)| *holds).map(|(_, text)| (*text).to_owned()))
        .collect::<Vec<_>>()
        .join("; ")
}

impl Rows for Operation {
    fn header() -> &'static [&'static str] {
        &["OPERATION", "STATE", "ACTION", "RESOURCE", "KEY", "RUN", "REFERENCE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![row(self)]
    }

    fn footer(&self) -> Option<String> {
        let mut lines = Vec::new();
        let mut line =
            |name: &str, value: Option<String>| lines.extend(value.map(|value| format!("{name}: {value}")));
        line("outcome", self.outcome.as_ref().map(wire_name));
        line("undoes", self.undoes.map(|undone| undone.to_string()));
        for (step, keys) in self.steps.iter().zip(&self.step_keys) {
            let [step, back] = step_and_compensation(step);
            line("step", Some(format!("{step} (key {})", keys.key)));
            line("undone by", Some(format!("{back} (key {})", keys.compensation_key)));
        }
        let view = ringfence_protocol::gateway::RequestView::of(self.command.as_ref());
        // Without an approval, the body is not recorded by design.
        for (label, value) in view.iter().flat_map(|view| view.rows()) {
            line(
                label,
                (self.approval.is_some() || label != "warning")
                    .then(|| crate::shared::output::escape(&value)),
            );
        }
        line("requested at", view.as_ref().map(|_| self.created_at.to_string()));
        self.other_resources.iter().for_each(|resource| line("also writes", Some(resource.to_string())));
        self.sources.iter().for_each(|resource| line("also reads", Some(resource.to_string())));
        line("blocks", view.and_then(|_| blocking(self)));
        line("check", self.check.as_deref().map(|check| crate::shared::output::escape(&findings(check))));
        line("fingerprint", Some(self.fingerprint.to_string()));
        line("approval", self.approval.map(|approval| approval.to_string()));
        line(
            "result",
            self.result.as_ref().and_then(|result| result.body.as_ref()).map(|body| body.as_str().to_owned()),
        );
        line("withheld", withheld(self));
        line("detail", self.detail.as_ref().map(ToString::to_string));
        Some(lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_withheld_part_is_named() {
        let footer = |command: serde_json::Value, result: serde_json::Value| {
            let stored = json!({"id": OperationId::from_bits(1), "state": "succeeded", "key": "k", "tenant": "default",
                "fingerprint": format!("sha256:{}", "0".repeat(64)), "resource": "a/b", "action": "put",
                "command": command, "result": result, "steps": [], "step_keys": [],
                "created_by": "orchestrator:planner", "created_at": "2026-01-01T00:00:00Z"});
            serde_json::from_value::<Operation>(stored).unwrap().footer().unwrap()
        };
        let (call, whole) = (json!({MARKER: {"request": "PUT /a/b"}}), json!({"status": 200, "body": {}}));

        for hidden in [json!(null), json!({MARKER: null})] {
            assert!(footer(hidden, json!(null)).contains("withheld: the command and any result"));
        }
        assert!(footer(json!(null), whole.clone()).contains("withheld: the command;"));
        assert!(footer(call.clone(), json!({"status": 200})).contains("withheld: the response"));
        assert!(!footer(call, whole).contains("withheld"));
        assert!(!footer(json!({"amount": 1}), json!(null)).contains("withheld"));
    }

    #[test]
    fn the_steps_of_a_stored_operation_are_shown() {
        let step = json!({"resource": "release/a", "action": "deploy", "command": 1,
            "compensation": {"action": "revert", "command": 0}});
        let stored = json!({"id": OperationId::from_bits(1), "state": "queued", "key": "move-7", "tenant": "default",
            "fingerprint": format!("sha256:{}", "0".repeat(64)), "resource": "release/all", "action": "move",
            "steps": [step], "step_keys": [{"key": "first", "compensation_key": "first.undo"}],
            "created_by": "orchestrator:planner", "created_at": "2026-01-01T00:00:00Z"});
        let shown = serde_json::from_value::<Operation>(stored).unwrap().footer().unwrap();

        assert!(shown.contains("release/a") && shown.contains("(key first)"), "{shown}");
        assert!(shown.contains("undone by: revert 0 (key first.undo)"), "{shown}");
    }
}
