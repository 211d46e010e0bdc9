//! Reads: authorized and audited by the cluster, then streamed.
mod body;
mod routes;
mod tracking;
mod transparent;

pub(crate) use routes::{allow_list, list_routes, list_upstreams, may_reach};
pub(crate) use tracking::{authorize, needs_observations};
pub(crate) use transparent::has_secret;

use crate::{
    cluster::rejection,
    config::VersionSource,
    mask::StreamMask,
    response::{MASKED_HEADER, is_encoded, sanitize, set_etag, unavailable},
    syntax::headers::set,
    upstream::{Context, Http},
};
use axum::response::{IntoResponse, Response};
use body::{Filter, FilteredBody};
use ringfence_protocol::{ErrorCode, Problem, gateway::GatewayRead};
use std::time::Duration;

pub(crate) async fn read(
    context: Context<'_>,
    http: &Http,
    despite_unknown: bool,
) -> Result<Response, Problem> {
    let Context { cluster, secrets, limits, call, .. } = context;
    if call.route.is_faithful {
        return transparent::read(context, http).await;
    }
    let request = GatewayRead {
        resource: Some(call.resource()?),
        route: call.route_name(),
        despite_unknown,
        is_tracked: false,
        sources: Vec::new(),
        access: call.route.access,
        drops_positions: false,
    };
    // The version is sampled first: a write during the read must invalidate it.
    let status = cluster.call(&request).await.map_err(|error| {
        let mut problem = rejection(&error);
        if problem.error == ErrorCode::OutcomeUnknown {
            problem.detail += ", or send `Ringfence-Read-Anyway: true`";
        }
        problem
    })?;
    if call.version.as_ref().is_some_and(|expected| status.version.as_deref() != Some(expected.as_str())) {
        return Err(Problem::new(
            ErrorCode::StaleVersion,
            "the resource has changed since the version in If-Match; read it without that header",
        ));
    }
    let (head, body) = http.forward(context).await?.into_parts();
    if is_encoded(&head.headers) {
        return Err(unavailable(
            "the upstream compressed its response despite `Accept-Encoding: identity`, so secrets cannot be masked",
        ));
    }
    let mask = secrets.mask();
    let mut headers = sanitize(&head.headers, &mask, false);
    if let Some(version) = status.version.filter(|_| {
        call.route.version_source() == VersionSource::Gateway
            && (head.status.is_success() || head.status == 404)
    }) {
        set_etag(&mut headers, &version);
    }
    let mut body = FilteredBody::new(body, Filter::Mask(StreamMask::new(mask)));
    let (held, error) =
        body.hold_back(limits.buffered_bytes(), Duration::from_millis(call.route.timeout_ms()), false).await;
    if body.has_masked() {
        set(&mut headers, MASKED_HEADER, &true);
    }
    let body = body.into_body(held, error, headers.contains_key(MASKED_HEADER), async { Ok(()) });
    Ok((head.status, headers, body).into_response())
}
