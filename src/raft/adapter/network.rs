//! The openraft network adapter.
use super::{
    commit_coalescing,
    types::{LogId, Member, TypeConfig, Vote},
    watch,
};
use crate::raft::{
    recovery::rollback::{ROLLED_BACK, Rollbacks},
    transport::{
        connection::{Connection, PeerError},
        handshake::{self, Hello, HelloRefusal, MIN_PEER_VERSION, NodeInfo, Purpose},
        health::PeerHealth,
        message::{RaftRequest, RaftResponse},
        rpc::AppendResponse,
        socket::PeerTransport,
    },
};
use bytes::Bytes;
use futures_util::Stream;
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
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
type AppendResponses<'a> = BoxStream<'a, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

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
        let local_identity = Arc::clone(&self.local_identity);
        Peer {
            local_identity,
            target,
            member: node.clone(),
            append_limit: Some(APPEND_TIMEOUT),
            connection: None,
            connecting: Mutex::default(),
        }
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
    connection: Option<Connection>,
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
    async fn send_request(
        &mut self,
        call: &RaftRequest,
        limit: Duration,
    ) -> Result<RaftResponse, RPCError<TypeConfig>> {
        if self.local_identity.rollbacks.is_quarantined() {
            return Err(rolled_back());
        }
        let response = self.exchange(call, limit).await;
        match &response {
            _ if self.local_identity.is_stopping.load(Ordering::Relaxed) => {}
            Ok(RaftResponse::Failed(reason)) if reason == ROLLED_BACK => {
                self.local_identity.rollbacks.report_follower(self.target);
            }
            Ok(RaftResponse::Failed(reason)) => {
                let (address, source) = (self.member.peer.clone(), io::Error::other(reason.clone()));
                self.local_identity.health.failed(self.target, &PeerError::Unreachable { address, source });
            }
            Ok(_) => self.local_identity.health.succeeded(self.target),
            Err(error) => self.local_identity.health.failed(self.target, error),
        }
        response.map_err(|error| rpc_error(&error))
    }

    async fn exchange(&mut self, call: &RaftRequest, limit: Duration) -> Result<RaftResponse, PeerError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(limit).await?,
        };
        let response = connection.send_request(call, limit).await?;
        // Kept only after a complete exchange: a cancelled one would leave its response for the next request.
        self.connection = Some(connection);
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

    /// Notifies the follower that it lost acknowledged entries. If that fails, the next conflict retries.
    async fn report_rollback(&mut self, acknowledged: u64) {
        self.local_identity.rollbacks.report_follower(self.target);
        // The connection is dropped, so that the next one offers the current protocol version.
        if let Some(mut connection) = self.connection.take().filter(|open| open.version > MIN_PEER_VERSION) {
            connection
                .send_request::<_, RaftResponse>(&RaftRequest::RolledBack { acknowledged }, APPEND_TIMEOUT)
                .await
                .ok();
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
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        // After this error, openraft purges the log and falls back to sending a snapshot.
        if !rpc.entries.is_empty()
            && !self.local_identity.replicates_after(rpc.prev_log_id.map_or(0, |id| id.index))
        {
            return Err(RPCError::Network(NetworkError::from_string(
                "the follower is too far behind and needs a snapshot",
            )));
        }
        let limit = self.append_limit.unwrap_or_else(|| option.soft_ttl());
        let (vote, previous) = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        // Read before sending: an acknowledgement on another connection may overtake this request's conflict.
        let acknowledged = self.local_identity.rollbacks.acknowledged(self.target, vote.leader_id.term);
        let reply = self.send_request(&RaftRequest::Append(rpc.into()), limit).await?;
        let RaftResponse::Append(response) = &reply else { return Err(unexpected(&reply)) };
        match *response {
            AppendResponse::Success => {
                self.record_acknowledgement(vote, last);
                Ok(AppendEntriesResponse::Success)
            }
            AppendResponse::PartialSuccess(matched) => {
                self.record_acknowledgement(vote, matched);
                Ok(AppendEntriesResponse::PartialSuccess(matched))
            }
            AppendResponse::HigherVote(vote) => Ok(AppendEntriesResponse::HigherVote(vote)),
            AppendResponse::Conflict => {
                let conflict = previous.ok_or_else(|| unexpected(&reply))?;
                if let Some(acknowledged) = acknowledged.filter(|index| conflict.index <= *index) {
                    self.report_rollback(acknowledged).await;
                    return Err(rolled_back());
                }
                Ok(AppendEntriesResponse::Conflict)
            }
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, commit_coalescing::coalesce_commits(requests), option)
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
        adapter::types::Entry,
        transport::handshake::{HelloResponse, Welcome},
    };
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
