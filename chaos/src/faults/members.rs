//! Nodes that come and go on purpose, leadership that moves, and the next life of the cluster.
use super::{Scene, Struck, Trouble};
use anyhow::{Context, Result, ensure};
use rand::RngExt;
use ringfence_protocol::body::AddMember;
use std::{
    fs,
    time::{Duration, Instant},
};

/// How long a change of the members may take with all its tries.
const CHANGE_LIMIT: Duration = Duration::from_secs(30);

/// Takes a node in that was never part of the cluster.
async fn take_in(scene: &mut Scene) -> Result<u64> {
    let node = scene.spares.pop().context("no node is left")?;
    scene.bed.start_node(node)?;
    let wish = AddMember { id: node, peer: scene.bed.peer(node), learner: false };
    let operator = scene.stage.access.operator()?;
    let started = Instant::now();
    loop {
        match operator.add_member(&wish).await {
            Ok(added) if added.body.voter => break,
            Err(error) if started.elapsed() > CHANGE_LIMIT => {
                return Err(error).context("a node can't be added");
            }
            Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    scene.set_members(|members| members.push(node));
    Ok(node)
}

/// Takes a node out, whether it lives or not.
async fn take_out(scene: &mut Scene, node: u64) -> Result<()> {
    // It is not to come back when everything is healed, whatever comes of the request.
    scene.set_members(|members| members.retain(|member| *member != node));
    let operator = scene.stage.access.operator()?;
    let started = Instant::now();
    while let Err(error) = operator.remove_member(node).await {
        ensure!(started.elapsed() < CHANGE_LIMIT, "node {node} can't be removed: {error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    scene.bed.kill(node)
}

/// Another node for one that is lost.
pub(super) async fn replace(scene: &mut Scene, lost: u64) -> Struck {
    take_out(scene, lost).await?;
    take_in(scene).await?;
    Ok(())
}

/// One node comes, then another one goes, the leader as often as not.
pub(super) async fn exchange(scene: &mut Scene) -> Struck {
    scene.need_spare()?;
    let goes = scene.victims(1).await?[0];
    scene.installed(&format!("node {} for node {goes}", scene.spares.last().copied().unwrap_or_default()));
    take_in(scene).await?;
    scene.hold(0, 1000).await;
    take_out(scene, goes).await?;
    Ok(())
}

/// Leadership is handed over again and again.
pub(super) async fn hand_over(scene: &mut Scene) -> Struck {
    let operator = scene.stage.access.operator()?;
    scene.installed("again and again");
    for _ in 0..scene.random.random_range(4..12) {
        let next = scene.follower().await?;
        // Whether it takes it on or not: somebody has to lead afterwards.
        drop(operator.move_leader(next).await);
        scene.hold(50, 600).await;
    }
    Ok(())
}

/// Each node is stopped as an operator does it, and started again.
pub(super) async fn rolling_restart(scene: &mut Scene) -> Struck {
    scene.installed("one node after the other");
    for node in scene.members.clone() {
        scene.bed.terminate(node).await?;
        scene.bed.start_node(node)?;
        scene.answering(&[node]).await?;
        scene.leader().await?;
        // During an upgrade, this is the time that each mix of versions runs under load.
        scene.hold(1000, 3000).await;
    }
    Ok(())
}

/// A backup is taken under load. A little later all nodes are lost at once, and others begin the next life from it.
pub(super) async fn restore(scene: &mut Scene) -> Struck {
    let count = scene.members.len();
    if scene.spares.len() < count {
        return Err(Trouble::Skipped(format!("{count} nodes are needed that were never part of it")));
    }
    let backup = scene.bed.folder().join("backup");
    fs::write(&backup, scene.stage.access.operator()?.backup().await.context("no backup")?.body)?;
    scene.hold(500, 2000).await;
    scene.installed("all nodes are lost");
    for node in scene.members.clone() {
        scene.bed.kill(node)?;
    }
    let first = scene.spares.pop().context("no node is left")?;
    let config = scene.bed.node(first)?.config().to_owned();
    let mut command = tokio::process::Command::from(scene.bed.ringfence());
    let restored =
        command.args(["cluster", "restore"]).arg(&backup).arg("--config").arg(config).output().await?;
    ensure_restored(&restored)?;
    scene.bed.start_node(first)?;
    scene.set_members(|members| *members = vec![first]);
    scene.stage.access.renew().await?;
    for _ in 1..count {
        take_in(scene).await?;
    }
    Ok(())
}

fn ensure_restored(restored: &std::process::Output) -> Result<()> {
    ensure!(restored.status.success(), "no restore: {}", String::from_utf8_lossy(&restored.stderr));
    Ok(())
}
