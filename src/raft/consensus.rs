//! One node's part in the consensus: asked by everybody else.
use super::{
    ReadPoint, Unavailable,
    background::blocking,
    config::ConsensusConfig,
    disk, handover,
    history::History,
    journal::{self, Journals, Which},
    log_clock::LogClock,
    members::{self, Changes},
    network::{Myself, Network},
    open::{Opened, StartError},
    peer::{
        forward::Forwarder,
        hello::Purpose,
        message::{ForwardAnswer, ForwardCall},
        server,
        transport::PeerTransport,
    },
    proposals::{self, Proposal, Proposals},
    reads::{self, Reads},
    service::Service,
    shared::{Shared, follow_leadership},
    survey::{self, Survey},
    ticks,
    types::{Applied, Member},
    waits::{self, Attachment},
    watch,
};
use crate::{
    clock,
    storage::lock::FolderLock,
    tasks::{AtEnd, Tasks},
};
use openraft::{Instant as _, Raft, async_runtime::watch::WatchReceiver};
use ringfence_core::{ClientRequest, Denial, Done, Refusal, Request, State};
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

/// How long a request waits for a leader before it is told that there is none.
const LEADER_PATIENCE: Duration = Duration::from_millis(2500);
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// For how many of the longest elections a leader may be without a majority's answer.
const SILENT_ELECTIONS: u32 = 3;
/// How long a planned stop waits for Raft: one that waits for space on the disk does not stop by itself.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// A member of the cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its number.
    pub id: u64,
    /// Where its API listens.
    pub api: String,
    /// Where its peers find it.
    pub peer: String,
    /// Whether it votes.
    pub voter: bool,
    /// How far its log is known to be, where this node leads.
    pub matched: Option<u64>,
    /// How long ago it last answered a heartbeat, where this node leads.
    pub heard: Option<Duration>,
}

/// The cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub node: u64,
    /// Who leads.
    pub leader: Option<u64>,
    /// The term of Raft.
    pub term: u64,
    /// For how long this node has led, if it does.
    pub leading_for: Option<Duration>,
    /// The last entry of this node's log.
    pub last_log: u64,
    /// The last entry that this node has applied.
    pub applied: u64,
    /// The members.
    pub members: Vec<MemberStatus>,
}

/// One node's part in the consensus. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    proposals: Proposals,
    reads: Reads,
    forwarder: Arc<Forwarder>,
    changes: Changes,
    data_dir: PathBuf,
    journals: Journals,
    _lock: FolderLock,
}

impl Consensus {
    /// Opens the data folder, starts Raft, and listens to peers.
    ///
    /// An empty folder becomes that of a new node, which waits for a cluster to take it in.
    ///
    /// # Errors
    /// [`StartError`]: damage, contradicting settings, or a folder that is in use. Nothing is repaired silently.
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

    /// The same, with another way for peers to come in.
    pub(super) async fn start_serving<F>(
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
            blocking(move || Opened::open(&config)).await??
        };
        let Opened { lock, local, log, machine, disk, journals, truncated } = opened;
        let log_view = log.view();
        let replica = machine.replica();
        let myself = Arc::new(Myself::new(local, config.transport.clone()));
        if super::rollback::is_marked(&config.data_dir)? {
            myself.rollbacks.quarantine();
        }
        let network = Network { myself: Arc::clone(&myself) };
        let raft = Raft::new(config.node, raft_config, network, log, machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        let shared = Arc::new(Shared {
            server: raft.server_metrics(),
            leadership: watch::Sender::default(),
            position: replica.watch(),
            clock: LogClock::default(),
            grace_ms: config.grace_ms,
            leading_since: Mutex::default(),
            truncated: Mutex::new(truncated),
            survey: Survey::new(config.kids.clone(), config.retention, config.max_level()),
            leader_heard: Mutex::default(),
            silence_limit: Duration::from_millis(config.election_max_ms()) * SILENT_ELECTIONS,
            disk,
            raft,
            replica,
            myself,
        });
        let looked_after = disk::watch(Arc::clone(&shared), log_view, config.data_dir.clone());
        tasks.spawn("disk", AtEnd::StopsNode, looked_after);
        let (proposals, waiting) = Proposals::channel();
        let (reads, readers) = Reads::channel();
        let inner = Inner {
            changes: Changes::new(Arc::clone(&shared), proposals.clone(), journals.clone(), tasks.clone()),
            shared,
            proposals,
            reads,
            forwarder: Forwarder::new(tasks.clone(), config.transport.clone()),
            data_dir: config.data_dir,
            journals,
            _lock: lock,
        };
        let consensus = Self { inner: Arc::new(inner) };
        tasks.spawn("peers", AtEnd::StopsNode, serve(config.transport, consensus.service()));
        consensus.spawn(waiting, readers, tasks);
        consensus.spawn_survey(Duration::from_millis(config.compare_every_ms), tasks);
        Ok(consensus)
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
        tasks.spawn("proposals", AtEnd::StopsNode, proposals::run(shared(), waiting, tasks.clone()));
        tasks.spawn("reads", AtEnd::StopsNode, reads::run(shared(), readers));
        tasks.spawn("ticks", AtEnd::StopsNode, ticks::run(shared(), self.inner.proposals.clone()));
        for (name, which) in [("journal", Which::Audit), ("archive", Which::Archive)] {
            let fetch = journal::fetch(shared(), self.inner.journals.clone(), which);
            tasks.spawn(name, AtEnd::StopsNode, fetch);
        }
        let waits = Arc::clone(&self.inner.shared.replica.feed().waits);
        tasks.spawn("waits", AtEnd::StopsNode, waits::attend(self.clone(), waits));
        tasks.spawn("leadership", AtEnd::StopsNode, follow_leadership(shared()));
        tasks.spawn("half-done", AtEnd::StopsNode, members::finish_half_done(self.inner.changes.clone()));
        tasks.spawn("removal", AtEnd::StopsNode, members::notice_removal(shared()));
    }

