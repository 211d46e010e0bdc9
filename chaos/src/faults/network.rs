//! Network faults between nodes. Clients can always reach every node.
use super::{FaultError, FaultResult, Scenario};
use crate::testbed::NetworkConditions;
use rand::{RngExt, seq::SliceRandom};
use std::{collections::BTreeSet, time::Duration};

fn partition(cut: BTreeSet<(u64, u64)>) -> NetworkConditions {
    NetworkConditions { cut, ..NetworkConditions::default() }
}

/// Returns all links between two groups of nodes, in both directions.
fn between(one: &[u64], other: &[u64]) -> BTreeSet<(u64, u64)> {
    one.iter().flat_map(|a| other.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

fn others(scene: &Scenario, than: &[u64]) -> Vec<u64> {
    scene.members.iter().copied().filter(|node| !than.contains(node)).collect()
}

pub(super) async fn isolate_leader(scene: &mut Scenario) -> FaultResult {
    let leader = scene.leader().await?;
    let rest = others(scene, &[leader]);
    scene.set_network(&partition(between(&[leader], &rest)))?;
    scene.installed(&format!("node {leader} isolated"));
    scene.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn halves(scene: &mut Scenario) -> FaultResult {
    scene.members.shuffle(&mut scene.random);
    let minority = scene.members[..scene.members.len() / 2].to_vec();
    let majority = others(scene, &minority);
    scene.set_network(&partition(between(&minority, &majority)))?;
    scene.installed(&format!("nodes {minority:?} partitioned from {majority:?}"));
    scene.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn one_way(scene: &mut Scenario) -> FaultResult {
    let silent = scene.victims(1).await?[0];
    let deaf = others(scene, &[silent]).into_iter().map(|other| (silent, other)).collect();
    scene.set_network(&partition(deaf))?;
    scene.installed(&format!("outgoing traffic of node {silent} blocked"));
    scene.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn bridge(scene: &mut Scenario) -> FaultResult {
    // The far side misses the leader's heartbeats, but can reach a node that still receives them.
    let leader = scene.leader().await?;
    let rest = others(scene, &[leader]);
    let bridge = rest[scene.random.random_range(0..rest.len())];
    let far = others(scene, &[leader, bridge]);
    scene.set_network(&partition(between(&[leader], &far)))?;
    scene.installed(&format!("node {leader} and nodes {far:?} connected only through node {bridge}"));
    scene.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn flapping(scene: &mut Scenario) -> FaultResult {
    let victim = scene.victims(1).await?[0];
    let apart = partition(between(&[victim], &others(scene, &[victim])));
    scene.installed(&format!("node {victim}"));
    for _ in 0..scene.random.random_range(4..10) {
        for weather in [&apart, &NetworkConditions::default()] {
            scene.set_network(weather)?;
            let time = scene.random.random_range(50..700);
            tokio::time::sleep(Duration::from_millis(time)).await;
        }
    }
    Ok(())
}

pub(super) async fn loss(scene: &mut Scenario) -> FaultResult {
    if !scene.bed.can_lose_packets() {
        return Err(FaultError::Skipped("packet loss requires root and a testbed without relays".to_owned()));
    }
    let loss_per_mille = scene.random.random_range(50..300);
    scene.set_network(&NetworkConditions { loss_per_mille, ..NetworkConditions::default() })?;
    scene.installed(&format!("{}.{} %", loss_per_mille / 10, loss_per_mille % 10));
    scene.hold(3000, 6000).await;
    Ok(())
}

pub(super) async fn delay(scene: &mut Scenario) -> FaultResult {
    if scene.bed.can_lose_packets() {
        return Err(FaultError::Skipped("network delay requires a testbed with relays".to_owned()));
    }
    let delay_ms = scene.random.random_range(10..90);
    scene.set_network(&NetworkConditions { delay_ms, ..NetworkConditions::default() })?;
    scene.installed(&format!("{delay_ms} ms each way"));
    scene.hold(3000, 6000).await;
    Ok(())
}
