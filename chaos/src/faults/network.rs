//! Network faults between nodes. Clients can always reach every node.
use super::{FaultError, FaultResult, Scenario};
use crate::testbed::{LinkQuality, NetworkConditions};
use rand::{RngExt, seq::SliceRandom};
use std::{collections::BTreeSet, time::Duration};

fn partition(cut: BTreeSet<(u64, u64)>) -> NetworkConditions {
    NetworkConditions { cut, ..NetworkConditions::default() }
}

/// Returns all links between two groups of nodes, in both directions.
fn between(one: &[u64], other: &[u64]) -> BTreeSet<(u64, u64)> {
    one.iter().flat_map(|a| other.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

fn others(scenario: &Scenario, than: &[u64]) -> Vec<u64> {
    scenario.members.iter().copied().filter(|node| !than.contains(node)).collect()
}

pub(super) async fn isolate_leader(scenario: &mut Scenario) -> FaultResult {
    let leader = scenario.leader().await?;
    let rest = others(scenario, &[leader]);
    scenario.set_network(&partition(between(&[leader], &rest)))?;
    scenario.installed(&format!("node {leader} isolated"));
    scenario.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn halves(scenario: &mut Scenario) -> FaultResult {
    scenario.members.shuffle(&mut scenario.random);
    let minority = scenario.members[..scenario.members.len() / 2].to_vec();
    let majority = others(scenario, &minority);
    scenario.set_network(&partition(between(&minority, &majority)))?;
    scenario.installed(&format!("nodes {minority:?} partitioned from {majority:?}"));
    scenario.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn one_way(scenario: &mut Scenario) -> FaultResult {
    let silent = scenario.victims(1).await?[0];
    let deaf = others(scenario, &[silent]).into_iter().map(|other| (silent, other)).collect();
    scenario.set_network(&partition(deaf))?;
    scenario.installed(&format!("outgoing traffic of node {silent} blocked"));
    scenario.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn bridge(scenario: &mut Scenario) -> FaultResult {
    // The far side misses the leader's heartbeats, but can reach a node that still receives them.
    let leader = scenario.leader().await?;
    let rest = others(scenario, &[leader]);
    let bridge = rest[scenario.random.random_range(0..rest.len())];
    let far = others(scenario, &[leader, bridge]);
    scenario.set_network(&partition(between(&[leader], &far)))?;
    scenario.installed(&format!("node {leader} and nodes {far:?} connected only through node {bridge}"));
    scenario.hold(2000, 5000).await;
    Ok(())
}

pub(super) async fn flapping(scenario: &mut Scenario) -> FaultResult {
    let victim = scenario.victims(1).await?[0];
    let apart = partition(between(&[victim], &others(scenario, &[victim])));
    scenario.installed(&format!("node {victim}"));
    for _ in 0..scenario.random.random_range(4..10) {
        for conditions in [&apart, &NetworkConditions::default()] {
            scenario.set_network(conditions)?;
            let time = scenario.random.random_range(50..700);
            tokio::time::sleep(Duration::from_millis(time)).await;
        }
    }
    Ok(())
}

pub(super) async fn loss(scenario: &mut Scenario) -> FaultResult {
    if !scenario.testbed.can_lose_packets() {
        return Err(FaultError::Skipped("packet loss requires root and a testbed without relays".to_owned()));
    }
    let loss_per_mille = scenario.random.random_range(50..300);
    scenario.set_network(&NetworkConditions { loss_per_mille, ..NetworkConditions::default() })?;
    scenario.installed(&format!("{}.{} %", loss_per_mille / 10, loss_per_mille % 10));
    scenario.hold(3000, 6000).await;
    Ok(())
}

pub(super) async fn delay(scenario: &mut Scenario) -> FaultResult {
    if scenario.testbed.can_lose_packets() {
        return Err(FaultError::Skipped("network delay requires a testbed with relays".to_owned()));
    }
    let delay_ms = scenario.random.random_range(10..=150);
    let quality = LinkQuality { delay_ms, ..LinkQuality::default() };
    scenario.set_network(&NetworkConditions::uniform(&scenario.members, quality))?;
    scenario.installed(&format!("{delay_ms} ms each way"));
    scenario.hold(3000, 6000).await;
    Ok(())
}
