//! `--once`: the command as an operation, which is approved before it starts and starts at most once.
use super::{
    args::Once,
    supervision::{Ended, Termination},
};
use crate::shared::{failure::Failure, output};
use ringfence_client::{Client, Error, OperationFilter};
use ringfence_core::limits::MAX_FURTHER_ACTIONS;
use ringfence_protocol::{
    Action, LeaseId, OperationId, OperationState, Reason, Scope,
    api::{
        ApprovalState, CancelReason, CompleteOperation, DoubtOperation, Ending, Json, Operation,
        OperationResult,
    },
    gateway::EXEC_MARKER,
    idempotency::IdempotencyKey,
};
use serde_json::{Map, json};
use sha2::{Digest, Sha256};
use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

const APPROVAL_POLL: Duration = Duration::from_millis(250);
pub(super) const CONFLICT: u8 = 3;
pub(super) const NOT_ALLOWED: u8 = 4;

/// Whether an action can only be an operation's own, and not a further one.
pub(super) fn is_create(action: &Action) -> bool {
    action.as_str().eq_ignore_ascii_case("create")
}

fn text(word: &OsStr) -> Result<&str, Failure> {
    let invalid = || format!("`{}` is recorded for the approver, so it must be UTF-8", word.display());
    word.to_str().ok_or_else(|| Failure::Usage(invalid()))
}

fn digest(file: &Path) -> io::Result<String> {
    // A pipe could not be read a second time.
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let (mut file, mut hash, mut buffer) = (File::open(file)?, Sha256::new(), vec![0; 1 << 16]);
    while let length @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..length]);
    }
    Ok(hex::encode(hash.finalize()))
}

/// Prints the outcome of an operation that cannot start, and returns the exit code. Returns `None` if it can.
pub(super) fn outcome(operation: &Operation) -> Option<ExitCode> {
    let Operation { id, key, state, .. } = operation;
    let why = operation.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
    let stored =
        operation.result.as_ref().and_then(|result| result.body.as_ref()?.value()["exit_code"].as_u64());
    let (code, next) = match state {
        OperationState::AwaitingApproval | OperationState::Queued => return None,
        OperationState::Succeeded => (0, String::new()),
        OperationState::Failed => {
            let code = stored.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(1);
            (code, "; to try again, use a new key".to_owned())
        }
        OperationState::Canceled if operation.cancel_reason == Some(CancelReason::ApprovalExpired) => {
            (CONFLICT, "; to ask again, repeat the command".to_owned())
        }
        OperationState::Canceled if operation.cancel_reason == Some(CancelReason::Requested) => {
            let next = "; a retry in another directory may have taken over the key: repeat the command to see its outcome. \
                If this message recurs, the key is used up";
            (CONFLICT, next.to_owned())
        }
        OperationState::Canceled => {
            let is_denied = operation.cancel_reason == Some(CancelReason::ApprovalDenied);
            (if is_denied { NOT_ALLOWED } else { CONFLICT }, "; to ask again, use a new key".to_owned())
        }
        OperationState::Unknown => {
            (CONFLICT, format!("; check its effects, then run `ringfence op resolve {id}`"))
        }
        OperationState::Running | _ => (CONFLICT, "; to wait for it, add --wait".to_owned()),
    };
    output::note(&format!(
        "ringfence: the command was not run: {id} with the key {key} is {state}{why}{next}"
    ));
    Some(ExitCode::from(code))
}

impl Once {
    /// The operation also stands for as many of the `other` actions as it can. A second one on the same resource would
    /// need another approval, and a rule with `one_at_a_time` would reject it.
    pub(super) fn new(
        key: IdempotencyKey,
        scope: &Scope,
        (action, other): (Action, &[Action]),
        files: Vec<PathBuf>,
    ) -> Self {
        let can_be_further = |it: &&Action| **it != action && !is_create(it);
        Self {
            key,
            resource: scope.resource().parse().expect("a scope starts with a resource"),
            covers: Vec::from_iter(scope.is_subtree().then(|| scope.clone())),
            further_actions: other.iter().filter(can_be_further).take(MAX_FURTHER_ACTIONS).cloned().collect(),
            action,
            files,
        }
    }

    /// Describes the command and the files as they are now.
    pub(super) fn describe(&self, command: &[OsString]) -> Result<Json, Failure> {
        let argv: Vec<_> = command.iter().map(|word| text(word)).collect::<Result<_, _>>()?;
        let directory =
            std::env::current_dir().map_err(|error| Failure::local("the working directory", error))?;
        let mut files = Map::new();
        for file in &self.files {
            let digest = digest(file)
                .map_err(|error| Failure::Usage(format!("--file {}: {error}", file.display())))?;
            files.insert(text(file.as_os_str())?.to_owned(), digest.into());
        }
        let command = json!({"argv": argv, "directory": text(directory.as_os_str())?, "files": files});
        Ok(Json::from(&json!({EXEC_MARKER: command})))
    }

