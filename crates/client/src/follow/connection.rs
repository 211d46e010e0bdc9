//! Decoding of messages from one stream connection.
use super::count::StreamGauge;
use crate::transport::Chunks;
use http::Response;
use http_body_util::BodyExt;
use ringfence_protocol::sse::{IDLE_TIMEOUT_HEADER, Message, Reader};
use std::{collections::VecDeque, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Idle timeout for a stream without heartbeats. Such nodes send a message at least every 15 s.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// An open stream.
#[derive(Debug)]
pub(super) struct Connection {
    body: Chunks,
    reader: Reader,
    messages: VecDeque<Message>,
    received_at: Instant,
    idle_timeout: Duration,
    _counted: StreamGauge,
}

impl Connection {
    pub(super) fn new(response: Response<Chunks>, path: &str) -> Self {
        let stated_ms =
            response.headers().get(IDLE_TIMEOUT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let idle_timeout =
            stated_ms.map_or(STREAM_IDLE_TIMEOUT, Duration::from_millis).min(STREAM_IDLE_TIMEOUT);
        let (reader, messages, received_at) = (Reader::new(), VecDeque::new(), Instant::now());
        Self {
            body: response.into_body(),
            reader,
            messages,
            received_at,
            idle_timeout,
            _counted: StreamGauge::new(path),
        }
    }

    /// Returns the next message. Cancel safe.
    ///
    /// # Errors
    /// The reason the stream ended. The connection cannot be reused.
    pub(super) async fn next(&mut self) -> Result<Message, String> {
        loop {
            if let Some(message) = self.messages.pop_front() {
                return Ok(message);
            }
            let frame = timeout_at(self.received_at + self.idle_timeout, self.body.frame()).await;
            let frame = frame.map_err(|_| "the stream timed out waiting for data".to_owned())?;
            let frame = frame
                .ok_or_else(|| "the node closed the stream".to_owned())?
                .map_err(|error| error.to_string())?;
            self.received_at = Instant::now();
            if let Some(bytes) = frame.data_ref() {
                self.messages.extend(self.reader.read(bytes).map_err(|error| error.to_string())?);
            }
        }
    }
}
