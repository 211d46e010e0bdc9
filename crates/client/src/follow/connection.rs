//! Decoding of messages from one stream connection.
use super::count::StreamGauge;
use crate::transport::Chunks;
use http_body_util::BodyExt;
use ringfence_protocol::sse::{Message, Reader};
use std::{collections::VecDeque, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Idle timeout for a stream. Nodes send a message at least every 15 s.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// An open stream.
#[derive(Debug)]
pub(super) struct Connection {
    body: Chunks,
    reader: Reader,
    messages: VecDeque<Message>,
    received_at: Instant,
    _counted: StreamGauge,
}

impl Connection {
    pub(super) fn new(body: Chunks, path: &str) -> Self {
        let (reader, messages, received_at) = (Reader::new(), VecDeque::new(), Instant::now());
        Self { body, reader, messages, received_at, _counted: StreamGauge::new(path) }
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
            let frame = timeout_at(self.received_at + STREAM_IDLE_TIMEOUT, self.body.frame()).await;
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
