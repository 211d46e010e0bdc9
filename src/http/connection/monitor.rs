//! Socket and body wrappers that report client activity to [`ConnectionState`].
use super::limits::{ActiveRequest, ClientWait, ConnectionState};
use crate::tls::Stream;
use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use ringfence_protocol::frames::PREFACE;
use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    time::Instant,
};

/// The start of HTTP/2's preface. No other request may use this method.
const HTTP2_METHOD: &[u8] = b"PRI ";

pub(crate) enum Protocol {
    Http1,
    Http2,
    Frames,
}

/// A connection that reports incoming data and stalled writes.
pub(crate) struct MonitoredStream {
    stream: Stream,
    line: Arc<ConnectionState>,
    /// Bytes consumed during protocol detection, returned by subsequent reads.
    looked_at: Bytes,
}

impl MonitoredStream {
    pub(crate) const fn new(stream: Stream, line: Arc<ConnectionState>) -> Self {
        Self { stream, line, looked_at: Bytes::new() }
    }

    /// Reads until the protocol is known. Consumes only the preface of the frame protocol.
    ///
    /// hyper could detect HTTP/2 too, but only if its whole preface arrives in one read.
    pub(crate) async fn detect_protocol(&mut self) -> io::Result<Protocol> {
        let (mut buffer, mut length) = ([0; PREFACE.len()], 0);
        let is_undecided = |start: &[u8]| {
            [PREFACE.as_slice(), HTTP2_METHOD]
                .iter()
                .any(|it| start.len() < it.len() && it.starts_with(start))
        };
        while is_undecided(&buffer[..length]) {
            match self.read(&mut buffer[length..]).await? {
                0 => break,
                more => length += more,
            }
        }

        let start = &buffer[..length];
        if start == PREFACE {
            return Ok(Protocol::Frames);
        }
        self.looked_at = Bytes::copy_from_slice(start);
        Ok(if start.starts_with(HTTP2_METHOD) { Protocol::Http2 } else { Protocol::Http1 })
    }

    fn written<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.line.record_write(result.is_ready());
        result
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.looked_at.is_empty() {
            let count = buffer.remaining().min(self.looked_at.len());
            buffer.put_slice(&self.looked_at.split_to(count));
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if buffer.filled().len() > before {
            self.line.record_read();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.written(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.written(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.written(result)
    }
}

/// A request body on a non-multiplexed connection. The connection counts as blocked on the client only while
/// the handler is waiting for body data.
pub(crate) struct RequestBody {
    body: Incoming,
    line: Arc<ConnectionState>,
    /// Time at which the request headers arrived.
    since: Instant,
}

impl RequestBody {
    /// Wraps the body of a new request.
    pub(crate) fn new(body: Incoming, line: Arc<ConnectionState>) -> Self {
        Self { body, line, since: Instant::now() }
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_ready() {
            self.line.set_busy();
        } else {
            self.line.set_blocked(ClientWait::Body, self.since);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    /// Stops waiting for the rest of the body.
    fn drop(&mut self) {
        self.line.set_busy();
    }
}

/// A response body that records its request as finished when dropped.
pub(crate) struct ResponseBody {
    body: Body,
    /// Unsent remainder of the last frame.
    rest: Bytes,
    work: ActiveRequest,
}

/// Maximum response chunk size. On HTTP/2 a whole chunk is buffered even if the client accepts only one byte.
const MAX_CHUNK_BYTES: usize = 16 * 1024;

impl ResponseBody {
    pub(crate) fn new(body: Body, mut work: ActiveRequest) -> Self {
        work.set_response_pending(true);
        Self { body, rest: Bytes::new(), work }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // On HTTP/2 the body is polled only when the client's flow-control window has capacity.
        if self.rest.is_empty() {
            let frame = Pin::new(&mut self.body).poll_frame(cx);
            self.work.set_response_pending(frame.is_ready());
            match frame.map_ok(Frame::into_data) {
                Poll::Ready(Some(Ok(Ok(data)))) => self.rest = data,
                Poll::Ready(Some(Ok(Err(other)))) => return Poll::Ready(Some(Ok(other))),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        } else {
            // A poll for the next chunk means that the previous one was consumed, so reset the stall timer.
            self.work.set_response_pending(true);
        }
        let max = self.rest.len().min(MAX_CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(max)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut whole = SizeHint::new();
        whole.set_lower(body.lower().saturating_add(rest));
        if let Some(max) = body.upper().and_then(|max| max.checked_add(rest)) {
            whole.set_upper(max);
        }
        whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{future::poll_fn, time::Duration};
    use tokio::{
        io::AsyncWriteExt,
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    #[tokio::test]
    async fn response_is_sent_in_chunks_on_demand() {
        let whole = Bytes::from((0..100_000_u32).map(|at| at.to_le_bytes()[0]).collect::<Vec<_>>());
        let work = Arc::new(ConnectionState::new()).begin(true);
        let mut leaving = ResponseBody::new(Body::from(whole.clone()), work);
        let (mut given, mut left) = (Vec::new(), whole.len() as u64);
        while left > 0 {
            assert_eq!(hyper::body::Body::size_hint(&leaving).exact(), Some(left));
            let frame = poll_fn(|cx| hyper::body::Body::poll_frame(Pin::new(&mut leaving), cx)).await;
            let piece = frame.unwrap().unwrap().into_data().unwrap();
            assert!((1..=MAX_CHUNK_BYTES).contains(&piece.len()));
            left -= piece.len() as u64;
            given.extend_from_slice(&piece);
        }
        assert!(given == whole && hyper::body::Body::is_end_stream(&leaving));
    }

    #[tokio::test]
    async fn connection_is_stalled_while_the_client_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let line = Arc::new(ConnectionState::new());
        line.set_busy();
        let mut wire =
            MonitoredStream::new(Stream::Plain(listener.accept().await.unwrap().0), Arc::clone(&line));
        let part = [0; 1 << 16];
        let mut write_once =
            async || poll_fn(|cx| Poll::Ready(Pin::new(&mut wire).poll_write(cx, &part))).await;
        while write_once().await.is_ready() {
            assert_eq!(line.blocked_on(), None);
        }
        assert!(matches!(line.blocked_on(), Some((ClientWait::Reader, _))));
        let drain = async {
            let mut sink = vec![0; 1 << 20];
            loop {
                client.read_exact(&mut sink).await.unwrap();
            }
        };
        tokio::select! {
            () = drain => {}
            written = timeout(Duration::from_secs(30), wire.write_all(&part)) => written.unwrap().unwrap(),
        }
        assert_eq!(line.blocked_on(), None);
    }
}
