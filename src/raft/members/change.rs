//! What the leader does to change the members, one change at a time.
use super::{Changed, MemberChange, MembersError};
use crate::{
    clock,
    raft::{
        Unavailable,
        bootstrap::probe_once,
        handover,
        journal::Journals,
        peer::hello::Welcome,
        proposals::Proposals,
        shared::Shared,
        survey,
        types::{Member, TypeConfig},
    },
    tasks::{AtEnd, Tasks},
};
use openraft::{
    ChangeMembers, Instant as _, RaftMetrics,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};
use ringfence_core::{Refusal, command::Request};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, oneshot},
    time::{sleep, timeout},
};

const SETTLE_LIMIT: Duration = Duration::from_secs(1);
/// How long an answer of those who are to be left, or are to lead, is waited for.
const HEAR_LIMIT: Duration = Duration::from_secs(1);
/// How long one request waits for a new node to catch up: the request is answered within five seconds.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(2);
/// How long it waits for a new node to have the journals, and how often it asks: for longer ones the client asks again.
const JOURNALS_LIMIT: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_millis(20);
/// How long the node that is to lead may take.
const HANDOVER_LIMIT: Duration = Duration::from_secs(1);

pub(super) type Metrics = RaftMetrics<TypeConfig>;
type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Carries changes out where this node leads.
#[derive(Clone)]
pub(in crate::raft) struct Changes {
    shared: Arc<Shared>,
    proposals: Proposals,
    journals: Journals,
    tasks: Tasks,
    /// Held by the change that is under way.
    turn: Arc<Mutex<()>>,
}

impl Changes {
    pub(in crate::raft) fn new(
        shared: Arc<Shared>,
        proposals: Proposals,
        journals: Journals,
        tasks: Tasks,
    ) -> Self {
        Self { shared, proposals, journals, tasks, turn: Arc::default() }
    }

    /// Carries a change out in a task of its own: whoever asked may go away, and half a change must not be left.
    ///
    /// # Errors
    /// [`MembersError`]; [`Unavailable::NoLeader`] where this node does not lead, or does no more.
    pub(in crate::raft) async fn carry_out(&self, change: MemberChange) -> Result<Changed, MembersError> {
        let turn = Arc::clone(&self.turn).try_lock_owned().map_err(|_| MembersError::InProgress)?;
        let (answer, answered) = oneshot::channel();
        let this = self.clone();
        self.tasks.spawn("members", AtEnd::Fine, async move {
            let result = this.change(change).await;
            drop(turn);
            // Whoever asked may have run out of time.
            answer.send(result).ok();
        });
        answered.await.unwrap_or(Err(Unavailable::Uncertain.into()))
    }

    async fn change(&self, change: MemberChange) -> Result<Changed, MembersError> {
        self.shared.settled_term(SETTLE_LIMIT).await.ok_or(Unavailable::NoLeader)?;
        match change {
            MemberChange::Add { id, peer, learner } => self.add(id, peer, learner).await,
            MemberChange::Remove { id } => self.remove(id).await,
            MemberChange::Lead { id } => self.lead(id).await,
        }
    }

    /// Completes a change that was left between its two steps, if there is one.
    pub(super) async fn finish_half_done(&self) {
        if !self.is_half_done() {
            return;
        }
        // Whoever has the turn is about to finish it.
        let Ok(_turn) = self.turn.try_lock() else { return };
        if !self.is_half_done() {
            return;
        }
        tracing::info!("finishing a change of the members that an earlier leader began");
        let nothing_more = ChangeMembers::AddVoterIds(BTreeSet::new());
        if let Err(error) = self.shared.raft.change_membership(nothing_more, false).await {
            tracing::warn!(%error, "the change of the members could not be finished yet");
        }
    }

    fn is_half_done(&self) -> bool {
        let is_joint = self.metrics().membership_config.membership().get_joint_config().len() > 1;
        is_joint && self.shared.settled_now().is_some()
    }

