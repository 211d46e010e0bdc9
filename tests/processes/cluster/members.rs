//! Membership changes and leadership transfers under load.
use crate::{
    cluster::rounds_of,
    harness::{
        cluster::{Cluster, acquire, code, exclusive},
        until,
    },
};
use ringfence_client::{Client, fresh_key};
use ringfence_protocol::{
    ErrorCode,
    api::{AddMember, ClusterStatus, Lease, LeaseState, NodeState, RenewLease},
};
use rustix::process::Signal;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};
use tokio::task::JoinSet;

fn rounds(default: u64) -> u64 {
    rounds_of("RINGFENCE_ROUNDS", default)
}

fn ids(status: &ClusterStatus) -> Vec<u64> {
    status.nodes.iter().map(|node| node.id).collect()
}

fn member_spec(cluster: &Cluster, id: u64) -> AddMember {
    AddMember { id, peer: cluster.peer(id), learner: false }
}

async fn status(cluster: &Cluster, id: u64) -> ClusterStatus {
    let client = cluster.client_of(id, &cluster.operator);
    until(async || client.cluster().await.ok()).await.body
}

/// Adds an empty node as a member once it is listening.
pub(crate) async fn take_in(cluster: &Cluster, newcomer: u64) {
    let peer = cluster.peer(newcomer);
    until(async || {
        let added = cluster.ringfence(&["cluster", "add", &newcomer.to_string(), &peer]).await;
        added.status.success().then_some(())
    })
    .await;
}

/// Workers that acquire leases continuously. Every request must succeed, possibly after retries.
struct Load {
    granted: Arc<Mutex<Vec<Lease>>>,
    stop: Arc<AtomicBool>,
    workers: JoinSet<()>,
}

impl Load {
    async fn start(cluster: &Cluster, workers: u64) -> Self {
        let mut load = Self { granted: Arc::default(), stop: Arc::default(), workers: JoinSet::new() };
        for worker in 0..workers {
            let (_, client) = cluster.run().await;
            load.workers.spawn(work(worker, client, Arc::clone(&load.granted), Arc::clone(&load.stop)));
        }
        load
    }

    fn count(&self) -> usize {
        self.granted.lock().unwrap().len()
    }

    async fn goes_on(&self) {
        let before = self.count();
        until(async || (self.count() > before + 20).then_some(())).await;
    }

    async fn stop(mut self) -> Vec<Lease> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.workers.join_next().await {
            ended.unwrap();
        }
        std::mem::take(&mut self.granted.lock().unwrap())
    }
}

