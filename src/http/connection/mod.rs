//! The API listener, which serves HTTP/1.1, HTTP/2 and the frame protocol, and drains connections on
//! shutdown.
pub(crate) mod frames;
#[cfg(test)]
pub(super) mod in_process;
pub(crate) mod limits;
pub(crate) mod monitor;

use super::{app::App, router};
use crate::{
    tasks::{ExitPolicy, Tasks},
    tls::{ApiSource, Reloader, Stream},
};
use axum::body::Body;
use hyper::{Version, body::Incoming, header::CONNECTION, rt::Executor, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use limits::{ClientWait, ConnectionLimiter, ConnectionMonitor, ConnectionState};
use monitor::{MonitoredStream, Protocol, RequestBody, ResponseBody};
use rustix::net::sockopt;
use std::{error::Error, future::poll_fn, io, sync::Arc, time::Duration};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Time allowed for requests in progress to finish on shutdown. Equals the guaranteed response time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a failed accept, such as when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval between TCP keepalive probes on an idle connection.
#[cfg(target_os = "linux")]
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
#[cfg(target_os = "linux")]
const MIN_TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent streams per HTTP/2 connection. Each may buffer a response chunk.
const MAX_HTTP2_STREAMS: u32 = 1000;
/// Maximum size of an HTTP/1.1 request head, which limits the memory used before authentication. Larger than
/// the node's header limit, so that a moderately oversized request gets a problem response.
const MAX_HTTP1_HEAD_BYTES: usize = 64 * 1024;
/// Maximum size of an HTTP/2 header list, chosen in the same way.
const MAX_HTTP2_HEADER_BYTES: u32 = 64 * 1024;

/// A handle through which a streaming response controls its connection.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionHandle {
    tasks: Tasks,
    cut: CancellationToken,
}

impl ConnectionHandle {
    /// Spawns the task that produces the response. The task is dropped on shutdown.
    pub(crate) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(name, ExitPolicy::Fine, task);
    }

    /// Closes the connection immediately, for a client that has stopped reading. On HTTP/2 this also aborts
    /// other requests, so clients should use a dedicated connection for streams.
    pub(crate) fn abort(&self) {
        self.cut.cancel();
    }
}

/// Serves the API until `app` starts draining, then waits for connections to close or the drain timeout to
/// expire.
///
/// An HTTP/1.1 connection processes one request at a time, and an HTTP/2 connection processes many. Each
/// request is authenticated independently. hyper rejects more than 100 headers, or a request head over 64
/// KiB, with a bare `431` before routing. TLS handshakes run in the connection's task and do not block other
/// clients.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Arc<Reloader<ApiSource>>>,
    app: Arc<App>,
    tasks: &Tasks,
) {
    let router = router::build(&app);
    let lines = Arc::new(ConnectionLimiter::new(app.limits));
    let most_requests = u32::try_from(app.limits.requests).unwrap_or(u32::MAX).min(MAX_HTTP2_STREAMS);
    while let Some((stream, place)) = next(&listener, &lines, &app.draining).await {
        let line = Arc::new(ConnectionState::new());
        let watch = lines.watch(Arc::clone(&line));
        let link = Arc::new(ConnectionHandle { tasks: tasks.clone(), cut: CancellationToken::new() });
        let (router, draining) = (router.clone(), app.draining.clone());
        let silence = app.limits.stall_timeout;
        let talk =
            ConnectionContext { tls: tls.clone(), router, line, link, draining, most_requests, silence };
        tasks.spawn_draining(connection(stream, talk, watch, place));
    }
    drop(listener);
    if !lines.all_closed(DRAIN_TIMEOUT + ACCEPT_RETRY_DELAY).await {
        tracing::warn!("timed out waiting for connections to drain");
    }
}

