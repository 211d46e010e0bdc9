//! A path whose operation is in the request, as with GraphQL or JSON-RPC.
use crate::http::{
    Route,
    protected::classify::{Classify, Operation},
    writer::{buffer, reject},
};
use axum_core::response::Response;
use bytes::Bytes;
use http::{StatusCode, request::Parts};
use std::{fmt, sync::Arc};

/// Returns whether a write has failed although its status is that of a success.
pub(super) type Failed = fn(&http::Response<Bytes>) -> bool;

/// The operations of a path, for [`GuardedRouter::endpoint`](super::GuardedRouter::endpoint).
#[derive(Clone)]
#[must_use]
pub struct Endpoint {
    pub(super) classify: Classify,
    pub(super) failed: Option<Failed>,
    pub(super) writes: Vec<Route>,
}

impl Endpoint {
    /// Creates an endpoint without writes. `operation` gets the head and the body of each request of an agent.
    ///
    /// It must parse the request as the handler does. If it returns `None`, the agent gets 403.
    pub fn new(operation: impl Fn(&Parts, &[u8]) -> Option<Operation> + Send + Sync + 'static) -> Self {
        Self { classify: Classify(Arc::new(operation)), failed: None, writes: Vec::new() }
    }

    /// Opens the write `name` to agents, with the options of a route.
    ///
    /// By default, its action is its name, and it has a resource of its own. A placeholder in a chosen resource is a
    /// parameter of the path, or else a top-level member of the operation's arguments.
    ///
    /// # Panics
    /// If the endpoint already has that write.
    #[track_caller]
    pub fn write(mut self, name: &'static str, options: impl FnOnce(Route) -> Route) -> Self {
        assert!(
            self.writes.iter().all(|route| route.operation != Some(name)),
            "the endpoint has two writes named `{name}`; remove one"
        );
        let mut route = options(Route::write(http::Method::POST, "", "", ""));
        route.operation = Some(name);
        self.writes.push(route);
        self
    }

    /// Sets the function that finds a failure in a response below 400, such as JSON-RPC's `error`.
    ///
    /// An agent's write is then rolled back, and its response gets the status 422.
    pub const fn failed(mut self, function: fn(&http::Response<Bytes>) -> bool) -> Self {
        self.failed = Some(function);
        self
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("writes", &self.writes).finish_non_exhaustive()
    }
}

/// Gives a failed success the status with which it is rolled back.
pub(super) async fn with_true_status(response: Response, failed: Failed) -> Result<Response, Response> {
    if response.status().as_u16() >= 400 {
        return Ok(response);
    }

    let (head, body) = response.into_parts();
    let body = Bytes::from(buffer(&head, body).await.map_err(reject)?.body);
    let mut response = http::Response::from_parts(head, body);
    if failed(&response) {
        *response.status_mut() = StatusCode::UNPROCESSABLE_ENTITY;
    }
    Ok(response.map(Into::into))
}
