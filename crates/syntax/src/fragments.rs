//! Detection of a `#` in the target of a request.
//!
//! HTTP has no fragments, and the parser drops them in silence, so `DELETE /dir/#1` would delete `/dir/`. Only the bytes
//! of the connection still show one.
use http::Request;
use memchr::{memchr, memmem, memrchr2};
use ringfence_protocol::Problem;
use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const VERSION: &[u8] = b" HTTP/1.";
/// The parser rejects a longer target.
const MAX_TARGET_BYTES: usize = 64 << 10;
const MAX_RETAINED: usize = 16;

/// The latest targets on one connection that had a fragment, without it.
#[derive(Clone, Default)]
pub struct Fragments(Arc<Mutex<Vec<Vec<u8>>>>);

/// A client's connection, whose request lines are inspected as they pass.
pub struct Watched<S> {
    stream: S,
    /// The last two words, which can be a target and the start of a version.
    tail: Vec<u8>,
    fragments: Fragments,
}

/// Returns the position at which the last word of a text starts.
fn word_start(text: &[u8]) -> usize {
    memrchr2(b' ', b'\n', text).map_or(0, |before| before + 1)
}

impl Fragments {
    pub fn watch<S>(&self, stream: S) -> Watched<S> {
        Watched { stream, tail: Vec::new(), fragments: self.clone() }
    }

    /// Adds a [`Problem`] to a request whose target was cut. A GET passes, since Python's urllib sends its fragment to a proxy.
    pub fn tag<B>(&self, request: &mut Request<B>) {
        let targets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_own =
            |target: &Vec<u8>| http::Uri::try_from(target.as_slice()).is_ok_and(|uri| uri == *request.uri());
        if !request.method().is_safe() && targets.iter().any(is_own) {
            let detail = "the URL has a `#`, which servers treat differently; write it as `%23`, or remove the fragment";
            request.extensions_mut().insert(Problem::invalid_field("path", detail));
        }
    }
}

impl<S> Watched<S> {
    /// A body can look like a request line too. The real line of the same target then clears it.
    fn scan(&mut self, bytes: &[u8]) {
        let unseen = self.tail.len().saturating_sub(VERSION.len() - 1);
        self.tail.extend_from_slice(bytes);
        let (mut targets, mut found) =
            (self.fragments.0.lock().unwrap_or_else(PoisonError::into_inner), Vec::new());
        for end in memmem::find_iter(&self.tail[unseen..], VERSION).map(|end| unseen + end) {
            let target = &self.tail[word_start(&self.tail[..end])..end];
            match memchr(b'#', target) {
                Some(cut) if found.len() < MAX_RETAINED => found.push(target[..cut].to_vec()),
                Some(_) => {}
                None => targets.retain(|earlier| earlier != target),
            }
        }
        targets.splice(..0, found);
        targets.truncate(2 * MAX_RETAINED);
        let start = word_start(&self.tail[..word_start(&self.tail).saturating_sub(1)]);
        self.tail.drain(..start.max(self.tail.len().saturating_sub(MAX_TARGET_BYTES + VERSION.len())));
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.scan(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rejected<'a>(reads: impl IntoIterator<Item = &'a [u8]>) -> bool {
        let mut watched = Fragments::default().watch(());
        reads.into_iter().for_each(|bytes| watched.scan(bytes));
        let mut request = Request::delete("/dir/").body(()).unwrap();
        watched.fragments.tag(&mut request);
        request.extensions().get::<Problem>().is_some()
    }

    #[test]
    fn a_fragment_is_found_however_the_request_is_split() {
        for size in 1..50 {
            assert!(is_rejected(b"bodyDELETE /dir/#1 HTTP/1.1\r\nHost: a\r\n\r\n".chunks(size)), "{size}");
            assert!(
                !is_rejected(b"#DELETE /dir/ HTTP/1.1\r\nReferer: /dir/#1\r\n\r\n".chunks(size)),
                "{size}"
            );
        }
    }

    #[test]
    fn an_earlier_body_that_quotes_a_request_rejects_nothing() {
        assert!(!is_rejected([&b"DELETE /dir/#1 HTTP/1.1\r\n"[..], b"DELETE /dir/ HTTP/1.1\r\n"]));
    }
}
