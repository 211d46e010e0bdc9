//! A reader of server-sent events over a connection of its own.
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use ringfence_protocol::sse::{Message, Reader};
use serde_json::Value;
use std::{collections::VecDeque, net::SocketAddr, time::Duration};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

/// Timeout for the next message, longer than a node's keepalive interval.
const WAIT_LIMIT: Duration = Duration::from_secs(40);

/// An open stream.
pub(crate) struct Stream {
    pub(crate) head: Response<()>,
    body: Incoming,
    reader: Reader,
    messages: VecDeque<Message>,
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
        let (reader, messages) = (Reader::new(), VecDeque::new());
        Ok(Self { head, body, reader, messages, _driver: driver })
    }

    /// Returns the next message, or `None` if the stream ended cleanly. Panics if the stream breaks.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        loop {
            if let Some(message) = self.messages.pop_front() {
                return Some(message);
            }
            let frame = timeout(WAIT_LIMIT, self.body.frame()).await.expect("the stream has gone silent")?;
            let bytes = frame.unwrap().into_data().unwrap();
            self.messages.extend(self.reader.read(&bytes).unwrap());
        }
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
