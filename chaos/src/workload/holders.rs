//! Lease workloads: mutual exclusion, scope trees, renewal, queueing and stale holders.
use super::agent::{Agent, HeldLease, entry};
use crate::wire::ClientFaults;
use rand::RngExt;
use ringfence_protocol::{Mode, ResourceId, api::WriteSetEntry};

/// Lease TTL, short enough for leases to expire during a fault.
pub(super) const TTL_MS: u64 = 1500;
/// Range of a simulated holder pause, which exceeds the TTL.
const ASLEEP_MS: (u64, u64) = (1600, 3500);

/// Writes to two resources under exclusive leases. Some holders pause and then write even if their lease has
/// expired.
pub(super) async fn mutex(mut agent: Agent) {
    while !agent.should_stop() {
        let scope = agent.one_of(&["mutex/a", "mutex/b"]);
        let wait_ms = if agent.random.random_bool(0.5) { 0 } else { 500 };
        if let Some(held) = agent.lock(scope, TTL_MS, wait_ms).await {
            write_and_leave(&mut agent, &held, scope).await;
        }
        agent.pause(5, 60).await;
    }
}

async fn write_and_leave(agent: &mut Agent, held: &HeldLease, resource: &str) {
    let resource: ResourceId = resource.parse().expect("workload resource IDs are valid");
    let Some(mut version) = agent.read(&resource).await else { return };
    for _ in 0..agent.random.random_range(1..4) {
        if agent.random.random_bool(0.05) {
            agent.pause(ASLEEP_MS.0, ASLEEP_MS.1).await;
            // Read the version again after the pause, so that only fencing can reject the write.
            version = agent.read(&resource).await.unwrap_or(version);
        }
        if !agent.write(held, &resource, version).await {
            break;
        }
        version += 1;
        agent.pause(1, 30).await;
    }
    release_or_crash(agent, held, 0.85).await;
}

/// Releases the lease with probability `chance`. Otherwise, simulates a crash and lets it expire.
pub(super) async fn release_or_crash(agent: &mut Agent, held: &HeldLease, chance: f64) {
    let dies = ClientFaults::should_inject(&agent.stage.access.client_faults.dying);
    if !dies && agent.random.random_bool(chance) {
        agent.release(held).await;
    } else {
        agent.crash();
    }
}

const LEAVES: [&str; 5] = ["tree/a/x", "tree/a/y", "tree/a/z", "tree/b/x", "tree/b/y"];
const BRANCHES: [&str; 2] = ["tree/a/**", "tree/b/**"];

/// Picks a few non-overlapping scopes from the tree, with random modes.
fn random_write_set(agent: &mut Agent) -> Vec<WriteSetEntry> {
    let mode = |agent: &mut Agent| match agent.random.random_range(0..5) {
        0 | 1 => Mode::Exclusive,
        2 => Mode::Shared,
        _ => Mode::Optimistic,
    };
    if agent.random.random_bool(0.3) {
        let mode = mode(agent);
        return vec![entry(agent.one_of(&BRANCHES), mode)];
    }
    let mut leaves: Vec<_> = LEAVES.iter().filter(|_| agent.random.random_bool(0.4)).copied().collect();
    if leaves.is_empty() {
        leaves.push(agent.one_of(&LEAVES));
    }
    leaves.into_iter().map(|leaf| entry(leaf, mode(agent))).collect()
}

/// Acquires random write sets over a scope tree and writes within one of their scopes.
pub(super) async fn trees(mut agent: Agent) {
    while !agent.should_stop() {
        let part = random_write_set(&mut agent);
        let writable: Vec<_> = part.iter().filter(|entry| entry.mode != Mode::Shared).cloned().collect();
        let Some(spec) = agent.lease_request(part, TTL_MS, 0).await else { return };
        if let Some(held) = agent.acquire(&spec).await {
            match writable.first().map(|entry| entry.scope.as_str()) {
                Some(scope) => {
                    let leaf = scope.strip_suffix("/**").map(|branch| format!("{branch}/x"));
                    write_and_leave(&mut agent, &held, leaf.as_deref().unwrap_or(scope)).await;
                }
                None => agent.release(&held).await,
            }
        }
        agent.pause(5, 60).await;
    }
}

/// Renews leases for a few seconds, then releases them or lets them expire.
pub(super) async fn keepers(mut agent: Agent) {
    while !agent.should_stop() {
        let scope = agent.one_of(&["keep/a", "keep/b", "keep/c"]);
        if let Some(mut held) = agent.lock(scope, TTL_MS, 0).await {
            for _ in 0..agent.random.random_range(2..20) {
                agent.pause(200, 500).await;
                if !agent.renew(&mut held).await {
                    break;
                }
            }
            release_or_crash(&mut agent, &held, 0.5).await;
        }
        agent.pause(20, 200).await;
    }
}

/// Queues for one contended resource and holds it briefly.
pub(super) async fn queue(mut agent: Agent) {
    while !agent.should_stop() {
        if let Some(held) = agent.lock("queue/a", 2000, 4000).await {
            agent.pause(5, 60).await;
            release_or_crash(&mut agent, &held, 0.97).await;
        }
        agent.pause(1, 30).await;
    }
}

/// Simulates holders that ignore expiry. Each writes to its own resource until the target rejects it, under a
/// grant that also covers a contended exclusive scope.
pub(super) async fn late(mut agent: Agent) {
    let own = format!("late/{}", agent.number());
    let resource: ResourceId = own.parse().expect("a resource");
    while !agent.should_stop() {
        let write_set = vec![entry("shift/a/**", Mode::Exclusive), entry(&own, Mode::Exclusive)];
        let Some(spec) = agent.lease_request(write_set, 1000, 4000).await else { return };
        if let Some(held) = agent.acquire(&spec).await
            && let Some(mut version) = agent.read(&resource).await
        {
            while !agent.should_stop() && agent.write(&held, &resource, version).await {
                version += 1;
                agent.pause(2, 15).await;
            }
            agent.crash();
        }
        agent.pause(5, 50).await;
    }
}
