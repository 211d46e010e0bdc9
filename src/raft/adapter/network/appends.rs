//! Pipelined append requests to one follower.
use super::{AppendResponses, Peer, RESPONSE_TIMEOUT, rolled_back, unexpected};
use crate::raft::{
    adapter::types::{LogId, TypeConfig, Vote},
    transport::{
        message::{RaftRequest, RaftResponse},
        pipelined::PipelinedConnection,
        rpc::AppendResponse,
    },
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream, Fuse},
};
use openraft::{
    RaftNetworkV2 as _,
    errors::{NetworkError, RPCError, Unreachable},
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest},
};
use std::{collections::VecDeque, io, sync::atomic::Ordering, time::Duration};

type Request = AppendEntriesRequest<TypeConfig>;
type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// A sequence of appends. It must not be used after an error.
pub(crate) struct Appends<'a> {
    peer: &'a mut Peer,
    limit: Duration,
    sent: VecDeque<Sent>,
}

/// The parts of a request that give its response a meaning.
struct Sent {
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
    /// The follower's highest acknowledged index before the request was sent. A later acknowledgement on another
    /// connection may overtake this request's conflict.
    acknowledged: Option<u64>,
}

impl<'a> Appends<'a> {
    pub(crate) fn new(peer: &'a mut Peer, limit: Duration) -> Self {
        peer.discard_unfinished();
        Self { peer, limit, sent: VecDeque::new() }
    }

    /// Whether the window admits another request.
    pub(crate) fn has_room(&self) -> bool {
        self.peer.connection.as_ref().is_none_or(PipelinedConnection::has_room)
    }

    /// Queues a request, which is sent during [`Self::receive`].
    pub(crate) async fn send(&mut self, request: Request) -> RpcResult<()> {
        self.stop_if_yielded(request.vote)?;
        let (identity, vote, previous) = (&self.peer.local_identity, request.vote, request.prev_log_id);
        // After this error, openraft purges the log and falls back to sending a snapshot.
        if !request.entries.is_empty() && !identity.replicates_after(previous.map_or(0, |id| id.index)) {
            let problem = "the follower is too far behind and needs a snapshot";
            return Err(RPCError::Network(NetworkError::from_string(problem)));
        }
        self.sent.push_back(Sent {
            vote,
            previous,
            last: request.entries.last().map(|entry| entry.log_id).or(previous),
            acknowledged: identity.rollbacks.acknowledged(self.peer.target, vote.leader_id.term),
        });
        self.peer.push(&RaftRequest::Append(request.into()), self.limit).await
    }

    /// Waits for the next response, which must be passed to [`Self::interpret`]. Cancel safe.
    pub(crate) async fn receive(&mut self) -> RpcResult<RaftResponse> {
        self.peer.response().await
    }

    /// Returns the result of the oldest request.
    pub(crate) async fn interpret(&mut self, reply: RaftResponse) -> RpcResult<AppendResult<TypeConfig>> {
        let (RaftResponse::Append(response), Some(sent)) = (&reply, self.sent.pop_front()) else {
            return Err(unexpected(&reply));
        };
        match *response {
            AppendResponse::Success => {
                self.peer.record_acknowledgement(sent.vote, sent.last);
                self.stop_if_yielded(sent.vote)?;
                Ok(Ok(sent.last))
            }
            // No release sends this.
            AppendResponse::PartialSuccess(_) => Err(unexpected(&reply)),
            AppendResponse::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            AppendResponse::Conflict => {
                let log_id = sent.previous.ok_or_else(|| unexpected(&reply))?;
                if let Some(acknowledged) = sent.acknowledged.filter(|index| log_id.index <= *index) {
                    self.report_rollback(acknowledged).await;
                    return Err(rolled_back());
                }
                Ok(Err(AppendError::Conflict { log_id, hint: Box::pin(self.fetch_conflict_hint()).await }))
            }
        }
    }

    /// Fails while the leader yields. Closing the connection also stops the requests that are queued on it.
    fn stop_if_yielded(&mut self, vote: Vote) -> RpcResult<()> {
        if self.peer.local_identity.yielded_term.load(Ordering::Relaxed) != vote.leader_id.term {
            return Ok(());
        }
        self.peer.connection = None;
        Err(RPCError::Unreachable(Unreachable::new(&io::Error::other("this leader has yielded"))))
    }

    /// Asks where the follower's log ends. openraft would otherwise bisect the whole log, at a round trip for each step.
    async fn fetch_conflict_hint(&mut self) -> Option<ConflictHint<TypeConfig>> {
        // A pre-vote changes nothing, and its response has the last log ID.
        let request = VoteRequest::new(Vote::new(0, self.peer.local_identity.node()), None);
        let response = self.peer.pre_vote(request, RPCOption::new(self.limit)).await.ok()?;
        Some(ConflictHint::new(Vec::from_iter(response.last_log_id)))
    }

    /// Notifies the follower that it lost acknowledged entries. If that fails, the next conflict retries.
    async fn report_rollback(&mut self, acknowledged: u64) {
        self.peer.local_identity.rollbacks.report_follower(self.peer.target);
        if let Some(mut connection) = self.peer.connection.take()
            && connection.push(&RaftRequest::RolledBack { acknowledged }, RESPONSE_TIMEOUT).is_ok()
        {
            while !connection.is_idle() && connection.response().await.is_ok() {}
        }
    }

    /// Sends `requests` as the window allows, and yields their results up to the first failure.
    pub(super) fn stream(self, requests: BoxStream<'static, Request>) -> AppendResponses<'a> {
        let results = stream::unfold(Some((self, requests.fuse())), |state| async move {
            let (mut appends, mut requests) = state?;
            let result = appends.next_result(&mut requests).await.transpose()?;
            let state = matches!(result, Ok(Ok(_))).then_some((appends, requests));
            Some((result, state))
        });
        results.fuse().boxed()
    }

    async fn next_result(
        &mut self,
        requests: &mut Fuse<BoxStream<'static, Request>>,
    ) -> RpcResult<Option<AppendResult<TypeConfig>>> {
        while !(requests.is_done() && self.sent.is_empty()) {
            let wants_request = self.has_room() && !requests.is_done();
            tokio::select! {
                biased;
                response = self.receive() => return self.interpret(response?).await.map(Some),
                request = requests.next(), if wants_request => {
                    if let Some(request) = request {
                        self.send(request).await?;
                    }
                }
            }
        }
        Ok(None)
    }
}
