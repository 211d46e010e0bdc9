//! Wait queue fairness across a leader change.
use crate::harness::{
    cluster::{Cluster, acquire},
    until,
};
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    ResourceId, RunId,
    api::{AcquireLease, Lease},
};
use std::time::Duration;
use tokio::task::JoinSet;

const WAITERS: usize = 32;
const SCOPE: &str = "svc/orders";

fn lease_spec(scope: &str) -> AcquireLease {
    let body = serde_json::json!({"write_set": [{"scope": scope, "mode": "exclusive"}],
        "ttl_ms": 60_000, "wait_ms": 120_000});
    serde_json::from_value(body).unwrap()
}

/// Returns the waiting runs in order, or `None` if no node responds.
async fn queue(client: &Client) -> Option<Vec<RunId>> {
    let resource: ResourceId = SCOPE.parse().unwrap();
    let shown = client.resource(&resource).await.ok()?.body;
    Some(shown.waiting.iter().map(|waiter| waiter.run).collect())
}

#[tokio::test]
async fn waiters_are_granted_in_fifo_order_across_a_leader_change() {
    assert_fifo_across_leader_change(&mut Cluster::start().await).await;
}

#[tokio::test]
async fn dedicated_api_threads_preserve_queue_order_and_stop_cleanly() {
    let mut cluster = Cluster::start_with("api.threads = 2\n").await;
    assert_fifo_across_leader_change(&mut cluster).await;
    let leader = cluster.leader().await;
    // Check that the API threads actually serve the requests.
    until(async || cluster.metrics(leader).await.filter(|_| cluster.ticks_of_threads(leader, "api") > 2))
        .await;
    cluster.terminate(leader);
}

async fn assert_fifo_across_leader_change(cluster: &mut Cluster) {
    let (_, holder) = cluster.run().await;
    let mut held = acquire(&holder, SCOPE, 60_000).await;
    let mut holder = holder;
    let mut waiting = Vec::new();
    for number in 1..=WAITERS {
        let (run, client) = cluster.run().await;
        let asks = client.clone();
        let mut asked = JoinSet::new();
        asked.spawn(async move { asks.api().acquire(&lease_spec(SCOPE), None).await });
        waiting.push((run.id, client, asked));
        until(async || queue(&holder).await.filter(|waiting| waiting.len() == number)).await;
    }
    let arrived: Vec<_> = waiting.iter().map(|(run, ..)| *run).collect();
    for (number, (run, client, mut asked)) in waiting.into_iter().enumerate() {
        if number == WAITERS / 2 {
            let leader = cluster.leader().await;
            cluster.kill(leader);
            let left = until(async || queue(&client).await).await;
            assert_eq!(left, arrived[number..], "a change of leader keeps the queue");
            cluster.spawn(leader, false);
        }
        let lease = held.id;
        until(async || holder.api().release(lease).await.ok()).await;
        let granted: Lease = asked.join_next().await.unwrap().unwrap().unwrap().body;
        assert_eq!(granted.run, run, "waiter {number}");
        // No fence was consumed between the release and this grant.
        let next = held.fence.and_then(|fence| fence.get().checked_add(1));
        assert_eq!(granted.fence.map(ringfence_protocol::Fence::get), next, "waiter {number}");
        (held, holder) = (granted, client);
    }
}

#[tokio::test]
async fn waiter_keeps_its_position_when_failing_over_to_another_node() {
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let held = acquire(&holder, SCOPE, 60_000).await;
    let mut waiting = Vec::new();
    for number in 1..=6 {
        let (run, client) = cluster.run().await;
        let mut asked = JoinSet::new();
        // The other tests wait with the client library's polls, and this one with a blocking request.
        let call = Call::post("/v1/leases", &lease_spec(SCOPE)).waiting(Duration::from_secs(120));
        asked.spawn(async move { client.ask::<Lease>(call).await });
        waiting.push((run.id, asked));
        until(async || queue(&holder).await.filter(|waiting| waiting.len() == number)).await;
    }
    let arrived: Vec<_> = waiting.iter().map(|(run, _)| *run).collect();
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(follower);
    // Sleep for longer than a waiter stays queued without keepalives.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let left = until(async || queue(&holder).await).await;
    assert_eq!(left, arrived);
    holder.api().release(held.id).await.unwrap();
    let (first, mut asked) = waiting.remove(0);
    assert_eq!(asked.join_next().await.unwrap().unwrap().unwrap().body.run, first);
}