    async fn add(&self, id: u64, peer: String, learner: bool) -> Result<Changed, MembersError> {
        if self.is_retired(id) {
            return Err(MembersError::Retired(id));
        }
        if let Some(known) = self.shared.member(id) {
            if known.peer == peer {
                self.expect_same(id, &known, peer).await?;
            } else {
                self.change_address(id, known, peer).await?;
            }
        } else {
            let member = self.newcomer(id, peer).await?;
            tracing::info!(node = id, peer = member.peer, "taking a node in");
            self.proposals.propose(Request::AdmitNode(id)).await?;
            written(self.shared.raft.add_learner(id, member, false).await)?;
        }
        match (self.voters().contains(&id), learner) {
            (true, true) => Err(MembersError::Votes(id)),
            (true, false) => Ok(self.stands(id, true)),
            (false, _) if !self.caught_up(id).await => Ok(self.stands(id, false)),
            (false, true) => Ok(self.stands(id, true)),
            // Who votes keeps the cluster going by itself if need be, which nobody can who lacks records that no other node has.
            (false, false) if !self.has_journals(id).await => Ok(self.stands(id, false)),
            (false, false) => {
                let promoted = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
                written(self.shared.raft.change_membership(promoted, true).await)?;
                tracing::info!(node = id, "a node has caught up and votes from now on");
                Ok(self.stands(id, true))
            }
        }
    }

    /// Records a member's new address, after checking that the node there has the member's data directory.
    async fn change_address(&self, id: u64, known: Member, peer: String) -> Result<(), MembersError> {
        let myself = &self.shared.myself;
        let welcome = probe_once(&myself.transport, &myself.get(), id, &peer).await;
        let Some(welcome) = welcome.ok().filter(|welcome| welcome.storage == known.storage) else {
            return Err(MembersError::OtherNode { id, known: known.peer, peer });
        };
        let at_old_address = probe_once(&myself.transport, &myself.get(), id, &known.peer).await;
        if at_old_address.is_ok_and(|old| old.storage == known.storage && old.api != welcome.api) {
            return Err(MembersError::Unfit {
                id,
                peer,
                reason: format!(
                    "a node with the same data directory still runs at {}; stop it first",
                    known.peer
                ),
            });
        }
        tracing::info!(node = id, from = known.peer, to = peer, "changing a member's address");
        let moved = BTreeMap::from([(id, Member { peer, api: welcome.api, ..known })]);
        written(self.shared.raft.change_membership(ChangeMembers::SetNodes(moved), true).await)
    }

    /// Refuses to take another node for a member. A member that does not answer now is taken for itself.
    async fn expect_same(&self, id: u64, known: &Member, peer: String) -> Result<(), MembersError> {
        let local = self.shared.myself.get();
        let other = id != local.node
            && probe_once(&self.shared.myself.transport, &local, id, &peer)
                .await
                .is_ok_and(|welcome| welcome.storage != known.storage);
        if other {
            return Err(MembersError::OtherNode { id, known: known.peer.clone(), peer });
        }
        Ok(())
    }

    /// Asks an empty node who it is.
    async fn newcomer(&self, id: u64, peer: String) -> Result<Member, MembersError> {
        let membership = self.metrics().membership_config;
        let taken = membership.nodes().find(|(_, member)| member.peer == peer).map(|(id, _)| *id);
        if let Some(id) = taken {
            return Err(MembersError::AddressTaken { peer, id });
        }
        let local = self.shared.myself.get();
        let unfit = |reason: String| MembersError::Unfit { id, peer: peer.clone(), reason };
        let welcome = probe_once(&self.shared.myself.transport, &local, id, &peer)
            .await
            .map_err(|error| unfit(error.to_string()))?;
        // One that knows this very life and no more was told of it by an attempt that came no further.
        if welcome.life.is_some_and(|theirs| Some(theirs) != local.life) {
            let reason = "it belongs to another cluster, or to an earlier life of this one: give it an empty data folder";
            return Err(unfit(reason.to_owned()));
        }
        self.expect_level(&welcome).map_err(&unfit)?;
        if membership.nodes().any(|(_, member)| member.storage == welcome.storage) {
            return Err(unfit("its data folder is a copy of a member's: give it an empty one".to_owned()));
        }
        Ok(Member { peer, api: welcome.api, storage: welcome.storage })
    }

