//! Reads in transparent mode: never blocked, never altered, and recorded for the run's later writes.
use super::{
    authorize,
    body::{BodyError, Filter, FilteredBody},
    needs_observations,
};
use crate::{
    check::{Reader, content, model_of},
    cluster::rejection,
    config::MEMORY_RESPONSE_BYTES,
    mask::{Inspector, StreamMask},
    request::Call,
    response::{
        Buffered, MASKED_HEADER, check_credential, content_coding, has_transfer_coding, sanitize, unavailable,
    },
    syntax::headers::set,
    upstream::{Context, Http},
};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use ringfence_protocol::{ErrorCode, Problem};
use std::time::Duration;
use tracing::debug;

/// Spares an agent's next job from repeating the read, because a write that lacks it fails with 428.
const VERSION_REQUIRED_HEADER: &str = "ringfence-version-required";

pub(crate) fn has_secret(name: &str) -> Problem {
    tracing::warn!(upstream = name, "withheld a response that contains the upstream's secret");
    Problem::new(
        ErrorCode::Forbidden,
        "the response contains the gateway's credential for this upstream, and was withheld; remove the credential \
         from the data, or give the gateway another",
    )
}

/// Whether a response shows the client the state of the resource.
fn shows_state(status: StatusCode) -> bool {
    match status {
        StatusCode::NOT_MODIFIED | StatusCode::NOT_FOUND | StatusCode::GONE => true,
        StatusCode::ACCEPTED => false,
        status => status.is_success(),
    }
}

/// Whether no write to the resource of a read can pass unless its own run has read that resource.
fn writes_require_read(call: &Call<'_>) -> bool {
    let routes = call.upstream.routes.iter();
    let mut writes =
        routes.filter(|route| !route.is_read() && route.resource == call.route.resource).peekable();
    !call.upstream.guarded
        && writes.peek().is_some()
        && writes.all(|route| route.version.as_ref().is_some_and(|version| version.required == Some(true)))
}

pub(super) async fn read(context: Context<'_>, http: &Http) -> Result<Response, Problem> {
    let Context { cluster, secrets, call, .. } = context;
    let (others, sources) = call.further_resources();
    let sample = authorize(context, call.resource()?, [others, sources].concat()).await?;
    let (model, reader) = (model_of(call), Reader { context, http });
    let is_observed = sample.is_some() && needs_observations(call);
    let mut observations = if is_observed { model.observe_before(reader).await? } else { Vec::new() };
    let needs_body = is_observed && model.needs_body(call);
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
    if writes_require_read(call) {
        set(&mut headers, VERSION_REQUIRED_HEADER, &true);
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
    let (held, error) =
        body.hold_back(max_bytes, Duration::from_millis(call.route.timeout_ms()), needs_body).await;
    if matches!(error, Some(BodyError::Secret)) {
        return Err(has_secret(call.name));
    }
    if body.has_masked() {
        set(&mut headers, MASKED_HEADER, &true);
    }
    let is_compared = is_observed && content::compares_read(call);
    let whole = (body.has_ended()
        && (needs_body || is_compared || !is_success || !call.route.status.body.is_empty()))
    .then(|| held.concat());
    let response = Buffered::new(head.status, headers.clone(), whole);
    http.note_response(call, &response).await;
    check_credential(call, &response)?;
    let is_failure = body.has_ended() && response.test(&call.route.status.body).is_some();
    let may_be_missing = head.status == StatusCode::FORBIDDEN && is_observed && model.hides_missing(call);
    // The client gets the content from the next hop, which the gateway may not see.
    let is_redirected = response.is_redirect() && call.upstream.preset.is_none();
    let is_shown =
        (shows_state(head.status) || may_be_missing || is_redirected) && error.is_none() && !is_failure;
    if !is_shown {
        debug!(status = head.status.as_u16(), "counts as nothing: the response is an error or is incomplete");
    } else if is_observed {
        observations.extend(model.observe(reader, &response).await?);
    }
    observations.extend(sample.as_ref().and_then(|sample| sample.observe_positions(call, &response)));
    let record = sample.filter(|_| is_shown).and_then(|sample| sample.into_record(call, observations));
    let client = cluster.client.clone();
    let record = async move { if let Some(record) = record { record.send(&client).await } else { Ok(()) } };
    let is_flagged = headers.contains_key(MASKED_HEADER);
    let body = if body.has_ended() && error.is_none() {
        record.await.map_err(|error| rejection(&error))?;
        body.into_body(held, None, is_flagged, async { Ok(()) })
    } else {
        body.into_body(held, error, is_flagged, async { Ok(record.await?) })
    };
    Ok((head.status, headers, body).into_response())
}
