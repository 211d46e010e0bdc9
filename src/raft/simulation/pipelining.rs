//! Overlapping rounds on a network with a fixed delay. All times are simulated.
use super::{
    checker::Checker,
    cluster::{Cluster, pause},
    simulate,
};
use crate::{
    raft::{Consensus, pipeline::quorum::OLD_RESPONSE_CONFIRMS},
    simulated::elapsed_ms,
};
use futures_util::future::join_all;
use openraft::{async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest};

const ROUND_TRIP_MS: u64 = 20;

/// Runs a scenario with the leader of an idle cluster whose disks take no time.
pub(super) fn with_leader<T>(scenario: impl AsyncFnOnce(&Cluster, &Consensus) -> T) -> T {
    simulate(0, async |directory, tasks| {
        let cluster = Cluster::begin(directory, tasks.clone()).await;
        cluster.wires.set_round_trip(3, ROUND_TRIP_MS);
        (1..=3).for_each(|node| cluster.node(node).unwrap().set_sync_ms(0));
        cluster.heal(&Checker::new(0)).await;
        let leader = cluster.running().into_iter().find(|node| node.shared().leadership().mine).unwrap();
        leader.read_point().await.unwrap();
        pause(500).await;
        scenario(&cluster, &leader).await
    })
}

/// Returns the highest latency of eight requests that start 3 ms apart.
async fn slowest_ms(request: impl AsyncFn() -> u64) -> u64 {
    let timed = async |nth: u64| {
        pause(nth * 3).await;
        let started = elapsed_ms();
        request().await;
        elapsed_ms() - started
    };
    join_all((0..8).map(timed)).await.into_iter().max().unwrap()
}

#[test]
fn write_and_read_take_one_round_trip_while_others_are_in_flight() {
    let latencies = with_leader(async |_, leader| {
        [
            slowest_ms(async || leader.tick().await.unwrap()).await,
            slowest_ms(async || leader.read_point().await.unwrap().index).await,
        ]
    });
    assert_eq!(latencies, [ROUND_TRIP_MS; 2]);
}

#[test]
fn read_turns_to_the_other_follower_if_one_is_silent() {
    with_leader(async |cluster, leader| {
        let me = leader.status().node;
        for silent in (1..=3).filter(|node| *node != me) {
            cluster.wires.partition(silent, me);
            for max_ms in [ROUND_TRIP_MS + 2, ROUND_TRIP_MS] {
                let started = elapsed_ms();
                leader.read_point().await.unwrap();
                assert!(elapsed_ms() - started <= max_ms);
            }
            cluster.wires.heal();
            pause(100).await;
        }
    });
}

#[test]
fn batches_grow_under_a_heavy_load() {
    let mut finished_ms = with_leader(async |_, leader| {
        let write = async |nth: u64| {
            pause(nth / 3).await;
            leader.tick().await.unwrap();
            elapsed_ms()
        };
        join_all((0..150).map(write)).await
    });
    finished_ms.dedup();
    assert!(finished_ms.len() < 25, "writes that arrived at 50 times formed these batches: {finished_ms:?}");
}

/// Delays the followers' responses to one read until they have elected another leader, which has acknowledged a
/// write, and a second read has begun. Returns whether that read misses the write.
fn second_read_is_stale() -> bool {
    with_leader(async |cluster, old| {
        let (old_id, vote) = (old.status().node, old.shared().server.borrow_watched().vote);
        let followers = Vec::from_iter((1..=3).filter(|node| *node != old_id));
        followers.iter().for_each(|node| cluster.wires.partition(*node, old_id));
        let second_read = async {
            pause(ROUND_TRIP_MS).await;
            followers.iter().for_each(|node| cluster.wires.partition(old_id, *node));

            // An early election ends before the old leader's lease does.
            let new = cluster.node(followers[0]).unwrap().consensus;
            let request = TransferLeaderRequest::new(vote, followers[0], None);
            new.shared().raft.handle_transfer_leader(request).await.unwrap().unwrap();
            while new.shared().ready_term().is_none() {
                pause(1).await;
            }
            let written = new.tick().await.unwrap();

            let deliver = async {
                // By now, the second read has asked both followers.
                pause(5).await;
                cluster.wires.reconnect(followers[1], old_id);
                pause(ROUND_TRIP_MS).await;
                cluster.wires.heal();
            };
            tokio::join!(biased; old.read_point(), deliver).0.unwrap().index < written
        };
        tokio::join!(biased; old.read_point(), second_read).1
    })
}

#[test]
fn old_response_does_not_confirm_a_newer_read() {
    assert!(!second_read_is_stale());
    OLD_RESPONSE_CONFIRMS.set(true);
    let is_found = second_read_is_stale();
    OLD_RESPONSE_CONFIRMS.set(false);
    assert!(is_found, "the scenario missed the injected bug");
}
