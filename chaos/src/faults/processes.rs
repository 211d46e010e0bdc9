//! Process faults: crashes and pauses.
use super::{FaultResult, Scenario};

/// Sends `SIGKILL` to `count` nodes at the same time.
pub(super) async fn kill(scene: &mut Scenario, count: usize) -> FaultResult {
    let victims = scene.victims(count).await?;
    for node in &victims {
        scene.bed.kill(*node)?;
    }
    scene.installed(&format!("nodes {victims:?}"));
    scene.hold(0, 3000).await;
    Ok(())
}

/// Pauses `count` nodes, including the leader, with `SIGSTOP` for longer than the workloads' short TTLs.
pub(super) async fn pause(scene: &mut Scenario, count: usize) -> FaultResult {
    let leader = scene.leader().await?;
    let others = scene.members.iter().copied().filter(|node| *node != leader);
    let victims: Vec<_> = std::iter::once(leader).chain(others).take(count).collect();
    for node in &victims {
        scene.bed.pause(*node, true)?;
    }
    scene.installed(&format!("nodes {victims:?}"));
    scene.hold(2000, 5000).await;
    Ok(())
}
