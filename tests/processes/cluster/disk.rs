//! Impact of and recovery from full and read-only disks, using dedicated file systems.
//!
//! Mounting requires root; these tests fail without it.
use crate::harness::mount::Mount;
use crate::harness::{
    cluster::{Cluster, acquire, code, exclusive},
    until,
};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, LeaseId,
    api::{CreateRun, Lease, LeaseState, RenewLease},
};

/// Enough space for all of these tests.
const AMPLE: &str = "size=192m";
/// Space for only the first log segment.
const TINY: &str = "size=17m";
/// Space for a new node's files and little else.
const NEARLY_FULL: &str = "size=38m";

/// Three nodes, each on a file system of its own.
async fn start() -> Cluster {
    Cluster::start_on(|_, directory| Some(Mount::memory(directory, AMPLE))).await
}

async fn says(cluster: &mut Cluster, id: u64, text: &str) {
    until(async || cluster.log(id).contains(text).then_some(())).await;
}

/// A run whose record in the log has more than 100 KiB.
fn bulky() -> CreateRun {
    let allow: Vec<_> = (0..220).map(|at| format!("{at}-{0}/{0}/{0}/{0}", "x".repeat(118))).collect();
    serde_json::from_value(serde_json::json!({"name": "bulky", "allow": allow})).unwrap()
}

/// Writes until node `id` waits for space.
async fn write_until_stalled(cluster: &mut Cluster, id: u64) {
    let orchestrator = cluster.client(&cluster.orchestrator);
    let bulky = bulky();
    let one = async || until(async || orchestrator.api().create_run(&bulky, None).await.ok()).await;
    for _ in 0..150 {
        if cluster.log(id).contains("log writes are stalled") {
            return;
        }
        tokio::join!(one(), one(), one(), one());
    }
    panic!("the log never filled the disk");
}

/// Asserts that all granted leases are still held with the same fences.
async fn all_held(client: &Client, granted: &[Lease]) {
    for lease in granted {
        let seen = until(async || client.api().lease(lease.id).await.ok()).await.body;
        assert_eq!((seen.state, seen.fence), (LeaseState::Held, lease.fence), "{}", lease.id);
    }
}

