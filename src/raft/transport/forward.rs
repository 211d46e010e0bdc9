//! Forwards client requests from a follower to the leader over one multiplexed connection.
use super::{
    connection::{Connection, PeerError},
    frame,
    message::{Envelope, ForwardRequest, ForwardResponse},
};
use crate::{
    raft::{
        Unavailable,
        pipeline::{batching::gather, waiters::WaiterRegistry},
    },
    tasks::{ExitPolicy, Tasks},
};
use futures_util::future::BoxFuture;
use std::{collections::HashMap, io, sync::Arc};
use tokio::{
    io::AsyncWriteExt,
    sync::{Mutex, mpsc, oneshot},
};

/// Capacity of the send queue. Further requests are rejected as overloaded.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of requests per write.
const MAX_BATCH: usize = 256;

/// A connection attempt. It is boxed to keep the future of every forwarded request small.
type Connecting<'a> = BoxFuture<'a, Result<Connection, PeerError>>;

struct PendingRequest {
    call: ForwardRequest,
    responder: oneshot::Sender<ForwardResponse>,
}

/// The shared connection to the leader, opened on first use and after each leader change.
pub(crate) struct Forwarder {
    tasks: Tasks,
    /// The receiver of the grants that the leader reports.
    waiters: Arc<WaiterRegistry>,
    current: Mutex<LeaderConnection>,
}

/// The state of the connection to the last known leader.
#[derive(Default)]
enum LeaderConnection {
    #[default]
    Unused,
    Open(String, mpsc::Sender<PendingRequest>),
    /// Connecting to this address failed. Suppresses repeated warnings.
    Dead(String),
}

impl Forwarder {
    pub(crate) fn new(tasks: Tasks, waiters: Arc<WaiterRegistry>) -> Arc<Self> {
        Arc::new(Self { tasks, waiters, current: Mutex::default() })
    }

    /// Sends a request to the leader at `address`. The caller must enforce a deadline.
    ///
    /// # Errors
    /// Returns [`Unavailable::NoLeader`] if nothing was sent, or [`Unavailable::Uncertain`] if the connection
    /// failed while the request was pending.
    pub(crate) async fn send_request<'a>(
        &self,
        address: &str,
        connect: impl FnOnce() -> Connecting<'a>,
        call: ForwardRequest,
    ) -> Result<ForwardResponse, Unavailable> {
        let queue = self.queue_to(address, connect).await?;
        let (responder, responded) = oneshot::channel();
        queue.try_send(PendingRequest { call, responder }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Unavailable::Overloaded,
            mpsc::error::TrySendError::Closed(_) => Unavailable::NoLeader,
        })?;
        responded.await.map_err(|_| Unavailable::Uncertain)
    }

    async fn queue_to<'a>(
        &self,
        address: &str,
        connect: impl FnOnce() -> Connecting<'a>,
    ) -> Result<mpsc::Sender<PendingRequest>, Unavailable> {
        let mut current = self.current.lock().await;
        if let LeaderConnection::Open(connected, queue) = &*current
            && connected == address
            && !queue.is_closed()
        {
            return Ok(queue.clone());
        }
        let connection = match connect().await {
            Ok(opened) => opened,
            Err(error) => {
                if !matches!(&*current, LeaderConnection::Dead(known) if known == address) {
                    tracing::warn!(%error, "failed to connect to the leader to forward requests");
                    *current = LeaderConnection::Dead(address.to_owned());
                }
                return Err(Unavailable::NoLeader);
            }
        };
        let (queue, questions) = mpsc::channel(QUEUE_CAPACITY);
        self.tasks.spawn(
            "forward",
            ExitPolicy::Fine,
            drive_connection(connection, questions, Arc::clone(&self.waiters)),
        );
        *current = LeaderConnection::Open(address.to_owned(), queue.clone());
        Ok(queue)
    }
}

/// Sends requests and dispatches responses until the connection closes. Pending callers then see their
/// channels close.
async fn drive_connection(
    connection: Connection,
    mut questions: mpsc::Receiver<PendingRequest>,
    waiters: Arc<WaiterRegistry>,
) {
    let address = connection.address.clone();
    if let Err(source) = multiplex(connection, &mut questions, &waiters).await {
        let error = PeerError::Broken { address, source };
        tracing::warn!(%error, "lost the forwarding connection to the leader");
    }
}

