//! Executes membership changes on the leader, one at a time.
use super::{ChangeProgress, MemberChange, MembersError, bootstrap::probe_once, leader_transfer};
use crate::{
    clock,
    raft::{
        Unavailable,
        adapter::types::{Member, TypeConfig},
        peer_status,
        pipeline::proposals::Proposals,
        recovery::journal_transfer::Journals,
        shared::Shared,
        transport::handshake::Welcome,
    },
    tasks::{ExitPolicy, Tasks},
};
use openraft::{
    ChangeMembers, EntryPayload, Instant as _, Membership, Precondition, RaftMetrics,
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

const LEADER_READY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time to wait for a response from the remaining voters or a prospective leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that one request waits for a new node to catch up. Must fit within the five-second request deadline.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that one request waits for a new node to fetch the journals. The client retries if that takes longer.
const JOURNAL_FETCH_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) type Metrics = RaftMetrics<TypeConfig>;
type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// The leader's executor of membership changes.
#[derive(Clone)]
pub(crate) struct MembershipManager {
    shared: Arc<Shared>,
    proposals: Proposals,
    journals: Journals,
    tasks: Tasks,
    /// Held by the change in progress.
    turn: Arc<Mutex<()>>,
}

impl MembershipManager {
    pub(crate) fn new(shared: Arc<Shared>, proposals: Proposals, journals: Journals, tasks: Tasks) -> Self {
        Self { shared, proposals, journals, tasks, turn: Arc::default() }
    }

    /// Executes a change in a separate task, so that cancelling the caller does not leave it incomplete.
    ///
    /// # Errors
    /// Returns [`MembersError`], wrapping [`Unavailable::NoLeader`] if this node is not or no longer the
    /// leader.
    pub(crate) async fn execute(&self, change: MemberChange) -> Result<ChangeProgress, MembersError> {
        let turn = Arc::clone(&self.turn).try_lock_owned().map_err(|_| MembersError::InProgress)?;
        let (response, responded) = oneshot::channel();
        let this = self.clone();
        self.tasks.spawn("members", ExitPolicy::Fine, async move {
            let result = this.change(change).await;
            drop(turn);
            // The caller may have timed out.
            response.send(result).ok();
        });
        responded.await.unwrap_or(Err(Unavailable::Uncertain.into()))
    }

    async fn change(&self, change: MemberChange) -> Result<ChangeProgress, MembersError> {
        self.shared.wait_for_ready_term(LEADER_READY_TIMEOUT).await.ok_or(Unavailable::NoLeader)?;
        match change {
            MemberChange::Add { id, peer, learner } => self.add(id, peer, learner).await,
            MemberChange::Remove { id } => self.remove(id).await,
            MemberChange::Lead { id } => self.make_leader(id).await,
        }
    }

    /// Completes a change that was interrupted in joint consensus, if there is one.
    pub(super) async fn finish_joint_change(&self) {
        if !self.has_joint_change() {
            return;
        }
        // If the lock is held, its holder will complete the change.
        let Ok(_turn) = self.turn.try_lock() else { return };
        if !self.has_joint_change() {
            return;
        }
        tracing::info!("completing a membership change started by a previous leader");
        if let Err(error) = self.leave_joint_consensus().await {
            tracing::warn!(%error, "failed to complete the membership change; retrying");
        }
    }

    /// Promotes a learner or removes a voter, through joint consensus.
    ///
    /// openraft would change one voter in a single step. If that step were interrupted, the removed node could win an
    /// election and stay in the cluster.
    async fn set_voter(&self, id: u64, votes: bool) -> Result<(), MembersError> {
        let observed = self.metrics().membership_config;
        match observed.get_joint_config().as_slice() {
            [current] => {
                let others = current.iter().copied().filter(|voter| *voter != id);
                let next = others.chain(votes.then_some(id)).collect();
                let nodes = BTreeMap::from_iter(observed.nodes().map(|(id, member)| (*id, member.clone())));
                let joint = Membership::new(vec![current.clone(), next], nodes)
                    .map_err(|_| MembersError::NotAMember(id))?;
                let unchanged =
                    Precondition::LastMembershipLogId { last_membership_log_id: *observed.log_id() };
                map_write_result(
                    self.shared.raft.append_membership(joint, EntryPayload::Blank, [unchanged]).await,
                )?;
            }
            // An earlier try at this change was interrupted.
            [.., next] if next.contains(&id) == votes => {}
            _ => return Err(MembersError::InProgress),
        }
        map_write_result(self.leave_joint_consensus().await)
    }

