//! A reader of server-sent events over a connection of its own.
use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use sse_stream::SseStream;
use std::{net::SocketAddr, time::Duration};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

/// Timeout for the next message, longer than a node's keepalive interval.
const WAIT_LIMIT: Duration = Duration::from_secs(40);

/// One message of a stream.
#[derive(Debug)]
pub(crate) struct Message {
    /// The latest ID, from this or an earlier message.
    pub(crate) id: Option<String>,
    /// Whether this message carried the ID.
    pub(crate) is_whole: bool,
    pub(crate) data: String,
}

/// An open stream.
pub(crate) struct Stream {
    pub(crate) head: Response<()>,
    events: SseStream<Incoming>,
    last_id: Option<String>,
    /// Drives the connection until dropped.
    _driver: JoinSet<()>,
}

impl Stream {
    /// Opens a stream, or returns the error response.
    pub(crate) async fn open(
        address: SocketAddr,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<Self, Response<Bytes>> {
        let stream = TcpStream::connect(address).await.unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        let mut driver = JoinSet::new();
        driver.spawn(async move { drop(connection.await) });
        let mut request = Request::builder().uri(path).header("host", "ringfence");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = sender.send_request(request.body(Full::<Bytes>::default()).unwrap()).await.unwrap();
        let (head, body) = response.into_parts();
        if head.status != 200 {
            return Err(Response::from_parts(head, body.collect().await.unwrap().to_bytes()));
        }
        let head = Response::from_parts(head, ());
        Ok(Self { head, events: SseStream::new(body), last_id: None, _driver: driver })
    }

    /// Returns the next message, or `None` if the stream ended cleanly. Panics if the stream breaks.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        let event =
            timeout(WAIT_LIMIT, self.events.next()).await.expect("the stream has gone silent")?.unwrap();
        let is_whole = event.id.is_some();
        self.last_id = event.id.or(self.last_id.take());
        Some(Message { id: self.last_id.clone(), is_whole, data: event.data.expect("a message has data") })
    }

    /// Returns the next non-empty message and its revision.
    pub(crate) async fn next_events(&mut self) -> (String, Vec<Value>) {
        loop {
            let message = self.next().await.expect("the stream has ended");
            let events: Vec<Value> = serde_json::from_str(&message.data).unwrap();
            if !events.is_empty() {
                return (message.id.unwrap_or_default(), events);
            }
        }
    }

    /// Reads until the stream ends and returns all remaining events.
    pub(crate) async fn rest(&mut self) -> Vec<Value> {
        let mut events = Vec::new();
        while let Some(message) = self.next().await {
            events.extend(serde_json::from_str::<Vec<Value>>(&message.data).unwrap());
        }
        events
    }
}
