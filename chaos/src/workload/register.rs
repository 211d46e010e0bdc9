//! Lost-update workload: each writer increments the version that it read.
use super::agent::{Agent, entry};
use rand::RngExt;
use ringfence_protocol::{Mode, ResourceId};

/// Runs read-modify-write cycles. Optimistic grants do not exclude each other, so only the version check
/// prevents lost updates.
pub(super) async fn count(mut agent: Agent) {
    let resource: ResourceId = "register/a".parse().expect("a resource");
    while !agent.should_stop() {
        let write_set = vec![entry("register/a", Mode::Optimistic)];
        let Some(spec) = agent.lease_request(write_set, 5000, 0).await else { return };
        if let Some(held) = agent.acquire(&spec).await {
            for _ in 0..agent.random.random_range(5..20) {
                if let Some(version) = agent.read(&resource).await {
                    agent.pause(0, 40).await;
                    agent.write(&held, &resource, version).await;
                }
                agent.pause(10, 80).await;
            }
            agent.release(&held).await;
        }
        agent.pause(5, 100).await;
    }
}
