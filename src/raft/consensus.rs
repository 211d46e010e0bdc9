//! The consensus handle used by the rest of the node.
use super::{
    ReadPoint, Unavailable,
    adapter::{
        network::{LocalIdentity, Network},
        types::{Applied, Member},
        watch,
    },
    background::blocking,
    config::ConsensusConfig,
    disk,
    election::{self, crash},
    membership::{self, MembershipManager, leader_transfer},
    peer_status::{self, PeerStatusTracker},
    pipeline::{
        history::History,
        log_clock::LogClock,
        proposals::{self, Proposal, Proposals},
        reads::{self, Reads},
        renewals::{self, Renewals},
        ticks,
        waiters::{self, WaiterHandle},
    },
    recovery::{
        journal_transfer::{self, JournalKind, Journals},
        open::{NodeStorage, StartError},
    },
    shared::{Shared, follow_leadership},
    transport::{
        forward::Forwarder,
        handshake::Purpose,
        links::{self, CONNECT_ROUND_TRIPS},
        message::{ForwardRequest, ForwardResponse},
        server,
        service::Service,
        socket::PeerTransport,
    },
};
use crate::{
    clock,
    storage::lock::DirectoryLock,
    tasks::{ExitPolicy, Tasks},
};
use futures_util::FutureExt;
use openraft::{Instant as _, Raft, async_runtime::watch::WatchReceiver};
use ringfence_core::{Denial, Refusal, Request, RequestKind, State, Success};
use ringfence_protocol::{
    LeaseId,
    planted::{self, Bug},
};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, sync::mpsc, time::timeout};

/// Maximum time that a request waits for a leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Timeout for connecting to the leader, apart from the round trips. Several tries fit into a request.
const FORWARD_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a graceful shutdown waits for Raft, which does not stop while it is waiting for disk space.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A member of the cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The node ID.
    pub id: u64,
    /// The API address.
    pub api: String,
    /// The peer address.
    pub peer: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The highest log index known to be replicated to the member. Set only on the leader.
    pub matched: Option<u64>,
    /// Time since the member last acknowledged a heartbeat. Set only on the leader.
    pub since_contact: Option<Duration>,
}

/// The cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The ID of this node.
    pub node: u64,
    /// The ID of the leader, if known.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// Time since this node became leader, if it is the leader.
    pub leading_for: Option<Duration>,
    /// The last index in this node's log.
    pub last_log: u64,
    /// The last index that this node has applied.
    pub applied: u64,
    /// The members.
    pub members: Vec<MemberStatus>,
}

/// A handle to this node's Raft instance. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    proposals: Proposals,
    renewals: Renewals,
    reads: Reads,
    /// The reads of a follower.
    forwarded_reads: Reads,
    forwarder: Arc<Forwarder>,
    changes: MembershipManager,
    data_dir: PathBuf,
    journals: Journals,
    _lock: DirectoryLock,
}

impl Consensus {
    /// Opens the data directory, starts Raft and accepts peer connections.
    ///
    /// With an empty directory, the node waits to be added to a cluster.
    ///
    /// # Errors
    /// Returns [`StartError`] if data is corrupt, settings conflict or the directory is in use. Nothing is
    /// repaired silently.
    pub async fn start(
        config: ConsensusConfig,
        peers: TcpListener,
        tasks: &Tasks,
    ) -> Result<Self, StartError> {
        Self::start_serving(config, tasks, |transport, service| {
            server::serve(peers, transport, service, tasks.clone())
        })
        .await
    }

