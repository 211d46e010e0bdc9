//! Multiplexing of all calls to a node over one connection. See [`ringfence_protocol::frames`].
//!
//! Pending requests are written in one batch and available responses are read in one batch. As with HTTP,
//! [`SendError::NotSent`] means that no part of the request was written.
use super::{
    connector::{Connector, IDLE_TIMEOUT, KEEP_ALIVE},
    error::{SendError, chain},
};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{Request, Response, Uri, header::CONNECTION, uri::Authority};
use hyper_util::rt::TokioIo;
use ringfence_protocol::frames::{self, Head, MAX_ANSWER, MAX_REQUEST, MalformedError, PREFACE};
use std::{
    collections::HashMap,
    error::Error,
    future::poll_fn,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};
use tokio_util::{
    codec::{FramedRead, FramedWrite, LengthDelimitedCodec},
    sync::CancellationToken,
    task::TaskTracker,
};
use tower_service::Service;

/// Size of the read and write buffers, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;
/// Connection timeout, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

type CallResult = Result<Response<Bytes>, SendError>;

/// A command for a connection task.
#[derive(Debug)]
enum ConnectionCommand {
    Ask { call: u32, frame: Bytes, reply: oneshot::Sender<CallResult> },
    GiveUp { call: u32 },
}

/// Handle to a connection task.
#[derive(Debug, Clone)]
struct ConnectionHandle {
    orders: mpsc::UnboundedSender<ConnectionCommand>,
    /// Cancelled when the connection stops accepting requests.
    over: CancellationToken,
}

/// One connection to each node.
#[derive(Debug)]
pub(super) struct Multiplexer {
    connector: Connector,
    lanes: Mutex<HashMap<Authority, ConnectionHandle>>,
    next_call: AtomicU32,
    tasks: TaskTracker,
}

/// A request encoded as a frame.
pub(super) struct Framed {
    call: u32,
    frame: Bytes,
    node: Authority,
    uri: Uri,
}

impl Multiplexer {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, lanes: Mutex::default(), next_call: AtomicU32::new(0), tasks: TaskTracker::new() }
    }

    /// Encodes the request as a frame. Returns `None` if it must use HTTP.
    pub(super) fn framed(&self, request: &Request<Bytes>) -> Option<Framed> {
        let call = self.next_call.fetch_add(1, Ordering::Relaxed);
        let uri = request.uri();
        let head = Head::Request {
            call,
            method: request.method().as_str(),
            target: uri.path_and_query()?.as_str(),
            fields: frames::fields(request.headers())?,
        };
        let frame = Bytes::from(head.with(request.body()));
        let node = uri.authority()?.clone();
        (frame.len() <= MAX_REQUEST).then(|| Framed { call, frame, node, uri: uri.clone() })
    }

    pub(super) async fn send(self: Arc<Self>, Framed { call, frame, node, uri }: Framed) -> CallResult {
        let (reply, response) = oneshot::channel();
        let mut asked = PendingCall { orders: self.connection_to(node, uri).orders, call, is_over: false };
        if asked.orders.send(ConnectionCommand::Ask { call, frame, reply }).is_err() {
            return Err(SendError::NotSent("the connection was closed".to_owned()));
        }
        let response = response.await;
        asked.is_over = true;
        // If the reply channel was dropped, the outcome is unknown.
        response.unwrap_or_else(|_| Err(SendError::NoAnswer("the connection was lost".to_owned())))
    }

    /// Returns the connection to a node, opening one if necessary.
    fn connection_to(&self, node: Authority, uri: Uri) -> ConnectionHandle {
        let mut lanes = self.lanes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lane) = lanes.get(&node).filter(|lane| !lane.over.is_cancelled()) {
            return lane.clone();
        }
        let (orders, asked) = mpsc::unbounded_channel();
        let lane = ConnectionHandle { orders, over: CancellationToken::new() };
        self.tasks.spawn(connection(self.connector.clone(), uri, asked, lane.over.clone()));
        lanes.insert(node, lane.clone());
        lane
    }
}

/// A pending call. Dropping it before completion notifies the node.
struct PendingCall {
    orders: mpsc::UnboundedSender<ConnectionCommand>,
    call: u32,
    is_over: bool,
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if !self.is_over {
            drop(self.orders.send(ConnectionCommand::GiveUp { call: self.call }));
        }
    }
}