/// Accepts the next connection and acquires its permit. Returns `None` once the node is draining.
async fn next(
    listener: &TcpListener,
    lines: &ConnectionLimiter,
    draining: &CancellationToken,
) -> Option<(TcpStream, OwnedSemaphorePermit)> {
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return (stream, lines.acquire_permit().await),
                Err(error) => {
                    tracing::error!(%error, "failed to accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    };
    tokio::select! {
        // Cancel safe: an accepted connection is closed on drop.
        accepted = accept => Some(accepted),
        () = draining.cancelled() => None,
    }
}

/// Serves a connection until it closes, times out or is evicted.
async fn connection(
    stream: TcpStream,
    talk: ConnectionContext,
    mut watch: ConnectionMonitor,
    place: OwnedSemaphorePermit,
) {
    let evicted = watch.evicted();
    let link = talk.link.clone();
    let cut = tokio::select! {
        // Order matters: an evicted connection must not start another request, and the timeout state is
        // current only after the connection is polled. All branches are cancel safe, as none is polled again.
        biased;
        () = evicted => Some("room"),
        // The stalled stream records its own metric.
        () = link.cut.cancelled() => None,
        ended = talk.run(stream) => {
            if let Err(error) = ended {
                tracing::debug!(%error, "connection failed");
            }
            None
        }
        awaited = poll_fn(|cx| watch.poll_timeout(cx)) => Some(awaited.as_str()),
    };
    if let Some(reason) = cut {
        metrics::counter!("ringfence_http_connections_cut_total", "reason" => reason).increment(1);
        tracing::debug!(reason, "connection closed by the server");
    }
    drop((watch, place));
}

/// Enables TCP keepalive to detect dead clients. A host that loses power never closes its connections, so it
/// would otherwise keep its queue position, and could be granted leases, until its wait expires.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the timeout"))]
fn configure_socket(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
        // Apply a minimum so that brief packet loss does not close the connection.
        let silence = u32::try_from(silence.max(MIN_TCP_USER_TIMEOUT).as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(stream, silence)?;
    }
    Ok(())
}

/// The state needed to serve one connection.
struct ConnectionContext {
    tls: Option<Arc<Reloader<ApiSource>>>,
    router: router::Router,
    line: Arc<ConnectionState>,
    link: Arc<ConnectionHandle>,
    draining: CancellationToken,
    /// Maximum number of concurrent HTTP/2 requests, capped by the node's request limit.
    most_requests: u32,
    /// Maximum time that sent data may remain unacknowledged by the client's host.
    silence: Duration,
}

impl ConnectionContext {
    async fn run(self, stream: TcpStream) -> Result<(), Box<dyn Error + Send + Sync>> {
        configure_socket(&stream, self.silence)?;
        let stream = tokio::select! {
            // No request has started during the handshake, so there is nothing to drain.
            () = self.draining.cancelled() => return Ok(()),
            stream = handshake(self.tls.as_ref(), stream) => stream?,
        };
        self.line.set_blocked(ClientWait::Head, Instant::now());
        self.serve(stream).await
    }

    async fn serve(self, stream: Stream) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Self { router, line, link, draining, most_requests, .. } = self;
        let mut wire = MonitoredStream::new(stream, Arc::clone(&line));
        let protocol = tokio::select! {
            // Serve data that has already arrived, even when draining.
            biased;
            protocol = wire.detect_protocol() => protocol?,
            () = draining.cancelled() => return Ok(()),
        };
        let builder = auto::Builder::new(StreamExecutor(link.tasks.clone()));
        let mut builder = match protocol {
            Protocol::Http1 => builder.http1_only(),
            Protocol::Http2 => builder.http2_only(),
            Protocol::Frames => {
                // Boxed because the future is moved several times before it is spawned.
                let response = |request| {
                    Box::pin(handle_frame(request, router.clone(), Arc::clone(&line), link.clone()))
                };
                return tokio::select! {
                    ended = frames::serve(wire, draining.clone(), response) => Ok(ended?),
                    () = drained(&draining) => Ok(()),
                };
            }
        };
        let io = TokioIo::new(wire);
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            handle_http(request, router.clone(), Arc::clone(&line), link.clone())
        });
        // The connection monitor enforces the header timeout along with the other timeouts.
        builder.http1().header_read_timeout(None).max_buf_size(MAX_HTTP1_HEAD_BYTES);
        builder.http2().max_concurrent_streams(most_requests).max_header_list_size(MAX_HTTP2_HEADER_BYTES);
        let mut served = std::pin::pin!(builder.serve_connection(io, service));
        tokio::select! {
            // Cancel safe: the other branch continues to poll the connection.
            ended = served.as_mut() => ended,
            () = draining.cancelled() => {
                served.as_mut().graceful_shutdown();
                timeout(DRAIN_TIMEOUT, served).await.unwrap_or(Ok(()))
            }
        }
    }
}

async fn handle_http(
    request: hyper::Request<Incoming>,
    router: router::Router,
    line: Arc<ConnectionState>,
    link: Arc<ConnectionHandle>,
) -> Result<hyper::Response<ResponseBody>, !> {
    let is_shared = request.version() == Version::HTTP_2;
    let work = line.begin(is_shared);
    let request =
        request.map(|body| if is_shared { Body::new(body) } else { Body::new(RequestBody::new(body, line)) });
    let mut response = router::dispatch(router, link, request).await;
    if is_shared {
        // HTTP/2 forbids this header (RFC 9113 §8.2.2) and signals shutdown with GOAWAY.
        response.headers_mut().remove(CONNECTION);
    }
    Ok(response.map(|body| ResponseBody::new(body, work)))
}

/// Like [`handle_http`], for a request received as a complete frame.
async fn handle_frame(
    request: hyper::Request<Body>,
    router: router::Router,
    line: Arc<ConnectionState>,
    link: Arc<ConnectionHandle>,
) -> hyper::Response<Body> {
    let _work = line.begin(true);
    router::dispatch(router, link, request).await
}

/// Completes when the drain timeout has elapsed after the start of shutdown.
async fn drained(draining: &CancellationToken) {
    draining.cancelled().await;
    sleep(DRAIN_TIMEOUT).await;
}

/// The executor for HTTP/2 streams. Each task ends with its response or its connection.
#[derive(Debug, Clone)]
struct StreamExecutor(Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        self.0.spawn_draining(stream);
    }
}

async fn handshake(tls: Option<&Arc<Reloader<ApiSource>>>, mut stream: TcpStream) -> io::Result<Stream> {
    match tls {
        Some(live) => {
            reject_plaintext(&mut stream).await?;
            live.get().accept(stream).await
        }
        None => Ok(Stream::Plain(stream)),
    }
}

/// Responds to plain HTTP on a TLS listener with an error that the client can read.
async fn reject_plaintext(stream: &mut TcpStream) -> io::Result<()> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if !first[0].is_ascii_uppercase() {
        return Ok(());
    }
    let body = serde_json::to_string(&ringfence_protocol::Problem::invalid_field(
        "url",
        "this node requires TLS; use https:// instead of http://",
    ))?;
    let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\nconnection: close";
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread data would reset the connection. The handshake timeout limits this wait.
    tokio::io::copy(stream, &mut tokio::io::sink()).await?;
    Err(io::Error::other("plain HTTP on a TLS listener"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tcp_keepalive_is_enabled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        configure_socket(&stream, Duration::from_secs(30)).unwrap();
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(sockopt::tcp_user_timeout(&stream).unwrap(), 30_000);
    }
}
