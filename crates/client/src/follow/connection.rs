//! Decoding of messages from one stream connection.
use super::count::StreamGauge;
use crate::transport::Chunks;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::Response;
use http_body_util::BodyExt;
use ringfence_protocol::sse::{IDLE_TIMEOUT_HEADER, MAX_MESSAGE_BYTES};
use sse_stream::{Sse, SseByteStream};
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

/// Idle timeout for a stream without heartbeats. Such nodes send a message at least every 15 s.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// One message of a stream.
pub(super) struct Message {
    /// Set if the message completes a revision.
    pub(super) revision: Option<String>,
    pub(super) data: String,
}

/// The body below the decoder, which has no size limit and does not report heartbeats.
struct LimitedBody {
    body: Chunks,
    received_at: Instant,
    idle_timeout: Duration,
    undecoded_bytes: Arc<AtomicUsize>,
}

impl LimitedBody {
    async fn next_chunk(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.undecoded_bytes.load(Ordering::Relaxed) > MAX_MESSAGE_BYTES {
            return Err(io::Error::other(format!(
                "a stream message exceeds the limit of {MAX_MESSAGE_BYTES} bytes"
            )));
        }

        let frame = timeout_at(self.received_at + self.idle_timeout, self.body.frame()).await;
        let frame = frame.map_err(|_| io::Error::other("the stream timed out waiting for data"))?;
        let Some(frame) = frame else { return Ok(None) };
        let chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();

        self.received_at = Instant::now();
        self.undecoded_bytes.fetch_add(chunk.len(), Ordering::Relaxed);
        Ok(Some((chunk, self)))
    }
}

/// An open stream.
pub(super) struct Connection {
    events: SseByteStream<BoxStream<'static, io::Result<Bytes>>>,
    /// The size of the chunks that were received since the last event.
    undecoded_bytes: Arc<AtomicUsize>,
    _counted: StreamGauge,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl Connection {
    pub(super) fn new(response: Response<Chunks>, path: &str) -> Self {
        let stated_ms =
            response.headers().get(IDLE_TIMEOUT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let idle_timeout =
            stated_ms.map_or(STREAM_IDLE_TIMEOUT, Duration::from_millis).min(STREAM_IDLE_TIMEOUT);
        let undecoded_bytes = Arc::default();
        let body = LimitedBody {
            body: response.into_body(),
            received_at: Instant::now(),
            idle_timeout,
            undecoded_bytes: Arc::clone(&undecoded_bytes),
        };
        let events = SseByteStream::new(stream::try_unfold(body, LimitedBody::next_chunk).boxed());
        Self { events, undecoded_bytes, _counted: StreamGauge::new(path) }
    }

    /// Returns the next message. Cancel safe.
    ///
    /// # Errors
    /// The reason the stream ended. The connection cannot be reused.
    pub(super) async fn next(&mut self) -> Result<Message, String> {
        loop {
            let Sse { id, data, .. } = match self.events.next().await {
                Some(Ok(event)) => event,
                Some(Err(sse_stream::Error::Body(cause))) => return Err(cause.to_string()),
                Some(Err(error)) => return Err(format!("a stream message is invalid: {error}")),
                None => return Err("the node closed the stream".to_owned()),
            };
            self.undecoded_bytes.store(0, Ordering::Relaxed);
            if let Some(data) = data {
                return Ok(Message { revision: id, data });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    fn connection(chunks: Vec<Bytes>) -> Connection {
        let frames = stream::iter(chunks.into_iter().map(|chunk| Ok(Frame::data(chunk))));
        Connection::new(Response::new(StreamBody::new(frames).boxed_unsync()), "/v1/watch")
    }

    #[tokio::test]
    async fn the_size_limit_applies_to_each_message_and_not_to_the_stream() {
        let third = Bytes::from(vec![b'x'; MAX_MESSAGE_BYTES / 3]);
        let message =
            |thirds| [vec!["data: ".into()], vec![third.clone(); thirds], vec!["\n\n".into()]].concat();
        let mut connection = connection([message(2), message(2), message(4)].concat());

        for _ in 0..2 {
            assert_eq!(connection.next().await.unwrap().data.len(), 2 * third.len());
        }
        let error = connection.next().await.err().unwrap();
        assert!(error.contains("exceeds the limit"), "{error}");
    }

    #[tokio::test]
    async fn a_message_has_only_its_own_revision_and_an_incomplete_one_is_dropped() {
        let text = "id: r-1\ndata: [1]\n\n:\n\ndata: [2]\n\nid: r-2\ndata: [3]\n";
        let mut connection = connection(vec![text.into()]);

        for expected in [(Some("r-1"), "[1]"), (None, "[2]")] {
            let message = connection.next().await.unwrap();
            assert_eq!((message.revision.as_deref(), message.data.as_str()), expected);
        }
        assert_eq!(connection.next().await.err().unwrap(), "the node closed the stream");
    }
}
