//! Buffering and masking of an HTTP upstream's response.
use crate::{
    config::{EtagUse, MEMORY_RESPONSE_BYTES, Route, VersionSource},
    mask::{Inspector, Mask},
    request::Call,
    response::{
        Buffered, MASKED_HEADER, content_coding, has_transfer_coding, is_encoded, sanitize, set_etag,
    },
    spool::Payload,
    syntax::headers::set,
    upstream::Context,
};
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Makes a guard's version the `ETag`, which is what the gateway and its clients send back. The guard would reject the
/// application's own tag. A strong one stays unless the gateway pins writes of this resource, because the application
/// may compare it itself.
pub(super) fn adopt_guard_version(call: &Call<'_>, headers: &mut HeaderMap) {
    let version = headers.get("ringfence-version").and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let Some(version) = version.filter(|_| call.upstream.guarded) else { return };

    let is_pinned = |route: &Route| route.etag == Some(EtagUse::Pin) && route.resource == call.route.resource;
    let is_strong = headers.get("etag").is_some_and(|tag| !tag.as_bytes().starts_with(b"W/"));
    if !is_strong || call.upstream.routes.iter().any(is_pinned) {
        set_etag(headers, &version.to_string());
    }
}

/// Reads a response to its end, even if the body is discarded: until then, the upstream may still be working.
pub(super) async fn receive(
    context: Context<'_>,
    response: Response<Incoming>,
    deadline: Instant,
) -> Buffered {
    let ((mut head, mut incoming), is_faithful) = (response.into_parts(), context.call.route.is_faithful);
    adopt_guard_version(context.call, &mut head.headers);
    let is_usable =
        if is_faithful { !has_transfer_coding(&head.headers) } else { !is_encoded(&head.headers) };
    let memory_bytes = if is_faithful { MEMORY_RESPONSE_BYTES } else { usize::MAX };
    let mut writer =
        is_usable.then(|| context.spool.writer(memory_bytes, context.limits.response_bytes(is_faithful)));
    // A failure recurs with the first bytes that do not fit.
    writer.iter_mut().for_each(|writer| drop(writer.reserve(incoming.size_hint().lower())));
    // The mask reaches neither a compressed body nor one on disk.
    let mut inspector =
        is_faithful.then(|| Inspector::new(context.secrets.mask(), &content_coding(&head.headers)));
    let mut has_secret = false;
    let read_all = async {
        while let Some(frame) = incoming.frame().await {
            let chunk = frame.ok()?.into_data().unwrap_or_default();
            has_secret = has_secret || inspector.as_mut().is_some_and(|it| it.scan(&chunk, false).is_err());
            if let Some(open) = &mut writer
                && let Err(error) = open.push(&chunk).await
            {
                tracing::warn!(upstream = context.call.name, %error, "discarded the body of a response");
                writer = None;
            }
        }
        Some(())
    };
    let is_complete = timeout_at(deadline, read_all).await.is_ok_and(|end| end.is_some());
    has_secret = has_secret || inspector.is_some_and(|mut inspector| inspector.scan(&[], true).is_err());
    let mut response = Buffered { is_complete, ..Buffered::new(head.status, head.headers, None) };
    let Some(writer) = writer.filter(|_| is_complete) else { return response };
    match writer.finish().await {
        Ok(Payload::Memory(bytes)) => response.body = Some(bytes.into()),
        Ok(Payload::Disk(spooled)) if !has_secret => response.spooled = Some(spooled),
        Ok(Payload::Disk(_)) | Err(_) => {}
    }
    if has_secret {
        response.body = response.decompressed();
        response.headers.remove("content-encoding");
    }
    response
}

/// Removes the secrets from a response, before it is stored or returned.
pub(crate) fn masked(call: &Call<'_>, mask: &Arc<Mask>, mut response: Buffered) -> Buffered {
    response.headers = sanitize(&response.headers, mask, call.route.is_faithful);
    if call.route.version_source() == VersionSource::Gateway && !call.route.is_faithful {
        response.headers.remove("etag");
    }
    if let Some(body) = response.body.as_deref().and_then(|body| mask.apply(body)) {
        response.body = Some(body);
        set(&mut response.headers, MASKED_HEADER, &true);
    }
    response
}