    fn spawn_survey(&self, compare_every: Duration, tasks: &Tasks) {
        let shared = || Arc::clone(&self.inner.shared);
        let (proposals, data_dir) = (self.inner.proposals.clone(), self.inner.data_dir.clone());
        tasks.spawn("survey", AtEnd::StopsNode, survey::run(shared(), data_dir));
        tasks.spawn("digests", AtEnd::StopsNode, survey::follow_digests(shared()));
        tasks.spawn("upkeep", AtEnd::StopsNode, survey::lead(shared(), proposals, compare_every));
    }

    /// Which of the keys of [`ConsensusConfig::kids`] to sign with: one that all nodes that vote publish, if there is one.
    #[must_use]
    pub fn signing_key(&self) -> usize {
        self.inner.shared.survey.signing_key()
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    pub(super) fn changes(&self) -> &Changes {
        &self.inner.changes
    }

    pub(super) fn proposals(&self) -> &Proposals {
        &self.inner.proposals
    }

    pub(super) fn journals(&self) -> &Journals {
        &self.inner.journals
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.inner.data_dir
    }

    /// Puts a request into the log, through the leader, and gives back what applying it gave and the index at which
    /// it was. This node's own state may not be that far yet.
    ///
    /// # Errors
    /// [`Unavailable`], and with it whether the request may have been applied.
    pub async fn propose(&self, request: ClientRequest) -> Result<(Result<Done, Refusal>, u64), Unavailable> {
        self.put(Request::Client(request)).await
    }

    /// Says in the log that somebody waits for these leases on this node.
    ///
    /// # Errors
    /// [`Unavailable`]: a waiter that no node says this of in time leaves the queue.
    pub async fn attend(&self, leases: Vec<LeaseId>) -> Result<(), Unavailable> {
        self.put(Request::Attend(leases)).await.map(|_| ())
    }

    /// Says in the log that whoever waited for these leases on this node has left: they are granted to nobody before somebody asks
    /// after them again.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn absent(&self, leases: Vec<LeaseId>) -> Result<(), Unavailable> {
        self.put(Request::Absent(leases)).await.map(|_| ())
    }

    /// Has the journal say that somebody asked for what they may not do. Not where there is no leader: they are refused all the same.
    pub(crate) async fn note_denial(&self, denial: Denial, approval: Option<ringfence_protocol::ApprovalId>) {
        let request = match approval
            .filter(|_| self.read(|state, _| state.level() >= ringfence_core::level::AUTHORITY))
        {
            Some(approval) => Request::DeniedApproval(Box::new(denial), approval),
            None => Request::Denied(Box::new(denial)),
        };
        if let Err(error) = self.propose_once(request).await {
            tracing::warn!(%error, "the journal may not have a change that was refused");
        }
    }

    /// Waits here for a lease that is in the queue, until what is given back is dropped.
    #[must_use]
    pub fn attach(&self, lease: LeaseId) -> Attachment {
        self.inner.shared.replica.feed().waits.attach(lease)
    }

    async fn put(&self, request: Request) -> Result<(Result<Done, Refusal>, u64), Unavailable> {
        let started = clock::monotonic();
        loop {
            match self.propose_once(request.clone()).await {
                Ok(applied) => {
                    let reply = applied.reply.ok_or(Unavailable::Uncertain)?;
                    return Ok((reply, applied.index));
                }
                // It was surely not applied: whoever leads next may be asked.
                Err(Unavailable::NoLeader) => self.wait_for_leader(started).await?,
                Err(error) => return Err(error),
            }
        }
    }

    async fn propose_once(&self, request: Request) -> Result<Applied, Unavailable> {
        let shared = &self.inner.shared;
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.myself.get().node {
            return self.inner.proposals.propose(request).await;
        }
        match Box::pin(self.forward(leader, ForwardCall::Propose(Box::new(request)))).await? {
            ForwardAnswer::Proposed(result) => match *result {
                // It is the other node that stops.
                Err(Unavailable::ShuttingDown) => Err(Unavailable::NoLeader),
                told => told,
            },
            ForwardAnswer::ReadPoint(_)
            | ForwardAnswer::Members(_)
            | ForwardAnswer::Described(_)
            | ForwardAnswer::Journal(_) => Err(Unavailable::Uncertain),
        }
    }