async fn work(worker: u64, client: Client, granted: Arc<Mutex<Vec<Lease>>>, stop: Arc<AtomicBool>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let scope = format!("load/{worker}-{number}");
        let response = client.api().acquire(&exclusive(&scope, 3_600_000), Some(fresh_key())).await;
        let lease = response.unwrap_or_else(|error| panic!("a request was lost: {error}")).body;
        granted.lock().unwrap().push(lease);
        // Leave CPU time for the nodes on a two-core machine.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

async fn expect_held(cluster: &Cluster, leases: &[Lease]) {
    let client = cluster.client(&cluster.orchestrator);
    for lease in leases {
        let now = until(async || client.api().lease(lease.id).await.ok()).await.body;
        assert_eq!((now.state, now.fence), (LeaseState::Held, lease.fence));
    }
}

#[tokio::test]
async fn dead_node_is_replaced_under_load_and_its_id_is_never_reused() {
    let mut cluster = Cluster::start().await;
    // Prepare the replacement nodes first, because clients need their addresses.
    let newcomers: Vec<_> = (0..rounds(1)).map(|_| cluster.prepare_newcomer()).collect();
    let load = Load::start(&cluster, 2).await;
    let mut members = vec![1, 2, 3];
    for (round, newcomer) in newcomers.into_iter().enumerate() {
        load.goes_on().await;
        let victim = members.remove(round % 3);
        cluster.kill(victim);
        cluster.wipe(victim);
        let removed = cluster.ringfence(&["cluster", "remove", &victim.to_string()]).await;
        assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
        cluster.spawn(newcomer, false);
        take_in(&cluster, newcomer).await;
        members.push(newcomer);
        let operator = cluster.client(&cluster.operator);
        let again = operator.add_member(&member_spec(&cluster, newcomer)).await.unwrap().body;
        assert!(again.voter, "asked again, it is done");
        load.goes_on().await;
        let seen = status(&cluster, newcomer).await;
        assert_eq!(ids(&seen), members);
        assert!(seen.nodes.iter().all(|node| node.voter));

        cluster.spawn(victim, false);
        let refused = until(async || {
            let refused = operator.add_member(&member_spec(&cluster, victim)).await.unwrap_err();
            refused.problem().cloned()
        });
        let refused = refused.await;
        assert_eq!(refused.error, ErrorCode::InvalidTransition);
        assert!(
            refused.detail.contains(&format!("node ID {victim} belonged to a removed node")),
            "{}",
            refused.detail
        );
        cluster.kill(victim);
    }
    let leases = load.stop().await;
    expect_held(&cluster, &leases).await;
    // The new node is a full voter, so the cluster keeps its quorum when another node fails.
    cluster.kill(members[0]);
    acquire(&cluster.run().await.1, "svc/after", 1000).await;
}

#[tokio::test]
async fn leadership_transfer_can_be_requested_through_any_node() {
    let mut cluster = Cluster::start_with_stable_leader().await;
    let (_, client) = cluster.run().await;
    let held = acquire(&client, "svc/orders", 60_000).await;
    for _ in 0..rounds(1) {
        let leader = cluster.leader().await;
        for (target, through) in [(leader % 3 + 1, leader), (leader, (leader + 1) % 3 + 1), (leader, leader)]
        {
            let operator = cluster.client_of(through, &cluster.operator);
            let status = operator.move_leader(target).await.unwrap().body;
            assert_eq!(status.leader, Some(target));
            assert_eq!(cluster.leader().await, target);
            client.api().renew(held.id, &RenewLease::new(None)).await.unwrap();
        }
    }
    let operator = cluster.client(&cluster.operator);
    assert_eq!(code(operator.move_leader(9).await), Some(ErrorCode::NotFound));
    let dead = cluster.leader().await % 3 + 1;
    cluster.kill(dead);
    assert_eq!(code(operator.move_leader(dead).await), Some(ErrorCode::InvalidTransition));
    acquire(&client, "svc/after", 1000).await;
}

#[tokio::test]
async fn a_rolling_restart_of_all_nodes_under_load_loses_no_request() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&cluster, 4).await;
    for _ in 0..rounds(1) {
        for id in 1..=3 {
            load.goes_on().await;
            cluster.terminate(id);
            cluster.spawn(id, false);
            let itself = cluster.client_of(id, &cluster.operator);
            until(async || itself.readyz().await.ok()).await;
        }
    }
    load.goes_on().await;
    let leases = load.stop().await;
    expect_held(&cluster, &leases).await;
}

#[tokio::test]
async fn removed_leader_transfers_leadership_and_stops_participating() {
    let mut cluster = Cluster::start().await;
    let (_, client) = cluster.run().await;
    let leader = cluster.leader().await;
    let through = leader % 3 + 1;
    cluster.client_of(through, &cluster.operator).remove_member(leader).await.unwrap();
    until(async || cluster.log(leader).contains("this node was removed from its cluster").then_some(()))
        .await;
    let itself = cluster.impatient_client_of(leader, &cluster.operator);
    let refused = until(async || itself.cluster().await.err()).await;
    assert_eq!(refused.problem().unwrap().error, ErrorCode::NoLeader);
    assert!(itself.readyz().await.is_err());

    let before = status(&cluster, through).await;
    assert!(!ids(&before).contains(&leader));
    acquire(&client, "svc/after", 60_000).await;
    // The removed node cannot disrupt the cluster, even after a restart.
    cluster.terminate(leader);
    cluster.spawn(leader, false);
    until(async || {
        let says = cluster.log(leader).matches("this node was removed from its cluster").count();
        (says == 2).then_some(())
    })
    .await;
    assert_eq!(status(&cluster, through).await.term, before.term);
    // Removal is idempotent.
    cluster.client(&cluster.operator).remove_member(leader).await.unwrap();
}

