//! The streamed body of a read.
use crate::mask::StreamMask;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The reason for aborting a response whose headers were sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error(transparent)]
    Upstream(#[from] hyper::Error),
    #[error("aborted a read: it contains the upstream's secret, and its headers were already sent")]
    LateSecret,
}

/// How long a body without a length is held back, in total and during a pause. It may be an event stream.
const STREAM_HOLD: Duration = Duration::from_secs(1);
const STREAM_PAUSE: Duration = Duration::from_millis(250);

/// The body of a read, masked as it arrives.
pub(super) struct MaskedBody {
    body: Incoming,
    mask: StreamMask,
    has_ended: bool,
}

impl MaskedBody {
    pub(super) const fn new(body: Incoming, mask: StreamMask) -> Self {
        Self { body, mask, has_ended: false }
    }

    pub(super) fn has_masked(&self) -> bool {
        self.mask.has_masked()
    }

    /// Returns the next bytes. Cancel safe.
    async fn next(&mut self) -> hyper::Result<Vec<u8>> {
        let frame = self.body.frame().await.transpose()?;
        self.has_ended = frame.is_none();
        let chunk = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        Ok(self.mask.scan(&chunk, self.has_ended))
    }

    /// Collects the beginning, and usually the whole, so that the headers can say whether it was masked.
    pub(super) async fn hold_back(
        &mut self,
        max_bytes: usize,
        timeout: Duration,
    ) -> (Vec<u8>, Option<hyper::Error>) {
        let is_sized = self.body.size_hint().exact().is_some();
        let (total, pause) = if is_sized { (timeout, timeout) } else { (STREAM_HOLD, STREAM_PAUSE) };
        let (deadline, mut held) = (Instant::now() + total, Vec::new());
        while !self.has_ended && held.len() <= max_bytes {
            match timeout_at(deadline.min(Instant::now() + pause), self.next()).await {
                Ok(Ok(chunk)) => held.extend(chunk),
                Ok(Err(error)) => return (held, Some(error)),
                Err(_) => break,
            }
        }
        (held, None)
    }

    /// An error aborts the connection, so that the agent cannot take a partial or altered body for the original.
    pub(super) fn into_stream(
        self,
        is_marked: bool,
    ) -> impl stream::Stream<Item = Result<Vec<u8>, BodyError>> {
        stream::try_unfold(self, move |mut body| async move {
            if body.has_ended {
                return Ok(None);
            }
            let chunk = body.next().await?;
            if body.mask.has_masked() && !is_marked {
                tracing::warn!("{}", BodyError::LateSecret);
                return Err(BodyError::LateSecret);
            }
            Ok(Some((chunk, body)))
        })
    }
}
