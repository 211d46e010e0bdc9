//! The one trait behind which the gateway knows a protocol.
use crate::{
    check::{Model, Reader},
    cluster::Deliveries,
    preset::Dialect,
    request::Call,
    response::errors::UpstreamErrors,
    upstream::{Backend, Context},
};
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use ringfence_protocol::{LeaseId, Problem, Scope};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A write in transparent mode that has not been claimed yet.
#[derive(Clone, Copy)]
pub(crate) struct PendingWrite<'a> {
    pub(crate) context: Context<'a>,
    pub(crate) backend: &'a Backend,
    pub(crate) deliveries: &'a Arc<Deliveries>,
    /// Cancelled when the client disconnects or the gateway stops.
    pub(crate) abandoned: &'a CancellationToken,
    /// Set if `exec` will renew a lock that this request takes.
    pub(crate) lock_ttl_ms: Option<u64>,
}

/// Everything about one protocol. Each supertrait is declared in the lowest module that needs it, and the methods here
/// are for the few protocols that take part in the dispatch of a request.
pub(crate) trait Protocol: Dialect + UpstreamErrors + Model {
    /// Whether only the upstream knows which objects a request names.
    fn needs_resolving(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Looks those objects up, and returns the call on their route. `allow` is the run's list.
    fn resolve<'a, 'c>(
        &'a self,
        _reader: Reader<'a>,
        call: &'a Call<'c>,
        _allow: Option<&'a [Scope]>,
    ) -> BoxFuture<'a, Result<Call<'c>, Problem>> {
        Box::pin(async move { Ok(call.clone()) })
    }

    /// Responds to a read whose response the gateway must rewrite. The client reaches the upstream at `base_url`.
    fn serve_read<'a>(
        &'a self,
        _reader: Reader<'a>,
        _base_url: &'a str,
    ) -> BoxFuture<'a, Result<Option<Response>, Problem>> {
        Box::pin(async { Ok(None) })
    }

    /// Responds to a write that never reaches the upstream, such as a request for a lock.
    fn serve_locally<'a>(
        &'a self,
        _write: PendingWrite<'a>,
    ) -> BoxFuture<'a, Result<Option<Response>, Problem>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the only lease under which a write may run, and whether that has just been acquired again.
    fn required_lease<'a>(
        &'a self,
        _write: PendingWrite<'a>,
    ) -> BoxFuture<'a, Result<Option<(LeaseId, bool)>, Problem>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether the retry of a write whose response was not stored is sent as a new write.
    fn repeats_without_response(&self, _call: &Call<'_>) -> bool {
        false
    }

    /// Changes a redirect, so that a run with an `allow` list can follow it.
    fn adapt_redirect<'a>(&'a self, _reader: Reader<'a>, _headers: &'a mut HeaderMap) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// The same for the links of any response, which point at the gateway by now.
    fn adapt_links(&self, _call: &Call<'_>, _headers: &mut HeaderMap) {}
}
