//! Wall clock faults. No guarantee depends on the wall clock.
//!
//! libfaketime is preloaded to alter the wall clock. The monotonic clock is unaffected, as when an operator
//! or NTP sets the time. This needs no test hook, so the shipped binary can be tested.
use super::{FaultError, FaultResult, Scenario};
use crate::testbed::can_fake_time;
use rand::RngExt;

fn need_clocks() -> Result<(), FaultError> {
    if can_fake_time() {
        return Ok(());
    }
    Err(FaultError::Skipped("libfaketime is not installed".to_owned()))
}

/// Steps one node's clock forward or backward by seconds or hours.
pub(super) async fn jump(scenario: &mut Scenario) -> FaultResult {
    need_clocks()?;
    let victim = scenario.victims(1).await?[0];
    for _ in 0..scenario.random.random_range(2..5) {
        let most = if scenario.random.random_bool(0.5) { 10 } else { 7200 };
        let offset = scenario.random.random_range(-most..=most);
        scenario.testbed.node(victim)?.set_clock(&format!("{offset:+}"))?;
        scenario.installed(&format!("node {victim} by {offset} s"));
        scenario.hold(800, 2500).await;
    }
    Ok(())
}

/// Runs each node's clock at a different rate.
pub(super) async fn drift(scenario: &mut Scenario) -> FaultResult {
    need_clocks()?;
    let mut speeds = Vec::new();
    for node in scenario.members.clone() {
        let percent = scenario.random.random_range(50..300);
        scenario.testbed.node(node)?.set_clock(&format!("+0 x{}.{:02}", percent / 100, percent % 100))?;
        speeds.push(format!("node {node} at {percent} %"));
    }
    scenario.installed(&speeds.join(", "));
    scenario.hold(3000, 6000).await;
    Ok(())
}
