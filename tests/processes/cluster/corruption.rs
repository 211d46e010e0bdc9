//! A node with a corrupt or replaced data directory fails with recovery instructions while the others keep
//! serving.
use crate::harness::{
    cluster::{Cluster, acquire},
    until,
};
use std::fs;

async fn ends(cluster: &mut Cluster, id: u64, says: &str) {
    until(async || cluster.log(id).contains(says).then_some(())).await;
}

#[tokio::test]
async fn log_corruption_stops_the_node_with_rejoin_instructions() {
    let mut cluster = Cluster::start().await;
    let (_, client) = cluster.run().await;
    for at in 0..50 {
        acquire(&client, &format!("svc/{at}"), 60_000).await;
    }
    let victim = cluster.leader().await % 3 + 1;
    cluster.kill(victim);
    let log = cluster.data_dir(victim).join("log");
    let mut segments: Vec<_> = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    let mut bytes = fs::read(&segments[0]).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    // Longer than a record's padding and end marker, which hold no data and have no checksum.
    bytes[used / 2..][..24].iter_mut().for_each(|byte| *byte ^= 0x40);
    fs::write(&segments[0], bytes).unwrap();
    cluster.spawn(victim, false);
    ends(&mut cluster, victim, "rejoin the cluster").await;
    assert!(cluster.log(victim).contains(".wal"), "the file is named");
    acquire(&client, "svc/after", 60_000).await;
}

#[tokio::test]
async fn lagging_node_installs_a_snapshot_and_restarts_from_it() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let (_, client) = cluster.run().await;
    let late = cluster.leader().await % 3 + 1;
    cluster.kill(late);
    let mut last = acquire(&client, "svc/0", 60_000).await;
    for at in 1..500 {
        last = acquire(&client, &format!("svc/{at}"), 60_000).await;
    }
    for _ in 0..2 {
        cluster.spawn(late, false);
        let itself = cluster.client_of(late, &cluster.orchestrator).with_stale_reads();
        let seen = until(async || itself.api().lease(last.id).await.ok()).await.body;
        assert_eq!(seen.fence, last.fence);
        ends(&mut cluster, late, "wrote a snapshot").await;
        cluster.kill(late);
    }
    let snapshots = fs::read_dir(cluster.data_dir(late).join("snapshots")).unwrap().count();
    assert!((1..=2).contains(&snapshots), "{snapshots} snapshots are kept");
}
