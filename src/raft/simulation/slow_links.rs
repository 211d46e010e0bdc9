//! Single network conditions with default settings. All times are simulated.
use super::{
    checker::Checker,
    cluster::{Cluster, pause},
    link::Link,
    net::SimulatedNetwork,
    simulate,
};
use crate::{
    raft::{Consensus, MemberChange},
    simulated::elapsed_ms,
};
use futures_util::future::join_all;

/// Forms a cluster at a round trip, and runs a scenario with its leader.
fn with_cluster<T>(
    seed: u64,
    nodes: u64,
    round_trip_ms: u64,
    scenario: impl AsyncFnOnce(&Cluster, Consensus) -> T,
) -> T {
    simulate(seed, async |directory, tasks| {
        let network = SimulatedNetwork::new(tasks.clone());
        network.set_round_trip(nodes + 1, round_trip_ms);
        let cluster = Cluster::form(directory, network, nodes, 2000).await;
        cluster.heal(&Checker::new(seed)).await;
        pause(3000 + seed * 13).await;
        let scenario = scenario(&cluster, cluster.leader().unwrap());
        tokio::time::timeout(std::time::Duration::from_secs(60), scenario).await.expect("the scenario ends")
    })
}

fn followers(leader: &Consensus) -> Vec<u64> {
    let status = leader.status();
    status.members.iter().map(|member| member.id).filter(|id| *id != status.node).collect()
}

async fn write_ms(leader: &Consensus) -> u64 {
    let started = elapsed_ms();
    leader.tick().await.unwrap();
    elapsed_ms() - started
}

/// Returns the time until another node has committed a write.
async fn failover_ms(cluster: &Cluster, old: u64) -> u64 {
    let started = elapsed_ms();
    loop {
        if let Some(new) = cluster.leader().filter(|new| new.status().node != old)
            && new.tick().await.is_ok()
        {
            return elapsed_ms() - started;
        }
        assert!(elapsed_ms() - started < 5000, "node {old} was not replaced");
        pause(2).await;
    }
}

fn disconnect(cluster: &Cluster, node: u64, others: &[u64]) {
    for other in others {
        cluster.wires.partition(node, *other);
        cluster.wires.partition(*other, node);
    }
}

#[test]
fn write_takes_one_round_trip_whether_the_delay_is_steady_or_sudden() {
    for (before_ms, after_ms) in [(70, 70), (300, 300), (2, 80), (2, 300)] {
        with_cluster(0, 3, before_ms, async |cluster, leader| {
            let term = leader.status().term;
            cluster.wires.set_round_trip(3, after_ms);
            for _ in 0..3 {
                pause(1000).await;
                assert!(write_ms(&leader).await <= after_ms + 10);
            }
            for node in cluster.running() {
                node.read_point().await.unwrap();
            }
            assert_eq!(leader.status().term, term);
        });
    }
}

#[test]
fn loaded_cluster_still_takes_one_round_trip() {
    with_cluster(0, 3, 300, async |_, leader| {
        let request = async |nth: u64| {
            pause(nth * 3).await;
            let started = elapsed_ms();
            tokio::try_join!(biased; leader.tick(), leader.read_point()).unwrap();
            elapsed_ms() - started
        };
        let slowest_ms = join_all((0..200).map(request)).await.into_iter().max().unwrap();
        assert!(slowest_ms <= 315, "{slowest_ms} ms");
    });
}

#[test]
fn members_change_over_slow_links() {
    with_cluster(0, 3, 300, async |cluster, leader| {
        let id = followers(&leader)[0];
        leader.change_members(MemberChange::Lead { id }).await.unwrap();
        let leader = cluster.leader().unwrap();
        assert_eq!(leader.status().node, id);

        // Without the log, the new node needs a snapshot and the journals.
        let (index, trigger) = (leader.tick().await.unwrap(), leader.shared().raft.trigger());
        trigger.snapshot().await.unwrap();
        pause(1000).await;
        trigger.purge_log(index).await.unwrap();
        cluster.replace_node(&Checker::new(0)).await;
        cluster.heal(&Checker::new(0)).await;
    });
}

