//! Lookups, with which the worker of a job learns which of its writes the store has.
use super::{
    headers::{GuardHeaders, is_write},
    response::{OUTCOME_HEADER, Rejection},
    route::Routes,
};
use crate::Guard;
use axum_core::response::{IntoResponse, Response};
use http::{Method, request::Parts};
use ringfence_protocol::{ErrorCode, Problem, api::Lookup};

/// A request extension with the caller's account in the application, which is empty if the caller is not an agent.
#[derive(Clone)]
#[cfg_attr(not(any(feature = "postgres", feature = "sqlx")), allow(dead_code))]
pub(super) struct Account(pub(super) String);

/// A request extension for a lookup of a write that the layer refuses. No handler has run for such a write.
#[derive(Clone)]
#[cfg_attr(not(any(feature = "postgres", feature = "sqlx")), allow(dead_code))]
pub(super) struct RefusedRoute;

/// Answers a GET request that has `Ringfence-Lookup`. No handler runs.
///
/// `guards_every_route` is the service's promise that all handlers under the layer write through the guard.
pub(super) async fn answer(
    guard: &Guard,
    routes: &Routes,
    guards_every_route: bool,
    head: &Parts,
) -> Result<Response, Rejection> {
    let grant = GuardHeaders::of(&head.headers, guard, &[]).await?.grant;
    let grant = grant
        .ok_or_else(|| Problem::new(ErrorCode::PreconditionRequired, "a lookup needs `Ringfence-Grant`"))?;

    let lookup = serde_json::from_slice::<Lookup>(head.headers[Lookup::HEADER].as_bytes()).ok();
    let lookup = lookup.filter(|lookup| lookup.keys.len() <= Lookup::MAX_KEYS).ok_or_else(|| {
        Problem::new(
            ErrorCode::InvalidPrecondition,
            "`Ringfence-Lookup` must be JSON with a `method` and at most 50 `keys`",
        )
    })?;

    // An unguarded handler leaves no record, so the absence of one would prove nothing. The layer cannot see
    // its handlers, so published routes are the best evidence.
    let is_guarded = lookup.method.parse::<Method>().is_ok_and(|method| {
        (routes.is_empty() && (guards_every_route || is_write(&method)))
            || routes.find(&method, head.uri.path()).is_some()
    });
    let account = head.extensions.get::<Account>().map(|account| account.0.clone());
    let mut found = guard.look_up_as(account, grant, lookup).await?;
    found.fenced &= is_guarded || head.extensions.get::<RefusedRoute>().is_some();

    let headers = [
        ("content-type", "application/json"),
        ("cache-control", "no-store"),
        (OUTCOME_HEADER, Lookup::OUTCOME),
    ];
    Ok((headers, serde_json::to_vec(&found).expect("a lookup's result serializes to JSON")).into_response())
}
