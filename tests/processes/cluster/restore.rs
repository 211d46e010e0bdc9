//! Cluster restore: fences never decrease, and nothing from the previous incarnation is accepted as current.
use crate::harness::{
    cluster::{Cluster, acquire, code},
    until,
};
use ringfence::storage::backup;
use ringfence_client::{Client, Error};
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{AddMember, ClusterStatus, Lease, LeaseState, Verify},
    problem::EndReason,
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Output,
};

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn path(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

pub(crate) async fn take_backup(cluster: &Cluster, name: &str) -> PathBuf {
    let file = cluster.root().join(name);
    let taken = cluster.ringfence(&["cluster", "backup", &path(&file)]).await;
    assert!(taken.status.success(), "{}", text(&taken));
    file
}

async fn restore(cluster: &Cluster, arguments: &[&str]) -> Output {
    cluster.ringfence(&[&["cluster", "restore"], arguments].concat()).await
}

async fn status(cluster: &Cluster, id: u64) -> ClusterStatus {
    let client = cluster.client_of(id, &cluster.operator);
    until(async || client.cluster().await.ok().filter(|status| status.body.leader.is_some())).await.body
}

async fn token(cluster: &Cluster, role: &str) -> String {
    cluster.token(&cluster.operator, role).await
}

/// Verifies a grant as a target and returns the error.
async fn verify(cluster: &Cluster, grant: &str) -> Problem {
    let target = cluster.client(&token(cluster, "target").await);
    let question = serde_json::json!({"grant": grant, "resource": "svc/kept", "action": "deploy"});
    let question: Verify = serde_json::from_value(question).unwrap();
    target.api().verify(&question).await.unwrap_err().problem().unwrap().clone()
}

fn refusal<T>(response: Result<T, Error>) -> Problem {
    response.err().unwrap().problem().unwrap().clone()
}

/// Reads all files in a directory recursively.
fn content(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(content(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

fn set_aside(cluster: &Cluster, id: u64) {
    let directory = cluster.data_dir(id);
    fs::rename(&directory, directory.with_extension("before")).unwrap();
}

async fn next_grant(cluster: &mut Cluster) -> (Lease, Client) {
    cluster.orchestrator = token(cluster, "orchestrator").await;
    let (_, client) = cluster.run().await;
    (acquire(&client, "svc/kept", 60_000).await, client)
}

/// Restores a backup onto one empty node, starting a new incarnation. The other nodes must be added
/// afterwards.
pub(crate) async fn begin_next_incarnation(cluster: &mut Cluster, backup: &Path, id: u64) {
    let restored = restore(cluster, &[&path(backup), "--config", &path(&cluster.config(id))]).await;
    assert!(restored.status.success(), "{}", text(&restored));
    cluster.spawn(id, false);
    // Credentials are valid for one incarnation only.
    cluster.orchestrator = token(cluster, "orchestrator").await;
}

#[tokio::test]
async fn restore_issues_higher_fences_and_rejects_the_old_incarnation() {
    let mut cluster = Cluster::start().await;
    let (run, client) = cluster.run().await;
    let kept = acquire(&client, "svc/kept", 600_000).await;
    let before = status(&cluster, 1).await;
    let file = take_backup(&cluster, "monday.backup").await;
    let mut last = kept.clone();
    for at in 0..50 {
        last = acquire(&client, &format!("svc/lost-{at}"), 600_000).await;
    }
    for id in 1..=3 {
        cluster.kill(id);
    }
    let (backup, config) = (path(&file), path(&cluster.config(1)));
    let refused = restore(&cluster, &[&backup, "--config", &config]).await;
    assert!(text(&refused).contains("already belongs to a node"), "{}", text(&refused));
    set_aside(&cluster, 1);
    let restored = restore(&cluster, &[&backup, "--config", &config]).await;
    assert!(restored.status.success(), "{}", text(&restored));
    cluster.spawn(1, false);

    let after = status(&cluster, 1).await;
    assert_eq!(after.cluster, before.cluster);
    assert_ne!(after.incarnation, before.incarnation);
    assert!(after.term > before.term, "terms go on");
    assert_eq!(after.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1]);
    let void = cluster.client(&cluster.orchestrator).api().run(run.id).await;
    assert_eq!(code(void), Some(ErrorCode::CredentialRevoked));
    let (next, _) = next_grant(&mut cluster).await;
    assert!(next.fence > last.fence);
    assert!(next.fence.unwrap().get() >= 1_700_000_000 << 20, "the clock counts: {:?}", next.fence);

    let seen = cluster.client(&cluster.orchestrator).api().lease(kept.id).await.unwrap().body;
    assert_eq!((seen.state, seen.reason), (LeaseState::Ended, Some(EndReason::Restored)));
    assert!(seen.end_fence > last.fence && seen.end_fence < next.fence);
    for grant in [&kept.grant, &last.grant] {
        let judged = verify(&cluster, grant.as_deref().unwrap()).await;
        assert_eq!((judged.error, judged.reason), (ErrorCode::LeaseEnded, Some(EndReason::Restored)));
    }
    assert_eq!(
        refusal(client.api().lease(kept.id).await).status,
        401,
        "the run's credential is of the life before"
    );

    // A node of the previous incarnation can neither connect nor be added.
    cluster.spawn(2, false);
    until(async || cluster.log(2).contains("another incarnation of this one").then_some(())).await;
    let operator = cluster.client_of(1, &cluster.operator);
    let second = AddMember { id: 2, peer: cluster.peer(2), learner: false };
    let unfit = refusal(operator.add_member(&second).await);
    assert_eq!(unfit.error, ErrorCode::InvalidTransition);
    assert!(unfit.detail.contains("earlier incarnation"), "{}", unfit.detail);
    cluster.kill(2);
    cluster.wipe(2);
    cluster.spawn(2, false);
    // While the node catches up, the response is 202, and the request must be sent again.
    until(async || operator.add_member(&second).await.ok()?.body.voter.then_some(())).await;
    assert_eq!(status(&cluster, 2).await.incarnation, after.incarnation);
}

#[tokio::test]
async fn second_restore_of_a_backup_has_a_new_incarnation_and_higher_fences() {
    let mut cluster = Cluster::start().await;
    let file = path(&take_backup(&cluster, "monday.backup").await);
    for id in 1..=3 {
        cluster.kill(id);
    }
    let config = path(&cluster.config(1));
    let mut incarnations = Vec::new();
    for more in [&[][..], &["--keep-tokens"]] {
        // The fences move to the clock in the restore, and again when the sole node starts to lead. So the
        // pause counts from the previous grant, which follows both.
        if !incarnations.is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
        }
        fs::rename(cluster.data_dir(1), cluster.root().join(format!("aside-{}", incarnations.len())))
            .unwrap();
        let restored = restore(&cluster, &[&[file.as_str(), "--config", &config], more].concat()).await;
        assert!(restored.status.success(), "{}", text(&restored));
        cluster.spawn(1, false);
        let incarnation = status(&cluster, 1).await.incarnation;
        let tokens_are_good = cluster
            .client(&cluster.orchestrator)
            .api()
            .runs(&ringfence_client::RunFilter::default())
            .await
            .is_ok();
        assert_eq!(tokens_are_good, !more.is_empty());
        let orchestrator = cluster.orchestrator.clone();
        let (next, _) = next_grant(&mut cluster).await;
        cluster.orchestrator = orchestrator;
        incarnations.push((incarnation, next.fence));
        cluster.kill(1);
    }
    assert_ne!(incarnations[0].0, incarnations[1].0);
    let fence = |options: usize| incarnations[options].1.unwrap().get();
    assert!(fence(1) >= fence(0) + (1 << 20));

    // The date of a backup can be wrong.
    let (mut head, state) = backup::read(Path::new(&file)).unwrap();
    head.taken_unix_ms += 86_400_000;
    let ahead = cluster.root().join("ahead.backup");
    fs::write(&ahead, head.file(state.into()).unwrap().flatten().collect::<Vec<u8>>()).unwrap();
    fs::rename(cluster.data_dir(1), cluster.root().join("aside")).unwrap();
    let fences = restore(&cluster, &[&file, "--config", &config, "--fence-above", "9007199254740991"]).await;
    assert!(text(&fences).contains("exceeds the maximum"), "{}", text(&fences));
    assert!(!cluster.data_dir(1).exists());
    let warned = restore(&cluster, &[&path(&ahead), "--config", &config]).await;
    assert!(warned.status.success() && text(&warned).contains("but the clock says"), "{}", text(&warned));
}

#[tokio::test]
async fn restore_from_the_last_disk_loses_nothing_and_leaves_it_unchanged() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let (_, client) = cluster.run().await;
    let mut leases = Vec::new();
    for at in 0..300 {
        leases.push(acquire(&client, &format!("svc/{at}"), 600_000).await);
    }

    // Any two disks commit an entry, so even the leader's can lag. With a node down, a commit needs both others.
    let survivor = cluster.leader().await;
    cluster.kill(survivor % 3 + 1);
    leases.push(acquire(&client, "svc/last", 600_000).await);
    for id in 1..=3 {
        cluster.kill(id);
    }
    let before = content(&cluster.data_dir(survivor));
    let newcomer = cluster.prepare_newcomer();
    let from = path(&cluster.data_dir(survivor));
    let config = path(&cluster.config(newcomer));
    let restored = restore(&cluster, &["--from-data-dir", &from, "--config", &config]).await;
    assert!(restored.status.success(), "{}", text(&restored));
    assert!(before == content(&cluster.data_dir(survivor)), "the survivor's folder was changed");
    cluster.spawn(newcomer, false);
    status(&cluster, newcomer).await;
    let (next, client) = next_grant(&mut cluster).await;
    assert!(next.fence > leases.last().unwrap().fence);
    for lease in &leases {
        let seen = client.api().lease(lease.id).await.unwrap().body;
        assert_eq!((seen.fence, seen.reason), (lease.fence, Some(EndReason::Restored)));
    }
    assert!(!cluster.data_dir(newcomer).with_extension("source").exists());

    // No other node has a copy of this node's journal.
    cluster.terminate(newcomer);
    fs::remove_dir_all(cluster.data_dir(newcomer).join("audit")).unwrap();
    cluster.spawn(newcomer, false);
    until(async || {
        cluster.has_ended(newcomer).filter(|log| log.contains("no other node to fetch them from"))
    })
    .await;

    // A state recorded as diverged must not be restored by accident.
    fs::write(cluster.data_dir(survivor).join("diverged.json"), "{}").unwrap();
    let newcomer = cluster.prepare_newcomer();
    let config = path(&cluster.config(newcomer));
    let refused = restore(&cluster, &["--from-data-dir", &from, "--config", &config]).await;
    assert!(!refused.status.success() && text(&refused).contains("has diverged"), "{}", text(&refused));
}