    /// A build that does not know the rules which the cluster goes by would split its state.
    fn expect_level(&self, welcome: &Welcome) -> Result<(), String> {
        let level = self.shared.replica.read(|state, _| state.level());
        let Welcome { level: known, build, .. } = welcome;
        if *known >= level {
            return Ok(());
        }
        Err(format!(
            "its build ({build}) knows feature level {known}, the cluster goes by {level}: upgrade it first"
        ))
    }

    async fn remove(&self, id: u64) -> Result<Changed, MembersError> {
        if self.shared.member(id).is_none() {
            return if self.is_retired(id) {
                Ok(self.stands(id, true))
            } else {
                Err(MembersError::NotAMember(id))
            };
        }
        if !self.journals.are_whole() {
            return Err(MembersError::LastWithJournal(id));
        }
        let voters = self.voters();
        let votes = voters.contains(&id);
        if votes {
            self.expect_majority_without(id, &voters).await?;
        }
        if id == self.shared.myself.get().node {
            return self.make_way(id).await;
        }
        self.retire(id).await?;
        let ids = BTreeSet::from([id]);
        let change = if votes { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        // Its id is spent by now.
        let removed = written(self.shared.raft.change_membership(change, false).await);
        if matches!(removed, Err(MembersError::Unavailable(_))) {
            return Err(Unavailable::Uncertain.into());
        }
        removed?;
        tracing::info!(node = id, "a node was removed from the cluster");
        Ok(self.stands(id, true))
    }

    /// Whoever would be left has to answer anew: what was heard a moment ago may be dead by now.
    async fn expect_majority_without(&self, id: u64, voters: &BTreeSet<u64>) -> Result<(), MembersError> {
        let left: BTreeSet<u64> = voters.iter().copied().filter(|voter| *voter != id).collect();
        if left.is_empty() {
            return Err(MembersError::LastVoter(id));
        }
        let needed = left.len() / 2 + 1;
        let started = clock::monotonic();
        let live =
            |metrics: &Metrics| left.iter().filter(|voter| heard_since(metrics, **voter, started)).count();
        if self.until(HEAR_LIMIT, |metrics| live(metrics) >= needed).await {
            return Ok(());
        }
        let live = live(&self.metrics());
        Err(MembersError::NoMajorityLeft { id, left: left.len(), needed, live })
    }

    /// Before this node can leave, another one has to lead: it is asked next.
    async fn make_way(&self, me: u64) -> Result<Changed, MembersError> {
        let started = clock::monotonic();
        let able = |metrics: &Metrics| {
            let voters = metrics.membership_config.voter_ids();
            voters.filter(|voter| *voter != me).find(|voter| can_lead(metrics, *voter, started))
        };
        self.until(HEAR_LIMIT, |metrics| able(metrics).is_some()).await;
        // One whose disk is full, or whose journal is incomplete, only where there is no other.
        let fit = handover::fit_successor(&self.shared).await;
        let fit = fit.filter(|fit| can_lead(&self.metrics(), *fit, started));
        if let Some(successor) = fit.or_else(|| able(&self.metrics())) {
            self.hand_over(successor).await;
        }
        Err(Unavailable::NoLeader.into())
    }

    async fn lead(&self, id: u64) -> Result<Changed, MembersError> {
        if id == self.shared.myself.get().node {
            return Ok(self.stands(id, true));
        }
        if self.shared.member(id).is_none() {
            return Err(MembersError::NotAMember(id));
        }
        if !self.voters().contains(&id) {
            return Err(MembersError::HasNoVote(id));
        }
        let started = clock::monotonic();
        let is_able = self.until(HEAR_LIMIT, |metrics| can_lead(metrics, id, started)).await;
        if !is_able || handover::is_fit(&self.shared, id).await == Some(false) {
            return Err(MembersError::NotReadyToLead(id));
        }
        self.hand_over(id).await;
        // Asked again, the node that leads now says that it does.
        Err(Unavailable::NoLeader.into())
    }

    /// Returns when this node leads no more, or when the other one did not take over in time: then there is an
    /// election.
    async fn hand_over(&self, successor: u64) {
        tracing::info!(successor, "handing leadership over");
        let mut leadership = self.shared.leadership.subscribe();
        if self.shared.raft.trigger().transfer_leader(successor).await.is_ok() {
            let deposed = leadership.wait_for(|leadership| !leadership.mine);
            if timeout(HANDOVER_LIMIT, deposed).await.is_err() {
                tracing::warn!(successor, "the node did not take the leadership over in time");
            }
        }
    }

    async fn retire(&self, id: u64) -> Result<(), MembersError> {
        let applied = self.proposals.propose(Request::RetireNode(id)).await?;
        match applied.reply {
            Some(Ok(_)) => Ok(()),
            Some(Err(Refusal::LimitExceeded(limit))) => Err(MembersError::TooManyRetired(limit)),
            Some(Err(_)) | None => Err(Unavailable::Uncertain.into()),
        }
    }

    /// Whether the node says in time that it has all of the journals.
    async fn has_journals(&self, id: u64) -> bool {
        let Some(member) = self.shared.member(id) else { return false };
        let whole = async {
            while !survey::has_journals(&self.shared, id, &member).await {
                sleep(ASK_EVERY).await;
            }
        };
        timeout(JOURNALS_LIMIT, whole).await.is_ok()
    }

    /// Whether the node got all that was in the log when this was asked, in time.
    async fn caught_up(&self, id: u64) -> bool {
        let target = self.metrics().last_log_index.unwrap_or(0);
        self.until(CATCH_UP_LIMIT, |metrics| matched(metrics, id) >= Some(target)).await
    }

    /// Waits until what Raft says of itself satisfies `holds`.
    async fn until(&self, limit: Duration, holds: impl Fn(&Metrics) -> bool) -> bool {
        let mut metrics = self.shared.raft.metrics();
        let wait = async {
            while !holds(&metrics.borrow_watched()) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(limit, wait).await.unwrap_or(false)
    }

    fn stands(&self, id: u64, complete: bool) -> Changed {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let index = metrics.last_applied.map_or(0, |log_id| log_id.index);
        Changed { complete, index, lag: matched(&metrics, id).map(|matched| last.saturating_sub(matched)) }
    }

    fn metrics(&self) -> Metrics {
        self.shared.raft.metrics().borrow_watched().clone()
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.metrics().membership_config.voter_ids().collect()
    }

    fn is_retired(&self, id: u64) -> bool {
        self.shared.replica.read(|state, _| state.is_retired(id))
    }
}

fn matched(metrics: &Metrics, id: u64) -> Option<u64> {
    if id == metrics.id {
        return metrics.last_log_index;
    }
    let replication: &BTreeMap<_, _> = metrics.replication.as_ref()?;
    replication.get(&id)?.as_ref().map(|log_id| log_id.index)
}

/// Whether a node has answered something that was sent after `moment`.
fn heard_since(metrics: &Metrics, id: u64, moment: Instant) -> bool {
    if id == metrics.id {
        return true;
    }
    let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref());
    heard.is_some_and(|at| at.elapsed() <= clock::since(moment))
}

/// Whether a node answers and has all but what is on its way to it.
fn can_lead(metrics: &Metrics, id: u64, since: Instant) -> bool {
    /// More than what is under way to a healthy node at any moment.
    const MOST_BEHIND: u64 = 10_000;
    let last = metrics.last_log_index.unwrap_or(0);
    heard_since(metrics, id, since) && matched(metrics, id) >= Some(last.saturating_sub(MOST_BEHIND))
}

fn written(result: Result<ClientWriteResponse<TypeConfig>, WriteError>) -> Result<(), MembersError> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Unavailable::NoLeader.into()),
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        ))) => Err(MembersError::InProgress),
        Err(RaftError::Fatal(_)) => Err(Unavailable::ShuttingDown.into()),
        Err(error @ RaftError::APIError(_)) => {
            tracing::warn!(%error, "a change of the members stopped half way; asked again, it goes on");
            Err(Unavailable::Uncertain.into())
        }
    }
}
