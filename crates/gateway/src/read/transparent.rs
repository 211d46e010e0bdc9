//! Reads in transparent mode: never blocked, never altered, and recorded for the run's later writes.
use super::body::{BodyError, Filter, FilteredBody};
use crate::{
    cluster::{deliveries, rejection},
    config::MEMORY_RESPONSE_BYTES,
    mask::{Inspector, StreamMask},
    response::{Buffered, MASKED_HEADER, content_coding, has_transfer_coding, sanitize, unavailable},
    syntax::headers::set,
    upstream::{Context, Http},
};
use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode, response::Parts};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    gateway::{GatewayDeliveries, GatewayRead, ReadDelivery},
};
use std::time::Duration;

pub(crate) fn has_secret(name: &str) -> Problem {
    tracing::warn!(upstream = name, "withheld a response that contains the upstream's secret");
    Problem::new(
        ErrorCode::Forbidden,
        "the response contains the gateway's credential for this upstream, and was withheld; remove the credential \
         from the data, or give the gateway another",
    )
}

/// Returns whether a response shows the client the state of the resource, and if so whether it lacks the beginning.
fn shown_part(head: &Parts) -> Option<bool> {
    match head.status {
        StatusCode::PARTIAL_CONTENT => Some(
            !head.headers.get("content-range").is_some_and(|range| range.as_bytes().starts_with(b"bytes 0-")),
        ),
        StatusCode::NOT_MODIFIED | StatusCode::NOT_FOUND | StatusCode::GONE => Some(false),
        StatusCode::ACCEPTED => None,
        status => status.is_success().then_some(false),
    }
}

/// Checks and audits a read. Returns the record that its delivery needs, if the read is tracked.
///
/// This samples the version, and must come first: a write during the read must make it stale.
pub(crate) async fn authorize(
    context: Context<'_>,
    resource: ResourceId,
    sources: Vec<ResourceId>,
) -> Result<Option<ReadDelivery>, Problem> {
    let Context { cluster, call, .. } = context;
    let request = GatewayRead {
        resource: Some(resource.clone()),
        route: call.route_name(),
        despite_unknown: true,
        is_tracked: call.route.checks_stale_reads() && call.method != Method::HEAD,
        sources,
        access: call.route.access,
    };
    let status = cluster.call(&request).await.map_err(|error| rejection(&error))?;
    let tracked = status.run.zip(status.read_version);
    Ok(tracked.map(|(run, version)| ReadDelivery { run, resource, version, is_partial: false }))
}

pub(super) async fn read(context: Context<'_>, http: &Http) -> Result<Response, Problem> {
    let Context { cluster, secrets, call, .. } = context;
    let (others, sources) = call.further_resources();
    let delivery = authorize(context, call.resource()?, [others, sources].concat()).await?;
    let (head, body) = http.forward(context).await?.into_parts();
    call.check_listing(head.status)?;
    if has_transfer_coding(&head.headers) {
        return Err(unavailable("the upstream used a `Transfer-Encoding` that the gateway did not ask for"));
    }
    let (mask, coding) = (secrets.mask(), content_coding(&head.headers));
    let mut headers = sanitize(&head.headers, &mask, true);
    let is_success = head.status.as_u16() < 400;
    if is_success && headers.contains_key(MASKED_HEADER) {
        return Err(has_secret(call.name));
    }
    let filter = if is_success || !coding.is_empty() {
        Filter::Inspect(Box::new(Inspector::new(mask, &coding)))
    } else {
        Filter::Mask(StreamMask::new(mask))
    };
    // A body that is known to exceed the limit is streamed in any case.
    let is_large = hyper::body::Body::size_hint(&body).lower() > MEMORY_RESPONSE_BYTES as u64;
    let max_bytes = if is_large { MEMORY_RESPONSE_BYTES / 8 } else { MEMORY_RESPONSE_BYTES };
    let mut body = FilteredBody::new(body, filter);
    let (held, error) = body.hold_back(max_bytes, Duration::from_millis(call.route.timeout_ms())).await;
    if matches!(error, Some(BodyError::Secret)) {
        return Err(has_secret(call.name));
    }
    if body.has_masked() {
        set(&mut headers, MASKED_HEADER, &true);
    }
    let is_failure = !call.route.status.body.is_empty()
        && body.has_ended()
        && Buffered::new(head.status, headers.clone(), Some(held.clone()))
            .test(&call.route.status.body)
            .is_some();
    let shown = shown_part(&head).filter(|_| error.is_none() && !is_failure);
    let delivery = delivery.zip(shown).map(|(delivery, is_partial)| ReadDelivery { is_partial, ..delivery });
    // The record must exist before the client has the end of the response, and can write.
    let client = cluster.client.clone();
    let record = async move {
        let Some(delivery) = delivery else { return Ok(()) };
        deliveries::record(
            &client,
            &GatewayDeliveries { reads: vec![delivery], ..GatewayDeliveries::default() },
        )
        .await
    };
    let is_marked = headers.contains_key(MASKED_HEADER);
    let body = if body.has_ended() && error.is_none() {
        record.await.map_err(|error| rejection(&error))?;
        body.into_body(held, None, is_marked, async { Ok(()) })
    } else {
        body.into_body(held, error, is_marked, async { Ok(record.await?) })
    };
    Ok((head.status, headers, body).into_response())
}
