//! The streamed body of a read.
use crate::mask::{Inspector, StreamMask};
use axum::body::Body;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The reason for aborting a response.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error(transparent)]
    Upstream(#[from] hyper::Error),
    #[error("aborted a read: it contains the upstream's secret, and its headers were already sent")]
    Secret,
    #[error("aborted a read: the cluster did not record it")]
    Unrecorded(#[from] ringfence_client::Error),
}

/// How long a body without a length is held back, in total and during a pause. It may be an event stream.
const STREAM_HOLD: Duration = Duration::from_secs(1);
const STREAM_PAUSE: Duration = Duration::from_millis(250);
/// Only smaller chunks are joined. One growing buffer would be copied to new pages again and again.
const MIN_HELD_CHUNK_BYTES: usize = 8 << 10;

/// The treatment of secrets in a body.
pub(super) enum Filter {
    Mask(StreamMask),
    /// Fails instead of altering the body.
    Inspect(Box<Inspector>),
}

/// The body of a read, searched for secrets as it arrives.
pub(super) struct FilteredBody {
    body: Incoming,
    filter: Filter,
    has_ended: bool,
}

impl FilteredBody {
    pub(super) const fn new(body: Incoming, filter: Filter) -> Self {
        Self { body, filter, has_ended: false }
    }

    pub(super) const fn has_masked(&self) -> bool {
        matches!(&self.filter, Filter::Mask(mask) if mask.has_masked())
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the next bytes. Cancel safe.
    async fn next(&mut self) -> Result<Vec<u8>, BodyError> {
        let frame = self.body.frame().await.transpose()?;
        self.has_ended = frame.is_none() || self.body.is_end_stream();
        let chunk = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        match &mut self.filter {
            Filter::Mask(mask) => Ok(mask.scan(&chunk, self.has_ended)),
            Filter::Inspect(inspector) => {
                inspector.scan(&chunk, self.has_ended).map_err(|_| BodyError::Secret)
            }
        }
    }

    /// Collects the beginning, and usually the whole, so that the headers can say whether it has a secret.
    /// `is_finite` states that a body without a length is not an event stream.
    pub(super) async fn hold_back(
        &mut self,
        max_bytes: usize,
        timeout: Duration,
        is_finite: bool,
    ) -> (Vec<Vec<u8>>, Option<BodyError>) {
        let is_sized = is_finite || self.body.size_hint().exact().is_some();
        let (total, pause) = if is_sized { (timeout, timeout) } else { (STREAM_HOLD, STREAM_PAUSE) };
        let (deadline, mut held, mut held_bytes) = (Instant::now() + total, Vec::<Vec<u8>>::new(), 0);
        while !self.has_ended && held_bytes <= max_bytes {
            match timeout_at(deadline.min(Instant::now() + pause), self.next()).await {
                Ok(Ok(chunk)) => {
                    held_bytes += chunk.len();
                    match held.last_mut().filter(|last| last.len() < MIN_HELD_CHUNK_BYTES) {
                        Some(last) => last.extend(chunk),
                        None => held.push(chunk),
                    }
                }
                Ok(Err(error)) => return (held, Some(error)),
                Err(_) => break,
            }
        }
        (held, None)
    }

    /// Returns the result of [`Self::hold_back`] and the rest. `before_end` runs before the last bytes are sent.
    ///
    /// An error aborts the connection, so that the agent cannot take a partial or altered body for the original.
    pub(super) fn into_body(
        self,
        held: Vec<Vec<u8>>,
        error: Option<BodyError>,
        is_flagged: bool,
        before_end: impl Future<Output = Result<(), BodyError>> + Send + 'static,
    ) -> Body {
        let rest = stream::try_unfold(
            (self, error, Some(before_end)),
            move |(mut body, error, mut before_end)| async move {
                if let Some(error) = error {
                    // Lets the headers go out first, as they would have without the gateway.
                    tokio::task::yield_now().await;
                    return Err(error);
                }
                if body.has_ended {
                    return Ok(None);
                }
                let chunk = match body.next().await {
                    Ok(_) if body.has_masked() && !is_flagged => Err(BodyError::Secret),
                    other => other,
                };
                if let Err(error @ BodyError::Secret) = &chunk {
                    tracing::warn!("{error}");
                }
                let chunk = chunk?;
                if let Some(before_end) = before_end.take_if(|_| body.has_ended) {
                    before_end.await?;
                }
                Ok(Some((chunk, (body, None, before_end))))
            },
        );
        Body::from_stream(stream::iter(held).map(Ok).chain(rest))
    }
}
