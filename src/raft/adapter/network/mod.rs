//! The openraft network adapter.
mod appends;

pub(crate) use appends::Appends;

use super::{
    commit_coalescing,
    types::{LogId, Member, TypeConfig, Vote},
    watch,
};
use crate::raft::{
    recovery::rollback::{ROLLED_BACK, Rollbacks},
    transport::{
        connection::{Connection, PeerError},
        handshake::{self, Hello, HelloRefusal, NodeInfo, Purpose},
        health::PeerHealth,
        message::{RaftRequest, RaftResponse},
        pipelined::PipelinedConnection,
        socket::PeerTransport,
    },
};
use bytes::Bytes;
use futures_util::Stream;
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use std::{
    collections::BTreeMap,
    future::Future,
    io,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

/// A follower's responses to a stream of append requests.
type AppendResponses<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Maximum size of a snapshot chunk, in bytes.
const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// Time allowed for a follower to persist a batch before the leader retries. Overrides openraft's timeout of
/// one heartbeat interval, which a busy disk exceeds. Heartbeats use a separate connection.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for one connection attempt, which may span several RPCs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for sending one snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's identity, transport credentials and removal status. The identity changes once, when the node
/// joins a cluster.
#[derive(Debug)]
pub(crate) struct LocalIdentity {
    local: RwLock<NodeInfo>,
    pub(crate) transport: PeerTransport,
    removed: watch::Sender<bool>,
    /// The index up to which entries are no longer replicated. 0 means that all entries are available.
    given_up: AtomicU64,
    /// The feature level of the cluster, which selects the protocol version to offer.
    level: AtomicU32,
    /// The current peer address of each member. openraft keeps its clients when an address changes.
    addresses: RwLock<BTreeMap<u64, String>>,
    health: PeerHealth,
    /// Set during a shutdown. The peers may be stopping too, so their failures are no cause for a warning.
    pub(crate) is_stopping: AtomicBool,
    pub(crate) rollbacks: Rollbacks,
}

impl LocalIdentity {
    pub(crate) fn new(local: NodeInfo, transport: PeerTransport) -> Self {
        Self {
            local: RwLock::new(local),
            transport,
            removed: watch::Sender::new(false),
            given_up: AtomicU64::new(0),
            level: AtomicU32::new(0),
            health: PeerHealth::default(),
            is_stopping: AtomicBool::default(),
            addresses: RwLock::default(),
            rollbacks: Rollbacks::default(),
        }
    }

    pub(crate) fn get(&self) -> NodeInfo {
        self.local.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn node(&self) -> u64 {
        self.local.read().unwrap_or_else(PoisonError::into_inner).node
    }

    pub(crate) fn set(&self, local: NodeInfo) {
        *self.local.write().unwrap_or_else(PoisonError::into_inner) = local;
    }

    /// Stops replicating entries up to `upto` so that they can be purged. Followers that need them get a
    /// snapshot.
    pub(crate) fn set_replication_floor(&self, upto: Option<u64>) {
        self.given_up.store(upto.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether the entries after `index` are still replicated.
    fn replicates_after(&self, index: u64) -> bool {
        index >= self.given_up.load(Ordering::Relaxed)
    }

    /// Marks this node as removed from the cluster.
    pub(crate) fn set_removed(&self) {
        self.removed.send_replace(true);
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Waits until this node is marked as removed.
    pub(crate) async fn removed(&self) {
        let mut removed = self.removed.subscribe();
        removed.wait_for(|removed| *removed).await.expect("the sender lives as long as `self`");
    }

    /// Builds the handshake request for a member.
    pub(crate) fn hello(&self, to: u64, member: &Member, purpose: Purpose) -> Hello {
        let version = handshake::version_at(self.level.load(Ordering::Relaxed));
        Hello { version, ..self.get().hello(to, Some(member.storage.clone()), purpose) }
    }

    pub(crate) fn set_addresses(&self, addresses: BTreeMap<u64, String>) {
        *self.addresses.write().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    pub(crate) fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
    }
}

/// The factory for peer clients. Each has its own connection, to avoid head-of-line blocking.
pub(crate) struct Network {
    pub(crate) local_identity: Arc<LocalIdentity>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        Peer::new(Arc::clone(&self.local_identity), target, node.clone())
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer {
        Peer { append_limit: None, ..self.new_client(target, node).await }
    }
}

/// A client for one peer that connects on first use.
pub(crate) struct Peer {
    local_identity: Arc<LocalIdentity>,
    target: u64,
    member: Member,
    /// The append timeout, or `None` to use openraft's.
    append_limit: Option<Duration>,
    connection: Option<PipelinedConnection>,
    /// The connection attempt in progress. The mutex only makes the type `Sync` and is never contended.
    connecting: Mutex<Option<Connecting>>,
}

type Connecting = BoxFuture<'static, Result<Connection, PeerError>>;

async fn open(identity: Arc<LocalIdentity>, target: u64, member: Member) -> Result<Connection, PeerError> {
    let hello = identity.hello(target, &member, Purpose::Raft);
    let opened = Connection::open(&identity.transport, &member.peer, &hello, CONNECT_TIMEOUT).await;
    if matches!(&opened, Err(PeerError::Refused { refusal: HelloRefusal::Removed { node }, .. }) if *node == hello.from)
    {
        identity.set_removed();
    }
    opened.map(|(connection, _)| connection)
}

fn rpc_error(error: &PeerError) -> RPCError<TypeConfig> {
    match error {
        PeerError::Unreachable { .. } | PeerError::Unproven { .. } | PeerError::Refused { .. } => {
            RPCError::Unreachable(Unreachable::new(error))
        }
        PeerError::Broken { .. } => RPCError::Network(NetworkError::new(error)),
    }
}

/// `Unreachable` makes openraft back off.
fn rolled_back() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&io::Error::other(ROLLED_BACK)))
}

fn unexpected(response: &RaftResponse) -> RPCError<TypeConfig> {
    let text = match response {
        RaftResponse::Failed(text) if text == ROLLED_BACK => return rolled_back(),
        RaftResponse::Failed(text) => text.clone(),
        RaftResponse::Append(_)
        | RaftResponse::Vote(_)
        | RaftResponse::TransferLeader(_)
        | RaftResponse::PartTaken
        | RaftResponse::MayLead(_)
        | RaftResponse::Snapshot(_) => "the peer returned an unexpected response type".to_owned(),
    };
    RPCError::Network(NetworkError::from_string(text))
}

impl Peer {
    pub(crate) fn new(local_identity: Arc<LocalIdentity>, target: u64, member: Member) -> Self {
        Self {
            local_identity,
            target,
            member,
            append_limit: Some(APPEND_TIMEOUT),
            connection: None,
            connecting: Mutex::default(),
        }
    }

    async fn send_request(
        &mut self,
        call: &RaftRequest,
        limit: Duration,
    ) -> Result<RaftResponse, RPCError<TypeConfig>> {
        self.discard_unfinished();
        self.push(call, limit).await?;
        self.response().await
    }

    /// Drops a connection on which a caller has stopped waiting, because its responses would reach the next caller.
    fn discard_unfinished(&mut self) {
        self.connection.take_if(|connection| !connection.is_idle());
    }

    /// Queues a request, and connects first if necessary.
    async fn push(&mut self, call: &RaftRequest, limit: Duration) -> Result<(), RPCError<TypeConfig>> {
        if self.local_identity.rollbacks.is_quarantined() {
            return Err(rolled_back());
        }
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(limit).await.map_err(|error| self.fail(&error))?.into(),
        };
        connection.push(call, limit).map_err(|error| self.fail(&error))?;
        self.connection = Some(connection);
        Ok(())
    }

    fn fail(&mut self, error: &PeerError) -> RPCError<TypeConfig> {
        self.connection = None;
        if !self.local_identity.is_stopping.load(Ordering::Relaxed) {
            self.local_identity.health.failed(self.target, error);
        }
        rpc_error(error)
    }

    /// Waits for the response to the oldest request, or forever if there is none. Cancel safe.
    async fn response(&mut self) -> Result<RaftResponse, RPCError<TypeConfig>> {
        if let Some(idle) = self.connection.as_mut().filter(|connection| connection.is_idle()) {
            // Noticing a restart of the peer now saves the next request from failing.
            idle.response().await.ok();
            self.connection = None;
        }
        let Some(connection) = &mut self.connection else { return std::future::pending().await };
        let response = connection.response().await.map_err(|error| self.fail(&error))?;
        let failure = if let RaftResponse::Failed(reason) = &response { Some(reason) } else { None };
        match failure {
            _ if self.local_identity.is_stopping.load(Ordering::Relaxed) => {}
            Some(reason) if reason == ROLLED_BACK => {
                self.local_identity.rollbacks.report_follower(self.target);
            }
            Some(reason) => {
                let (address, source) = (self.member.peer.clone(), io::Error::other(reason.clone()));
                self.local_identity.health.failed(self.target, &PeerError::Unreachable { address, source });
            }
            None => self.local_identity.health.succeeded(self.target),
        }
        Ok(response)
    }

    fn record_acknowledgement(&self, vote: Vote, matched: Option<LogId>) {
        if let Some(matched) = matched {
            self.local_identity.rollbacks.record_acknowledgement(
                self.target,
                vote.leader_id.term,
                matched.index,
            );
        }
    }

    /// Connects to the peer. An attempt that outlasts `limit` is resumed by the next call: on a high-latency
    /// link the handshake exceeds the heartbeat timeout and would otherwise never complete.
    async fn connect(&mut self, limit: Duration) -> Result<Connection, PeerError> {
        if let Some(current) =
            self.local_identity.addresses.read().unwrap_or_else(PoisonError::into_inner).get(&self.target)
        {
            self.member.peer.clone_from(current);
        }
        let address = self.member.peer.clone();
        let pending = self.connecting.get_mut().unwrap_or_else(PoisonError::into_inner);
        let connecting = pending.get_or_insert_with(|| {
            Box::pin(open(Arc::clone(&self.local_identity), self.target, self.member.clone()))
        });
        let Ok(opened) = timeout(limit, connecting).await else {
            return Err(PeerError::Unreachable { address, source: io::ErrorKind::TimedOut.into() });
        };
        *pending = None;
        opened
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Bytes>,
        limit: Duration,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Use a new connection, so that the receiver has no chunks left from an abandoned transfer.
        self.connection = None;
        for part in snapshot.snapshot.chunks(SNAPSHOT_PART_BYTES) {
            let response =
                self.send_request(&RaftRequest::SnapshotPart(part.to_vec()), CHUNK_TIMEOUT).await?;
            if !matches!(response, RaftResponse::PartTaken) {
                // Back off: openraft retries immediately, and each attempt rereads the snapshot, which blocks
                // applying.
                tokio::time::sleep(CHUNK_TIMEOUT).await;
                return Err(unexpected(&response));
            }
        }
        let end = RaftRequest::SnapshotEnd {
            vote,
            last_log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership,
        };
        let response = self.send_request(&end, limit).await?;
        let RaftResponse::Snapshot(theirs) = response else { return Err(unexpected(&response)) };
        if theirs == vote {
            self.record_acknowledgement(vote, snapshot.meta.last_log_id);
        }
        Ok(SnapshotResponse { vote: theirs })
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let limit = self.append_limit.unwrap_or_else(|| option.soft_ttl());
        let mut appends = Appends::new(self, limit);
        appends.send(rpc).await?;
        let response = appends.receive().await?;
        appends.interpret(response).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let limit = self.append_limit.unwrap_or_else(|| option.soft_ttl());
        let responses = Appends::new(self, limit).stream(commit_coalescing::coalesce_commits(requests));
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.send_request(&RaftRequest::Vote(rpc.into()), option.soft_ttl()).await?;
        if let RaftResponse::Vote(response) = reply { Ok(response.into()) } else { Err(unexpected(&reply)) }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.send_request(&RaftRequest::PreVote(rpc.into()), option.soft_ttl()).await?;
        if let RaftResponse::Vote(response) = reply { Ok(response.into()) } else { Err(unexpected(&reply)) }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            // No cleanup is needed, because `send_snapshot` always opens a new connection.
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot, option.soft_ttl()) => sent.map_err(|error| match error {
                RPCError::Timeout(error) => StreamingError::Timeout::<TypeConfig>(error as Timeout<TypeConfig>),
                RPCError::Unreachable(error) => error.into(),
                RPCError::Network(error) => error.into(),
                RPCError::RemoteError(error) => match error.source {},
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.send_request(&RaftRequest::TransferLeader(req.into()), option.soft_ttl()).await?;
        if let RaftResponse::TransferLeader(response) = reply {
            Ok(response.map_err(Into::into))
        } else {
            Err(unexpected(&reply))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{
        adapter::types::{Entry, Payload},
        transport::handshake::{HelloResponse, Welcome},
    };
    use futures_util::StreamExt;
    use openraft::{entry::RaftEntry as _, testing::log_id};
    use serde::{Serialize, de::DeserializeOwned};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        join,
        net::{TcpListener, TcpStream},
        sync::oneshot,
    };

    #[tokio::test]
    async fn entries_awaiting_purge_are_not_replicated() {
        let local = NodeInfo::numbered(1);
        let identity = Arc::new(LocalIdentity::new(local, PeerTransport::Plain));
        // Nothing listens on this port, so every request that is sent fails as unreachable.
        let member = Member { peer: "127.0.0.1:1".to_owned(), ..Member::default() };
        let mut follower = Network { local_identity: Arc::clone(&identity) }.new_client(2, &member).await;
        let mut comes_to = async |prev: u64, upto| {
            identity.set_replication_floor(upto);
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id::<TypeConfig>(1, 1, prev)),
                entries: vec![Entry::new_blank(log_id::<TypeConfig>(1, 1, prev + 1))],
                leader_commit: None,
            };
            follower.append_entries(rpc, RPCOption::new(APPEND_TIMEOUT)).await.unwrap_err()
        };
        assert!(matches!(comes_to(9, Some(10)).await, RPCError::Network(_)));
        for sent in [(10, Some(10)), (9, None)] {
            assert!(matches!(comes_to(sent.0, sent.1).await, RPCError::Unreachable(_)));
        }
    }

    async fn hear<T: DeserializeOwned>(stream: &mut TcpStream) -> T {
        let length = stream.read_u32_le().await.unwrap();
        let mut bytes = vec![0; usize::try_from(length).unwrap()];
        stream.read_exact(&mut bytes).await.unwrap();
        postcard::from_bytes(&bytes).unwrap()
    }

    async fn say<T: Serialize>(stream: &mut TcpStream, value: &T) {
        let bytes = postcard::to_allocvec(value).unwrap();
        stream.write_u32_le(u32::try_from(bytes.len()).unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
    }

    /// Returns the number of requests that a follower that never responds takes from an endless log.
    async fn sent_to_stalled_follower(entry_bytes: usize) -> u64 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member { peer: listener.local_addr().unwrap().to_string(), ..Member::default() };
        let local = NodeInfo::numbered(1);
        let mut peer =
            Peer::new(Arc::new(LocalIdentity::new(local.clone(), PeerTransport::Plain)), 2, member);
        let welcome = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            hear::<Hello>(&mut stream).await;
            say(&mut stream, &HelloResponse::Welcome(Welcome::of(&local))).await;
            stream
        };
        let (_stalled, connection) = join!(welcome, peer.connect(Duration::from_secs(60)));
        peer.connection = Some(connection.unwrap().into());

        let taken = Arc::new(AtomicU64::new(0));
        let next = Arc::clone(&taken);
        let log = futures_util::stream::repeat_with(move || {
            let previous = next.fetch_add(1, Ordering::Relaxed);
            assert!(previous < 1000, "the window has no limit");
            let payload = openraft::EntryPayload::Normal(Payload(vec![0; entry_bytes].into()));
            AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id::<TypeConfig>(1, 1, previous)),
                entries: vec![Entry::new(log_id::<TypeConfig>(1, 1, previous + 1), payload)],
                leader_commit: None,
            }
        });
        tokio::time::pause();
        let mut responses = peer.stream_append(log, RPCOption::new(APPEND_TIMEOUT)).await.unwrap();
        assert!(matches!(responses.next().await, Some(Err(RPCError::Network(_)))));
        assert!(responses.next().await.is_none());
        tokio::time::resume();
        taken.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn stalled_follower_gets_one_window_of_requests_or_bytes() {
        assert_eq!(sent_to_stalled_follower(10).await, 32);
        assert_eq!(sent_to_stalled_follower(300 << 10).await, 4);
    }

    #[tokio::test]
    async fn slow_connection_attempt_survives_an_rpc_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let local = NodeInfo::numbered(1);
        let member = Member { api: String::new(), peer, storage: "s2".into() };
        let local_identity = Arc::new(LocalIdentity::new(local.clone(), PeerTransport::Plain));
        let mut peer = Network { local_identity }.new_heartbeat_client(2, &member).await;
        let (give_up, has_given_up) = oneshot::channel();
        let answering = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            hear::<Hello>(&mut stream).await;
            has_given_up.await.unwrap();
            say(&mut stream, &HelloResponse::Welcome(Welcome::of(&local))).await;
            hear::<RaftRequest>(&mut stream).await;
            say(&mut stream, &RaftResponse::MayLead(true)).await;
        };
        let asking = async {
            for _ in 0..3 {
                peer.send_request(&RaftRequest::MayLead, Duration::from_millis(5)).await.unwrap_err();
            }
            give_up.send(()).unwrap();
            peer.send_request(&RaftRequest::MayLead, Duration::from_secs(60)).await.unwrap()
        };
        let ((), response) = join!(answering, asking);
        assert!(matches!(response, RaftResponse::MayLead(true)));
    }
}
