//! The early response to a push that is held, through which git itself prints the reason.
//!
//! An agent sees the output of its own commands, and not that of `exec`.
use super::Failure;
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, future::BoxFuture, stream};
use ringfence_syntax::git::{PUSH_RESULT, Push};
use std::time::Duration;
use tokio::{sync::mpsc, time::sleep};

const KEEPALIVE: Duration = Duration::from_secs(5);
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
            response = &mut exchange => return Some((conclusion(&push, response), None)),
            Some(line) = notices.recv() => push.message(&line).unwrap_or_default(),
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