    async fn leave_joint_consensus(&self) -> Result<ClientWriteResponse<TypeConfig>, WriteError> {
        self.shared.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await
    }

    fn has_joint_change(&self) -> bool {
        let is_joint = self.metrics().membership_config.membership().get_joint_config().len() > 1;
        is_joint && self.shared.ready_term().is_some()
    }

    async fn add(&self, id: u64, peer: String, learner: bool) -> Result<ChangeProgress, MembersError> {
        let started = clock::monotonic();
        if self.is_retired(id) {
            return Err(MembersError::Retired(id));
        }
        let is_new = self.shared.member(id).is_none();
        if let Some(known) = self.shared.member(id) {
            if known.peer == peer {
                self.expect_same(id, &known, peer).await?;
            } else {
                self.change_address(id, known, peer).await?;
            }
        } else {
            let member = self.probe_new_member(id, peer).await?;
            tracing::info!(node = id, peer = member.peer, "adding a member");
            self.proposals.propose(Request::AdmitNode(id)).await?;
            map_write_result(self.shared.raft.add_learner(id, member, false).await)?;
        }
        match (self.voters().contains(&id), learner) {
            (true, true) => Err(MembersError::Votes(id)),
            (true, false) => Ok(self.change_progress(id, true)),
            // Over a slow link, joining and promotion do not fit into one request. The client sends another.
            (false, _) if is_new && clock::since(started) > RESPONSE_TIMEOUT => {
                Ok(self.change_progress(id, false))
            }
            (false, _) if !self.caught_up(id).await => Ok(self.change_progress(id, false)),
            (false, true) => Ok(self.change_progress(id, true)),
            // A voter must be able to sustain the cluster, which it cannot if it needs records that no
            // remaining node has.
            (false, false) if !self.has_journals(id).await => Ok(self.change_progress(id, false)),
            (false, false) => {
                self.set_voter(id, true).await?;
                tracing::info!(node = id, "learner caught up and was promoted to voter");
                Ok(self.change_progress(id, true))
            }
        }
    }

    /// Records a member's new address, after checking that the node there has the member's data directory.
    async fn change_address(&self, id: u64, known: Member, peer: String) -> Result<(), MembersError> {
        let identity = &self.shared.local_identity;
        let welcome = probe_once(&identity.transport, &identity.get(), id, &peer).await;
        let Some(welcome) = welcome.ok().filter(|welcome| welcome.storage == known.storage) else {
            return Err(MembersError::OtherNode { id, known: known.peer, peer });
        };
        let at_old_address = probe_once(&identity.transport, &identity.get(), id, &known.peer).await;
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
        map_write_result(self.shared.raft.change_membership(ChangeMembers::SetNodes(moved), true).await)
    }

    /// Checks that the node at `peer` is the known member. Passes if the node does not respond.
    async fn expect_same(&self, id: u64, known: &Member, peer: String) -> Result<(), MembersError> {
        let local = self.shared.local_identity.get();
        let other = id != local.node
            && probe_once(&self.shared.local_identity.transport, &local, id, &peer)
                .await
                .is_ok_and(|welcome| welcome.storage != known.storage);
        if other {
            return Err(MembersError::OtherNode { id, known: known.peer.clone(), peer });
        }
        Ok(())
    }

