//! A retried request has one effect, even if responses are lost.
use crate::harness::{
    cluster::{Cluster, acquire, code, exclusive},
    until,
};
use ringfence_client::fresh_key;
use ringfence_protocol::{ErrorCode, api::EndRun};

#[tokio::test]
async fn acquire_retried_on_a_new_leader_returns_the_same_lease_and_fence() {
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let (_, other) = cluster.run().await;
    let key = fresh_key();
    let first = holder.api().acquire(&exclusive("svc/orders", 60_000), Some(key.clone())).await.unwrap();
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let again =
        until(async || holder.api().acquire(&exclusive("svc/orders", 60_000), Some(key.clone())).await.ok())
            .await;
    assert!(again.replayed);
    assert_eq!((again.body.id, again.body.fence), (first.body.id, first.body.fence));
    let refused = other.api().acquire(&exclusive("svc/orders", 1000), None).await;
    assert_eq!(code(refused), Some(ErrorCode::WriteSetConflict));
    let next = acquire(&other, "svc/other", 1000).await;
    assert_eq!(
        next.fence.unwrap().get(),
        first.body.fence.unwrap().get() + 1,
        "the repetition took no fence"
    );
}

#[tokio::test]
async fn acknowledged_write_is_visible_on_every_node() {
    let cluster = Cluster::start().await;
    let (run, _) = cluster.run().await;
    for (at, node) in (1..=3).cycle().take(12).enumerate() {
        let writer = cluster.client_of(node, run.token.as_deref().unwrap());
        let lease = writer.api().acquire(&exclusive(&format!("svc/{at}"), 60_000), None).await.unwrap().body;
        for reader in 1..=3 {
            let reader = cluster.client_of(reader, &cluster.orchestrator);
            assert_eq!(reader.api().lease(lease.id).await.unwrap().body.fence, lease.fence);
        }
    }
    let orchestrator = cluster.client(&cluster.orchestrator);
    let EndRun { reason } = EndRun { reason: "done".parse().unwrap() };
    orchestrator.api().end_run(run.id, reason, None).await.unwrap();
    for node in 1..=3 {
        let client = cluster.client_of(node, run.token.as_deref().unwrap());
        assert_eq!(
            code(client.api().acquire(&exclusive("svc/late", 1000), None).await),
            Some(ErrorCode::RunEnded)
        );
    }
}
