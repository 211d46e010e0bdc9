//! The listener: accepts connections, serves HTTP/1.1, HTTP/2 or frames on them, and drains them when the node stops.
use super::{
    app::App,
    frames,
    lines::{Awaited, Line, Lines, Watch},
    router,
    wire::{Arriving, Leaving, Wire},
};
use crate::{
    tasks::{AtEnd, Tasks},
    tls::{ApiSource, Live, Stream},
};
use axum::body::Body;
use hyper::{Version, body::Incoming, header::CONNECTION, rt::Executor, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use ringfence_protocol::frames::PREFACE;
use rustix::net::sockopt;
use std::{convert::Infallible, error::Error, future::poll_fn, io, sync::Arc, time::Duration};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// How long requests under way may take once the node stops: as long as any request is promised to take.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// Between two attempts to accept where there are no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Between two questions of the kernel whether a client's machine is there, while nothing else is said.
#[cfg(target_os = "linux")]
const PROBE_PAUSE: Duration = Duration::from_secs(5);
#[cfg(target_os = "linux")]
const LEAST_SILENCE: Duration = Duration::from_secs(10);
/// The most requests at a time over one HTTP/2 connection: each may have a piece of its answer in memory.
const MOST_STREAMS: u32 = 1000;
/// The most bytes of a head that reach a route, and so the memory that a connection can take before it is known who
/// asks: room for the largest head that a node takes, and then some, so that the refusal is a problem.
const HEAD_BUFFER: usize = 64 * 1024;
/// The same over HTTP/2.
const HEAD_LIST: u32 = 64 * 1024;

/// What an answer that goes on for long can do with the connection that its request came on.
#[derive(Debug, Clone)]
pub(super) struct Link {
    tasks: Tasks,
    cut: CancellationToken,
}

impl Link {
    /// Runs what feeds the answer; dropped when the node stops.
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(name, AtEnd::Fine, task);
    }

    /// Ends the connection at once, whatever is under way on it: its reader takes nothing any more. Over HTTP/2 that ends the other
    /// requests on it too: streams are better read over a connection of their own.
    pub(super) fn cut(&self) {
        self.cut.cancel();
    }
}

/// Serves the API until `app` is told that the node drains; returns when all connections are closed, or were given
/// as long as any request may take.
///
/// Over HTTP/1.1 one request is worked on at a time on one connection, over HTTP/2 many, each with its own credential: nothing
/// is kept from one to the next. More than 100 headers, or a head of more than 64 KiB, never reach a route: hyper answers them with a bare
/// `431`. A TLS handshake is part of its connection: it holds nobody else up.
pub async fn serve(listener: TcpListener, tls: Option<Arc<Live<ApiSource>>>, app: Arc<App>, tasks: &Tasks) {
    let router = router::build(&app);
    let lines = Arc::new(Lines::new(app.limits));
    let most_requests = u32::try_from(app.limits.requests).unwrap_or(u32::MAX).min(MOST_STREAMS);
    while let Some((stream, place)) = next(&listener, &lines, &app.draining).await {
        let line = Arc::new(Line::new());
        let watch = lines.watch(Arc::clone(&line));
        let link = Arc::new(Link { tasks: tasks.clone(), cut: CancellationToken::new() });
        let (router, draining) = (router.clone(), app.draining.clone());
        let silence = app.limits.stall_timeout;
        let talk = Talk { tls: tls.clone(), router, line, link, draining, most_requests, silence };
        tasks.spawn_draining(connection(stream, talk, watch, place));
    }
    drop(listener);
    if !lines.all_closed(DRAIN_LIMIT + ACCEPT_PAUSE).await {
        tracing::warn!("some connections did not end in time");
    }
}

