//! The messages in an HTTP response: one JSON document, or a stream of server-sent events.
use super::error::McpError;
use crate::mcp::headers::{EVENT_STREAM, has_type};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use http::Response;
use http_body_util::{BodyExt, LengthLimitError, Limited, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use sse_stream::{Sse, SseStream};
use std::{error::Error, time::Duration};

pub struct Messages {
    events: BoxStream<'static, Result<Sse, McpError>>,
    /// The ID of the last event, from which a closed stream can be resumed.
    pub last_event: Option<String>,
    /// The time that the server asked to wait before that.
    pub retry: Option<Duration>,
}

fn cause(error: &(dyn Error + 'static), max_bytes: usize) -> McpError {
    if error.is::<LengthLimitError>() {
        McpError::Oversize(max_bytes)
    } else {
        McpError::Stream(error.to_string())
    }
}

impl Messages {
    /// `max_bytes` limits the whole body.
    pub fn new(response: Response<Incoming>, max_bytes: usize) -> Self {
        let (head, body) = response.into_parts();
        let body: UnsyncBoxBody<Bytes, McpError> =
            Limited::new(body, max_bytes).map_err(move |error| cause(&*error, max_bytes)).boxed_unsync();
        let events = if has_type(&head.headers, EVENT_STREAM) {
            let cause = |error| {
                let sse_stream::Error::Body(cause) = error else { return McpError::Malformed };
                cause.downcast().map_or(McpError::Malformed, |cause| *cause)
            };
            SseStream::new(body).map_err(cause).boxed()
        } else {
            let document = async {
                let bytes = body.collect().await?.to_bytes();
                Ok(Sse::default().data(String::from_utf8(bytes.into()).map_err(|_| McpError::Malformed)?))
            };
            futures_util::stream::once(document).boxed()
        };
        Self { events, last_event: None, retry: None }
    }

    /// Returns the text of the next message, or `None` at the end of the body.
    pub async fn next(&mut self) -> Result<Option<String>, McpError> {
        while let Some(event) = self.events.try_next().await? {
            self.last_event = event.id.or(self.last_event.take());
            self.retry = event.retry.map(Duration::from_millis).or(self.retry);
            let is_message = event.event.as_deref().is_none_or(|name| matches!(name, "" | "message"));
            if let Some(data) = event.data.filter(|data| is_message && !data.trim().is_empty()) {
                return Ok(Some(data));
            }
            tokio::task::consume_budget().await;
        }
        Ok(None)
    }
}
