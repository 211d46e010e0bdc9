//! Membership changes, leadership transfers, rolling restarts and restores.
use super::{FaultError, FaultResult, Scenario, reconcile::reconcile};
use anyhow::{Context, Result, ensure};
use rand::RngExt;
use ringfence_protocol::api::AddMember;
use std::{
    fs,
    time::{Duration, Instant},
};

/// Timeout of a membership change, including retries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a spare node and adds it as a voter.
async fn add_spare(scenario: &mut Scenario) -> Result<u64> {
    let node = scenario.spares.pop().context("no spare node remains")?;
    scenario.testbed.start_node(node)?;
    let spec = AddMember { id: node, peer: scenario.testbed.peer(node), learner: false };
    let operator = scenario.stage.access.operator()?;
    let started = Instant::now();
    loop {
        match operator.add_member(&spec).await {
            Ok(added) if added.body.voter => break,
            Err(error) if started.elapsed() > CHANGE_TIMEOUT => {
                return Err(error).context("failed to add a member");
            }
            Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    scenario.set_members(|members| members.push(node));
    Ok(node)
}

/// Removes a member and kills it if it is running.
async fn remove_node(scenario: &mut Scenario, node: u64) -> Result<()> {
    // Healing must not restart this node, even if the request fails.
    scenario.set_members(|members| members.retain(|member| *member != node));
    let operator = scenario.stage.access.operator()?;
    let started = Instant::now();
    while let Err(error) = operator.remove_member(node).await {
        ensure!(started.elapsed() < CHANGE_TIMEOUT, "failed to remove node {node}: {error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    scenario.testbed.kill(node)
}

/// Replaces a failed member with a spare node.
pub(super) async fn replace(scenario: &mut Scenario, lost: u64) -> FaultResult {
    remove_node(scenario, lost).await?;
    add_spare(scenario).await?;
    Ok(())
}

/// Adds a node and then removes another, with a bias towards the leader.
pub(super) async fn exchange(scenario: &mut Scenario) -> FaultResult {
    scenario.need_spare()?;
    let goes = scenario.victims(1).await?[0];
    scenario.installed(&format!(
        "node {} replaces node {goes}",
        scenario.spares.last().copied().unwrap_or_default()
    ));
    add_spare(scenario).await?;
    scenario.hold(0, 1000).await;
    remove_node(scenario, goes).await?;
    Ok(())
}

/// Transfers leadership repeatedly.
pub(super) async fn transfer_leadership(scenario: &mut Scenario) -> FaultResult {
    let operator = scenario.stage.access.operator()?;
    scenario.installed("repeated leadership transfers");
    for _ in 0..scenario.random.random_range(4..12) {
        let next = scenario.follower().await?;
        // The transfer may fail, as long as the cluster has a leader afterwards.
        drop(operator.move_leader(next).await);
        scenario.hold(50, 600).await;
    }
    Ok(())
}

/// Gracefully stops and restarts each node in turn.
pub(super) async fn rolling_restart(scenario: &mut Scenario) -> FaultResult {
    scenario.installed("one node at a time");
    for node in scenario.members.clone() {
        scenario.testbed.terminate(node).await?;
        scenario.testbed.start_node(node)?;
        scenario.wait_until_responsive(&[node]).await?;
        scenario.leader().await?;
        // During an upgrade, this is the time that each mix of versions runs under load.
        scenario.hold(1000, 3000).await;
    }
    Ok(())
}

/// Takes a backup under load, kills all nodes shortly afterwards, and restores a new incarnation on spare
/// nodes, in the steps of `docs/operating/restore.md`.
pub(super) async fn restore(scenario: &mut Scenario) -> FaultResult {
    let count = scenario.members.len();
    if scenario.spares.len() < count {
        return Err(FaultError::Skipped(format!("a restore requires {count} spare nodes")));
    }
    let backup = scenario.testbed.root_dir().join("backup");
    let rows_before_backup = scenario.stage.job_target.rows()?.len();
    fs::write(
        &backup,
        scenario.stage.access.operator()?.backup().await.context("failed to take a backup")?.body,
    )?;
    scenario.hold(500, 2000).await;
    scenario.installed("all nodes are lost");
    for node in scenario.members.clone() {
        scenario.testbed.kill(node)?;
    }
    let first = scenario.spares.pop().context("no spare node remains")?;
    let config = scenario.testbed.node(first)?.config().to_owned();
    let mut command = tokio::process::Command::from(scenario.testbed.ringfence());
    command.args(["cluster", "restore"]);
    let restored = command.arg(&backup).arg("--config").arg(config).output().await?;
    ensure_restored(&restored)?;
    scenario.testbed.start_node(first)?;
    scenario.set_members(|members| *members = vec![first]);
    for _ in 1..count {
        add_spare(scenario).await?;
    }
    scenario.stage.access.issue_credential().await?;

    // The agents have their new tokens, so only the freeze keeps them from retrying their jobs.
    scenario.hold(200, 1500).await;
    if let Err(error) = Box::pin(reconcile(scenario, rows_before_backup)).await {
        scenario.unexpected(&format!("the procedure after a restore failed: {error:#}"));
    }
    Ok(())
}

fn ensure_restored(restored: &std::process::Output) -> Result<()> {
    ensure!(
        restored.status.success(),
        "failed to restore the backup: {}",
        String::from_utf8_lossy(&restored.stderr)
    );
    Ok(())
}
