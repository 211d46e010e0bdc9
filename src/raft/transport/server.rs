//! The listener for peers.
use super::{
    frame,
    handshake::{Admission, Hello, HelloResponse, Purpose},
    message::{Envelope, ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
    pipelined::WINDOW_REQUESTS,
    socket::PeerTransport,
};
use crate::{
    raft::{GrantReport, Unavailable, adapter::types::Applied},
    tasks::{ExitPolicy, Tasks},
    tls::Stream,
};
use futures_util::{FutureExt, StreamExt, stream::FuturesOrdered};
use ringfence_core::Request;
use std::{future::Future, io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split},
    net::TcpListener,
    sync::mpsc,
    task::coop::unconstrained,
    time::timeout,
};
use tokio_util::task::TaskTracker;

/// Timeout for completing the TLS handshake and receiving the peer's handshake request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent forwarded requests per connection. Further requests wait in the socket.
const MAX_CONCURRENT_FORWARDS: usize = 8192;
/// Maximum size of an incoming snapshot, in bytes.
const MAX_SNAPSHOT_BYTES: usize = 4 << 30;

/// A handler for peer requests.
pub(crate) trait PeerService: Send + Sync + 'static {
    /// Checks a handshake. If it makes this node join a cluster, the new identity is persisted before
    /// returning.
    fn admit(&self, hello: &Hello) -> impl Future<Output = io::Result<Admission>> + Send;
    /// Handles a Raft RPC. `parts` holds the snapshot chunks received so far on this connection.
    fn raft(&self, call: RaftRequest, parts: &mut Vec<u8>) -> impl Future<Output = RaftResponse> + Send;
    /// Notes that a Raft connection from `node` has closed.
    fn disconnected(&self, node: u64);
    /// Queues a forwarded write. Unlike other requests, it needs no task of its own.
    fn propose(&self, request: Request, response: ResponseSlot);
    /// Handles any other forwarded request.
    fn forward(&self, call: ForwardRequest) -> impl Future<Output = ForwardResponse> + Send;
}

/// The reserved place for the response to a forwarded write. Dropping it reports an unknown outcome.
#[derive(Debug)]
pub(crate) struct ResponseSlot {
    id: u64,
    permit: Option<mpsc::OwnedPermit<Envelope<ForwardResponse>>>,
    wants_follow_up: bool,
}

impl ResponseSlot {
    /// Sends the response, and returns the means to report a grant if the peer asked for that.
    pub(crate) fn send(mut self, outcome: Result<Applied, Unavailable>) -> Option<FollowUp> {
        let connection = self.fill(outcome)?;
        self.wants_follow_up.then_some(FollowUp { id: self.id, connection })
    }

    fn fill(
        &mut self,
        outcome: Result<Applied, Unavailable>,
    ) -> Option<mpsc::Sender<Envelope<ForwardResponse>>> {
        let permit = self.permit.take()?;
        Some(permit.send(Envelope { id: self.id, body: ForwardResponse::Proposed(Box::new(outcome)) }))
    }
}

impl Drop for ResponseSlot {
    fn drop(&mut self) {
        self.fill(Err(Unavailable::Uncertain));
    }
}

/// The connection of a forwarded acquire request that was queued.
#[derive(Debug)]
pub(crate) struct FollowUp {
    id: u64,
    connection: mpsc::Sender<Envelope<ForwardResponse>>,
}

impl FollowUp {
    /// Sends the report, unless the connection is closed or congested.
    pub(crate) fn report_grant(&self, report: GrantReport) {
        self.connection
            .try_send(Envelope { id: self.id, body: ForwardResponse::Granted(Box::new(report)) })
            .ok();
    }
}