    /// Starts the node with a custom peer server.
    pub(crate) async fn start_serving<F>(
        config: ConsensusConfig,
        tasks: &Tasks,
        serve: impl FnOnce(PeerTransport, Arc<Service>) -> F,
    ) -> Result<Self, StartError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let raft_config = Arc::new(config.raft()?);
        let opened = {
            let config = config.clone();
            blocking(move || NodeStorage::open(&config)).await??
        };
        let NodeStorage { lock, local, log, machine, disk, journals, truncated, is_sole_voter } = opened;
        let (log_view, replica) = (log.view(), machine.replica());
        let local_identity = Arc::new(LocalIdentity::new(local, config.transport.clone()));
        if super::recovery::rollback::is_flagged(&config.data_dir)? {
            local_identity.rollbacks.quarantine();
        }
        let network = Network { local_identity: Arc::clone(&local_identity) };
        let raft = Raft::new(config.node, raft_config, network, log, machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        let shared = Arc::new(Shared {
            bulletin: peer_status::bulletin::Bulletin::default(),
            transferred_term: 0.into(),
            server: raft.server_metrics(),
            leadership: watch::Sender::default(),
            position: replica.watch(),
            clock: LogClock::default(),
            grace_ms: config.grace_ms,
            formation_status: Mutex::default(),
            leading_since: Mutex::default(),
            truncated: Mutex::new(truncated),
            must_advance_fences: is_sole_voter.into(),
            peer_status: PeerStatusTracker::new(config.kids.clone(), config.retention, config.max_level()),
            leader_contact: Mutex::default(),
            crash: crash::CrashDetector::default(),
            candidacy: election::Candidacy::default(),
            timers: config.timers(),
            disk,
            raft,
            replica,
            local_identity,
        });
        let looked_after = disk::watch(Arc::clone(&shared), log_view, config.data_dir.clone());
        tasks.spawn("disk", ExitPolicy::StopsNode, looked_after);
        let (proposals, waiting) = Proposals::channel();
        let (renewal_queue, renewers) = Renewals::channel();
        let (reads, readers) = Reads::channel();
        let (forwarded_reads, follower_readers) = Reads::channel();
        let waiters = Arc::clone(&shared.replica.feed().waits);
        let inner = Inner {
            changes: MembershipManager::new(
                Arc::clone(&shared),
                proposals.clone(),
                journals.clone(),
                tasks.clone(),
            ),
            shared,
            proposals,
            renewals: renewal_queue,
            reads,
            forwarded_reads,
            forwarder: Forwarder::new(tasks.clone(), waiters),
            data_dir: config.data_dir,
            journals,
            _lock: lock,
        };
        let consensus = Self { inner: Arc::new(inner) };
        tasks.spawn("peers", ExitPolicy::StopsNode, serve(config.transport, consensus.service()));
        consensus.spawn(waiting, readers, tasks);
        tasks.spawn("renewals", ExitPolicy::StopsNode, renewals::run(consensus.clone(), renewers));
        consensus.spawn_follower_tasks(follower_readers, tasks);
        consensus.spawn_status_tasks(Duration::from_millis(config.compare_every_ms), tasks);
        Ok(consensus)
    }

    pub(super) fn renewals(&self) -> &Renewals {
        &self.inner.renewals
    }

    fn service(&self) -> Arc<Service> {
        Arc::new(Service {
            shared: Arc::clone(&self.inner.shared),
            proposals: self.inner.proposals.clone(),
            reads: self.inner.reads.clone(),
            changes: self.inner.changes.clone(),
            data_dir: self.inner.data_dir.clone(),
            journals: self.inner.journals.clone(),
            joining: tokio::sync::Mutex::default(),
        })
    }

    fn spawn(
        &self,
        waiting: mpsc::Receiver<Proposal>,
        readers: mpsc::Receiver<reads::Waiter>,
        tasks: &Tasks,
    ) {
        let shared = || Arc::clone(&self.inner.shared);
        tasks.spawn("proposals", ExitPolicy::StopsNode, proposals::run(shared(), waiting, tasks.clone()));
        tasks.spawn("reads", ExitPolicy::StopsNode, reads::run(shared(), readers, tasks.clone()));
        tasks.spawn("ticks", ExitPolicy::StopsNode, ticks::run(shared(), self.inner.proposals.clone()));
        let deadlocks = super::pipeline::deadlocks::run(shared(), self.inner.proposals.clone());
        tasks.spawn("deadlocks", ExitPolicy::StopsNode, deadlocks);
        for (name, which) in [
            ("journal", JournalKind::Audit),
            ("archive", JournalKind::Archive),
            ("permanent keys", JournalKind::PermanentKeys),
        ] {
            let fetch = journal_transfer::fetch(shared(), self.inner.journals.clone(), which);
            tasks.spawn(name, ExitPolicy::StopsNode, fetch);
            let journal = self.inner.journals.get(which).clone();
            tasks.spawn("compression", ExitPolicy::StopsNode, disk::compression::run(journal));
        }
        let index = self.data_dir().join(journal_transfer::ARCHIVE_INDEX);
        let replica = Arc::clone(&self.inner.shared.replica);
        let first_retained = move || replica.read(|state, _| state.archived_numbers().start);
        tasks.spawn(
            "archive index",
            ExitPolicy::StopsNode,
            self.archive().clone().maintain_index(index, first_retained),
        );
        let index = self.data_dir().join(journal_transfer::PERMANENT_KEYS_INDEX);
        tasks.spawn(
            "permanent key index",
            ExitPolicy::StopsNode,
            self.permanent_keys().clone().maintain_index(index),
        );
        let replica = Arc::clone(&self.inner.shared.replica);
        let has_jobs = move || replica.read(|state, _| state.has_archived_jobs());
        tasks.spawn("job index", ExitPolicy::StopsNode, self.archive().clone().index_jobs(has_jobs));
        tasks.spawn("archive expiry", ExitPolicy::StopsNode, super::pipeline::archive::expire(self.clone()));
        tasks.spawn("lookups", ExitPolicy::StopsNode, super::pipeline::archive::test_lookups(self.clone()));
        let waits = Arc::clone(&self.inner.shared.replica.feed().waits);
        tasks.spawn("waits", ExitPolicy::StopsNode, waiters::report_waiters(self.clone(), waits));
        tasks.spawn("leadership", ExitPolicy::StopsNode, follow_leadership(shared()));
        tasks.spawn(
            "half-done",
            ExitPolicy::StopsNode,
            membership::finish_joint_changes(self.inner.changes.clone()),
        );

        tasks.spawn("removal", ExitPolicy::StopsNode, membership::watch_removal(shared()));
    }

