//! The openraft network adapter.
mod appends;
mod identity;

pub(crate) use appends::Appends;
pub(crate) use identity::LocalIdentity;

use super::{
    commit_coalescing,
    types::{LogId, Member, TypeConfig, Vote},
};
use crate::raft::{
    recovery::rollback::ROLLED_BACK,
    transport::{
        connection::{CONNECT_TIMEOUT, Connection, PeerError},
        handshake::Purpose,
        message::{RaftRequest, RaftResponse},
        pipelined::PipelinedConnection,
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
    future::Future,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// A follower's responses to a stream of append requests.
type AppendResponses<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Maximum size of a snapshot chunk, in bytes.
const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// Minimum time to wait for a response before the connection counts as broken. openraft proposes as little as one
/// heartbeat interval, which a slow link or a busy disk exceeds, but it still uses a late response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for sending one snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

/// The factory for peer clients. Each has its own connection, to avoid head-of-line blocking.
pub(crate) struct Network {
    pub(crate) local_identity: Arc<LocalIdentity>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        Peer::new(Arc::clone(&self.local_identity), target, node.clone())
    }
}

/// A client for one peer that connects on first use.
pub(crate) struct Peer {
    local_identity: Arc<LocalIdentity>,
    target: u64,
    member: Member,
    connection: Option<PipelinedConnection>,
}

fn response_timeout(option: &RPCOption) -> Duration {
    option.soft_ttl().max(RESPONSE_TIMEOUT)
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
        Self { local_identity, target, member, connection: None }
    }

    /// Makes one request on a spare connection, which then becomes a spare again.
    async fn call(
        &mut self,
        request: &RaftRequest,
        limit: Duration,
    ) -> Result<RaftResponse, RPCError<TypeConfig>> {
        if self.local_identity.rollbacks.is_quarantined() {
            return Err(rolled_back());
        }
        let mut connection = self.connect().await.map_err(|error| self.fail(&error))?;
        let response = connection.send_request(request, limit).await.map_err(|error| self.fail(&error))?;
        self.local_identity.links.add_spare(self.target, Purpose::Raft, connection);
        self.record_health(&response);
        Ok(response)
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
            None => self.connect().await.map_err(|error| self.fail(&error))?.into(),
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
        self.record_health(&response);
        Ok(response)
    }

    fn record_health(&self, response: &RaftResponse) {
        let failure = if let RaftResponse::Failed(reason) = response { Some(reason) } else { None };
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

    async fn connect(&mut self) -> Result<Connection, PeerError> {
        if let Some(current) = self.local_identity.address_of(self.target) {
            self.member.peer = current;
        }
        self.local_identity.connect(self.target, &self.member, Purpose::Raft, CONNECT_TIMEOUT).await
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
                // Back off: openraft retries immediately, and each try rereads the snapshot, which blocks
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
        let limit = response_timeout(&option);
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
        let limit = response_timeout(&option);
        let responses = Appends::new(self, limit).stream(commit_coalescing::coalesce_commits(requests));
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.call(&RaftRequest::Vote(rpc.into()), response_timeout(&option)).await?;
        if let RaftResponse::Vote(response) = reply { Ok(response.into()) } else { Err(unexpected(&reply)) }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply = self.call(&RaftRequest::PreVote(rpc.into()), response_timeout(&option)).await?;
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
        let reply = self.call(&RaftRequest::TransferLeader(req.into()), response_timeout(&option)).await?;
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
        transport::{
            handshake::{Hello, HelloResponse, NodeInfo, Welcome},
            socket::PeerTransport,
        },
    };
    use futures_util::StreamExt;
    use openraft::{entry::RaftEntry as _, testing::log_id};
    use serde::{Serialize, de::DeserializeOwned};
    use std::sync::atomic::AtomicU64;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        join,
        net::{TcpListener, TcpStream},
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
            follower.append_entries(rpc, RPCOption::new(RESPONSE_TIMEOUT)).await.unwrap_err()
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
        let bytes = postcard::to_vec(value).unwrap();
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
        let (_stalled, connection) = join!(welcome, peer.connect());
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
        let mut responses = peer.stream_append(log, RPCOption::new(RESPONSE_TIMEOUT)).await.unwrap();
        assert!(matches!(responses.next().await, Some(Err(RPCError::Network(_)))));
        assert!(responses.next().await.is_none());
        tokio::time::resume();
        taken.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn stalled_follower_gets_one_window_of_requests_or_bytes() {
        assert_eq!(sent_to_stalled_follower(10).await, 512);
        assert_eq!(sent_to_stalled_follower(300 << 10).await, 4);
    }
}
