//! `ringfence op …`
use super::{
    failure::Failure,
    input::document::read_operation,
    keys::{Key, Paging},
    show::{Output, Rows, optional, show, step_and_back, word},
    target::Target,
};
use clap::{Args, Subcommand, ValueEnum};
use ringfence_client::OperationFilter;
use ringfence_protocol::{
    Action, LeaseId, OperationId, OperationState, Reason, ResourceId, Role, RunId,
    body::{
        CompleteOperation, CreateOperation, DoubtOperation, Ending, Json, Operation, OperationResult,
        ResolveOperation,
    },
    idempotency::IdempotencyKey,
    name::{BusinessKey, Version},
};
use std::{path::PathBuf, process::ExitCode};

/// Operations: intended actions, each with its identity.
#[derive(Debug, Subcommand)]
pub(crate) enum OpCommand {
    /// Claim an operation before it has any effect; the same key again tells what became of it.
    #[command(after_help = "Examples:
  ringfence op create release/prod-eu deploy --key dep-a1b2c3 --command '{\"artifact\": \"sha256:…\"}' --lease lse_…
  ringfence op create --key move-7 --file move.yaml            # with steps: the body of POST /v1/operations

Make the key before you ask, and keep it: whoever repeats the command with another one asks for a second operation.")]
    Create(CreateArgs),
    /// List operations.
    List {
        /// Only the one that was created with this key.
        #[arg(long, value_parser = key)]
        key: Option<IdempotencyKey>,
        /// Only those with this business key.
        #[arg(long)]
        business_key: Option<BusinessKey>,
        /// Only those in this state.
        #[arg(long, value_parser = state)]
        state: Option<OperationState>,
        /// Only those of this run.
        #[arg(long)]
        run: Option<RunId>,
        /// Only those about this resource.
        #[arg(long)]
        resource: Option<ResourceId>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show an operation.
    Show {
        /// Which.
        operation: OperationId,
    },
    /// Begin an operation: one executor does.
    Start {
        /// Which.
        operation: OperationId,
        /// The lease under which it runs; absent: the one that it was created with.
        #[arg(long)]
        lease: Option<LeaseId>,
        #[command(flatten)]
        key: Key,
    },
    /// Say what came of an operation that was begun.
    Complete {
        /// Which.
        operation: OperationId,
        /// How it ended.
        #[arg(value_enum)]
        ending: End,
        #[command(flatten)]
        result: ResultArgs,
    },
    /// Call an operation off before it begins.
    Cancel {
        /// Which.
        operation: OperationId,
    },
    /// Say that nobody knows what came of an operation.
    Unknown {
        /// Which.
        operation: OperationId,
        /// What is known.
        #[arg(long)]
        detail: Option<Reason>,
        /// What the service calls it, where that is known.
        #[arg(long)]
        reference: Option<Reason>,
    },
    /// Say, with evidence, what came of an operation that was unknown.
    Resolve {
        /// Which.
        operation: OperationId,
        /// How it ended.
        #[arg(value_enum)]
        ending: End,
        /// By what that is known.
        #[arg(long)]
        evidence: String,
        #[command(flatten)]
        result: ResultArgs,
    },
}

/// What is claimed.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// What it is about.
    #[arg(required_unless_present = "file")]
    resource: Option<ResourceId>,
    /// What is to be done to it.
    #[arg(required_unless_present = "file")]
    action: Option<Action>,
    /// The Idempotency-Key: one for the intended action, the same with every attempt.
    #[arg(long, value_parser = key)]
    key: IdempotencyKey,
    /// All that changes the effect, as JSON.
    #[arg(long, value_name = "JSON", value_parser = value, required_unless_present = "file")]
    command: Option<Json>,
    /// The version that was seen.
    #[arg(long)]
    expected_version: Option<Version>,
    /// What it is one with in the world outside: the id of an alert, an order.
    #[arg(long)]
    business_key: Option<BusinessKey>,
    /// The lease under which it will run.
    #[arg(long)]
    lease: Option<LeaseId>,
    /// The operation that it rolls back.
    #[arg(long)]
    undoes: Option<OperationId>,
    /// All of it from a file instead, YAML or JSON; `-` for standard input.
    #[arg(long, conflicts_with_all = ["resource", "action", "command", "expected_version", "business_key", "lease", "undoes"])]
    file: Option<PathBuf>,
}