    fn spawn_follower_tasks(&self, readers: mpsc::Receiver<reads::Waiter>, tasks: &Tasks) {
        tasks.spawn("forwarded reads", ExitPolicy::StopsNode, reads::forward(self.clone(), readers));
        tasks.spawn("failover", ExitPolicy::StopsNode, crash::run(Arc::clone(&self.inner.shared)));
        tasks.spawn(
            "elections",
            ExitPolicy::StopsNode,
            election::run(Arc::clone(&self.inner.shared), tasks.clone()),
        );
    }

    fn spawn_status_tasks(&self, compare_every: Duration, tasks: &Tasks) {
        let shared = || Arc::clone(&self.inner.shared);
        let (proposals, data_dir) = (self.inner.proposals.clone(), self.inner.data_dir.clone());
        tasks.spawn("survey", ExitPolicy::StopsNode, peer_status::run(shared(), data_dir));
        tasks.spawn("links", ExitPolicy::StopsNode, links::run(shared()));
        tasks.spawn("digests", ExitPolicy::StopsNode, peer_status::follow_digests(shared()));
        tasks.spawn("upkeep", ExitPolicy::StopsNode, peer_status::lead(shared(), proposals, compare_every));
    }

    /// Returns the index of the signing key in [`ConsensusConfig::kids`], preferring a key that all voters
    /// publish.
    #[must_use]
    pub fn signing_key(&self) -> usize {
        self.inner.shared.peer_status.signing_key()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    /// See [`Shared::round_trips`].
    pub(crate) fn round_trips(&self, count: u32) -> Duration {
        self.inner.shared.round_trips(count)
    }

    pub(crate) fn changes(&self) -> &MembershipManager {
        &self.inner.changes
    }

    pub(crate) fn proposals(&self) -> &Proposals {
        &self.inner.proposals
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.inner.journals
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.inner.data_dir
    }

    /// Replicates a keepalive for the queued leases that have waiters on this node.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the proposal fails. A waiter without a timely keepalive is removed from the
    /// queue.
    pub async fn keep_waiters_alive(&self, leases: Vec<LeaseId>) -> Result<(), Unavailable> {
        self.propose_with_retry(&Request::Attend(leases)).await.map(|_| ())
    }

    /// Records in the log that this node's waiters for these leases have disconnected. The leases are not
    /// granted until a client polls them again.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the proposal fails.
    pub async fn report_disconnected(&self, leases: Vec<LeaseId>) -> Result<(), Unavailable> {
        self.propose_with_retry(&Request::Absent(leases)).await.map(|_| ())
    }

    /// Records a denied request in the audit journal. Best effort: without a leader, the request is denied
    /// but not recorded.
    pub(crate) async fn record_denial(&self, denial: Denial) {
        let request = Request::Denied(Box::new(denial));
        if let Err(error) = self.propose_once(request).await {
            tracing::warn!(%error, "a denied request may be missing from the audit journal");
        }
    }

    /// Registers a local waiter for a queued lease until the returned handle is dropped.
    #[must_use]
    pub fn register_waiter(&self, lease: LeaseId) -> WaiterHandle {
        self.inner.shared.replica.feed().waits.register(lease)
    }

    /// Reports that a client waits on this node for queued leases, until the result is dropped.
    pub(crate) fn open_wait(&self, leases: Vec<LeaseId>, polling: super::Polling) -> super::OpenWait {
        let is_absent = self.read(|state, _| leases.iter().any(|lease| state.is_absent(*lease)));
        self.inner.shared.replica.feed().waits.clients.open(leases, polling, is_absent)
    }

    pub(super) async fn propose_with_retry(
        &self,
        request: &Request,
    ) -> Result<(Result<Success, Refusal>, u64), Unavailable> {
        let started = clock::monotonic();
        loop {
            match self.propose_once(request.clone()).await {
                Ok(applied) => {
                    let reply = applied.reply.ok_or(Unavailable::Uncertain)?;
                    return Ok((reply, applied.index));
                }
                // The request was definitely not applied, so it can be retried on the next leader.
                Err(Unavailable::NoLeader) => self.wait_for_leader(started).await?,
                Err(error) => return Err(error),
            }
        }
    }

    async fn propose_once(&self, request: Request) -> Result<Applied, Unavailable> {
        let shared = &self.inner.shared;
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.local_identity.node() {
            return self.inner.proposals.propose(request).await;
        }
        let may_queue = request.client().is_some_and(
            |client| matches!(&client.operation, RequestKind::Acquire { terms, .. } if terms.wait_ms > 0),
        );
        let call = if may_queue { ForwardRequest::ProposeAndReport } else { ForwardRequest::Propose };
        match Box::pin(self.forward(leader, call(Box::new(request)))).await? {
            ForwardResponse::Proposed(result) => match *result {
                // The leader is shutting down, not this node.
                Err(Unavailable::ShuttingDown) => Err(Unavailable::NoLeader),
                reported => reported,
            },
            ForwardResponse::ReadPoint(_)
            | ForwardResponse::Members(_)
            | ForwardResponse::Described(_)
            | ForwardResponse::Health(_)
            | ForwardResponse::Gateways(_)
            | ForwardResponse::Granted(_)
            | ForwardResponse::Journal(_) => Err(Unavailable::Uncertain),
        }
    }

    /// Forwards a call to the leader. Gives up if the leader changes, because a paused or partitioned leader
    /// never responds.
    ///
    /// The future is large. Box it on per-request paths, or the leader also pays for copying it.
    pub(crate) async fn forward(
        &self,
        leader: u64,
        call: ForwardRequest,
    ) -> Result<ForwardResponse, Unavailable> {
        let shared = &self.inner.shared;
        let membership = Arc::clone(&shared.server.borrow_watched().membership_config);
        let member = membership.get_node(&leader).ok_or(Unavailable::NoLeader)?;
        let connect = || {
            let limit = FORWARD_CONNECT_TIMEOUT + shared.round_trips(CONNECT_ROUND_TRIPS);
            shared.local_identity.connect(leader, member, Purpose::Forward, limit).boxed()
        };
        let another = shared.wait_for_other_leader(leader);
        tokio::select! {
            biased;
            response = self.inner.forwarder.send_request(&member.peer, connect, call) => response,
            // Dropping the future does not cancel the request: the old leader may have appended it.
            _ = another => Err(Unavailable::Uncertain),
        }
    }

    /// Waits for a possible leader change, or fails if the request has waited too long.
    pub(crate) async fn wait_for_leader(&self, started: Instant) -> Result<(), Unavailable> {
        if clock::since(started) > LEADER_WAIT_TIMEOUT {
            return Err(Unavailable::NoLeader);
        }
        // The timeout covers a change that happened just before subscribing.
        timeout(RETRY_DELAY, self.inner.shared.leadership_changed()).await.ok();
        Ok(())
    }

    /// Waits until this node has applied every write acknowledged before the call.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if that cannot be confirmed. The local state must then be treated as stale.
    pub async fn read_point(&self) -> Result<ReadPoint, Unavailable> {
        if planted::has(Bug::UnconfirmedReads) {
            return Ok(self.read(|state, index| ReadPoint { index, log_ms: state.log_ms() }));
        }
        let started = clock::monotonic();
        loop {
            match self.read_point_once().await {
                // Reads have no side effects and are always safe to retry.
                Err(Unavailable::NoLeader | Unavailable::Uncertain) => self.wait_for_leader(started).await?,
                other => return other,
            }
        }
    }

    async fn read_point_once(&self) -> Result<ReadPoint, Unavailable> {
        let shared = &self.inner.shared;
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.local_identity.node() {
            return self.inner.reads.confirm().await;
        }
        let point = self.inner.forwarded_reads.confirm().await?;
        self.wait_applied(point.index).await?;
        Ok(point)
    }

    /// Asks the leader for a read point, which this node may not have applied yet.
    pub(crate) async fn forward_read(&self) -> Result<ReadPoint, Unavailable> {
        let shared = &self.inner.shared;
        let leader = shared.leadership().leader.filter(|leader| *leader != shared.local_identity.node());
        let response = self.forward(leader.ok_or(Unavailable::NoLeader)?, ForwardRequest::ReadPoint).await?;
        let ForwardResponse::ReadPoint(point) = response else { return Err(Unavailable::Uncertain) };
        point
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// Returns [`Unavailable::NoLeader`] on timeout, which suggests that the node is partitioned.
    pub async fn wait_applied(&self, index: u64) -> Result<(), Unavailable> {
        if self.inner.shared.position.borrow().index >= index {
            return Ok(());
        }
        let mut position = self.inner.shared.position.clone();
        let reached = position.wait_for(|position| position.index >= index);
        match timeout(LEADER_WAIT_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Unavailable::ShuttingDown),
            Err(_) => Err(Unavailable::NoLeader),
        }
    }

    /// Waits until the cluster reaches a feature level. Returns `false` on timeout. A new cluster raises its
    /// level once all members have reported the levels they support.
    pub async fn reaches_level(&self, level: u32) -> bool {
        let reached = || self.read(|state, _| state.level() >= level);
        if reached() {
            return true;
        }
        let mut position = self.inner.shared.position.clone();
        // The watch must not stay borrowed while the state is read.
        let reach = async {
            while !reached() {
                if position.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(LEADER_WAIT_TIMEOUT, reach).await.unwrap_or(false)
    }

    /// Calls `read` with the local state and its applied index. `read` must return quickly.
    pub fn read<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        self.inner.shared.replica.read(read)
    }

    /// The leases that were recently revoked.
    pub(crate) fn revocations(&self) -> &super::pipeline::revocations::Revocations {
        &self.inner.shared.replica.feed().revocations
    }

    /// Returns this node's history of recent events.
    pub(crate) fn history(&self) -> Arc<History> {
        Arc::clone(&self.inner.shared.replica.feed().history)
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        let metrics = self.inner.shared.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters: Vec<_> = membership.voter_ids().collect();
        let member = |(&id, member): (&u64, &Member)| MemberStatus {
            id,
            api: member.api.clone(),
            peer: member.peer.clone(),
            voter: voters.contains(&id),
            matched: metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(&id)?.as_ref())
                .map(|log_id| log_id.index),
            since_contact: metrics
                .heartbeat
                .as_ref()
                .and_then(|all| all.get(&id)?.as_ref())
                .map(|at| at.elapsed()),
        };
        Status {
            node: metrics.id,
            leader: metrics.current_leader.filter(|leader| self.inner.shared.is_led_by(*leader)),
            term: metrics.current_term,
            leading_for: self.inner.shared.leading_for(),
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |log_id| log_id.index),
            members: membership.nodes().map(member).collect(),
        }
    }

    /// Transfers leadership if this node is the leader, then stops Raft. Records already submitted to the log
    /// are written.
    pub async fn stop(&self) {
        let shared = &self.inner.shared;
        shared.local_identity.is_stopping.store(true, std::sync::atomic::Ordering::Relaxed);
        if let Some(successor) = leader_transfer::successor(shared).await {
            leader_transfer::transfer_leadership(shared, successor).await;
        }
        match timeout(SHUTDOWN_TIMEOUT, shared.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "raft did not stop cleanly"),
            // The pending writes were never acknowledged.
            Err(_) => tracing::warn!("raft is blocked on the disk; shutting down without waiting for it"),
        }
        if let Err(error) = self.inner.journals.clone().close().await {
            tracing::error!(%error, "failed to close the journals");
        }
    }
}