async fn connection(
    mut connector: Connector,
    uri: Uri,
    mut asked: mpsc::UnboundedReceiver<ConnectionCommand>,
    over: CancellationToken,
) {
    let connected = async {
        poll_fn(|cx| connector.poll_ready(cx)).await?;
        connector.call(uri).await
    };
    // All calls to the node wait for this connection, so a host that dies mid-handshake must not block them
    // forever.
    let why = match timeout(CONNECT_TIMEOUT, connected).await {
        Ok(Ok(stream)) => drive_connection(TokioIo::new(stream), &mut asked, &over).await,
        Ok(Err(error)) => describe_error(error),
        Err(_) => "timed out connecting to the node".to_owned(),
    };
    fail_unsent(asked, &over, &why);
}

/// Fails all queued requests as not sent.
fn fail_unsent(mut asked: mpsc::UnboundedReceiver<ConnectionCommand>, over: &CancellationToken, why: &str) {
    over.cancel();
    asked.close();
    while let Ok(order) = asked.try_recv() {
        if let ConnectionCommand::Ask { reply, .. } = order {
            drop(reply.send(Err(SendError::NotSent(why.to_owned()))));
        }
    }
}

/// Formats a connector error, whose type depends on whether TLS is enabled.
fn describe_error(error: impl Into<Box<dyn Error + Send + Sync>>) -> String {
    chain(&*error.into())
}

/// Drives the connection until it closes, and returns the reason.
async fn drive_connection(
    stream: impl AsyncRead + AsyncWrite,
    asked: &mut mpsc::UnboundedReceiver<ConnectionCommand>,
    over: &CancellationToken,
) -> String {
    let (reader, writer) = tokio::io::split(stream);
    let (waiting, ping) = (PendingReplies::default(), Notify::new());
    let ended = tokio::select! {
        // Read first, to detect a closed connection while queued requests can still fail as not sent. Neither
        // future is polled again.
        biased;
        ended = read_frames(reader, &waiting, &ping, over) => ended,
        ended = write_frames(writer, asked, &waiting, &ping) => ended,
    };
    let why = ended.map_or_else(|error| error.to_string(), |()| "the idle connection was closed".to_owned());
    for (_, reply) in waiting.lock().drain() {
        drop(reply.send(Err(SendError::NoAnswer(why.clone()))));
    }
    why
}

/// Reply channels for calls that were sent or are about to be.
#[derive(Default)]
struct PendingReplies(Mutex<HashMap<u32, oneshot::Sender<CallResult>>>);

impl PendingReplies {
    fn lock(&self) -> MutexGuard<'_, HashMap<u32, oneshot::Sender<CallResult>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a command and returns the frame to send, if any.
    fn apply_command(&self, order: ConnectionCommand) -> Option<Bytes> {
        match order {
            ConnectionCommand::Ask { call, frame, reply } => (!reply.is_closed()).then(|| {
                self.lock().insert(call, reply);
                frame
            }),
            ConnectionCommand::GiveUp { call } => {
                self.lock().remove(&call).map(|_| Head::GiveUp { call }.with(&[]).into())
            }
        }
    }
}

fn codec(max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().little_endian().max_frame_length(max).new_codec()
}

/// Writes frames until the command channel closes.
async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    asked: &mut mpsc::UnboundedReceiver<ConnectionCommand>,
    waiting: &PendingReplies,
    ping: &Notify,
) -> io::Result<()> {
    writer.write_all(PREFACE).await?;
    let mut leaving = FramedWrite::new(writer, codec(MAX_REQUEST));
    leaving.set_backpressure_boundary(BUFFER_BYTES);
    loop {
        let first = tokio::select! {
            order = asked.recv() => match order {
                Some(order) => waiting.apply_command(order),
                None => return Ok(()),
            },
            () = ping.notified() => Some(Head::Ping.with(&[]).into()),
        };
        let mut next = first;
        loop {
            if let Some(frame) = next {
                leaving.feed(frame).await?;
            }
            let Ok(order) = asked.try_recv() else { break };
            next = waiting.apply_command(order);
        }
        SinkExt::<Bytes>::flush(&mut leaving).await?;
    }
}

