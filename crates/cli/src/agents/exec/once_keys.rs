//! The operation of a `--once` key when the command is retried.
//!
//! The cluster binds a key to one operation. If that was canceled without a decision, the key passes to a successor whose
//! own key derives from it. Every invocation walks the same chain, so the command still runs at most once.
use super::{args::Once, once::CONFLICT};
use crate::shared::output;
use ringfence_client::{Call, Client, Error, OperationFilter};
use ringfence_protocol::{
    ErrorCode, OperationState, Problem, Scope,
    api::{CancelReason, CreateOperation, FreezeStatus, Json, Operation},
    gateway::EXEC_MARKER,
    idempotency::IdempotencyKey,
};
use serde_json::Value;
use std::{collections::BTreeMap, process::ExitCode, time::Duration};

const FREEZE_POLL: Duration = Duration::from_secs(1);

/// Returns the arguments and the files of a command, with its directory left out of their paths.
fn portable(command: Option<&Json>) -> (Vec<String>, BTreeMap<String, Value>) {
    let described = command.map(Json::value).unwrap_or_default()[EXEC_MARKER].clone();
    let directory = described["directory"].as_str().unwrap_or("/");
    let relative = |word: &str| format!("{word}/").replace(&format!("{directory}/"), "\0");
    let argv = described["argv"].as_array().into_iter().flatten().filter_map(Value::as_str).map(relative);
    let files = described["files"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, digest)| (relative(name), digest.clone()));
    (argv.collect(), files.collect())
}

fn field(command: Option<&Json>, name: &str) -> Value {
    command.map(Json::value).unwrap_or_default()[EXEC_MARKER][name].clone()
}

/// Whether two commands differ at most in their directory, as those of a retried CI job do.
fn is_same(one: Option<&Json>, other: Option<&Json>) -> bool {
    portable(one) == portable(other)
        || ["argv", "files"].iter().all(|name| field(one, name) == field(other, name))
}

/// Explains how a command differs from the one that has its key, and returns the exit code if it is another command.
pub(super) fn explain_difference(operation: &Operation, command: &Json) -> Option<ExitCode> {
    let (Operation { id, key, state, .. }, first) = (operation, operation.command.as_ref());
    if is_same(first, Some(command)) {
        let directory =
            Some(field(first, "directory")).filter(|own| *own != field(Some(command), "directory"))?;
        output::note(&format!("note: {id} was requested in the directory {directory}"));
        return None;
    }
    let part = if portable(first).0 == portable(Some(command)).0 { "files" } else { "arguments" };
    output::note(&format!(
        "ringfence: the command was not run: fingerprint_conflict: {id} has the key {key} and is {state}, but its {part} differ; \
         compare them with `ringfence op show {id}`, because another key would run the command regardless"
    ));
    Some(ExitCode::from(CONFLICT))
}

async fn find(client: &Client, key: &IdempotencyKey) -> Result<Option<Operation>, Error> {
    Ok(client
        .api()
        .operations(&OperationFilter { key: Some(key.clone()), ..OperationFilter::default() })
        .await?
        .body
        .items
        .pop())
}

/// Waits for the end of the freeze that has stopped a claim. This polls with a read, because the audit journal records
/// each rejection.
async fn wait_until_lifted(client: &Client, problem: &Problem) -> Result<(), Error> {
    output::note(&format!("note: the command waits, because {}", problem.detail));
    loop {
        tokio::time::sleep(FREEZE_POLL).await;
        let freezes = match client.ask::<FreezeStatus>(Call::get("/v1/freeze")).await {
            Ok(status) => status.body.freezes,
            Err(error) if error.problem().is_none_or(|problem| problem.retryable) => continue,
            Err(error) => return Err(error),
        };
        if !freezes.iter().any(|it| it.scope.as_ref().map(Scope::as_str) == problem.resource.as_deref()) {
            return Ok(());
        }
    }
}

impl Once {
    /// Returns the operation that has the key now. It can start only if it has exactly this command.
    pub(super) async fn claim(&self, client: &Client, command: &Json) -> Result<Operation, Error> {
        let mut request =
            CreateOperation::new(self.resource.clone(), self.action.clone(), Some(command.clone()));
        request.covers.clone_from(&self.covers);
        request.further_actions.clone_from(&self.further_actions);
        let mut key = self.key.clone();
        loop {
            let (operation, is_moved) = match client.api().create_operation(&request, key.clone()).await {
                Ok(claimed) => (claimed.body, false),
                Err(Error::Refused { problem, .. }) if problem.field.as_deref() == Some("freeze") => {
                    wait_until_lifted(client, &problem).await?;
                    continue;
                }
                Err(error) if error.code() == Some(ErrorCode::FingerprintConflict) => {
                    let first = find(client, &key)
                        .await?
                        .filter(|it| (&it.resource, &it.action) == (&self.resource, &self.action))
                        .ok_or(error)?;
                    let is_moved = is_same(first.command.as_ref(), Some(command));
                    (first, is_moved)
                }
                Err(error) => return Err(error),
            };
            let next = IdempotencyKey::from_text(&format!("{:.80}.{}", self.key.as_str(), operation.id))
                .expect("a short key with a suffix");
            if is_moved && operation.has_not_begun() {
                // Its approver sees another directory.
                match client.api().cancel_operation(operation.id).await {
                    Err(error) if error.code() == Some(ErrorCode::InvalidTransition) => continue,
                    Ok(canceled) if canceled.body.cancel_reason == Some(CancelReason::ApprovalDenied) => {
                        continue;
                    }
                    canceled => drop(canceled?),
                }
            } else if operation.state != OperationState::Canceled
                || (operation.cancel_reason != Some(CancelReason::ApprovalExpired)
                    && find(client, &next).await?.is_none())
            {
                return Ok(operation);
            }
            key = next;
        }
    }
}
