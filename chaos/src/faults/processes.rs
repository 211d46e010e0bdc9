//! Process faults: crashes and pauses.
use super::{FaultResult, Scenario};

/// Sends `SIGKILL` to `count` nodes at the same time.
pub(super) async fn kill(scenario: &mut Scenario, count: usize) -> FaultResult {
    let victims = scenario.victims(count).await?;
    for node in &victims {
        scenario.testbed.kill(*node)?;
    }
    scenario.installed(&format!("nodes {victims:?}"));
    scenario.hold(0, 3000).await;
    Ok(())
}

/// Pauses `count` nodes, including the leader, with `SIGSTOP` for longer than the workloads' short TTLs.
pub(super) async fn pause(scenario: &mut Scenario, count: usize) -> FaultResult {
    let leader = scenario.leader().await?;
    let others = scenario.members.iter().copied().filter(|node| *node != leader);
    let victims: Vec<_> = std::iter::once(leader).chain(others).take(count).collect();
    for node in &victims {
        scenario.testbed.pause(*node, true)?;
    }
    scenario.installed(&format!("nodes {victims:?}"));
    scenario.hold(2000, 5000).await;
    Ok(())
}
