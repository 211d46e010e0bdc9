//! Tests of membership states that API requests cannot produce reliably.
use crate::{
    audit::JournalConfig,
    raft::{Consensus, ConsensusConfig, MemberChange, MembersError, PeerTransport, adapter::types::Member},
    tasks::Tasks,
};
use openraft::{EntryPayload, Membership};
use ringfence_audit::Origin;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

async fn one_node(directory: &std::path::Path, tasks: &Tasks) -> Consensus {
    let peers = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let initial = BTreeMap::from([(1, peers.local_addr().unwrap().to_string())]);
    let config = ConsensusConfig {
        max_feature_level: None,
        node: 1,
        data_dir: directory.join("node"),
        name: "test".to_owned(),
        transport: PeerTransport::Plain,
        api: String::new(),
        heartbeat_ms: 75,
        election_ms: 250,
        snapshot_every: 200_000,
        compare_every_ms: 0,
        kids: vec!["key".to_owned()],
        grace_ms: 1000,
        retention: ringfence_core::Retention::default(),
        audit: JournalConfig::default(),
    };
    let consensus = Consensus::start(config, peers, tasks).await.unwrap();
    consensus.bootstrap(&initial).await.unwrap();
    consensus
}

#[tokio::test]
async fn writes_resume_after_a_transfer_that_no_voter_completes() {
    let (directory, tasks) = (tempfile::tempdir().unwrap(), Tasks::new(CancellationToken::new()));
    let consensus = one_node(directory.path(), &tasks).await;
    consensus.read_point().await.unwrap();
    let (shared, term) = (consensus.shared(), consensus.shared().leadership().term);
    assert!(!super::leader_transfer::transfer_leadership(shared, 2).await);

    let mut leadership = shared.leadership.subscribe();
    let leads_again = leadership.wait_for(|leadership| leadership.mine && leadership.term > term);
    tokio::time::timeout(Duration::from_secs(30), leads_again).await.unwrap().unwrap();
    consensus.read_point().await.unwrap();
    tasks.expect_exits();
    consensus.stop().await;
    tasks.stop().cancel();
    tasks.join().await;
}

#[tokio::test]
async fn change_interrupted_in_joint_consensus_is_completed() {
    let (directory, tasks) = (tempfile::tempdir().unwrap(), Tasks::new(CancellationToken::new()));
    let consensus = one_node(directory.path(), &tasks).await;
    consensus.read_point().await.unwrap();
    let raft = &consensus.shared().raft;
    let me: BTreeMap<u64, Member> =
        consensus.shared().member(1).into_iter().map(|member| (1, member)).collect();
    let voters = BTreeSet::from([1]);
    let joint = Membership::new(vec![voters.clone(), voters], me).unwrap();
    let between = raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap().log_id;
    let finished = |metrics: &super::change::Metrics| {
        let committed = &metrics.committed_membership_config;
        *committed.log_id() > Some(between) && committed.membership().get_joint_config().len() == 1
    };
    let wait = raft.wait(Some(Duration::from_secs(30)));
    wait.metrics(finished, "the change is finished").await.unwrap();
    tasks.expect_exits();
    consensus.stop().await;
    tasks.stop().cancel();
    tasks.join().await;
}

#[tokio::test]
async fn removal_is_rejected_while_the_leaders_journal_is_incomplete() {
    let (directory, tasks) = (tempfile::tempdir().unwrap(), Tasks::new(CancellationToken::new()));
    let consensus = one_node(directory.path(), &tasks).await;
    consensus.read_point().await.unwrap();
    let remove = async || consensus.change_members(MemberChange::Remove { id: 1 }).await;
    assert_eq!(remove().await, Err(MembersError::LastVoter(1)));
    let identity = consensus.shared().local_identity.get().identity.unwrap();
    let origin = Origin { cluster: identity.cluster, incarnation: identity.incarnation };
    consensus.journal().prepare_snapshot_install(origin, 1_000_000).await.unwrap();
    consensus.journal().progress().wait_for(|progress| progress.lacks_through.is_some()).await.unwrap();
    assert_eq!(remove().await, Err(MembersError::LastWithJournal(1)));
    tasks.expect_exits();
    consensus.stop().await;
    tasks.stop().cancel();
    tasks.join().await;
}