    /// Probes a new node and checks that it can join.
    async fn probe_new_member(&self, id: u64, peer: String) -> Result<Member, MembersError> {
        let membership = self.metrics().membership_config;
        let taken = membership.nodes().find(|(_, member)| member.peer == peer).map(|(id, _)| *id);
        if let Some(id) = taken {
            return Err(MembersError::AddressTaken { peer, id });
        }
        let local = self.shared.local_identity.get();
        let unfit = |reason: String| MembersError::Unfit { id, peer: peer.clone(), reason };
        let welcome = probe_once(&self.shared.local_identity.transport, &local, id, &peer)
            .await
            .map_err(|error| unfit(error.to_string()))?;
        // A node may already have the current incarnation from an interrupted try to add it.
        if welcome.identity.is_some_and(|theirs| Some(theirs) != local.identity) {
            let reason = "the node belongs to another cluster or an earlier incarnation of this one; give it an \
                 empty data directory";
            return Err(unfit(reason.to_owned()));
        }
        self.expect_level(&welcome).map_err(&unfit)?;
        if membership.nodes().any(|(_, member)| member.storage == welcome.storage) {
            return Err(unfit(
                "the node's data directory is a copy of an existing member's; give it an empty one"
                    .to_owned(),
            ));
        }
        Ok(Member { peer, api: welcome.api, storage: welcome.storage })
    }

    /// Checks that a node supports the cluster's feature level. Its state would diverge otherwise.
    fn expect_level(&self, welcome: &Welcome) -> Result<(), String> {
        let level = self.shared.replica.read(|state, _| state.level());
        let Welcome { level: known, build, .. } = welcome;
        if *known >= level {
            return Ok(());
        }
        Err(format!(
            "the node (version {build}) supports feature level {known}, but the cluster is at \
             level {level}; upgrade it first"
        ))
    }

    async fn remove(&self, id: u64) -> Result<ChangeProgress, MembersError> {
        if self.shared.member(id).is_none() {
            return if self.is_retired(id) {
                Ok(self.change_progress(id, true))
            } else {
                Err(MembersError::NotAMember(id))
            };
        }
        if !self.journals.are_complete() {
            return Err(MembersError::LastWithJournal(id));
        }
        let voters = self.voters();
        let votes = voters.contains(&id);
        if votes {
            self.expect_majority_without(id, &voters).await?;
        }
        if id == self.shared.local_identity.node() {
            return self.step_down_for_removal(id).await;
        }
        self.retire(id).await?;
        let removed = if votes {
            self.set_voter(id, false).await
        } else {
            let change = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
            map_write_result(self.shared.raft.change_membership(change, false).await)
        };
        // The ID is already retired, so a failure must not be reported as having had no effect.
        if matches!(removed, Err(MembersError::Unavailable(_))) {
            return Err(Unavailable::Uncertain.into());
        }
        removed?;
        tracing::info!(node = id, "a node was removed from the cluster");
        Ok(self.change_progress(id, true))
    }

    /// Checks that a quorum of the remaining voters is reachable. Only new responses count, because a node
    /// may just have failed.
    async fn expect_majority_without(&self, id: u64, voters: &BTreeSet<u64>) -> Result<(), MembersError> {
        let left: BTreeSet<u64> = voters.iter().copied().filter(|voter| *voter != id).collect();
        if left.is_empty() {
            return Err(MembersError::LastVoter(id));
        }
        let needed = left.len() / 2 + 1;
        let started = clock::monotonic();
        let live = |metrics: &Metrics| {
            left.iter().filter(|voter| acknowledged_since(metrics, **voter, started)).count()
        };
        if self.wait_for_metrics(self.response_timeout(), |metrics| live(metrics) >= needed).await {
            return Ok(());
        }
        let live = live(&self.metrics());
        Err(MembersError::NoMajorityLeft { id, left: left.len(), needed, live })
    }

    /// Transfers leadership before this node is removed. The caller then retries on the new leader.
    async fn step_down_for_removal(&self, me: u64) -> Result<ChangeProgress, MembersError> {
        let started = clock::monotonic();
        let able = |metrics: &Metrics| {
            let voters = metrics.membership_config.voter_ids();
            voters.filter(|voter| *voter != me).find(|voter| can_lead(metrics, *voter, started))
        };
        self.wait_for_metrics(self.response_timeout(), |metrics| able(metrics).is_some()).await;
        // Use a node with a full disk or an incomplete journal only as a last resort.
        let fit = leader_transfer::healthy_successor(&self.shared).await;
        let fit = fit.filter(|fit| can_lead(&self.metrics(), *fit, started));
        if let Some(successor) = fit.or_else(|| able(&self.metrics())) {
            leader_transfer::transfer_leadership(&self.shared, successor).await;
        }
        Err(Unavailable::NoLeader.into())
    }

