//! The moment at which the response to a write counts as delivered.
use crate::cluster::PendingDelivery;
use axum::{
    body::{Body, Bytes, HttpBody},
    response::Response,
};
use futures_util::{TryStreamExt, stream};
use http::header::CONTENT_LENGTH;
use std::sync::Arc;

/// The size of a connection's buffer. hyper takes no more of a body while it is full.
pub(super) const BUFFER_BYTES: usize = 64 << 10;

/// Confirms the delivery when the connection takes the last piece of the response.
///
/// A client that is cut off earlier retries, and a confirmation would turn that retry into a second write.
pub(super) fn confirm_when_sent(mut response: Response) -> Response {
    let Some(delivery) = response.extensions_mut().remove::<Arc<PendingDelivery>>() else {
        return response;
    };
    let declared = || response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    let length = response.body().size_hint().exact().or_else(declared);
    let Some(mut left) = length.filter(|length| *length > BUFFER_BYTES as u64) else {
        delivery.confirm();
        return response;
    };
    response.headers_mut().insert(CONTENT_LENGTH, left.into());
    let mut delivery = Some(delivery);
    response.map(|body| {
        let chunks = body.into_data_stream();
        let all = chunks.map_ok(|chunk| stream::iter(pieces(chunk).map(Ok::<_, axum::Error>))).try_flatten();
        Body::from_stream(all.inspect_ok(move |piece| {
            left = left.saturating_sub(piece.len() as u64);
            if let Some(delivery) = delivery.take_if(|_| left == 0) {
                delivery.confirm();
            }
        }))
    })
}

fn pieces(mut chunk: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!chunk.is_empty()).then(|| chunk.split_to(chunk.len().min(BUFFER_BYTES))))
}