/// What came back from the service.
#[derive(Debug, Args)]
pub(crate) struct ResultArgs {
    /// The HTTP status.
    #[arg(long)]
    status: Option<u16>,
    /// The body, as JSON. No secrets.
    #[arg(long, value_name = "JSON", value_parser = value)]
    body: Option<Json>,
    /// What the service calls it.
    #[arg(long)]
    reference: Option<Reason>,
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum End {
    /// It took effect.
    Succeeded,
    /// It had no effect, and will have none.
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

fn key(text: &str) -> Result<IdempotencyKey, String> {
    IdempotencyKey::from_text(text).map_err(|error| error.to_string())
}

fn state(text: &str) -> Result<OperationState, String> {
    let words = || OperationState::ALL.map(OperationState::as_str).join(", ");
    super::input::flags::keyword(text).parse().map_err(|()| format!("one of {}", words()))
}

pub(crate) fn value(text: &str) -> Result<Json, String> {
    ringfence_protocol::json::value_from_slice(text.as_bytes())
        .map(|value| Json::from(&value))
        .map_err(|problem| problem.detail.clone())
}

impl CreateArgs {
    fn wish(self) -> Result<(CreateOperation, IdempotencyKey), Failure> {
        let Self { resource, action, key, command, expected_version, business_key, lease, undoes, file } =
            self;
        if let Some(file) = file {
            return Ok((read_operation(&file)?, key));
        }
        let (Some(resource), Some(action)) = (resource, action) else {
            return Err(Failure::Usage("name a resource and an action, or a --file".to_owned()));
        };
        let steps = Vec::new();
        let wish = CreateOperation {
            resource,
            action,
            command,
            expected_version,
            business_key,
            lease,
            steps,
            undoes,
        };
        Ok((wish, key))
    }
}

impl ResultArgs {
    fn get(self) -> Option<OperationResult> {
        let result = OperationResult { status: self.status, body: self.body, reference: self.reference };
        (result != OperationResult::default()).then_some(result)
    }
}

pub(crate) async fn run(command: OpCommand, target: &Target, how: Output) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Orchestrator)?;
    match command {
        OpCommand::Create(args) => {
            let (wish, key) = args.wish()?;
            show(how, &client.create_operation(&wish, key).await?)
        }
        OpCommand::List { key, business_key, state, run, resource, paging } => {
            let page = paging.page();
            let filter = OperationFilter { key, business_key, state, run, resource, page };
            show(how, &client.operations(&filter).await?)
        }
        OpCommand::Show { operation } => show(how, &client.operation(operation).await?),
        OpCommand::Start { operation, lease, key } => {
            show(how, &client.start_operation(operation, lease, key.get()?).await?)
        }
        OpCommand::Complete { operation, ending, result } => {
            let ending = CompleteOperation { state: ending.into(), result: result.get() };
            show(how, &client.complete_operation(operation, &ending).await?)
        }
        OpCommand::Cancel { operation } => show(how, &client.cancel_operation(operation).await?),
        OpCommand::Unknown { operation, detail, reference } => {
            show(how, &client.doubt_operation(operation, &DoubtOperation { detail, reference }).await?)
        }
        OpCommand::Resolve { operation, ending, evidence, result } => {
            let evidence = Json::from(&serde_json::Value::String(evidence));
            let resolution = ResolveOperation { state: ending.into(), result: result.get(), evidence };
            show(how, &client.resolve_operation(operation, &resolution).await?)
        }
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

impl Rows for Operation {
    fn header() -> &'static [&'static str] {
        &["OPERATION", "STATE", "ACTION", "RESOURCE", "KEY", "RUN", "REFERENCE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![row(self)]
    }

    fn below(&self) -> Option<String> {
        let mut lines = Vec::new();
        let mut line =
            |name: &str, value: Option<String>| lines.extend(value.map(|value| format!("{name}: {value}")));
        line("outcome", self.outcome.as_ref().map(word));
        line("undoes", self.undoes.map(|undone| undone.to_string()));
        for (step, keys) in self.steps.iter().zip(&self.step_keys) {
            let [step, back] = step_and_back(step);
            line("step", Some(format!("{step} (key {})", keys.key)));
            line("undone by", Some(format!("{back} (key {})", keys.compensation_key)));
        }
        line("fingerprint", Some(self.fingerprint.to_string()));
        line("approval", self.approval.map(|approval| approval.to_string()));
        line(
            "result",
            self.result.as_ref().and_then(|result| result.body.as_ref()).map(|body| body.as_str().to_owned()),
        );
        line("detail", self.detail.as_ref().map(ToString::to_string));
        Some(lines.join("\n"))
    }
}
