//! Buffering and masking of an HTTP upstream's response.
use crate::{
    config::{Limits, VersionSource},
    mask::Mask,
    request::Call,
    response::{Buffered, MASKED_HEADER, is_encoded, sanitize},
    syntax::headers::set,
};
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Reads a response to its end, even if the body is discarded: until then, the upstream may still be working.
pub(super) async fn receive(limits: Limits, response: Response<Incoming>, deadline: Instant) -> Buffered {
    let (head, mut incoming) = response.into_parts();
    let mut body = (!is_encoded(&head.headers)).then(Vec::new);
    let read_all = async {
        while let Some(frame) = incoming.frame().await {
            let chunk = frame.ok()?.into_data().unwrap_or_default();
            body.take_if(|body| body.len() + chunk.len() > limits.response_bytes);
            body.iter_mut().for_each(|body| body.extend_from_slice(&chunk));
        }
        Some(())
    };
    let is_complete = timeout_at(deadline, read_all).await.is_ok_and(|end| end.is_some());
    Buffered { is_complete, ..Buffered::new(head.status, head.headers, body.filter(|_| is_complete)) }
}

/// Removes the secrets from a response, before it is stored or returned.
pub(super) fn masked(call: &Call<'_>, mask: &Arc<Mask>, mut response: Buffered) -> Buffered {
    response.headers = sanitize(&response.headers, mask);
    if call.route.version_source() == VersionSource::Gateway {
        response.headers.remove("etag");
    }
    if let Some(body) = response.body.as_deref().and_then(|body| mask.apply(body)) {
        response.body = Some(body);
        set(&mut response.headers, MASKED_HEADER, &true);
    }
    response
}