/// Waits until node `id` has applied a lease granted through the other nodes.
async fn catches_up(cluster: &Cluster, id: u64, lease: LeaseId) {
    let itself = cluster.client_of(id, &cluster.orchestrator).with_stale_reads();
    until(async || itself.api().lease(lease).await.ok()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn follower_with_full_disk_blocks_nothing_and_recovers_as_root() {
    let full = 2;
    let size = |id| if id == full { TINY } else { AMPLE };
    let mut cluster = Cluster::start_on(|id, directory| Some(Mount::memory(directory, size(id)))).await;
    let (_, client) = cluster.run().await;
    let mut granted = vec![acquire(&client, "svc/before", 3_600_000).await];
    write_until_stalled(&mut cluster, full).await;
    for at in 0..20 {
        granted.push(acquire(&client, &format!("svc/{at}"), 3_600_000).await);
    }
    assert!(cluster.is_alive(full), "a full disk does not end the node");
    // A full disk prevents neither shutdown nor startup.
    cluster.terminate(full);
    cluster.spawn(full, false);
    catches_up(&cluster, full, granted[0].id).await;
    Mount::resize(&cluster.data_dir(full), AMPLE);
    says(&mut cluster, full, "the disk has enough space again").await;
    catches_up(&cluster, full, granted[20].id).await;
    // With two nodes left, both elections and commits depend on the recovered node.
    cluster.kill(1);
    granted.push(acquire(&client, "svc/after", 3_600_000).await);
    all_held(&client, &granted).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn leader_with_full_disk_transfers_leadership_and_recovers_as_root() {
    let mut cluster = start().await;
    let (_, client) = cluster.run().await;
    let mut granted = vec![acquire(&client, "svc/before", 3_600_000).await];
    let full = cluster.leader().await;
    Mount::resize(&cluster.data_dir(full), NEARLY_FULL);
    let next = until(async || {
        granted.push(acquire(&client, &format!("svc/{}", granted.len()), 3_600_000).await);
        Some(cluster.leader().await).filter(|leader| *leader != full)
    })
    .await;
    // Clients see no disk-full error, because the other nodes have space.
    let scope = format!("svc/{}", granted.len());
    granted.push(client.api().acquire(&exclusive(&scope, 3_600_000), None).await.unwrap().body);
    assert!(cluster.log(full).contains("transferring leadership"));
    Mount::resize(&cluster.data_dir(full), AMPLE);
    says(&mut cluster, full, "the disk has enough space again").await;
    let other = (1..=3).find(|id| *id != full && *id != next).unwrap();
    cluster.kill(other);
    granted.push(acquire(&client, "svc/after", 3_600_000).await);
    cluster.spawn(other, false);
    cluster.kill(next);
    granted.push(acquire(&client, "svc/later", 3_600_000).await);
    all_held(&client, &granted).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_cluster_rejects_new_work_but_renews_and_releases_as_root() {
    let mut cluster = start().await;
    let (_, client) = cluster.run().await;
    let kept = acquire(&client, "svc/kept", 3_600_000).await;
    let given_back = acquire(&client, "svc/given-back", 3_600_000).await;
    for id in 1..=3 {
        Mount::resize(&cluster.data_dir(id), NEARLY_FULL);
    }
    let refused = until(async || {
        let asked = client.api().acquire(&exclusive("svc/new", 1000), None).await;
        // Retry while not all disks are known to be full or leadership is being transferred.
        code(asked).filter(|code| *code == ErrorCode::StorageFull)
    });
    refused.await;
    assert_eq!(
        code(cluster.client(&cluster.orchestrator).api().create_run(&bulky(), None).await),
        Some(ErrorCode::StorageFull)
    );
    until(async || client.api().renew(kept.id, &RenewLease::new(None)).await.ok()).await;
    let ended = until(async || client.api().release(given_back.id).await.ok()).await.body;
    assert_eq!(ended.state, LeaseState::Ended);
    // Nodes with full disks can still elect a leader.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    until(async || client.api().renew(kept.id, &RenewLease::new(None)).await.ok()).await;
    for id in 1..=3 {
        Mount::resize(&cluster.data_dir(id), AMPLE);
    }
    acquire(&client, "svc/given-back", 1000).await;
    all_held(&client, &[kept]).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn leader_with_hung_disk_keeps_serving_and_transfers_leadership_as_root() {
    let mut cluster = Cluster::start_on(|_, directory| Some(Mount::image(directory))).await;
    let (_, client) = cluster.run().await;
    let mut granted = vec![acquire(&client, "svc/before", 3_600_000).await];
    let hanging = cluster.leader().await;
    let frozen = Mount::freeze(&cluster.data_dir(hanging));
    // Leases granted before the transfer are persisted by the two followers.
    until(async || {
        let scope = format!("svc/{}", granted.len());
        granted.push(client.api().acquire(&exclusive(&scope, 3_600_000), None).await.ok()?.body);
        cluster.log(hanging).contains("transferring leadership").then_some(())
    })
    .await;
    let other = hanging % 3 + 1;
    until(async || cluster.leader_as_seen_by(other).await.filter(|leader| *leader != hanging)).await;
    granted.push(acquire(&client, "svc/between", 3_600_000).await);
    drop(frozen);
    catches_up(&cluster, hanging, granted.last().unwrap().id).await;
    cluster.kill(other);
    granted.push(acquire(&client, "svc/after", 3_600_000).await);
    all_held(&client, &granted).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn read_only_disk_stops_the_node_with_path_and_recovery_steps_as_root() {
    let mut cluster = Cluster::start_on(|id, directory| (id == 3).then(|| Mount::image(directory))).await;
    let (_, client) = cluster.run().await;
    acquire(&client, "svc/before", 60_000).await;
    Mount::fail(&cluster.data_dir(3));
    let mut at = 0;
    while cluster.is_alive(3) {
        acquire(&client, &format!("svc/{at}"), 60_000).await;
        at += 1;
    }
    let log = cluster.log(3);
    assert!(log.contains(".wal: Read-only file system") && log.contains("remount it read-write"), "{log}");
    cluster.kill(3);
    cluster.spawn(3, false);
    until(async || (!cluster.is_alive(3)).then_some(())).await;
    let log = cluster.log(3).split_off(log.len());
    assert!(log.contains("cannot lock") && log.contains("remount it read-write"), "{log}");
    acquire(&client, "svc/after", 60_000).await;
}
