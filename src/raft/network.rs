//! openraft's way to its peers.
use super::{
    commits,
    peer::{
        connection::{Connection, PeerError},
        health::PeerHealth,
        hello::{self, Hello, HelloRefusal, Local, MIN_PEER_VERSION, Purpose},
        message::{RaftAnswer, RaftCall},
        rpc::AppendResponse,
        transport::PeerTransport,
    },
    rollback::{ROLLED_BACK, Rollbacks},
    types::{LogId, Member, TypeConfig, Vote},
    watch,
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
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

/// What a follower says of one request after the other.
type Answers<'a> = BoxStream<'a, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// The most bytes of a snapshot in one frame.
const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// How long a follower may take to make a batch durable before the leader tries anew. openraft passes the time between
/// two heartbeats here, which a busy disk exceeds; heartbeats have their own connection.
const APPEND_LIMIT: Duration = Duration::from_secs(2);
/// How long making a connection may take, however often it is asked for meanwhile.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// How long one part of a snapshot may take.
const PART_LIMIT: Duration = Duration::from_secs(5);

/// Who this node is, which changes once, when it joins a cluster; how it proves it; and whether it was removed from it.
#[derive(Debug)]
pub(crate) struct Myself {
    local: RwLock<Local>,
    pub(crate) transport: PeerTransport,
    removed: watch::Sender<bool>,
    /// No follower is sent entries up to this one any more; 0: all are there for everybody.
    given_up: AtomicU64,
    /// The feature level of the cluster, which selects the protocol version to offer.
    level: AtomicU32,
    /// The current peer address of each member. openraft keeps its clients when an address changes.
    addresses: RwLock<BTreeMap<u64, String>>,
    health: PeerHealth,
    pub(crate) rollbacks: Rollbacks,
}

impl Myself {
    pub(crate) fn new(local: Local, transport: PeerTransport) -> Self {
        Self {
            local: RwLock::new(local),
            transport,
            removed: watch::Sender::new(false),
            given_up: AtomicU64::new(0),
            level: AtomicU32::new(0),
            health: PeerHealth::default(),
            addresses: RwLock::default(),
            rollbacks: Rollbacks::default(),
        }
    }

    pub(crate) fn get(&self) -> Local {
        self.local.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, local: Local) {
        *self.local.write().unwrap_or_else(PoisonError::into_inner) = local;
    }

    /// Up to which entry nobody is sent the log any more, as it has to go: who needs it gets a snapshot.
    pub(crate) fn give_up(&self, upto: Option<u64>) {
        self.given_up.store(upto.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether what follows an entry is still sent.
    fn sends_what_follows(&self, index: u64) -> bool {
        index >= self.given_up.load(Ordering::Relaxed)
    }

    /// The cluster has removed this node.
    pub(crate) fn set_removed(&self) {
        self.removed.send_replace(true);
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Returns when the cluster has removed this node.
    pub(crate) async fn removed(&self) {
        let mut removed = self.removed.subscribe();
        removed.wait_for(|removed| *removed).await.expect("the sender lives as long as `self`");
    }

    /// What this node says to a member.
    pub(crate) fn hello(&self, to: u64, member: &Member, purpose: Purpose) -> Hello {
        let version = hello::version_at(self.level.load(Ordering::Relaxed));
        Hello { version, ..self.get().hello(to, Some(member.storage.clone()), purpose) }
    }

    pub(crate) fn set_addresses(&self, addresses: BTreeMap<u64, String>) {
        *self.addresses.write().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    pub(crate) fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
    }
}

/// Makes the connections: one for each use, so that none holds up another.
pub(crate) struct Network {
    pub(crate) myself: Arc<Myself>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        let myself = Arc::clone(&self.myself);
        Peer {
            myself,
            target,
            member: node.clone(),
            append_limit: Some(APPEND_LIMIT),
            connection: None,
            connecting: Mutex::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer {
        Peer { append_limit: None, ..self.new_client(target, node).await }
    }
}

/// One connection to one peer, made when it is first needed.
pub(crate) struct Peer {
    myself: Arc<Myself>,
    target: u64,
    member: Member,
    /// `None`: what openraft asks for.
    append_limit: Option<Duration>,
    connection: Option<Connection>,
    /// One that is being made. The lock is for the compiler: nobody shares it.
    connecting: Mutex<Option<Connecting>>,
}

type Connecting = BoxFuture<'static, Result<Connection, PeerError>>;

async fn open(myself: Arc<Myself>, target: u64, member: Member) -> Result<Connection, PeerError> {
    let hello = myself.hello(target, &member, Purpose::Raft);
    let opened = Connection::open(&myself.transport, &member.peer, &hello, CONNECT_LIMIT).await;
    if matches!(&opened, Err(PeerError::Refused { refusal: HelloRefusal::Removed { node }, .. }) if *node == hello.from)
    {
        myself.set_removed();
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

fn unexpected(answer: &RaftAnswer) -> RPCError<TypeConfig> {
    let text = match answer {
        RaftAnswer::Failed(text) if text == ROLLED_BACK => return rolled_back(),
        RaftAnswer::Failed(text) => text.clone(),
        RaftAnswer::Append(_)
        | RaftAnswer::Vote(_)
        | RaftAnswer::TransferLeader(_)
        | RaftAnswer::PartTaken
        | RaftAnswer::MayLead(_)
        | RaftAnswer::Snapshot(_) => "the peer answered something else than was asked".to_owned(),
    };
    RPCError::Network(NetworkError::from_string(text))
}

impl Peer {
    async fn ask(&mut self, call: &RaftCall, limit: Duration) -> Result<RaftAnswer, RPCError<TypeConfig>> {
        if self.myself.rollbacks.is_quarantined() {
            return Err(rolled_back());
        }
        let response = self.exchange(call, limit).await;
        match &response {
            Ok(RaftAnswer::Failed(reason)) if reason == ROLLED_BACK => {
                self.myself.rollbacks.report_follower(self.target);
            }
            Ok(RaftAnswer::Failed(reason)) => {
                let (address, source) = (self.member.peer.clone(), io::Error::other(reason.clone()));
                self.myself.health.failed(self.target, &PeerError::Unreachable { address, source });
            }
            Ok(_) => self.myself.health.succeeded(self.target),
            Err(error) => self.myself.health.failed(self.target, error),
        }
        response.map_err(|error| rpc_error(&error))
    }

    async fn exchange(&mut self, call: &RaftCall, limit: Duration) -> Result<RaftAnswer, PeerError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(limit).await?,
        };
        let response = connection.ask(call, limit).await?;
        // Kept only after a complete exchange: a cancelled one would leave its response for the next request.
        self.connection = Some(connection);
        Ok(response)
    }

    fn record_acknowledgement(&self, vote: Vote, matched: Option<LogId>) {
        if let Some(matched) = matched {
            self.myself.rollbacks.record_acknowledgement(self.target, vote.leader_id.term, matched.index);
        }
    }

    /// Notifies the follower that it lost acknowledged entries. If that fails, the next conflict retries.
    async fn report_rollback(&mut self, acknowledged: u64) {
        self.myself.rollbacks.report_follower(self.target);
        // The connection is dropped, so that the next one offers the current protocol version.
        if let Some(mut connection) = self.connection.take().filter(|open| open.version > MIN_PEER_VERSION) {
            connection.ask::<_, RaftAnswer>(&RaftCall::RolledBack { acknowledged }, APPEND_LIMIT).await.ok();
        }
    }

    /// Makes a connection, and goes on with that where it takes longer than there is time for the question: a heartbeat has less than it
    /// takes to shake hands over a long line, and would begin anew each time.
    async fn connect(&mut self, limit: Duration) -> Result<Connection, PeerError> {
        if let Some(current) =
            self.myself.addresses.read().unwrap_or_else(PoisonError::into_inner).get(&self.target)
        {
            self.member.peer.clone_from(current);
        }
        let address = self.member.peer.clone();
        let pending = self.connecting.get_mut().unwrap_or_else(PoisonError::into_inner);
        let connecting = pending.get_or_insert_with(|| {
            Box::pin(open(Arc::clone(&self.myself), self.target, self.member.clone()))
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
        // A new connection: parts of an earlier, abandoned one must not be in front of these.
        self.connection = None;
        for part in snapshot.snapshot.chunks(SNAPSHOT_PART_BYTES) {
            let answer = self.ask(&RaftCall::SnapshotPart(part.to_vec()), PART_LIMIT).await?;
            if !matches!(answer, RaftAnswer::PartTaken) {
                // Tried again at once, and with each try the snapshot is read anew, while nothing is applied.
                tokio::time::sleep(PART_LIMIT).await;
                return Err(unexpected(&answer));
            }
        }
        let end = RaftCall::SnapshotEnd {
            vote,
            last_log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership,
        };
        let answer = self.ask(&end, limit).await?;
        let RaftAnswer::Snapshot(theirs) = answer else { return Err(unexpected(&answer)) };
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
        // Once this has failed openraft cuts the log, finds that the follower needs more than there is, and sends a snapshot.
        if !rpc.entries.is_empty()
            && !self.myself.sends_what_follows(rpc.prev_log_id.map_or(0, |id| id.index))
        {
            return Err(RPCError::Network(NetworkError::from_string(
                "the follower is too far behind for the log",
            )));
        }
        let limit = self.append_limit.unwrap_or_else(|| option.soft_ttl());
        let (vote, previous) = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        // Read before sending: an acknowledgement on another connection may overtake this request's conflict.
        let acknowledged = self.myself.rollbacks.acknowledged(self.target, vote.leader_id.term);
        let answer = self.ask(&RaftCall::Append(rpc.into()), limit).await?;
        let RaftAnswer::Append(response) = &answer else { return Err(unexpected(&answer)) };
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
                let conflict = previous.ok_or_else(|| unexpected(&answer))?;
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
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, commits::worth_sending(requests), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let answer = self.ask(&RaftCall::Vote(rpc.into()), option.soft_ttl()).await?;
        if let RaftAnswer::Vote(response) = answer { Ok(response.into()) } else { Err(unexpected(&answer)) }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let answer = self.ask(&RaftCall::PreVote(rpc.into()), option.soft_ttl()).await?;
        if let RaftAnswer::Vote(response) = answer { Ok(response.into()) } else { Err(unexpected(&answer)) }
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
            // The connection is left where it was: `send_snapshot` begins with a new one.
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
        let answer = self.ask(&RaftCall::TransferLeader(req.into()), option.soft_ttl()).await?;
        if let RaftAnswer::TransferLeader(response) = answer {
            Ok(response.map_err(Into::into))
        } else {
            Err(unexpected(&answer))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{
        peer::hello::{Greeting, Welcome},
        types::Entry,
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
    async fn what_has_to_go_is_not_sent_to_a_follower_that_still_needs_it() {
        let local = Local::numbered(1);
        let myself = Arc::new(Myself::new(local, PeerTransport::Plain));
        // Nobody listens there: whatever is sent comes back as unreachable.
        let member = Member { peer: "127.0.0.1:1".to_owned(), ..Member::default() };
        let mut follower = Network { myself: Arc::clone(&myself) }.new_client(2, &member).await;
        let mut comes_to = async |prev: u64, upto| {
            myself.give_up(upto);
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id::<TypeConfig>(1, 1, prev)),
                entries: vec![Entry::new_blank(log_id::<TypeConfig>(1, 1, prev + 1))],
                leader_commit: None,
            };
            follower.append_entries(rpc, RPCOption::new(APPEND_LIMIT)).await.unwrap_err()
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
    async fn a_connection_that_takes_longer_than_there_is_time_for_a_question_is_gone_on_with() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let local = Local::numbered(1);
        let member = Member { api: String::new(), peer, storage: "s2".into() };
        let myself = Arc::new(Myself::new(local.clone(), PeerTransport::Plain));
        let mut peer = Network { myself }.new_heartbeat_client(2, &member).await;
        let (give_up, has_given_up) = oneshot::channel();
        let answering = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            hear::<Hello>(&mut stream).await;
            has_given_up.await.unwrap();
            say(&mut stream, &Greeting::Welcome(Welcome::of(&local))).await;
            hear::<RaftCall>(&mut stream).await;
            say(&mut stream, &RaftAnswer::MayLead(true)).await;
        };
        let asking = async {
            for _ in 0..3 {
                peer.ask(&RaftCall::MayLead, Duration::from_millis(5)).await.unwrap_err();
            }
            give_up.send(()).unwrap();
            peer.ask(&RaftCall::MayLead, Duration::from_secs(60)).await.unwrap()
        };
        let ((), answer) = join!(answering, asking);
        assert!(matches!(answer, RaftAnswer::MayLead(true)));
    }
}
