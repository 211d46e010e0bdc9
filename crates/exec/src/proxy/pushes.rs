//! The early response to a push that waits, through which git itself prints the reason.
//!
//! An agent sees the output of its own commands, and not that of `exec`.
use super::{Failure, Shared, forward::Held};
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, future::BoxFuture, stream};
use ringfence_client::Call;
use ringfence_protocol::{
    OperationState, ResourceId,
    gateway::{ResourceReport, ResourceWrite, WriteRole},
};
use ringfence_syntax::{
    exec::Entrance,
    git::{PUSH_RESULT, Push, repository_names},
};
use std::{
    sync::atomic::Ordering,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::mpsc, time::sleep};

const KEEPALIVE: Duration = Duration::from_secs(5);
const WAIT_POLL: Duration = Duration::from_secs(2);
const MAX_WATCHED_REFS: usize = 8;
const EMPTY_DATA: &[u8] = b"0005\x01";

/// Returns the result of `exchange`, or begins a response at its first notice.
pub(super) async fn respond(
    push: Push,
    mut exchange: BoxFuture<'static, Result<Response, Failure>>,
    mut notices: mpsc::Receiver<String>,
) -> Result<Response, Failure> {
    let first = tokio::select! {
        response = &mut exchange => return response,
        Some(line) = notices.recv() => Body::from(push.message(&line).unwrap_or_default()),
    };
    let rest = stream::unfold(Some((push, exchange, notices)), |state| async move {
        let (push, mut exchange, mut notices) = state?;
        let packets = tokio::select! {
            biased;
            Some(line) = notices.recv() => push.message(&line).unwrap_or_default(),
            response = &mut exchange => return Some((conclusion(&push, response), None)),
            () = sleep(KEEPALIVE) => EMPTY_DATA.into(),
        };
        Some((packets.into(), Some((push, exchange, notices))))
    });
    let body = Body::from_stream(stream::iter([first]).chain(rest).flat_map(Body::into_data_stream));
    Ok(([("content-type", PUSH_RESULT), ("cache-control", "no-cache")], body).into_response())
}

/// A response without a report makes git fail without claiming that the refs are unchanged.
fn conclusion(push: &Push, result: Result<Response, Failure>) -> Body {
    let cause = match result {
        Ok(response) if response.status().is_success() => return response.into_body(),
        Ok(response) => format!("the server responded with {}", response.status()),
        Err(_) => "the response was lost".to_owned(),
    };
    [push.message(&format!("ringfence: {cause}; push again")).unwrap_or_default(), b"0000".into()]
        .concat()
        .into()
}

/// Returns the resources that the preset's routes give the first refs of a push.
pub(super) fn resources(upstream: &Entrance, path: &str, push: &Push) -> Vec<ResourceId> {
    let base = upstream.url.splitn(4, '/').nth(3).unwrap_or_default();
    let path =
        path.trim_start_matches('/').strip_prefix(base).unwrap_or(path).trim_end_matches("/git-receive-pack");
    let repository = repository_names(&percent_encoding::percent_decode_str(path).decode_utf8_lossy()).0;

    let names = push
        .updates
        .iter()
        .take(MAX_WATCHED_REFS)
        .map(|it| format!("{}/{repository}/{}", upstream.name, it.name));
    names.filter_map(|name| ResourceId::from_name(&name).ok()).collect()
}

/// Describes what keeps a push that began at `began_ms` from its ref. A later write can be that push itself.
fn blocker(report: &ResourceReport, began_ms: u128) -> Option<String> {
    let is_queued = report.writes.iter().any(|write| write.role == WriteRole::Waiting);
    let blocks = |write: &&ResourceWrite| {
        write.role == WriteRole::Blocking
            && (is_queued || u128::from(write.requested_at.unix_ms()) < began_ms)
    };
    let Some(ResourceWrite { operation, state, resource, settles_at, .. }) =
        report.writes.iter().find(blocks)
    else {
        let holder = report.leases.holders.first().filter(|_| is_queued)?;
        return Some(format!("{}, which holds a lease on {}", holder.run, report.leases.resource));
    };

    let until = settles_at.map(|at| format!(" until {at}")).unwrap_or_default();
    Some(if *state == OperationState::Running {
        format!(
            "{operation}, an earlier write of {resource} that has not ended. If its gateway has crashed, that can take a few minutes"
        )
    } else {
        format!(
            "{operation}, an earlier write of {resource} that may still arrive{until}. To end the wait, ask a person to check the upstream and record the outcome with `ringfence op resolve {operation}`"
        )
    })
}

impl Shared {
    /// Reports each new reason for which a push waits.
    pub(super) async fn explain_wait(&self, held: &Held, refs: &[ResourceId]) -> ! {
        #[expect(clippy::disallowed_methods, reason = "the cluster reports wall times")]
        let began_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut reported = String::new();

        loop {
            sleep(WAIT_POLL).await;
            for resource in refs {
                let report = self.options.client.ask(Call::get(format!("/v1/resources/{resource}"))).await;
                let Some(cause) = report.ok().and_then(|report| blocker(&report.body, began_ms)) else {
                    continue;
                };
                if cause != reported {
                    self.notify_client(held, &format!("ringfence: this push is waiting for {cause}"));
                }
                reported = cause;
                break;
            }
        }
    }

    /// Explains that a remote which worked with the user's SSH key now depends on the gateway's token.
    pub(super) fn advise_on_ssh<B>(&self, held: &Held, response: &Response<B>) {
        let is_refused = held.is_git
            && held.head.uri.path().ends_with("/info/refs")
            && matches!(response.status().as_u16(), 401 | 403 | 404);
        if is_refused && self.has_ssh_remotes.swap(false, Ordering::Relaxed) {
            (self.options.notify)(&format!(
                "ringfence: warning: {} was refused. Under `exec`, SSH remotes use the gateway's token and not your key; give the token and the run access to this repository, or add --keep-ssh to use SSH without protection",
                held.name
            ));
        }
    }
}
