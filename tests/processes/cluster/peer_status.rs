//! Peer status polling: divergence detection, signing key rotation and feature levels.
use crate::harness::{
    cluster::{Cluster, acquire},
    until,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ringfence::storage::snapshot::SnapshotStore;
use ringfence_protocol::api::{CreateRun, Verify};
use std::{collections::BTreeSet, fs};

/// Changes one letter in a record of the newest snapshot, keeping the checksums valid.
fn edit_snapshot(cluster: &Cluster, id: u64, from: &[u8], to: &[u8]) {
    let directory = cluster.data_dir(id).join("snapshots");
    let newest = SnapshotStore::open(&directory).unwrap().list().unwrap().remove(0);
    let meta = newest.verify().unwrap().meta;
    let mut data = newest.read().unwrap();
    let at = data.windows(from.len()).position(|window| window == from).expect("the record is there");
    data[at..at + to.len()].copy_from_slice(to);
    let name = newest.path.file_stem().unwrap().to_str().unwrap().to_owned();
    let (_, term) = name.rsplit_once('-').unwrap();
    SnapshotStore::open(&directory).unwrap().write(newest.index, term, &meta, &data).unwrap();
}

#[tokio::test]
async fn diverged_node_stops_and_cannot_restart_while_others_keep_serving() {
    let mut cluster = Cluster::start_with("raft.snapshot_every = 200\nraft.compare_every_ms = 300\n").await;
    let body: CreateRun = serde_json::from_value(serde_json::json!({"name": "the-right-name"})).unwrap();
    cluster.client(&cluster.orchestrator).api().create_run(&body, None).await.unwrap();
    let (_, client) = cluster.run().await;
    for at in 0..450 {
        acquire(&client, &format!("svc/{at}"), 600_000).await;
    }
    let victim = cluster.leader().await % 3 + 1;
    until(async || cluster.log(victim).contains("wrote a snapshot").then_some(())).await;
    cluster.kill(victim);
    edit_snapshot(&cluster, victim, b"the-right-name", b"the-wrong-name");
    cluster.spawn(victim, false);
    let status = cluster.ended(victim).await;
    assert!(!status.success());
    let log = cluster.log(victim);
    assert!(log.contains("this node's state has diverged") && log.contains("majority="), "{log}");
    assert!(cluster.data_dir(victim).join("diverged.json").exists());

    cluster.spawn(victim, false);
    assert!(!cluster.ended(victim).await.success());
    assert!(cluster.log(victim).contains("only copy"));
    acquire(&client, "svc/after", 1000).await;
    let others: Vec<_> = (1..=3).filter(|id| *id != victim).collect();
    for id in others {
        assert!(cluster.is_running(id) && !cluster.log(id).contains("has diverged"));
    }
}

fn kid(token: &str) -> String {
    let head = URL_SAFE_NO_PAD.decode(token.split('.').next().unwrap()).unwrap();
    serde_json::from_slice::<serde_json::Value>(&head).unwrap()["kid"].as_str().unwrap().to_owned()
}

/// Checks that every node accepts a grant signed by every node, and returns the signing key IDs.
async fn all_accept(cluster: &Cluster, round: usize) -> BTreeSet<String> {
    let target = cluster.token(&cluster.operator, "target").await;
    let mut kids = BTreeSet::new();
    for signer in 1..=3 {
        let (run, _) = cluster.run().await;
        let resource = format!("svc/{round}-{signer}");
        let through = cluster.client_of(signer, run.token.as_deref().unwrap());
        let grant = acquire(&through, &resource, 60_000).await.grant.unwrap();
        let question = serde_json::json!({"grant": grant, "resource": resource, "action": "deploy"});
        let question: Verify = serde_json::from_value(question).unwrap();
        for judge in 1..=3 {
            let judged = cluster.client_of(judge, &target).api().verify(&question).await;
            judged.unwrap_or_else(|error| panic!("node {judge} refuses what node {signer} signed: {error}"));
        }
        kids.insert(kid(&grant));
    }
    kids
}

/// Restarts a node with another value of one setting.
async fn set(cluster: &mut Cluster, id: u64, setting: &str, value: &str) {
    let text = fs::read_to_string(cluster.config(id)).unwrap();
    let start = format!("{setting} = ");
    assert!(text.lines().any(|line| line.starts_with(&start)), "{text}");
    let changed = text
        .lines()
        .map(|line| if line.starts_with(&start) { format!("{start}{value}\n") } else { format!("{line}\n") });
    fs::write(cluster.config(id), changed.collect::<String>()).unwrap();
    cluster.terminate(id);
    cluster.spawn(id, false);
    let itself = cluster.client_of(id, &cluster.operator);
    until(async || itself.readyz().await.ok()).await;
}

#[tokio::test]
async fn rolling_key_rotation_rejects_no_grant() {
    let mut cluster = Cluster::start().await;
    let old = all_accept(&cluster, 0).await;
    assert_eq!(old.len(), 1);
    let made =
        cluster.ringfence(&["cluster", "keygen", cluster.root().join("new.pem").to_str().unwrap()]).await;
    assert!(made.status.success());
    for id in 1..=3 {
        set(&mut cluster, id, "signing.key_files", "[\"new.pem\", \"signing.pem\"]").await;
        let kids = all_accept(&cluster, usize::try_from(id).unwrap()).await;
        assert!(id == 3 || kids == old, "only some of the nodes publish the new key");
    }
    let mut round = 3;
    let new = until(async || {
        round += 1;
        let kids = all_accept(&cluster, round).await;
        kids.is_disjoint(&old).then_some(kids)
    });
    let new = new.await;
    assert_eq!(new.len(), 1);
    for id in 1..=3 {
        set(&mut cluster, id, "signing.key_files", "[\"new.pem\"]").await;
        assert_eq!(all_accept(&cluster, 1000 + usize::try_from(id).unwrap()).await, new);
    }
}

/// Waits until the metrics of each node have this line.
async fn all_say(cluster: &Cluster, wanted: &str) {
    for id in 1..=3 {
        let has_it = async || cluster.metrics(id).await?.lines().any(|line| line == wanted).then_some(());
        until(has_it).await;
    }
}

#[tokio::test]
async fn operation_retention_is_the_maximum_across_nodes() {
    const DAYS: &str = "operations.retention_days";
    let mut cluster = Cluster::start_with("operations.retention_days = 3\n").await;
    all_say(&cluster, "ringfence_operations_retention_days 3").await;
    set(&mut cluster, 1, DAYS, "30").await;
    all_say(&cluster, "ringfence_operations_retention_days 30").await;
    set(&mut cluster, 1, DAYS, "2").await;
    all_say(&cluster, "ringfence_operations_retention_days 3").await;
}