async fn multiplex(
    mut connection: Connection,
    questions: &mut mpsc::Receiver<PendingRequest>,
    waiters: &WaiterRegistry,
) -> io::Result<()> {
    let mut waiting: HashMap<u64, oneshot::Sender<ForwardResponse>> = HashMap::new();
    let mut next_id = 0_u64;
    let mut batch = Vec::new();
    let mut out = Vec::new();
    let mut responses = ResponseReader { connection: connection.reader, buffer: Vec::new() };
    let (responded, mut incoming) = mpsc::channel(QUEUE_CAPACITY);
    let read = responses.read_all(responded);
    tokio::pin!(read);
    loop {
        tokio::select! {
            // Poll responses first. A request has at most two, so neither branch starves.
            biased;
            // Cancel safe: `recv` takes nothing unless it returns.
            Some(Envelope { id, body }) = incoming.recv() => {
                if let ForwardResponse::Granted(report) = body {
                    waiters.notify_report(report);
                } else if let Some(responder) = waiting.remove(&id) {
                    // The caller may have timed out, in which case it treats the outcome as unknown.
                    responder.send(body).ok();
                }
            }
            // Every iteration polls the same future, so partial reads are not lost.
            result = &mut read => {
                // A leader that stops closes its idle connections, which loses nothing.
                let is_closed = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
                return if is_closed && waiting.is_empty() { Ok(()) } else { result };
            }
            // Cancel safe: `recv_many` takes nothing unless it returns.
            count = questions.recv_many(&mut batch, MAX_BATCH) => {
                if count == 0 {
                    return Ok(());
                }
                gather(questions, &mut batch, MAX_BATCH).await;
                out.clear();
                for PendingRequest { call, responder } in batch.drain(..) {
                    frame::push(&mut out, &Envelope { id: next_id, body: call })?;
                    waiting.insert(next_id, responder);
                    next_id += 1;
                }
                connection.writer.write_all(&out).await?;
                connection.writer.flush().await?;
            }
        }
    }
}

struct ResponseReader<R> {
    connection: R,
    buffer: Vec<u8>,
}

impl<R: tokio::io::AsyncRead + Unpin> ResponseReader<R> {
    async fn read_all(&mut self, responses: mpsc::Sender<Envelope<ForwardResponse>>) -> io::Result<()> {
        while let Some(response) = frame::read(&mut self.connection, &mut self.buffer).await? {
            if responses.send(response).await.is_err() {
                return Ok(());
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Stream;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, BufReader};
    use tokio_util::sync::CancellationToken;
    use tracing::{Event, Level, Subscriber};
    use tracing_subscriber::{Layer, layer::Context, prelude::*, registry};

    #[derive(Default, Clone)]
    struct Warnings(Arc<AtomicUsize>);

    impl<S: Subscriber> Layer<S> for Warnings {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add((*event.metadata().level() == Level::WARN).into(), Ordering::Relaxed);
        }
    }

    fn refuse() -> Connecting<'static> {
        let source = io::ErrorKind::ConnectionRefused.into();
        Box::pin(async { Err(PeerError::Unreachable { address: String::new(), source }) })
    }

    #[tokio::test]
    async fn unreachable_leader_is_logged_once() {
        let warnings = Warnings::default();
        let _listening = tracing::subscriber::set_default(registry().with(warnings.clone()));
        let forwarder = Forwarder::new(Tasks::new(CancellationToken::new()), Arc::default());
        for (leader, expected) in [("first", 1), ("second", 2)] {
            for _ in 0..50 {
                let refused = forwarder.send_request(leader, refuse, ForwardRequest::ReadPoint).await;
                assert!(matches!(refused, Err(Unavailable::NoLeader)));
            }
            assert_eq!(warnings.0.load(Ordering::Relaxed), expected);
        }
    }

    #[tokio::test]
    async fn closed_connection_is_an_error_only_with_a_pending_request() {
        for is_pending in [false, true] {
            let (stream, mut leader) = tokio::io::duplex(1024);
            let (reader, writer) = tokio::io::split(Stream::Simulated(stream));
            let reader = BufReader::new(reader);
            let connection = Connection { address: String::new(), reader, writer, buffer: Vec::new() };

            let (queue, mut questions) = mpsc::channel(1);
            let stop = async {
                if is_pending {
                    let request =
                        PendingRequest { call: ForwardRequest::ReadPoint, responder: oneshot::channel().0 };
                    assert!(queue.send(request).await.is_ok());
                    leader.read_u8().await.unwrap();
                }
                leader.shutdown().await.unwrap();
            };
            let waiters = WaiterRegistry::default();
            let (result, ()) = tokio::join!(multiplex(connection, &mut questions, &waiters), stop);
            assert_eq!(result.is_err(), is_pending);
        }
    }
}
