//! Retry workload: resends requests with the same idempotency key, as after a lost response.
use super::agent::{Agent, entry};
use rand::RngExt;
use ringfence_protocol::Mode;

/// Lease TTL, long enough to outlast a fault so that retries find the lease still held.
const TTL_MS: u64 = 60_000;

/// Sends the same request for an uncontended scope several times, to any available node, then releases the
/// lease.
pub(super) async fn retry_loop(mut agent: Agent) {
    let scope = format!("repeat/{}", agent.number());
    while !agent.should_stop() {
        let Some(spec) = agent.lease_request(vec![entry(&scope, Mode::Exclusive)], TTL_MS, 0).await else {
            return;
        };
        let mut held = agent.acquire(&spec).await;
        for _ in 0..agent.random.random_range(1..5) {
            agent.pause(10, 900).await;
            held = agent.acquire(&spec).await.or(held);
        }
        // A request without a response may have been granted and would block the next one, so retry until the
        // outcome is known.
        while held.is_none() && agent.can_retry(&spec) && !agent.should_stop() {
            held = agent.acquire(&spec).await;
            agent.pause(50, 200).await;
        }
        if let Some(held) = held {
            agent.release(&held).await;
        }
    }
}