#[tokio::test]
async fn removal_that_would_lose_quorum_is_rejected() {
    let mut cluster = Cluster::start_with_stable_leader().await;
    let leader = cluster.leader().await;
    let (dead, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(dead);
    let operator = cluster.client_of(leader, &cluster.operator);
    let refused = operator.remove_member(other).await.unwrap_err();
    let problem = refused.problem().unwrap();
    assert_eq!(problem.error, ErrorCode::InvalidTransition);
    assert!(problem.detail.contains("only 1 responded"), "{}", problem.detail);
    assert_eq!(code(operator.remove_member(9).await), Some(ErrorCode::NotFound));

    // The dead node can be removed, then one more, but not the last.
    operator.remove_member(dead).await.unwrap();
    operator.remove_member(other).await.unwrap();
    let refused = operator.remove_member(leader).await.unwrap_err();
    assert!(refused.problem().unwrap().detail.contains("last voter"));
    assert_eq!(ids(&status(&cluster, leader).await), [leader]);
    acquire(&cluster.run().await.1, "svc/after", 1000).await;
}

#[tokio::test]
async fn new_leader_reports_a_node_that_never_responded_as_unreachable() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let dead = leader % 3 + 1;
    cluster.kill(dead);
    let next = (leader + 1) % 3 + 1;
    cluster.client(&cluster.operator).move_leader(next).await.unwrap();
    until(async || {
        let status = status(&cluster, next).await;
        let node = status.nodes.iter().find(|node| node.id == dead)?;
        (node.state == NodeState::Unreachable).then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_empty_nodes_can_join_and_membership_changes_do_not_overlap() {
    let mut cluster = Cluster::start().await;
    cluster.leader().await;
    let newcomer = cluster.spawn_newcomer();
    let operator = cluster.client(&cluster.operator);
    let learner = AddMember { learner: true, ..member_spec(&cluster, newcomer) };
    let added = until(async || operator.add_member(&learner).await.ok()).await.body;
    assert!(!added.voter);
    let unfit = |id, peer| AddMember { id, peer, learner: false };
    for spec in [
        unfit(2, cluster.peer(newcomer)),
        unfit(9, cluster.peer(newcomer)),
        unfit(9, "127.0.0.1:1".to_owned()),
        AddMember { learner: true, ..member_spec(&cluster, 2) },
    ] {
        assert_eq!(code(operator.add_member(&spec).await), Some(ErrorCode::InvalidTransition), "{spec:?}");
    }
    let voter = member_spec(&cluster, newcomer);
    until(async || operator.add_member(&voter).await.unwrap().body.voter.then_some(())).await;

    // A node that accepts connections but never responds keeps the first change in progress.
    let silent = cluster.spawn_newcomer();
    until(async || cluster.log(silent).contains("the node is up").then_some(())).await;
    cluster.signal(silent, Signal::STOP);
    let (leader, busy) = (cluster.leader_of(&[1, 2, 3, newcomer]).await, member_spec(&cluster, silent));
    until(async || {
        // The two requests may arrive in either order and may not overlap.
        let (added, moved) = tokio::join!(operator.add_member(&busy), operator.move_leader(leader));
        [code(added), code(moved)].contains(&Some(ErrorCode::OperationInProgress)).then_some(())
    })
    .await;
    cluster.signal(silent, Signal::CONT);
}
