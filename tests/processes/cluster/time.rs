//! Expiry by log time across stalls, quorum loss and restarts.
use crate::harness::{
    cluster::{Cluster, acquire, exclusive},
    until,
};
use ringfence_protocol::{
    ErrorCode,
    api::{LeaseState, RenewLease},
    problem::EndReason,
};
use rustix::process::Signal;
use std::time::{Duration, Instant};

#[tokio::test]
async fn deposed_leader_does_not_expire_a_lease_renewed_by_its_successor() {
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let (_, other) = cluster.run().await;
    let held = acquire(&holder, "svc/orders", 8000).await;
    let deposed = cluster.leader().await;
    cluster.signal(deposed, Signal::STOP);
    // Keep the old leader paused for longer than the TTL and the grace period, while the holder renews with the
    // new leader.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(11) {
        until(async || holder.api().renew(held.id, &RenewLease::new(None)).await.ok()).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    cluster.signal(deposed, Signal::CONT);
    // Once the resumed node serves a linearizable read, it has applied its successor's entries, and its own
    // earlier proposals can no longer commit.
    let woken = cluster.client_of(deposed, &cluster.orchestrator);
    let seen = until(async || woken.api().lease(held.id).await.ok()).await.body;
    assert_eq!((seen.state, seen.fence), (LeaseState::Held, held.fence));
    let refused = until(async || {
        other
            .api()
            .acquire(&exclusive("svc/orders", 1000), None)
            .await
            .map_or_else(|error| error.code().map(Some), |_| Some(None))
    });
    assert_eq!(refused.await, Some(ErrorCode::WriteSetConflict), "nobody else gets what is still held");
    let renewed = until(async || holder.api().renew(held.id, &RenewLease::new(None)).await.ok()).await.body;
    assert_eq!((renewed.state, renewed.fence), (LeaseState::Held, held.fence));
}

#[tokio::test]
async fn lease_overdue_during_quorum_loss_expires_soon_after_recovery() {
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let (_, other) = cluster.run().await;
    let held = acquire(&holder, "svc/orders", 2000).await;
    let leader = cluster.leader().await;
    let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
    for id in &followers {
        cluster.signal(*id, Signal::STOP);
    }
    // The outage lasts longer than the TTL.
    tokio::time::sleep(Duration::from_secs(5)).await;
    for id in &followers {
        cluster.signal(*id, Signal::CONT);
    }
    let next = acquire(&other, "svc/orders", 10_000).await;
    assert!(next.fence > held.fence);
    let ended = other.api().lease(held.id).await.unwrap().body;
    assert_eq!(ended.reason, Some(EndReason::Expired));
    assert!(ended.end_fence.is_some() && held.fence < ended.end_fence && ended.end_fence < next.fence);
}

#[tokio::test]
async fn full_restart_neither_shortens_nor_preserves_a_dead_holders_lease() {
    let mut cluster = Cluster::start().await;
    let (_, holder) = cluster.run().await;
    let (_, other) = cluster.run().await;
    let sent = Instant::now();
    let held = acquire(&holder, "svc/orders", 3000).await;
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.spawn(id, false);
    }
    cluster.leader().await;
    let led = Instant::now();
    let next = acquire(&other, "svc/orders", 10_000).await;
    assert!(sent.elapsed() >= Duration::from_millis(3000), "the lease was shortened");
    assert!(next.fence > held.fence);
    let grace =
        Duration::from_millis(cluster.client(&cluster.orchestrator).cluster().await.unwrap().body.grace_ms);
    // The margin covers elections, ticks and machine load, but is far below the delay of an expiry that
    // starts late.
    let limit = Duration::from_millis(3000) + grace + Duration::from_secs(5);
    assert!(led.elapsed() < limit, "the lease outlived the restart by {:?}", led.elapsed());
}
