//! Keys that outlive their operation.
//!
//! The cluster binds a key to one operation. A client rightly uses its key again after some that had no effect, as when
//! it follows a redirect. The key then passes to a successor, whose own key derives from the earlier operation. Every
//! request walks the same chain, so the client's key still has at most one effect.
use crate::{cluster::rejection, preset::Preset, request::Call, syntax::encoding::sha256, upstream::Context};
use axum::response::Response;
use ringfence_client::OperationFilter;
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Problem, REPLAYED_HEADER, RunId,
    api::{CancelReason, Operation},
    gateway::MARKER,
    idempotency::IdempotencyKey,
};
use tracing::debug;

pub(crate) const MAX_SUCCESSORS: usize = 32;

/// Returns the operation that a response puts in the place of a new one, and the error if it is not a replayed failure.
fn earlier_operation(call: &Call<'_>, response: &Response) -> Option<(OperationId, Option<ErrorCode>)> {
    if let Some(problem) = response.extensions().get::<Problem>()
        && matches!(
            problem.error,
            ErrorCode::FingerprintConflict | ErrorCode::Canceled | ErrorCode::ApprovalExpired
        )
    {
        return Some((problem.operation?, Some(problem.error)));
    }

    // A rejection of this very request has no state.
    if call.invocation.is_some()
        && let Some(problem) = response.extensions().get::<Problem>()
        && (problem.error, problem.state) == (ErrorCode::StaleVersion, Some(OperationState::Canceled))
    {
        return Some((problem.operation?, Some(problem.error)));
    }

    // After a replayed failure, only these kinds of key can pass to a successor.
    if call.upstream_key.is_none() && !call.has_invocation_key && call.invocation.is_none() {
        return None;
    }

    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let is_replayed_failure =
        header(REPLAYED_HEADER)? == "true" && header("ringfence-state")? == OperationState::Failed.as_str();
    if !is_replayed_failure {
        return None;
    }
    Some((header("ringfence-operation")?.parse().ok()?, None))
}

/// Returns the account of a request, if the operation was sent for another.
fn other_account(call: &Call<'_>, operation: &Operation) -> Option<String> {
    if operation.upstream_key.is_none() || call.upstream_key.is_none() {
        return None;
    }
    let command = operation.command.as_ref()?.value();

    // Hand-written routes can reach the same API as a preset, so the headers of every protocol count.
    Preset::ALL.into_iter().find_map(|preset| {
        let names = preset.description().account_headers.iter();
        let own = names.clone().map(|name| call.headers.get(*name).and_then(|value| value.to_str().ok()));
        let differs = own.clone().ne(names.map(|name| command[MARKER]["headers"][name].as_str()));
        differs.then(|| own.map(Option::unwrap_or_default).collect::<Vec<_>>().join("\n"))
    })
}

/// Whether the upstream would execute a request with the key of this failed one.
fn frees_key(call: &Call<'_>, failed: &Operation, is_same_request: bool) -> bool {
    if failed.resolved_by.is_some() {
        return false;
    }

    match failed.result.as_ref().and_then(|result| result.status) {
        // A client that follows a redirect sends its key to the new URL.
        Some(301 | 307 | 308) => !is_same_request,
        // A declined payment is the one rejection that is always stored.
        Some(402) | None => false,
        // An AWS SDK sends its key again only if it takes the error for a passing one.
        Some(_) => {
            (failed.upstream_key.is_some() && call.upstream_key.is_some())
                || (is_same_request && call.has_invocation_key)
        }
    }
}

/// Whether a call of `retry_on_conflict` has given up an operation. A step has one key for all calls of its function.
fn is_given_up(operation: &Operation, is_other_request: bool) -> bool {
    let status = operation.result.as_ref().and_then(|result| result.status);
    let is_stale =
        operation.state == OperationState::Failed && status == Some(412) && operation.resolved_by.is_none();
    let is_withdrawn = is_other_request && operation.cancel_reason == Some(CancelReason::Requested);
    is_stale || is_withdrawn || operation.cancel_reason == Some(CancelReason::StaleRead)
}

/// Returns the key under which to send a request again, if it got this response only because of an earlier operation.
///
/// `exec_run` is set if the request comes from `exec`, which withdraws its requests for approval when it exits.
pub(crate) fn successor<'a>(
    context: Context<'a>,
    response: &Response,
    exec_run: Option<RunId>,
) -> impl Future<Output = Result<Option<IdempotencyKey>, Problem>> + use<'a> {
    let Context { cluster, call, .. } = context;
    let earlier = earlier_operation(call, response);

    async move {
        let Some((id, error)) = earlier else { return Ok(None) };
        let Ok(client) = cluster.client.with_token(cluster.credential) else { return Ok(None) };
        let mut operation = match client.api().operation(id).await {
            Ok(found) => found.body,
            Err(error) if error.problem().is_some_and(|problem| !problem.retryable) => return Ok(None),
            Err(error) => return Err(rejection(&error)),
        };

        // The function has decided on another write. The cluster cancels the earlier one only if it has not started.
        let is_other_request = error == Some(ErrorCode::FingerprintConflict);
        if call.invocation.is_some() && is_other_request && operation.has_not_begun() {
            match client.api().cancel_operation(id).await {
                Ok(canceled) => operation = canceled.body,
                Err(error) if error.problem().is_some_and(|problem| !problem.retryable) => return Ok(None),
                Err(error) => return Err(rejection(&error)),
            }
        }

        let account = other_account(call, &operation);
        let scope = account
            .as_ref()
            .map(|account| format!(".{:.16}", sha256(account.as_bytes())))
            .unwrap_or_default();
        let key = IdempotencyKey::from_text(&format!("after.{id}{scope}")).ok();

        let was_unanswered = operation.approval.is_some()
            && error != Some(ErrorCode::FingerprintConflict)
            && matches!(
                operation.cancel_reason,
                Some(CancelReason::Requested | CancelReason::ApprovalExpired)
            );
        let exec_asks_again = exec_run
            .is_some_and(|run| operation.run != Some(run) || error == Some(ErrorCode::ApprovalExpired));
        let is_of_invocation = call.invocation.is_some();
        let was_withdrawn = is_of_invocation && operation.cancel_reason == Some(CancelReason::Requested);
        let passes = if (was_unanswered && exec_asks_again)
            || (is_of_invocation && is_given_up(&operation, is_other_request))
        {
            true
        } else if was_unanswered || was_withdrawn {
            // Every request walks the same chain, so it follows a successor that exists already.
            let filter = OperationFilter { key: key.clone(), ..OperationFilter::default() };
            !cluster.operations(&filter).await?.is_empty()
        } else {
            account.is_some()
                || (operation.state == OperationState::Failed && frees_key(call, &operation, error.is_none()))
        };
        if !passes {
            return Ok(None);
        }

        debug!("the key passes to a new operation: the earlier one had no effect for this account");
        Ok(key)
    }
}
