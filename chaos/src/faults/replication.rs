//! Faults that make it hard for a follower to catch up.
use super::{FaultError, FaultResult, Scenario, members};
use crate::testbed::{LinkQuality, NetworkConditions};
use anyhow::Context;
use ringfence_protocol::api::CreateOperation;
use std::{
    fs,
    time::{Duration, Instant},
};
use tokio::{process::Command, time::sleep};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const APPLIED: &str = "ringfence_raft_applied_index";
const LARGE_ENTRIES: usize = 15;
const ENTRY_BYTES: usize = 200_000;

/// Waits until a follower has applied what the leader has now, or reports a rollback. Returns `true` for a rollback.
async fn recover(scenario: &Scenario, leader: u64, follower: u64) -> anyhow::Result<bool> {
    let access = &scenario.stage.access;
    let target = access.metric(leader, APPLIED).await.context("the leader reports no applied index")?;
    let started = Instant::now();
    while access.metric(follower, APPLIED).await < Some(target) {
        if access.metric(follower, "ringfence_raft_rolled_back").await == Some(1) {
            return Ok(true);
        }
        if started.elapsed() > CATCH_UP_TIMEOUT {
            scenario.unexpected(&format!(
                "node {follower} neither reached index {target} nor reported a rollback"
            ));
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(false)
}

pub(super) async fn large_entries(scenario: &mut Scenario) -> FaultResult {
    let (leader, follower) = (scenario.leader().await?, scenario.follower().await?);
    scenario.testbed.kill(follower)?;
    scenario.installed(&format!("node {follower} misses {LARGE_ENTRIES} entries of {ENTRY_BYTES} bytes"));
    // The lease does not exist, so each request is replicated and then rejected: the log grows, the state does not.
    let request = serde_json::json!({
        "resource": "large/entry", "action": "write", "command": {"data": "x".repeat(ENTRY_BYTES)},
        "lease": ringfence_protocol::LeaseId::from_bits(1),
    });
    let request: CreateOperation = serde_json::from_value(request).context("invalid request")?;
    let client = scenario.stage.access.orchestrator()?;
    let mut replicated = 0;
    for _ in 0..LARGE_ENTRIES {
        let response = client.api().create_operation(&request, ringfence_client::fresh_key()).await;
        replicated += usize::from(
            response.err().and_then(|error| error.code()) == Some(ringfence_protocol::ErrorCode::NotFound),
        );
    }
    if replicated == 0 {
        return Err(anyhow::anyhow!("no large entry reached the log").into());
    }
    scenario.testbed.start_node(follower)?;
    if recover(scenario, leader, follower).await? {
        scenario.unexpected(&format!("node {follower} reports a rollback that did not happen"));
    }
    Ok(())
}

pub(super) async fn limited_bandwidth(scenario: &mut Scenario) -> FaultResult {
    if scenario.testbed.can_lose_packets() {
        return Err(FaultError::Skipped("limiting bandwidth needs a testbed with relays".to_owned()));
    }
    let quality = LinkQuality { bytes_per_second: Some(1_000_000), ..LinkQuality::default() };
    scenario.set_network(&NetworkConditions::uniform(&scenario.members, quality))?;
    large_entries(scenario).await
}

/// The follower must report the rollback, or catch up if the leader changed in between.
pub(super) async fn directory_rollback(scenario: &mut Scenario) -> FaultResult {
    scenario.need_spare()?;
    let (leader, follower) = (scenario.leader().await?, scenario.follower().await?);
    let data = scenario.testbed.node(follower)?.data_dir().to_owned();
    let copy = scenario.testbed.root_dir().join("older-copy");
    scenario.testbed.kill(follower)?;
    scenario.installed(&format!("node {follower}"));
    transfer(Command::new("cp").arg("-a").arg(&data).arg(&copy)).await?;
    scenario.testbed.start_node(follower)?;
    scenario.hold(500, 1500).await;
    recover(scenario, leader, follower).await?;
    scenario.testbed.kill(follower)?;
    // Both other nodes must have what the follower acknowledged: Raft cannot survive the loss of a second copy.
    for node in scenario.members.iter().filter(|node| **node != follower) {
        recover(scenario, leader, *node).await?;
    }
    fs::remove_dir_all(&data)?;
    transfer(Command::new("mv").arg(&copy).arg(&data)).await?;
    scenario.testbed.start_node(follower)?;
    if recover(scenario, leader, follower).await? {
        members::replace(scenario, follower).await?;
    }
    Ok(())
}

async fn transfer(command: &mut Command) -> anyhow::Result<()> {
    anyhow::ensure!(command.status().await?.success(), "{command:?} failed");
    Ok(())
}