    /// Asks the leader, as long as it is the leader: one that was stopped or cut off never answers.
    ///
    /// Its future is large. Who calls this for every request boxes it, or the leader would carry and copy it too.
    pub(super) async fn forward(&self, leader: u64, call: ForwardCall) -> Result<ForwardAnswer, Unavailable> {
        let shared = &self.inner.shared;
        let member = shared.member(leader).ok_or(Unavailable::NoLeader)?;
        let hello = || shared.myself.hello(leader, &member, Purpose::Forward);
        let another = shared.another_leads(leader);
        tokio::select! {
            biased;
            answer = self.inner.forwarder.ask(&member.peer, hello, call) => answer,
            // Dropping the question does not take it back: the old leader may have put it into its log.
            _ = another => Err(Unavailable::Uncertain),
        }
    }

    /// Waits until somebody else may lead, or gives up.
    pub(super) async fn wait_for_leader(&self, started: Instant) -> Result<(), Unavailable> {
        if clock::since(started) > LEADER_PATIENCE {
            return Err(Unavailable::NoLeader);
        }
        // Woken by a change; the pause covers one that came just before.
        timeout(RETRY_PAUSE, self.inner.shared.leadership_changed()).await.ok();
        Ok(())
    }

    /// Waits until everything that was acknowledged before this call is in this node's state.
    ///
    /// # Errors
    /// [`Unavailable`]: then nothing may be read as current.
    pub async fn read_point(&self) -> Result<ReadPoint, Unavailable> {
        if planted::has(Bug::UnconfirmedReads) {
            return Ok(self.read(|state, index| ReadPoint { index, log_ms: state.log_ms() }));
        }
        let started = clock::monotonic();
        loop {
            match self.read_point_once().await {
                // A read changes nothing: it can always be tried again.
                Err(Unavailable::NoLeader | Unavailable::Uncertain) => self.wait_for_leader(started).await?,
                other => return other,
            }
        }
    }

    async fn read_point_once(&self) -> Result<ReadPoint, Unavailable> {
        let shared = &self.inner.shared;
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.myself.get().node {
            return self.inner.reads.confirm().await;
        }
        let ForwardAnswer::ReadPoint(point) = Box::pin(self.forward(leader, ForwardCall::ReadPoint)).await?
        else {
            return Err(Unavailable::Uncertain);
        };
        let point = point?;
        self.wait_applied(point.index).await?;
        Ok(point)
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`] where it does not get there in time: it is cut off.
    pub async fn wait_applied(&self, index: u64) -> Result<(), Unavailable> {
        let mut position = self.inner.shared.position.clone();
        let reached = position.wait_for(|position| position.index >= index);
        match timeout(LEADER_PATIENCE, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Unavailable::ShuttingDown),
            Err(_) => Err(Unavailable::NoLeader),
        }
    }

    /// Waits until the cluster goes by a feature level; `false` where it does not get there in time. A new cluster does once
    /// its members have told each other what they know.
    pub async fn reaches_level(&self, level: u32) -> bool {
        let reached = || self.read(|state, _| state.level() >= level);
        if level == 0 || reached() {
            return true;
        }
        let mut position = self.inner.shared.position.clone();
        // Dropped before the state is read again: a watch must not be held across that.
        let reach = async {
            while !reached() {
                if position.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(LEADER_PATIENCE, reach).await.unwrap_or(false)
    }

    /// Reads this node's state, together with the index it stands at. Short work only.
    pub fn read<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        self.inner.shared.replica.read(read)
    }

    /// The leases that were recently revoked.
    pub(crate) fn revocations(&self) -> &super::revocations::Revocations {
        &self.inner.shared.replica.feed().revocations
    }

    /// What the log caused on this node, as far back as it is known.
    pub(crate) fn history(&self) -> Arc<History> {
        Arc::clone(&self.inner.shared.replica.feed().history)
    }

    /// The cluster, as this node sees it.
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
            heard: metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref()).map(|at| at.elapsed()),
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

    /// Hands leadership over, if this node has it, and stops Raft. What was submitted to the log is written.
    pub async fn stop(&self) {
        let shared = &self.inner.shared;
        if let Some(successor) = handover::successor(shared).await {
            handover::hand_over(shared, successor).await;
        }
        match timeout(STOP_LIMIT, shared.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "raft did not stop cleanly"),
            // What waits was never acknowledged.
            Err(_) => tracing::warn!("raft waits for the disk, and is left behind"),
        }
        if let Err(error) = self.inner.journals.clone().close().await {
            tracing::error!(%error, "the journals were not closed");
        }
    }
}
