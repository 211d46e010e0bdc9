//! The interim response that keeps a client's idle limit from expiring while its upload is passed on.
//!
//! The client sends its body at the speed of loopback, and would then see no traffic for the whole real transfer.
//! Clients limit the number of interim responses, so there is only one, which grows by a byte at a time.
use super::Stream;
use http::{Version, request::Parts};
use std::{
    io,
    pin::{Pin, pin},
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::timeout,
};

const MIN_BODY_BYTES: u64 = 1 << 20;
const INTERVAL: Duration = Duration::from_secs(2);
/// This lasts for over two hours, and stays within the limits that clients have for a header.
const MAX_PADDING_BYTES: usize = 4000;

/// A client's connection, to which a handler can write before its response. The HTTP server has no means for that.
#[derive(Clone)]
pub(super) struct Connection(Arc<Mutex<dyn Stream>>);

/// Whether a request is an upload whose client accepts the status 100.
pub(super) fn is_needed(head: &Parts, body_bytes: u64) -> bool {
    let is_lfs =
        head.headers.get("user-agent").is_some_and(|agent| agent.as_bytes().starts_with(b"git-lfs/"));
    body_bytes >= MIN_BODY_BYTES
        && head.version == Version::HTTP_11
        && (is_lfs || head.headers.contains_key("expect"))
}

impl Connection {
    pub(super) fn new(stream: impl Stream) -> Self {
        Self(Arc::new(Mutex::new(stream)))
    }

    fn with<T>(&self, poll: impl FnOnce(Pin<&mut dyn Stream>) -> T) -> T {
        poll(Pin::new(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    async fn send(&mut self, text: &str) -> io::Result<()> {
        self.write_all(text.as_bytes()).await?;
        self.flush().await
    }

    pub(super) async fn keep_active<T>(mut self, exchange: impl Future<Output = T>) -> io::Result<T> {
        let (mut exchange, mut intervals) = (pin!(exchange), 0);
        let result = loop {
            match timeout(INTERVAL, &mut exchange).await {
                Ok(result) => break result,
                Err(_) if intervals == 0 => {
                    self.send("HTTP/1.1 100 Continue\r\nRingfence-Sending: .").await?;
                }
                Err(_) if intervals < MAX_PADDING_BYTES => self.send(".").await?,
                Err(_) => {}
            }
            intervals += 1;
        };

        if intervals > 0 {
            self.send("\r\n\r\n").await?;
        }
        Ok(result)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(context))
    }
}