    async fn make_leader(&self, id: u64) -> Result<ChangeProgress, MembersError> {
        if id == self.shared.local_identity.node() {
            return Ok(self.change_progress(id, true));
        }
        if self.shared.member(id).is_none() {
            return Err(MembersError::NotAMember(id));
        }
        if !self.voters().contains(&id) {
            return Err(MembersError::HasNoVote(id));
        }
        let started = clock::monotonic();
        let is_able =
            self.wait_for_metrics(self.response_timeout(), |metrics| can_lead(metrics, id, started)).await;
        if !is_able || leader_transfer::is_healthy(&self.shared, id).await == Some(false) {
            return Err(MembersError::NotReadyToLead(id));
        }
        leader_transfer::transfer_leadership(&self.shared, id).await;
        // The caller retries, and the new leader confirms the transfer.
        Err(Unavailable::NoLeader.into())
    }

    async fn retire(&self, id: u64) -> Result<(), MembersError> {
        let applied = self.proposals.propose(Request::RetireNode(id)).await?;
        match applied.reply {
            Some(Ok(_)) => Ok(()),
            Some(Err(Refusal::LimitExceeded(limit))) => Err(MembersError::TooManyRetired(limit.into())),
            Some(Err(_)) | None => Err(Unavailable::Uncertain.into()),
        }
    }

    /// Waits until the node reports complete journals. Returns `false` on timeout.
    async fn has_journals(&self, id: u64) -> bool {
        let Some(member) = self.shared.member(id) else { return false };
        let whole = async {
            while !peer_status::has_journals(&self.shared, id, &member).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(JOURNAL_FETCH_TIMEOUT + self.shared.round_trips(4), whole).await.is_ok()
    }

    /// Waits until the node has replicated the log as of this call. Returns `false` on timeout.
    async fn caught_up(&self, id: u64) -> bool {
        let target = self.metrics().last_log_index.unwrap_or(0);
        self.wait_for_metrics(CATCH_UP_TIMEOUT, |metrics| matched(metrics, id) >= Some(target)).await
    }

    /// Waits until the Raft metrics satisfy `holds`. Returns `false` on timeout or shutdown.
    async fn wait_for_metrics(&self, limit: Duration, holds: impl Fn(&Metrics) -> bool) -> bool {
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

    fn change_progress(&self, id: u64, complete: bool) -> ChangeProgress {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let index = metrics.last_applied.map_or(0, |log_id| log_id.index);
        ChangeProgress {
            complete,
            index,
            lag: matched(&metrics, id).map(|matched| last.saturating_sub(matched)),
        }
    }

    fn response_timeout(&self) -> Duration {
        RESPONSE_TIMEOUT + self.shared.round_trips(2)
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

/// Whether a node has acknowledged a message sent after `moment`.
fn acknowledged_since(metrics: &Metrics, id: u64, moment: Instant) -> bool {
    if id == metrics.id {
        return true;
    }
    let last_contact = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref());
    last_contact.is_some_and(|at| at.elapsed() <= clock::since(moment))
}

/// Whether a node is responsive and up to date, apart from entries in flight.
fn can_lead(metrics: &Metrics, id: u64, since: Instant) -> bool {
    /// Maximum lag, in entries. Exceeds the number ever in flight to a healthy node.
    const MAX_LAG: u64 = 10_000;
    let last = metrics.last_log_index.unwrap_or(0);
    acknowledged_since(metrics, id, since) && matched(metrics, id) >= Some(last.saturating_sub(MAX_LAG))
}

fn map_write_result(result: Result<ClientWriteResponse<TypeConfig>, WriteError>) -> Result<(), MembersError> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Unavailable::NoLeader.into()),
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        ))) => Err(MembersError::InProgress),
        Err(RaftError::Fatal(_)) => Err(Unavailable::ShuttingDown.into()),
        Err(error @ RaftError::APIError(_)) => {
            tracing::warn!(%error, "a membership change was interrupted; a retry resumes it");
            Err(Unavailable::Uncertain.into())
        }
    }
}
