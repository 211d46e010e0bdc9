//! Client tests over TCP in real time, with short TTLs and generous deadlines.
use crate::support::{Act, Cluster, What, hold, lease_spec, ms, tcp::Sockets};
use ringfence_client::{Client, Error, LeaseView, Lost};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Tolerance for scheduling delays.
const GENEROUS: Duration = Duration::from_secs(20);

async fn three() -> (Arc<Cluster>, Sockets, Client) {
    let cluster = Cluster::new();
    let sockets = Sockets::new().node(&cluster).await.node(&cluster).await.node(&cluster).await;
    let client = Client::new(sockets.urls.clone(), "secret").unwrap();
    (cluster, sockets, client)
}

async fn renewed_twice(cluster: &Cluster, view: &LeaseView) {
    let wanted = |cluster: &Cluster| {
        cluster.seen(What::Renew).iter().filter(|seen| seen.lease == Some(view.id())).count() > 1
    };
    timeout(GENEROUS, async {
        while !wanted(cluster) {
            sleep(ms(5)).await;
        }
    })
    .await
    .expect("renewals arrive");
}

async fn assert_lost_at_deadline(act: Act) {
    let (cluster, _sockets, client) = three().await;
    let leases =
        [client.hold(hold("a/b", 5000)).await.unwrap(), client.hold(hold("a/c", 5000)).await.unwrap()];
    for lease in &leases {
        renewed_twice(&cluster, lease).await;
    }
    cluster.script(move |_| act.clone());
    for lease in &leases {
        let began = Instant::now();
        while lease.check().is_ok() {
            // Compare with the cluster's table on every poll, so that the check does not depend on timing.
            assert!(cluster.is_held(lease.id()) || lease.check().is_err());
            assert!(began.elapsed() < GENEROUS);
            sleep(ms(5)).await;
        }
        timeout(GENEROUS, lease.cancelled()).await.unwrap();
        assert_eq!(lease.lost(), Some(Lost::DeadlinePassed));
    }
}

#[tokio::test]
async fn leases_time_out_when_nodes_hang() {
    assert_lost_at_deadline(Act::Hang).await;
}

#[tokio::test]
async fn leases_time_out_when_connections_break() {
    assert_lost_at_deadline(Act::Drop).await;
}

#[tokio::test]
async fn unknown_lease_is_lost_without_affecting_others_on_the_connection() {
    let (cluster, _sockets, client) = three().await;
    let gone = client.hold(hold("a/b", 6000)).await.unwrap();
    let kept = client.hold(hold("a/c", 6000)).await.unwrap();
    cluster.forget(gone.id());
    timeout(GENEROUS, gone.cancelled()).await.unwrap();
    assert_eq!(gone.lost(), Some(Lost::NotFound));
    renewed_twice(&cluster, &kept).await;
    assert!(kept.check().is_ok() && cluster.is_held(kept.id()));
}

#[tokio::test]
async fn disconnect_after_apply_is_retried_on_another_node_with_the_same_key() {
    let (cluster, _sockets, client) = three().await;
    cluster.script(|seen| if seen.nth == 1 { Act::DoThenDrop } else { Act::Respond });
    let response =
        timeout(GENEROUS, client.api().acquire(&lease_spec("a/b", 60_000), None)).await.unwrap().unwrap();
    assert!(response.replayed);
    assert_eq!((response.body.fence.unwrap().get(), cluster.granted()), (1, 1));
    let sent = cluster.seen(What::Acquire);
    assert_eq!((sent.len(), &sent[0].key), (2, &sent[1].key));
}

#[tokio::test]
async fn leases_survive_one_black_holed_node_of_three() {
    let cluster = Cluster::new();
    let sockets = Sockets::new().black_hole().await.node(&cluster).await.closed();
    let client = Client::new(sockets.urls.clone(), "secret").unwrap();
    cluster.script(
        |seen| {
            if seen.what == What::Renew && seen.nth % 2 == 0 { Act::Hang } else { Act::Respond }
        },
    );
    let lease = timeout(GENEROUS, client.hold(hold("a/b", 8000))).await.unwrap().unwrap();
    timeout(GENEROUS * 2, async {
        while cluster.seen(What::Renew).len() < 4 {
            assert!(lease.check().is_ok());
            sleep(ms(20)).await;
        }
    })
    .await
    .expect("renewals go on");
    timeout(GENEROUS, lease.release()).await.unwrap().unwrap();
    assert_eq!(cluster.held(), []);
}

#[tokio::test]
async fn closed_port_is_unreachable_and_black_hole_is_unknown() {
    let closed = Sockets::new().closed().closed();
    let client = Client::builder().nodes(closed.urls.clone()).deadline(ms(300)).build().unwrap();
    let error =
        timeout(GENEROUS, client.api().acquire(&lease_spec("a/b", 1000), None)).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");

    let holes = Sockets::new().black_hole().await.black_hole().await;
    let client = Client::builder().nodes(holes.urls.clone()).deadline(ms(3000)).build().unwrap();
    let error =
        timeout(GENEROUS, client.api().acquire(&lease_spec("a/b", 1000), None)).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Unknown { key: Some(_), .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_acquires_leak_no_lease_on_real_sockets_and_threads() {
    let (cluster, _sockets, client) = three().await;
    for round in 0..300_u64 {
        let acquire = client.hold(hold(&format!("svc/{}", round % 20), 60_000));
        drop(timeout(Duration::from_micros(rand::random_range(0..3000)), acquire).await);
    }
    timeout(GENEROUS, client.settled()).await.expect("the background work ends, long before the ttl");
    // A request that was interrupted in transit may be processed after the others.
    timeout(GENEROUS, async {
        while !cluster.held().is_empty() {
            sleep(ms(10)).await;
        }
    })
    .await
    .expect("no lease is left");
    let log = cluster.log();
    for lease in log.iter().filter_map(|seen| seen.lease) {
        let release = log.iter().position(|seen| seen.what == What::Release && seen.lease == Some(lease));
        let last = log.iter().rposition(|seen| seen.what == What::Renew && seen.lease == Some(lease));
        assert!(last <= release, "renewed after its release");
    }
}