/// The next connection and its place; `None` once the node drains.
async fn next(
    listener: &TcpListener,
    lines: &Lines,
    draining: &CancellationToken,
) -> Option<(TcpStream, OwnedSemaphorePermit)> {
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return (stream, lines.place().await),
                Err(error) => {
                    tracing::error!(%error, "can't accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        // Cancel safe: a connection that was accepted is closed at once.
        accepted = accept => Some(accepted),
        () = draining.cancelled() => None,
    }
}

/// Serves a connection until it ends, or is cut.
async fn connection(stream: TcpStream, talk: Talk, mut watch: Watch, place: OwnedSemaphorePermit) {
    let told_to_go = watch.told_to_go();
    let link = talk.link.clone();
    let cut = tokio::select! {
        // In this order: a connection that was told to go begins no request any more, and what is waited for is known
        // after it was served. All are cancel safe, as none is polled again.
        biased;
        () = told_to_go => Some("room"),
        // Counted by the stream that was not read.
        () = link.cut.cancelled() => None,
        ended = talk.run(stream) => {
            if let Err(error) = ended {
                tracing::debug!(%error, "a connection broke");
            }
            None
        }
        awaited = poll_fn(|cx| watch.poll_overdue(cx)) => Some(awaited.as_str()),
    };
    if let Some(reason) = cut {
        metrics::counter!("ringfence_http_connections_cut_total", "reason" => reason).increment(1);
        tracing::debug!(reason, "a connection was cut");
    }
    drop((watch, place));
}

/// Has the kernel find out whether the client's machine is still there. Of one that has lost its power no word ever comes: it would keep its
/// place in a queue, and be granted leases, for as long as it had wanted to wait.
fn prepare(stream: &TcpStream, silence: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(stream, PROBE_PAUSE)?;
        sockopt::set_tcp_keepintvl(stream, PROBE_PAUSE)?;
        // A line that loses a few packets is not yet a machine that is gone.
        let silence = u32::try_from(silence.max(LEAST_SILENCE).as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(stream, silence)?;
    }
    Ok(())
}

/// What one connection is served with.
struct Talk {
    tls: Option<Arc<Live<ApiSource>>>,
    router: axum::Router,
    line: Arc<Line>,
    link: Arc<Link>,
    draining: CancellationToken,
    /// How many may come at once: as many as the node works on.
    most_requests: u32,
    /// How long a client's machine may acknowledge nothing.
    silence: Duration,
}

impl Talk {
    async fn run(self, stream: TcpStream) -> Result<(), Box<dyn Error + Send + Sync>> {
        prepare(&stream, self.silence)?;
        let stream = tokio::select! {
            // A handshake has begun no request.
            () = self.draining.cancelled() => return Ok(()),
            stream = shake_hands(self.tls.as_ref(), stream) => stream?,
        };
        self.line.awaits(Awaited::Head, Instant::now());
        self.serve(stream).await
    }

    async fn serve(self, stream: Stream) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Self { router, line, link, draining, most_requests, .. } = self;
        let mut wire = Wire::new(stream, Arc::clone(&line));
        let speaks_frames = tokio::select! {
            // Whoever has said something is heard.
            biased;
            speaks_frames = wire.begins_with(PREFACE) => speaks_frames?,
            () = draining.cancelled() => return Ok(()),
        };
        if speaks_frames {
            // Boxed, as it is handed on several times before it is a task.
            let answer =
                |request| Box::pin(answer_frame(request, router.clone(), Arc::clone(&line), link.clone()));
            return tokio::select! {
                ended = frames::serve(wire, draining.clone(), answer) => Ok(ended?),
                () = drained(&draining) => Ok(()),
            };
        }
        let io = TokioIo::new(wire);
        let streams = Streams(link.tasks.clone());
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            answer(request, router.clone(), Arc::clone(&line), link.clone())
        });
        let mut builder = auto::Builder::new(streams);
        // How long a head may take is watched from outside, with everything else that can be slow.
        builder.http1().header_read_timeout(None).max_buf_size(HEAD_BUFFER);
        builder.http2().max_concurrent_streams(most_requests).max_header_list_size(HEAD_LIST);
        let mut served = std::pin::pin!(builder.serve_connection(io, service));
        tokio::select! {
            // Cancel safe: the connection is polled on below.
            ended = served.as_mut() => ended,
            () = draining.cancelled() => {
                served.as_mut().graceful_shutdown();
                timeout(DRAIN_LIMIT, served).await.unwrap_or(Ok(()))
            }
        }
    }
}

async fn answer(
    request: hyper::Request<Incoming>,
    router: axum::Router,
    line: Arc<Line>,
    link: Arc<Link>,
) -> Result<hyper::Response<Leaving>, Infallible> {
    let is_shared = request.version() == Version::HTTP_2;
    let work = line.begin(is_shared);
    let request =
        request.map(|body| if is_shared { Body::new(body) } else { Body::new(Arriving::new(body, line)) });
    let mut response = router::dispatch(router, link, request).await;
    if is_shared {
        // Has no meaning there (RFC 9113 §8.2.2): the connection says by itself that it ends.
        response.headers_mut().remove(CONNECTION);
    }
    Ok(response.map(|body| Leaving::new(body, work)))
}

/// As [`answer`], of a request that is there whole.
async fn answer_frame(
    request: hyper::Request<Body>,
    router: axum::Router,
    line: Arc<Line>,
    link: Arc<Link>,
) -> hyper::Response<Body> {
    let _work = line.begin(true);
    router::dispatch(router, link, request).await
}

/// Ready when requests under way have had their time after the node began to stop.
async fn drained(draining: &CancellationToken) {
    draining.cancelled().await;
    sleep(DRAIN_LIMIT).await;
}

/// Runs the requests that come at once on one connection; each ends with its answer or with the connection.
#[derive(Debug, Clone)]
struct Streams(Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        self.0.spawn_draining(stream);
    }
}

async fn shake_hands(tls: Option<&Arc<Live<ApiSource>>>, mut stream: TcpStream) -> io::Result<Stream> {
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
    async fn the_kernel_asks_whether_a_silent_client_is_there() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        prepare(&stream, Duration::from_secs(30)).unwrap();
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), PROBE_PAUSE);
        assert_eq!(sockopt::tcp_user_timeout(&stream).unwrap(), 30_000);
    }
}
