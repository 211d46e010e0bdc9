//! The audit journal is byte-identical on all nodes despite failures.
use crate::harness::{
    cluster::{Cluster, acquire},
    until,
};
use ringfence_protocol::api::AddMember;
use std::{collections::BTreeMap, fs};

/// The segments of a node's journal.
fn segments(cluster: &Cluster, id: u64) -> BTreeMap<String, Vec<u8>> {
    let directory = cluster.data_dir(id).join("audit");
    let files = fs::read_dir(directory).into_iter().flatten().map(|file| file.unwrap().path());
    let segments = files.filter(|file| file.extension().is_some_and(|extension| extension == "wal"));
    // A segment that is being created may be renamed before it is read.
    let read = |file: std::path::PathBuf| {
        Some((file.file_name()?.to_string_lossy().into_owned(), fs::read(&file).ok()?))
    };
    segments.filter_map(read).collect()
}

async fn all_the_same(cluster: &Cluster, nodes: &[u64]) {
    until(async || {
        let first = segments(cluster, nodes[0]);
        let same = !first.is_empty() && nodes.iter().all(|id| segments(cluster, *id) == first);
        same.then_some(())
    })
    .await;
}

#[tokio::test]
async fn journals_are_identical_after_kills_snapshots_and_catch_up() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let (_, client) = cluster.run().await;
    let late = cluster.leader().await % 3 + 1;
    cluster.kill(late);
    // A snapshot compacts the log 1,000 entries at a time, so write more than that.
    for at in 0..1300 {
        let lease = acquire(&client, &format!("svc/{at}"), 60_000).await;
        if at % 2 == 0 {
            client.api().release(lease.id).await.unwrap();
        }
    }
    cluster.spawn(late, false);
    all_the_same(&cluster, &[1, 2, 3]).await;
    assert!(
        cluster.log(late).contains("the journal is complete"),
        "it was given a snapshot, and fetched the rest"
    );
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.kill(leader);
        acquire(&client, &format!("svc/without-{leader}"), 60_000).await;
        cluster.spawn(leader, false);
    }
    acquire(&client, "svc/last", 60_000).await;
    all_the_same(&cluster, &[1, 2, 3]).await;
}

#[tokio::test]
async fn node_without_the_journal_fetches_it_before_becoming_ready() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let (_, client) = cluster.run().await;
    for at in 0..1100 {
        acquire(&client, &format!("svc/{at}"), 60_000).await;
    }
    let newcomer = cluster.spawn_newcomer();
    let operator = cluster.client(&cluster.operator);
    let request = AddMember { id: newcomer, peer: cluster.peer(newcomer), learner: false };
    until(async || operator.add_member(&request).await.ok()).await;
    all_the_same(&cluster, &[1, newcomer]).await;
    let loser = cluster.leader().await % 3 + 1;
    cluster.terminate(loser);
    fs::remove_dir_all(cluster.data_dir(loser).join("audit")).unwrap();
    let there = segments(&cluster, newcomer);
    cluster.spawn(loser, false);
    let itself = cluster.client_of(loser, &cluster.operator);
    until(async || itself.readyz().await.ok()).await;
    let fetched = segments(&cluster, loser);
    let has = |(name, bytes): (&String, &Vec<u8>)| {
        let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        fetched.get(name).is_some_and(|own| own.starts_with(&bytes[..written]))
    };
    assert!(there.iter().all(has), "it was ready, and lacked some of the journal");
    all_the_same(&cluster, &[loser, newcomer]).await;
}

#[tokio::test]
async fn node_cannot_join_without_the_clusters_audit_key() {
    let mut cluster = Cluster::start().await;
    let newcomer = cluster.spawn_newcomer();
    cluster.kill(newcomer);
    let config = fs::read_to_string(cluster.config(newcomer)).unwrap();
    fs::write(cluster.config(newcomer), config.replace("audit.key_file", "# audit.key_file")).unwrap();
    cluster.spawn(newcomer, false);
    let operator = cluster.client(&cluster.operator);
    let request = AddMember { id: newcomer, peer: cluster.peer(newcomer), learner: false };
    until(async || {
        let refused = operator.add_member(&request).await.unwrap_err().to_string();
        (refused.contains("audit.key_file") && refused.contains("node 4 encrypts its journals with no key"))
            .then_some(())
    })
    .await;
    assert_eq!(operator.cluster().await.unwrap().body.nodes.len(), 3);

    cluster.kill(newcomer);
    fs::write(cluster.config(newcomer), config).unwrap();
    cluster.spawn(newcomer, false);
    until(async || operator.add_member(&request).await.ok()).await;
    all_the_same(&cluster, &[1, newcomer]).await;
}