/// Reads responses until the connection fails or is idle for too long.
async fn read_frames(
    reader: impl AsyncRead + Unpin,
    waiting: &PendingReplies,
    ping: &Notify,
    over: &CancellationToken,
) -> io::Result<()> {
    let mut arriving = FramedRead::with_capacity(reader, codec(MAX_ANSWER), BUFFER_BYTES);
    let (mut silent, mut is_pinged, mut arrived) = (Duration::ZERO, false, 0);
    loop {
        let Ok(frame) = timeout(KEEP_ALIVE, arriving.next()).await else {
            // Partial data counts as activity, because a pong can be queued behind a large response.
            if arriving.read_buffer().len() != arrived {
                (silent, is_pinged, arrived) = (Duration::ZERO, false, arriving.read_buffer().len());
                continue;
            }
            silent += KEEP_ALIVE;
            if waiting.lock().is_empty() {
                if silent >= IDLE_TIMEOUT {
                    return Ok(());
                }
            } else if is_pinged {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the node did not respond to a ping"));
            } else {
                is_pinged = true;
                ping.notify_one();
            }
            continue;
        };
        let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "the node closed the connection");
        let frame = frame.ok_or_else(ended)??.freeze();
        (silent, is_pinged, arrived) = (Duration::ZERO, false, arriving.read_buffer().len());
        if let Some((call, response)) =
            read(&frame).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
        {
            if response.headers().contains_key(CONNECTION) {
                // The node is shutting down, so new requests must use another connection.
                over.cancel();
            }
            // The call is missing if it was just cancelled.
            let reply = waiting.lock().remove(&call);
            drop(reply.map(|reply| reply.send(Ok(response))));
        }
    }
}

