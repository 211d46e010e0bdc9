//! A rolling upgrade to a build that supports the next feature level.
use crate::harness::{
    cluster::{Cluster, acquire},
    until,
};
use ringfence_protocol::api::{LeaseState, RenewLease};

/// Returns a node's feature level, or `None` if it does not respond.
async fn level(cluster: &Cluster, node: u64) -> Option<u64> {
    let metrics = cluster.metrics(node).await?;
    let line = metrics.lines().find_map(|line| line.strip_prefix("ringfence_feature_level "))?;
    line.trim().parse().ok()
}

async fn wait_for_level(cluster: &Cluster, node: u64, wanted: u64) {
    until(async || level(cluster, node).await.filter(|level| *level == wanted)).await;
}

#[tokio::test]
async fn rolling_upgrade_raises_the_feature_level_after_the_last_node() {
    let before = u64::from(ringfence_core::level::supported());
    let after = before + 1;
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let held = acquire(&holder, "svc/orders", 60_000).await;
    wait_for_level(&cluster, 1, before).await;
    for node in 1..=3 {
        cluster.terminate(node);
        cluster.spawn_next_build(node);
        cluster.leader().await;
        // The client's built-in retries are enough to ride out the upgrade.
        holder.api().renew(held.id, &RenewLease::new(None)).await.unwrap();
        let other = acquire(&holder, &format!("svc/during-{node}"), 60_000).await;
        assert!(other.fence > held.fence);
        if node == 2 {
            assert_eq!(level(&cluster, 3).await, Some(before), "one node does not know the next level");
            // Until the last node is upgraded, a downgrade needs only a restart.
            cluster.terminate(node);
            cluster.spawn(node, false);
            cluster.leader().await;
            wait_for_level(&cluster, node, before).await;
            cluster.terminate(node);
            cluster.spawn_next_build(node);
            cluster.leader().await;
        }
    }
    for node in 1..=3 {
        wait_for_level(&cluster, node, after).await;
    }
    let seen = holder.api().lease(held.id).await.unwrap().body;
    assert_eq!((seen.state, seen.fence), (LeaseState::Held, held.fence));

    cluster.terminate(3);
    cluster.spawn(3, false);
    let why = until(async || cluster.has_ended(3)).await;
    assert!(
        why.contains(&format!("level {after}")) && why.contains(&format!("only level {before}")),
        "{why}"
    );
    cluster.spawn_next_build(3);
    wait_for_level(&cluster, 3, after).await;
}