/// Accepts peers until the node stops.
pub(crate) async fn serve<S: PeerService>(
    listener: TcpListener,
    transport: PeerTransport,
    service: Arc<S>,
    tasks: Tasks,
) {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let (service, transport) = (Arc::clone(&service), transport.clone());
                tasks.spawn("peer", ExitPolicy::Fine, async move {
                    if let Err(error) = serve_connection(transport.accept(stream), &transport, &service).await
                    {
                        tracing::debug!(%address, %error, "peer connection closed");
                    }
                });
            }
            Err(error) => {
                // Back off, for example to let file descriptors become available.
                tracing::error!(%error, "failed to accept a peer connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one peer until it disconnects. `accepting` yields the stream after any TLS handshake.
pub(crate) async fn serve_connection<S: PeerService>(
    accepting: impl Future<Output = io::Result<Stream>>,
    transport: &PeerTransport,
    service: &Arc<S>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    let Some((stream, hello)) = timeout(HANDSHAKE_TIMEOUT, read_hello(accepting, &mut buffer)).await?? else {
        return Ok(());
    };
    let admission = match transport.verify(stream.get_ref(), &hello) {
        Ok(()) => service.admit(&hello).await?,
        Err(refusal) => Admission::Refuse(refusal),
    };
    let greeting = match admission {
        Admission::Enter(welcome) | Admission::Join(_, welcome) => HelloResponse::Welcome(welcome),
        Admission::Refuse(refusal) => {
            super::health::log_rejection(hello.from, &refusal);
            HelloResponse::Refused(refusal)
        }
    };
    buffer.clear();
    frame::push(&mut buffer, &greeting)?;
    let (reader, mut writer) = split(stream);
    writer.write_all(&buffer).await?;
    writer.flush().await?;
    match (greeting, hello.purpose) {
        (HelloResponse::Refused(_), _) | (_, Purpose::Probe) => Ok(()),
        (_, Purpose::Raft) => {
            let ended = serve_raft(reader, writer, &hello, &**service).await;
            service.disconnected(hello.from);
            ended
        }
        (_, Purpose::Forward) => serve_forwards(reader, writer, service).await,
    }
}

/// Completes any TLS handshake and reads the peer's handshake request. Returns `None` if the peer closes the
/// connection first.
async fn read_hello(
    accepting: impl Future<Output = io::Result<Stream>>,
    buffer: &mut Vec<u8>,
) -> io::Result<Option<(BufReader<Stream>, Hello)>> {
    let mut stream = BufReader::with_capacity(64 << 10, accepting.await?);
    let hello = frame::read::<Hello>(&mut stream, buffer).await?;
    Ok(hello.map(|hello| (stream, hello)))
}

/// Responds in order. Appends are passed on while earlier ones wait for the disk, so that they can share an fsync.
async fn serve_raft<S: PeerService>(
    reader: ReadHalf<BufReader<Stream>>,
    mut writer: WriteHalf<BufReader<Stream>>,
    hello: &Hello,
    service: &S,
) -> io::Result<()> {
    let (mut buffer, mut parts) = (Vec::new(), Vec::new());
    let (mut requests, mut appends) = (frame::Frames::new(reader), FuturesOrdered::new());
    loop {
        tokio::select! {
            biased;
            Some(response) = appends.next() => {
                frame::push(&mut buffer, &response)?;
                while let Some(Some(response)) = appends.next().now_or_never() {
                    frame::push(&mut buffer, &response)?;
                }
            }
            request = requests.next(), if appends.len() < WINDOW_REQUESTS => match request? {
                None => return Ok(()),
                Some(append @ RaftRequest::Append(_)) => {
                    // A forced yield before an append has reached Raft would let the next one overtake it.
                    appends.push_back(unconstrained(async move { service.raft(append, &mut Vec::new()).await }));
                    continue;
                }
                Some(_) if parts.len() > MAX_SNAPSHOT_BYTES => {
                    let problem = "the incoming snapshot exceeds the maximum size";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
                }
                Some(other) => {
                    // A spare connection can outlive its node's membership. That node's next handshake gets the reason.
                    if matches!(service.admit(hello).await?, Admission::Refuse(_)) {
                        return Ok(());
                    }
                    while let Some(response) = appends.next().await {
                        frame::push(&mut buffer, &response)?;
                    }
                    frame::push(&mut buffer, &service.raft(other, &mut parts).await)?;
                }
            },
        }
        writer.write_all(&buffer).await?;
        writer.flush().await?;
        buffer.clear();
    }
}

async fn serve_forwards<S: PeerService>(
    mut reader: ReadHalf<BufReader<Stream>>,
    writer: WriteHalf<BufReader<Stream>>,
    service: &Arc<S>,
) -> io::Result<()> {
    let (responses, outgoing) = mpsc::channel(MAX_CONCURRENT_FORWARDS);
    let questions = TaskTracker::new();
    let write = write_responses(writer, outgoing);
    tokio::pin!(write);
    let mut buffer = Vec::new();
    let read = async {
        while let Some(Envelope { id, body }) = frame::read(&mut reader, &mut buffer).await? {
            // Reserving a response slot first limits the number of concurrent requests.
            let Ok(place) = responses.clone().reserve_owned().await else {
                break;
            };
            let wants_follow_up = matches!(body, ForwardRequest::ProposeAndReport(_));
            if let ForwardRequest::Propose(request) | ForwardRequest::ProposeAndReport(request) = body {
                service.propose(*request, ResponseSlot { id, permit: Some(place), wants_follow_up });
                continue;
            }
            let service = Arc::clone(service);
            questions.spawn(async move {
                let body = service.forward(body).await;
                place.send(Envelope { id, body });
            });
        }
        io::Result::Ok(())
    };
    tokio::select! {
        biased;
        // The connection closes when either future completes, so neither is polled again.
        result = read => result,
        result = &mut write => result,
    }
}

async fn write_responses(
    mut writer: WriteHalf<BufReader<Stream>>,
    mut outgoing: mpsc::Receiver<Envelope<ForwardResponse>>,
) -> io::Result<()> {
    let (mut batch, mut buffer) = (Vec::new(), Vec::new());
    while outgoing.recv_many(&mut batch, 256).await > 0 {
        buffer.clear();
        for response in batch.drain(..) {
            frame::push(&mut buffer, &response)?;
        }
        writer.write_all(&buffer).await?;
        writer.flush().await?;
    }
    Ok(())
}