/// Decodes a response and its call ID. Returns `None` for a pong.
fn read(frame: &Bytes) -> Result<Option<(u32, Response<Bytes>)>, MalformedError> {
    let (call, status, fields, body) = match Head::read(frame)? {
        (Head::Answer { call, status, fields }, body) => (call, status, fields, body),
        (Head::Pong, _) => return Ok(None),
        (Head::Request { .. } | Head::GiveUp { .. } | Head::Ping, _) => return Err(MalformedError),
    };
    let mut response = Response::new(frame.slice_ref(body));
    *response.status_mut() = status.try_into().map_err(|_| MalformedError)?;
    *response.headers_mut() = frames::headers(&fields)?;
    Ok(Some((call, response)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
        time::Instant,
    };
    use tokio_util::codec::{Decoder, Framed};

    /// The node's end of a connection.
    type Node = Framed<DuplexStream, LengthDelimitedCodec>;

    /// Returns both ends of a connection, after the node has read the preface.
    async fn connected() -> (ConnectionHandle, Node) {
        let (stream, mut node) = duplex(1 << 20);
        let (orders, mut asked) = mpsc::unbounded_channel();
        let lane = ConnectionHandle { orders, over: CancellationToken::new() };
        let over = lane.over.clone();
        TaskTracker::new().spawn(async move {
            let why = drive_connection(stream, &mut asked, &over).await;
            fail_unsent(asked, &over, &why);
        });
        let mut preface = [0; PREFACE.len()];
        node.read_exact(&mut preface).await.unwrap();
        assert_eq!(preface, *PREFACE);
        (lane, codec(MAX_ANSWER).framed(node))
    }

    fn ask(lane: &ConnectionHandle, call: u32) -> oneshot::Receiver<CallResult> {
        let (reply, response) = oneshot::channel();
        let head = Head::Request { call, method: "GET", target: "/v1/cluster", fields: Vec::new() };
        lane.orders.send(ConnectionCommand::Ask { call, frame: head.with(&[]).into(), reply }).unwrap();
        response
    }

    /// Asserts that the next frame matches a predicate.
    async fn expect_frame(node: &mut Node, is_it: impl Fn(&Head<'_>) -> bool) {
        let frame = node.next().await.unwrap().unwrap();
        let (head, _) = Head::read(&frame).unwrap();
        assert!(is_it(&head), "{head:?}");
    }

    async fn expect_request(node: &mut Node, wanted: u32) {
        expect_frame(node, |head| matches!(head, Head::Request { call, .. } if *call == wanted)).await;
    }

    async fn respond(node: &mut Node, call: u32, fields: &[(&str, &str)]) {
        let head = Head::Answer { call, status: 200, fields: fields.to_vec() };
        node.send(Bytes::from(head.with(b"body"))).await.unwrap();
    }

    #[tokio::test]
    async fn responses_can_arrive_out_of_order() {
        let (lane, mut node) = connected().await;
        let (first, second) = (ask(&lane, 1), ask(&lane, 2));
        expect_request(&mut node, 1).await;
        expect_request(&mut node, 2).await;
        respond(&mut node, 2, &[("a", "b")]).await;
        let second = second.await.unwrap().unwrap();
        assert_eq!((second.headers()["a"].as_bytes(), &second.body()[..]), (&b"b"[..], &b"body"[..]));
        respond(&mut node, 1, &[]).await;
        assert_eq!(first.await.unwrap().unwrap().status(), 200);
    }

    #[tokio::test]
    async fn abandoned_call_is_cancelled_at_the_node() {
        let (lane, mut node) = connected().await;
        drop(ask(&lane, 1));
        let _response = ask(&lane, 2);
        // The first call was cancelled before it was sent.
        expect_request(&mut node, 2).await;
        lane.orders.send(ConnectionCommand::GiveUp { call: 2 }).unwrap();
        expect_frame(&mut node, |head| *head == Head::GiveUp { call: 2 }).await;
    }

    #[tokio::test]
    async fn disconnect_fails_sent_calls_as_unknown_and_others_as_not_sent() {
        let (lane, mut node) = connected().await;
        let sent = ask(&lane, 1);
        expect_request(&mut node, 1).await;
        drop(node);
        let not_sent = ask(&lane, 2);
        assert!(matches!(sent.await.unwrap(), Err(SendError::NoAnswer(_))));
        assert!(matches!(not_sent.await.unwrap(), Err(SendError::NotSent(_))));
    }

    #[tokio::test]
    async fn draining_node_gets_no_new_calls_but_completes_pending_ones() {
        let (lane, mut node) = connected().await;
        let (first, second) = (ask(&lane, 1), ask(&lane, 2));
        expect_request(&mut node, 1).await;
        expect_request(&mut node, 2).await;
        respond(&mut node, 1, &[("connection", "close")]).await;
        first.await.unwrap().unwrap();
        assert!(lane.over.is_cancelled());
        respond(&mut node, 2, &[]).await;
        second.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn silent_node_is_pinged_then_disconnected() {
        let (lane, mut node) = connected().await;
        let waits = ask(&lane, 1);
        expect_request(&mut node, 1).await;
        // Simulate a live node that is processing a slow request.
        for _ in 0..10 {
            expect_frame(&mut node, |head| *head == Head::Ping).await;
            node.send(Bytes::from(Head::Pong.with(&[]))).await.unwrap();
        }
        let asked = Instant::now();
        assert!(matches!(waits.await.unwrap(), Err(SendError::NoAnswer(_))));
        assert!(asked.elapsed() <= 3 * KEEP_ALIVE);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_response_does_not_time_out_while_data_arrives() {
        let (lane, mut node) = connected().await;
        let large = ask(&lane, 1);
        expect_request(&mut node, 1).await;
        let head = Head::Answer { call: 1, status: 200, fields: Vec::new() };
        let frame = head.with(&[7; 40_000]);
        let mut wire = u32::try_from(frame.len()).unwrap().to_le_bytes().to_vec();
        wire.extend(frame);
        let mut node = node.into_inner();
        for part in wire.chunks(4_000) {
            tokio::time::sleep(KEEP_ALIVE).await;
            node.write_all(part).await.unwrap();
        }
        assert_eq!(large.await.unwrap().unwrap().body().len(), 40_000);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_is_closed() {
        let (lane, mut node) = connected().await;
        let begun = Instant::now();
        assert!(node.next().await.is_none());
        assert!(lane.over.is_cancelled() && begun.elapsed() >= IDLE_TIMEOUT);
    }
}
