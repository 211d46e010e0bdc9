//! The listener for peers.
use super::{
    frame,
    hello::{Admission, Greeting, Hello, Purpose},
    message::{ForwardAnswer, ForwardCall, Numbered, RaftAnswer, RaftCall},
    transport::PeerTransport,
};
use crate::{
    tasks::{AtEnd, Tasks},
    tls::Stream,
};
use std::{future::Future, io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split},
    net::TcpListener,
    sync::mpsc,
    time::timeout,
};
use tokio_util::task::TaskTracker;

/// How long a peer may take to prove who it is, and to say hello.
const HELLO_LIMIT: Duration = Duration::from_secs(5);
/// How many forwarded questions of one connection are worked on at once; more wait in the peer's socket.
const FORWARDS: usize = 8192;
/// The most bytes of a snapshot on its way in.
const MAX_SNAPSHOT_BYTES: usize = 4 << 30;

/// What a node does for its peers.
pub(crate) trait PeerService: Send + Sync + 'static {
    /// Judges a handshake; where the node joins a cluster by it, that is durable before this returns.
    fn admit(&self, hello: &Hello) -> impl Future<Output = io::Result<Admission>> + Send;
    /// Answers Raft; `parts` is what came of a snapshot on this connection.
    fn raft(&self, call: RaftCall, parts: &mut Vec<u8>) -> impl Future<Output = RaftAnswer> + Send;
    /// Answers what a follower forwarded.
    fn forward(&self, call: ForwardCall) -> impl Future<Output = ForwardAnswer> + Send;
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
                tasks.spawn("peer", AtEnd::Fine, async move {
                    if let Err(error) = converse(transport.accept(stream), &transport, &service).await {
                        tracing::debug!(%address, %error, "a peer's connection ended");
                    }
                });
            }
            Err(error) => {
                // Out of file descriptors, for one: waiting lets some be closed.
                tracing::error!(%error, "can't accept a peer");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Talks with one peer until it is gone; `accepting` is its connection, the handshake of TLS under way.
pub(crate) async fn converse<S: PeerService>(
    accepting: impl Future<Output = io::Result<Stream>>,
    transport: &PeerTransport,
    service: &Arc<S>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    let Some((stream, hello)) = timeout(HELLO_LIMIT, meet(accepting, &mut buffer)).await?? else {
        return Ok(());
    };
    let admission = match transport.verify(stream.get_ref(), &hello) {
        Ok(()) => service.admit(&hello).await?,
        Err(refusal) => Admission::Refuse(refusal),
    };
    let greeting = match admission {
        Admission::Enter(welcome) | Admission::Join(_, welcome) => Greeting::Welcome(welcome),
        Admission::Refuse(refusal) => {
            super::health::log_rejection(hello.from, &refusal);
            Greeting::Refused(refusal)
        }
    };
    buffer.clear();
    frame::push(&mut buffer, &greeting)?;
    let (reader, mut writer) = split(stream);
    writer.write_all(&buffer).await?;
    writer.flush().await?;
    match (greeting, hello.purpose) {
        (Greeting::Refused(_), _) | (_, Purpose::Probe) => Ok(()),
        (_, Purpose::Raft) => answer_raft(reader, writer, &**service).await,
        (_, Purpose::Forward) => answer_forwards(reader, writer, service).await,
    }
}

/// Shakes hands, and hears who it says it is; `None` where it says nothing.
async fn meet(
    accepting: impl Future<Output = io::Result<Stream>>,
    buffer: &mut Vec<u8>,
) -> io::Result<Option<(BufReader<Stream>, Hello)>> {
    let mut stream = BufReader::with_capacity(64 << 10, accepting.await?);
    let hello = frame::read::<Hello>(&mut stream, buffer).await?;
    Ok(hello.map(|hello| (stream, hello)))
}

async fn answer_raft<S: PeerService>(
    mut reader: ReadHalf<BufReader<Stream>>,
    mut writer: WriteHalf<BufReader<Stream>>,
    service: &S,
) -> io::Result<()> {
    let (mut buffer, mut parts) = (Vec::new(), Vec::new());
    while let Some(call) = frame::read::<RaftCall>(&mut reader, &mut buffer).await? {
        if parts.len() > MAX_SNAPSHOT_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a snapshot is larger than any state can be",
            ));
        }
        let answer = service.raft(call, &mut parts).await;
        buffer.clear();
        frame::push(&mut buffer, &answer)?;
        writer.write_all(&buffer).await?;
        writer.flush().await?;
    }
    Ok(())
}

async fn answer_forwards<S: PeerService>(
    mut reader: ReadHalf<BufReader<Stream>>,
    writer: WriteHalf<BufReader<Stream>>,
    service: &Arc<S>,
) -> io::Result<()> {
    let (answers, outgoing) = mpsc::channel(FORWARDS);
    let questions = TaskTracker::new();
    let write = write_answers(writer, outgoing);
    tokio::pin!(write);
    let mut buffer = Vec::new();
    let read = async {
        while let Some(Numbered { id, body }) = frame::read(&mut reader, &mut buffer).await? {
            // A place for the answer is taken before the question is worked on: that bounds how many there are.
            let Ok(place) = answers.clone().reserve_owned().await else {
                break;
            };
            let service = Arc::clone(service);
            questions.spawn(async move {
                let body = service.forward(body).await;
                place.send(Numbered { id, body });
            });
        }
        io::Result::Ok(())
    };
    tokio::select! {
        biased;
        // Neither is polled again after the other has ended: the connection is over then.
        result = read => result,
        result = &mut write => result,
    }
}

async fn write_answers(
    mut writer: WriteHalf<BufReader<Stream>>,
    mut outgoing: mpsc::Receiver<Numbered<ForwardAnswer>>,
) -> io::Result<()> {
    let (mut batch, mut buffer) = (Vec::new(), Vec::new());
    while outgoing.recv_many(&mut batch, 256).await > 0 {
        buffer.clear();
        for answer in batch.drain(..) {
            frame::push(&mut buffer, &answer)?;
        }
        writer.write_all(&buffer).await?;
        writer.flush().await?;
    }
    Ok(())
}
