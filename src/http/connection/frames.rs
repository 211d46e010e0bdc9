//! Server side of the multiplexed frame protocol defined in [`ringfence_protocol::frames`].
//!
//! Requests on a connection run concurrently, and ready responses are written in batches to reduce overhead.
//! Each request carries its own credential and uses the same routes as HTTP.
use super::monitor::MonitoredStream;
use crate::http::response::ApiError;
use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http_body_util::{BodyExt, Collected};
use hyper::{Request, body::Body as _};
use ringfence_protocol::{
    ErrorCode,
    frames::{self, Head, MAX_ANSWER, MAX_REQUEST, MalformedError},
};
use std::{io, sync::Arc};
use tokio::{
    io::{ReadHalf, WriteHalf},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_util::{
    codec::{FramedRead, FramedWrite, LengthDelimitedCodec},
    sync::CancellationToken,
    task::JoinMap,
};

/// Maximum number of buffered responses before the server stops reading requests.
const MAX_BUFFERED_RESPONSES: usize = 256;
/// Maximum total size of buffered responses, in bytes.
const MAX_BUFFERED_BYTES: usize = 4 * 1024 * 1024;
/// Size of the read and write buffers, in bytes.
const IO_BUFFER_BYTES: usize = 64 * 1024;

/// Serves a connection until the client closes it, or the node is draining and all responses are sent.
///
/// The node's concurrency limits apply as they do for HTTP.
///
/// # Errors
/// Returns an error if the connection fails or a frame is malformed.
pub(crate) async fn serve<F: Future<Output = Response> + Send + 'static>(
    wire: MonitoredStream,
    draining: CancellationToken,
    response: impl Fn(Request<Body>) -> F,
) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(wire);
    let (responses, taken) = mpsc::channel(MAX_BUFFERED_RESPONSES);
    let ready = ResponseQueue { responses, room: Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)) };
    tokio::try_join!(read_requests(reader, ready, draining, response), write_responses(writer, taken))
        .map(|_| ())
}

/// An encoded response and its share of the buffer budget.
struct OutgoingFrame {
    frame: Bytes,
    _room: Option<OwnedSemaphorePermit>,
}

/// The queue of responses waiting to be written.
#[derive(Clone)]
struct ResponseQueue {
    responses: mpsc::Sender<OutgoingFrame>,
    room: Arc<Semaphore>,
}

impl ResponseQueue {
    /// Waits for buffer space, then encodes and queues the response. Discards it if the connection has
    /// closed.
    async fn enqueue(self, call: u32, response: Response) {
        let bytes = response.body().size_hint().lower().min(MAX_BUFFERED_BYTES as u64);
        let room = u32::try_from(bytes).expect("the buffer limit fits in a u32");
        let Ok(room) = self.room.acquire_many_owned(room).await else { return };
        let leaving = OutgoingFrame { frame: encode_response(call, response).await, _room: Some(room) };
        drop(self.responses.send(leaving).await);
    }
}

fn codec(max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().little_endian().max_frame_length(max).new_codec()
}

async fn read_requests<F: Future<Output = Response> + Send + 'static>(
    reader: ReadHalf<MonitoredStream>,
    ready: ResponseQueue,
    draining: CancellationToken,
    response: impl Fn(Request<Body>) -> F,
) -> io::Result<()> {
    let mut arriving = FramedRead::with_capacity(reader, codec(MAX_REQUEST), IO_BUFFER_BYTES);
    // Dropping the map on disconnect aborts all requests in progress.
    let mut calls = JoinMap::new();
    loop {
        // Backpressure: stop reading requests until all responses waiting for buffer space have been queued.
        if ready.room.acquire().await.is_err() || ready.responses.reserve().await.is_err() {
            return Ok(());
        }
        let frame = tokio::select! {
            // All are cancel safe.
            biased;
            frame = arriving.next() => frame.transpose()?,
            Some((_, ended)) = calls.join_next() => match ended {
                // Close the connection, as HTTP does, so that the client fails immediately.
                Err(error) if error.is_panic() => return Err(io::Error::other(error)),
                _ => continue,
            },
            () = draining.cancelled(), if calls.is_empty() => None,
        };
        let Some(frame) = frame.map(bytes::BytesMut::freeze) else { return Ok(()) };
        match Head::read(&frame).map_err(invalid_frame)? {
            (Head::Request { call, method, target, fields }, body) => {
                let request = Request::builder().method(method).uri(target);
                let mut request =
                    request.body(frame.slice_ref(body).into()).map_err(|_| invalid_frame(MalformedError))?;
                *request.headers_mut() = frames::headers(&fields).map_err(invalid_frame)?;
                let (response, ready) = (response(request), ready.clone());
                calls.spawn(call, async move { ready.enqueue(call, response.await).await });
            }
            (Head::GiveUp { call }, _) => drop(calls.abort(&call)),
            (Head::Ping, _) => {
                let pong = OutgoingFrame { frame: Head::Pong.with(&[]).into(), _room: None };
                drop(ready.responses.send(pong).await);
            }
            (Head::Answer { .. } | Head::Pong, _) => return Err(invalid_frame(MalformedError)),
        }
    }
}

fn invalid_frame(error: MalformedError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

async fn write_responses(
    writer: WriteHalf<MonitoredStream>,
    mut responses: mpsc::Receiver<OutgoingFrame>,
) -> io::Result<()> {
    let mut leaving = FramedWrite::new(writer, codec(MAX_ANSWER));
    leaving.set_backpressure_boundary(IO_BUFFER_BYTES);
    while let Some(first) = responses.recv().await {
        leaving.feed(first.frame).await?;
        while let Ok(more) = responses.try_recv() {
            leaving.feed(more.frame).await?;
        }
        SinkExt::<Bytes>::flush(&mut leaving).await?;
    }
    Ok(())
}

/// Encodes a complete response as one frame. A streaming or oversized response is replaced by an error.
async fn encode_response(call: u32, response: Response) -> Bytes {
    let has_room = response.body().size_hint().exact().is_some_and(|bytes| bytes < MAX_ANSWER as u64 / 2);
    let response = if has_room {
        response
    } else {
        let id = response.headers().get("x-request-id").and_then(|id| id.to_str().ok());
        let detail =
            "the response is streamed or too large for the frame protocol; send the request over HTTP";
        ApiError::new(ErrorCode::LimitExceeded, detail).render(id.unwrap_or_default())
    };
    let (head, body) = response.into_parts();
    // Bodies of a known length are in memory already.
    let body = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
    let fields = frames::fields(&head.headers).expect("response headers contain only visible ASCII");
    Head::Answer { call, status: head.status.as_u16(), fields }.with(&body).into()
}