#[test]
fn failover_on_a_fast_network_takes_no_longer_than_the_election_timeout() {
    for seed in 0..5 {
        let lost_ms = with_cluster(seed, 3, 2, async |cluster, leader| {
            disconnect(cluster, leader.status().node, &followers(&leader));
            failover_ms(cluster, leader.status().node).await
        });
        let killed_ms = with_cluster(seed, 3, 2, async |cluster, leader| {
            cluster.stop_node(leader.status().node).await;
            failover_ms(cluster, leader.status().node).await
        });
        println!("lost host: {lost_ms} ms, killed process: {killed_ms} ms");
        assert!((400..620).contains(&lost_ms) && killed_ms < 100);
    }
}

#[test]
fn new_leader_finds_the_end_of_a_lagging_log_without_a_search() {
    with_cluster(0, 3, 300, async |cluster, leader| {
        let (old, others) = (leader.status().node, followers(&leader));
        join_all((0..1400).map(|_| leader.tick())).await;
        pause(1000).await;
        disconnect(cluster, old, &others[..1]);
        leader.tick().await.unwrap();
        disconnect(cluster, old, &others);
        let failover_ms = failover_ms(cluster, old).await;
        assert!(failover_ms < 3300, "{failover_ms} ms");
    });
}

#[test]
fn leader_that_reaches_one_of_three_connected_nodes_is_replaced() {
    for round_trip_ms in [2, 300] {
        with_cluster(0, 5, round_trip_ms, async |cluster, leader| {
            let (old, others) = (leader.status().node, followers(&leader));
            cluster.stop_node(others[3]).await;
            disconnect(cluster, old, &others[1..]);
            // The heartbeats of reads must not keep the one follower from voting.
            let read = async {
                loop {
                    leader.read_point().await.unwrap_err();
                }
            };
            tokio::select! { biased; _ = failover_ms(cluster, old) => {}, () = read => {} }
        });
    }
}

#[test]
fn leader_whose_links_carry_heartbeats_but_not_its_writes_is_replaced() {
    with_cluster(0, 3, 2, async |cluster, leader| {
        let old = leader.status().node;
        for node in followers(&leader) {
            cluster.wires.set_link(old, node, Link { bytes_per_second: 4000, ..Link::with_delay(1) });
        }
        let write = async |nth: u64| {
            pause(nth * 3).await;
            leader.tick().await
        };
        tokio::select! {
            biased;
            _ = failover_ms(cluster, old) => {}
            _ = join_all((0..2000).map(write)) => unreachable!("the failover has a shorter deadline"),
        }
    });
}

#[test]
fn follower_that_alone_has_lost_the_leader_starts_no_election() {
    for round_trip_ms in [2, 300] {
        with_cluster(0, 3, round_trip_ms, async |cluster, leader| {
            let before = leader.status();
            disconnect(cluster, before.node, &followers(&leader)[..1]);
            pause(8000).await;
            leader.tick().await.unwrap();
            assert!(cluster.running().iter().all(|node| node.status().term == before.term));
        });
    }
}

#[test]
fn leader_resumes_if_no_other_node_can_be_elected() {
    with_cluster(0, 3, 2, async |cluster, leader| {
        let (before, others) = (leader.status(), followers(&leader));
        cluster.stop_node(others[1]).await;
        // The only other node lacks an entry, so it cannot win. Its restart drops what was in flight.
        disconnect(cluster, before.node, &others);
        let repair = async {
            pause(3000).await;
            cluster.lose_power([others[0]]).await;
            cluster.wires.heal();
            elapsed_ms()
        };
        let (written, repaired_ms) = tokio::join!(biased; leader.tick(), repair);
        assert!(written.is_ok() && elapsed_ms() - repaired_ms < 3000);
        assert_eq!(leader.status().term, before.term);
    });
}