    /// Checks that the files are still those that the operation was claimed with.
    pub(super) fn check_files(
        &self,
        command: &[OsString],
        claimed: &Json,
        id: OperationId,
    ) -> Result<(), Failure> {
        let [now, then] =
            [&self.describe(command)?, claimed].map(|it| it.value()[EXEC_MARKER]["files"].take());
        let mut files = now.as_object().into_iter().flatten();
        let changed = files.find(|(name, digest)| then[*name] != **digest);
        changed.map_or(Ok(()), |(name, _)| Err(Failure::Changed(name.clone(), id)))
    }

    /// Names the interrupted operations that the command will follow.
    pub(super) async fn warn_of_unknown(&self, client: &Client) -> Result<(), Error> {
        let (state, resource) = (Some(OperationState::Unknown), Some(self.resource.clone()));
        let filter = OperationFilter { state, resource, ..OperationFilter::default() };
        for Operation { id, key, resource, .. } in client.api().operations(&filter).await?.body.items {
            output::note(&format!(
                "warning: the outcome of {id} on {resource} (key {key}) is unknown; check its effects, then run \
                 `ringfence op resolve {id}`"
            ));
        }
        Ok(())
    }
}

/// Waits until an operation no longer awaits approval, or a freeze has voided its request.
pub(super) async fn await_decision(
    client: &Client,
    mut operation: Operation,
    console: &str,
) -> Result<Operation, Error> {
    let mut announced = None;
    while let (OperationState::AwaitingApproval, Some(approval)) = (operation.state, operation.approval) {
        if announced.replace(approval) != Some(approval) {
            output::note(&format!(
                "ringfence: the command is waiting for approval: {console}/ui/approvals/{approval}"
            ));
        }
        tokio::time::sleep(APPROVAL_POLL).await;
        match client.api().operation(operation.id).await {
            Ok(found) => operation = found.body,
            Err(error) if error.problem().is_none_or(|problem| problem.retryable) => {}
            Err(error) => return Err(error),
        }
        if client.approval(approval).await.is_ok_and(|found| found.body.state == ApprovalState::Superseded) {
            break;
        }
    }
    Ok(operation)
}

/// Starts all of the operations or none. Returns an exit code if one of them cannot start.
pub(super) async fn start_all(
    client: &Client,
    ids: &[OperationId],
    lease: LeaseId,
) -> Result<Option<ExitCode>, Error> {
    for (index, id) in ids.iter().enumerate() {
        let result = start(client, *id, lease).await;
        if !matches!(result, Ok(None)) {
            for started in &ids[..index] {
                client.api().requeue_operation(*started, lease).await.ok();
            }
            return result;
        }
    }
    Ok(None)
}

/// Returns an exit code if another invocation has started the operation.
async fn start(client: &Client, id: OperationId, lease: LeaseId) -> Result<Option<ExitCode>, Error> {
    let Err(error) = client.api().start_operation(id, Some(lease), None).await else { return Ok(None) };
    if error.may_have_happened() {
        client.api().requeue_operation(id, lease).await.ok();
        return Err(error);
    }
    outcome(&client.api().operation(id).await?.body).map(Some).ok_or(error)
}

/// Returns the command's exit code, which must not claim success for an unknown outcome.
pub(super) fn exit_code(ended: Ended) -> Result<ExitCode, Failure> {
    let was_interrupted = ended.was_interrupted;
    let code = ended.into_exit_code()?;
    Ok(if was_interrupted && code == ExitCode::SUCCESS { ExitCode::from(CONFLICT) } else { code })
}

/// Records how the command ended.
pub(super) async fn report(
    client: &Client,
    (id, lease): (OperationId, LeaseId),
    ended: &Result<Ended, Failure>,
) -> Result<(), Error> {
    let why = match ended {
        Ok(Ended { termination: Termination::NotStarted(_), .. }) => {
            return client.api().requeue_operation(id, lease).await.map(drop);
        }
        Ok(Ended { was_interrupted: true, .. }) => "the command was interrupted by a signal".to_owned(),
        Ok(Ended { termination: Termination::ByItself(status), .. }) => match status.code() {
            Some(code) => {
                let state = if code == 0 { Ending::Succeeded } else { Ending::Failed };
                let body = Some(Json::from(&json!({"exit_code": code})));
                let result = Some(OperationResult { body, ..OperationResult::default() });
                return client
                    .api()
                    .complete_operation(id, &CompleteOperation { state, result })
                    .await
                    .map(drop);
            }
            None => format!("the command was ended by a {status}"),
        },
        Ok(Ended { termination: Termination::Failed(failure), .. }) | Err(failure) => failure.to_string(),
    };
    output::note(&format!(
        "ringfence: the outcome of {id} is unknown; check its effects, then run `ringfence op resolve {id}`"
    ));
    let doubt = DoubtOperation { detail: Some(Reason::shortened(&why)), reference: None };
    // The end of the lease has the same effect.
    client.api().doubt_operation(id, &doubt).await.ok();
    Ok(())
}
