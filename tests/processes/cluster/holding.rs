//! Automatic lease renewal by the client library against a real cluster.
use crate::harness::{
    WAIT_LIMIT,
    cluster::{Cluster, exclusive},
    until,
};
use ringfence_client::{Hold, KeepAlive, LeaseView, Lost, RunHandle, RunLease};
use ringfence_protocol::{
    api::{AcquireLease, LeaseState, Run},
    problem::EndReason,
};
use std::{ops::Deref, pin::pin, time::Duration};
use tokio::{task::JoinSet, time::timeout};

const TTL_MS: u64 = 9000;

fn waiting(scope: &str, ttl_ms: u64) -> AcquireLease {
    let mut request = exclusive(scope, ttl_ms);
    request.wait_ms = Some(120_000);
    request
}

async fn many(run: &RunHandle, count: usize) -> Vec<RunLease> {
    let mut holds = JoinSet::new();
    for number in 0..count {
        let lease = run.lease(format!("svc/{number}")).ttl(Duration::from_millis(TTL_MS));
        holds.spawn(async move { lease.await.unwrap() });
    }
    holds.join_all().await
}

/// Waits until each lease has been renewed `times` more times.
async fn renewed(leases: &[impl Deref<Target = LeaseView> + Sync], times: usize) {
    for _ in 0..times {
        // Subscribe to all leases first. They renew in one batch, so waiting sequentially would take an
        // interval per lease.
        let mut grants: Vec<_> = leases.iter().map(|lease| lease.grants()).collect();
        grants.iter_mut().for_each(|grants| grants.mark_unchanged());
        for grants in &mut grants {
            timeout(WAIT_LIMIT, grants.changed()).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn batch_renewed_leases_outlive_their_ttl_and_the_leader() {
    let mut cluster = Cluster::start().await;
    let orchestrator = cluster.client(&cluster.orchestrator);
    let run = until(async || orchestrator.start_run("test").await.ok()).await;
    let mut leases = many(&run, 100).await;
    renewed(&leases, 1).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    renewed(&leases, 4).await;
    assert!(leases.iter().all(|lease| lease.check().is_ok()));

    let revoked = leases.swap_remove(7);
    let reason = "needed elsewhere".parse().unwrap();
    orchestrator.api().revoke_lease(revoked.id(), revoked.fence(), reason).await.unwrap();
    timeout(WAIT_LIMIT, revoked.cancelled()).await.unwrap();
    assert_eq!(revoked.lost(), Some(Lost::Ended(Some(EndReason::Revoked))));
    assert!(leases.iter().all(|lease| lease.check().is_ok()));

    drop((leases, revoked));
    let is_empty = |run: Run| run.leases.unwrap().is_empty().then_some(());
    until(async || is_empty(orchestrator.api().run(run.id()).await.ok()?.body)).await;
}

#[tokio::test]
async fn lease_queued_for_longer_than_its_ttl_is_usable_and_renewed() {
    let cluster = Cluster::start().await;
    let ((_, holder), (_, waits)) = (cluster.run().await, cluster.run().await);
    let held = holder.api().acquire(&exclusive("svc/orders", 60_000), None).await.unwrap().body;
    let request = waiting("svc/orders", 1000);
    let mut hold = pin!(waits.hold(Hold::of(request, KeepAlive::default()).unwrap()));
    let orchestrator = cluster.client(&cluster.orchestrator);
    let waited = async {
        until(async || {
            let resource = orchestrator.resource(&"svc/orders".parse().unwrap()).await.ok()?.body;
            (!resource.waiting.is_empty()).then_some(())
        })
        .await;
        // Wait longer than the TTL. A client that ignored the wait time would consider the lease expired on
        // arrival.
        tokio::time::sleep(Duration::from_millis(2500)).await;
        holder.api().release(held.id).await.unwrap();
    };
    let lease = tokio::select! {
        lease = &mut hold => lease,
        () = waited => timeout(WAIT_LIMIT, hold).await.unwrap(),
    };
    let lease = lease.unwrap();
    assert!(lease.check().is_ok());
    renewed(std::slice::from_ref(&lease), 2).await;
}

#[tokio::test]
async fn waiting_lease_can_be_polled_until_granted() {
    let cluster = Cluster::start().await;
    let ((_, holder), (_, waits)) = (cluster.run().await, cluster.run().await);
    let held = holder.api().acquire(&exclusive("svc/orders", 60_000), None).await.unwrap().body;
    let request = waiting("svc/orders", 10_000);
    let asked = waits.api().request_lease(&request, None).await.unwrap();
    assert_eq!((asked.status, asked.body.state), (202, LeaseState::Waiting));
    let (waits, holder) = (waits.api(), holder.api());
    let follows = waits.lease_wait(asked.body.id, Duration::from_secs(60));
    let (granted, released) = tokio::join!(follows, holder.release(held.id));
    released.unwrap();
    let granted = granted.unwrap().body;
    assert_eq!((granted.id, granted.state), (asked.body.id, LeaseState::Held));
    assert!(granted.grant.is_some());
}
