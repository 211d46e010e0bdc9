//! Membership changes, leadership transfers, rolling restarts and restores.
use super::{FaultError, FaultResult, Scenario};
use anyhow::{Context, Result, ensure};
use rand::RngExt;
use ringfence_protocol::body::AddMember;
use std::{
    fs,
    time::{Duration, Instant},
};

/// Timeout of a membership change, including retries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a spare node and adds it as a voter.
async fn add_spare(scene: &mut Scenario) -> Result<u64> {
    let node = scene.spares.pop().context("no spare node remains")?;
    scene.bed.start_node(node)?;
    let spec = AddMember { id: node, peer: scene.bed.peer(node), learner: false };
    let operator = scene.stage.access.operator()?;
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
    scene.set_members(|members| members.push(node));
    Ok(node)
}

/// Removes a member and kills it if it is running.
async fn remove_node(scene: &mut Scenario, node: u64) -> Result<()> {
    // Healing must not restart this node, even if the request fails.
    scene.set_members(|members| members.retain(|member| *member != node));
    let operator = scene.stage.access.operator()?;
    let started = Instant::now();
    while let Err(error) = operator.remove_member(node).await {
        ensure!(started.elapsed() < CHANGE_TIMEOUT, "failed to remove node {node}: {error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    scene.bed.kill(node)
}

/// Replaces a failed member with a spare node.
pub(super) async fn replace(scene: &mut Scenario, lost: u64) -> FaultResult {
    remove_node(scene, lost).await?;
    add_spare(scene).await?;
    Ok(())
}

/// Adds a node and then removes another, with a bias towards the leader.
pub(super) async fn exchange(scene: &mut Scenario) -> FaultResult {
    scene.need_spare()?;
    let goes = scene.victims(1).await?[0];
    scene.installed(&format!(
        "node {} replaces node {goes}",
        scene.spares.last().copied().unwrap_or_default()
    ));
    add_spare(scene).await?;
    scene.hold(0, 1000).await;
    remove_node(scene, goes).await?;
    Ok(())
}

/// Transfers leadership repeatedly.
pub(super) async fn transfer_leadership(scene: &mut Scenario) -> FaultResult {
    let operator = scene.stage.access.operator()?;
    scene.installed("repeated leadership transfers");
    for _ in 0..scene.random.random_range(4..12) {
        let next = scene.follower().await?;
        // The transfer may fail, as long as the cluster has a leader afterwards.
        drop(operator.move_leader(next).await);
        scene.hold(50, 600).await;
    }
    Ok(())
}

/// Gracefully stops and restarts each node in turn.
pub(super) async fn rolling_restart(scene: &mut Scenario) -> FaultResult {
    scene.installed("one node at a time");
    for node in scene.members.clone() {
        scene.bed.terminate(node).await?;
        scene.bed.start_node(node)?;
        scene.wait_until_responsive(&[node]).await?;
        scene.leader().await?;
        // During an upgrade, this is the time that each mix of versions runs under load.
        scene.hold(1000, 3000).await;
    }
    Ok(())
}

/// Takes a backup under load, kills all nodes shortly afterwards, and restores a new incarnation on spare
/// nodes.
pub(super) async fn restore(scene: &mut Scenario) -> FaultResult {
    let count = scene.members.len();
    if scene.spares.len() < count {
        return Err(FaultError::Skipped(format!("a restore requires {count} spare nodes")));
    }
    let backup = scene.bed.root_dir().join("backup");
    fs::write(
        &backup,
        scene.stage.access.operator()?.backup().await.context("failed to take a backup")?.body,
    )?;
    scene.hold(500, 2000).await;
    scene.installed("all nodes are lost");
    for node in scene.members.clone() {
        scene.bed.kill(node)?;
    }
    let first = scene.spares.pop().context("no spare node remains")?;
    let config = scene.bed.node(first)?.config().to_owned();
    let mut command = tokio::process::Command::from(scene.bed.ringfence());
    let restored =
        command.args(["cluster", "restore"]).arg(&backup).arg("--config").arg(config).output().await?;
    ensure_restored(&restored)?;
    scene.bed.start_node(first)?;
    scene.set_members(|members| *members = vec![first]);
    scene.stage.access.issue_credential().await?;
    for _ in 1..count {
        add_spare(scene).await?;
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
