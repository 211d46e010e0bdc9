//! The channel to a stream's client. Buffers one message and times out if the client stops reading.
use crate::http::connection::ConnectionHandle;
use axum::body::{Body, Bytes};
use futures_util::stream;
use ringfence_protocol::sse;
use std::time::Duration;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Maximum time to wait for the client to read the previous message.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the client to read the remaining data after the stream ends. Shutdown waits for this.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// An error sending a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendError {
    /// The client disconnected.
    Left,
    /// The client read too slowly.
    Slow,
}

/// The sending half of a stream. Dropping it without [`close`](Self::close) ends the stream but leaves the
/// connection open.
#[derive(Debug)]
pub(super) struct EventSender {
    messages: mpsc::Sender<Bytes>,
    /// Cancelled when the response body is dropped, because it was fully read or the connection failed.
    gone: CancellationToken,
    link: ConnectionHandle,
}

/// Creates the sender and the response body that it feeds, which also has a heartbeat for each change of `heartbeats`.
pub(super) fn open(link: ConnectionHandle, heartbeats: Option<watch::Receiver<()>>) -> (EventSender, Body) {
    let (messages, waiting) = mpsc::channel(1);
    let gone = CancellationToken::new();
    let far_end = (waiting, heartbeats, gone.clone().drop_guard());
    let frames = stream::unfold(far_end, |(mut waiting, mut heartbeats, gone)| async {
        let message: Bytes = tokio::select! {
            biased;
            message = waiting.recv() => message?,
            Some(()) = async { heartbeats.as_mut()?.changed().await.ok() } => sse::HEARTBEAT.into(),
        };
        Some((Ok::<_, !>(message), (waiting, heartbeats, gone)))
    });
    (EventSender { messages, gone, link }, Body::from_stream(frames))
}

impl EventSender {
    /// Sends a message, waiting for buffer space.
    pub(super) async fn send(&self, message: String) -> Result<(), SendError> {
        match timeout(SEND_TIMEOUT, self.messages.send(message.into())).await {
            Ok(sent) => sent.map_err(|_| SendError::Left),
            Err(_) => Err(SendError::Slow),
        }
    }

    /// Waits until the client disconnects.
    pub(super) async fn disconnected(&self) {
        self.gone.cancelled().await;
    }

    /// Ends the stream. Closes the connection if the client does not read the remaining data in time.
    pub(super) async fn close(self) {
        drop(self.messages);
        if timeout(CLOSE_TIMEOUT, self.gone.cancelled()).await.is_err() {
            self.link.abort();
        }
    }

    /// Closes the connection immediately, discarding unsent data.
    pub(super) fn abort(self) {
        self.link.abort();
    }
}
