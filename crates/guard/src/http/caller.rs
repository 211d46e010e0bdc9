//! The service's function that recognizes agents, and a caller whom it has not recognized.
use super::response::Rejection;
use axum_core::response::Response;
use http::{HeaderMap, request::Parts};
use ringfence_protocol::{ErrorCode, Problem};
use std::{fmt, pin::Pin, sync::Arc};

pub(super) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

pub(super) type AgentFunction = dyn Fn(Parts) -> BoxFuture<Result<Option<String>, Response>> + Send + Sync;

pub(super) const LAYER_ORDER: &str = "if a middleware logs callers in, the service must add it with `Router::layer` after `ProtectLayer`, so that it runs first";

/// A caller of a declared route whom the function `agent` has not recognized.
#[derive(Clone)]
pub(super) struct UnknownCaller {
    pub(super) agent: Arc<AgentFunction>,
    /// The request's headers and number of extensions at that time.
    pub(super) seen: (HeaderMap, usize),
}

impl UnknownCaller {
    /// Asks again if a later middleware has added to the request, because that can be the login.
    pub(super) async fn require_person(&self, head: &Parts) -> Result<(), Rejection> {
        // The layer has since added the `Caller`.
        let is_unchanged = head.headers == self.seen.0 && head.extensions.len() == self.seen.1 + 1;
        if is_unchanged || !matches!((self.agent)(head.clone()).await, Ok(Some(_))) {
            return Ok(());
        }
        let detail =
            format!("the guard ran before the login of this agent, and nothing was written; {LAYER_ORDER}");
        Err(Problem::new(ErrorCode::Forbidden, detail).into())
    }
}

impl fmt::Debug for UnknownCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnknownCaller")
    }
}
