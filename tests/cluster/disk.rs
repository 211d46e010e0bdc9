//! Full and read-only disks, on file systems of their own: what such a disk stops, what it doesn't, and how it heals.
//!
//! Mounting takes root; without it these tests fail.
use crate::cluster::{Cluster, acquire, code, exclusive, until};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, LeaseId,
    body::{CreateRun, Lease, LeaseState, RenewLease},
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// With this a node has all the space that these tests ask for.
const AMPLE: &str = "size=192m";
/// Takes the first segment of the log and nothing else.
const TINY: &str = "size=17m";
/// What a new node has written, and too little beside it for anything else.
const NEARLY_FULL: &str = "size=38m";

/// A file system that is mounted until this is dropped.
pub(crate) struct Mount(PathBuf);

fn run(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "{command:?} (as root?): {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

impl Mount {
    /// Memory that takes no more than it is told to.
    fn memory(folder: &Path, size: &str) -> Self {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", size, "tmpfs"]).arg(folder));
        Self(folder.to_owned())
    }

    /// A real file system in a file, which becomes read-only when it meets an error.
    fn image(folder: &Path) -> Self {
        let image = folder.with_extension("img");
        fs::File::create(&image).unwrap().set_len(96 << 20).unwrap();
        run(Command::new("mkfs.ext4").arg("-qF").arg(&image));
        run(Command::new("mount").args(["-o", "loop,errors=remount-ro"]).arg(image).arg(folder));
        Self(folder.to_owned())
    }

    fn resize(folder: &Path, size: &str) {
        run(Command::new("mount").args(["-o", &format!("remount,{size}")]).arg(folder));
    }

    /// Has everything that is written to the file system of [`Self::image`] wait.
    fn freeze(folder: &Path) -> Frozen {
        run(Command::new("fsfreeze").arg("-f").arg(folder));
        Frozen(folder.to_owned())
    }

    /// Has the file system of [`Self::image`] meet an error.
    fn fail(folder: &Path) {
        let device = run(Command::new("findmnt").args(["-no", "SOURCE"]).arg(folder));
        let name = device.trim().trim_start_matches("/dev/");
        fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "planted").unwrap();
    }
}

/// Until this is dropped, a write to the file system does not end.
struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        Command::new("fsfreeze").arg("-u").arg(&self.0).output().ok();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Lazily: a process that is just ending may still use it.
        Command::new("umount").arg("-l").arg(&self.0).output().ok();
    }
}

/// Three nodes, each on a file system of its own.
async fn start() -> Cluster {
    Cluster::start_on(|_, folder| Some(Mount::memory(folder, AMPLE))).await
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
    let one = async || until(async || orchestrator.create_run(&bulky, None).await.ok()).await;
    for _ in 0..150 {
        if cluster.log(id).contains("acknowledges nothing until there is space") {
            return;
        }
        tokio::join!(one(), one(), one(), one());
    }
    panic!("the log never filled the disk");
}

/// What was granted is still held, with the same fence.
async fn all_held(client: &Client, granted: &[Lease]) {
    for lease in granted {
        let seen = until(async || client.lease(lease.id).await.ok()).await.body;
        assert_eq!((seen.state, seen.fence), (LeaseState::Held, lease.fence), "{}", lease.id);
    }
}

/// Sees on node `id` itself what was granted through the others.
async fn catches_up(cluster: &Cluster, id: u64, lease: LeaseId) {
    let itself = cluster.client_of(id, &cluster.orchestrator).with_stale_reads();
    until(async || itself.lease(lease).await.ok()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_follower_holds_up_nobody_loses_nothing_and_votes_again_once_there_is_space_as_root() {
    let full = 2;
    let size = |id| if id == full { TINY } else { AMPLE };
    let mut cluster = Cluster::start_on(|id, folder| Some(Mount::memory(folder, size(id)))).await;
    let (_, client) = cluster.run().await;
    let mut granted = vec![acquire(&client, "svc/before", 3_600_000).await];
    write_until_stalled(&mut cluster, full).await;
    for at in 0..20 {
        granted.push(acquire(&client, &format!("svc/{at}"), 3_600_000).await);
    }
    assert!(cluster.is_alive(full), "a full disk does not end the node");
    // It stops when it is asked to, and a full disk is no reason not to start.
    cluster.terminate(full);
    cluster.spawn(full, false);
    catches_up(&cluster, full, granted[0].id).await;
    Mount::resize(&cluster.data_dir(full), AMPLE);
    says(&mut cluster, full, "the disk has enough space again").await;
    catches_up(&cluster, full, granted[20].id).await;
    // Of the two that are left it must be one: without its vote nobody leads, without its disk nothing is granted.
    cluster.kill(1);
    granted.push(acquire(&client, "svc/after", 3_600_000).await);
    all_held(&client, &granted).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_leader_hands_over_and_counts_again_once_there_is_space_as_root() {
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
    // Nobody was told that the disk is full: the others have space.
    let scope = format!("svc/{}", granted.len());
    granted.push(client.acquire(&exclusive(&scope, 3_600_000), None).await.unwrap().body);
    assert!(cluster.log(full).contains("handing leadership over"));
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
async fn with_all_disks_full_nothing_new_is_taken_and_what_is_held_can_be_kept_and_given_back_as_root() {
    let mut cluster = start().await;
    let (_, client) = cluster.run().await;
    let kept = acquire(&client, "svc/kept", 3_600_000).await;
    let given_back = acquire(&client, "svc/given-back", 3_600_000).await;
    for id in 1..=3 {
        Mount::resize(&cluster.data_dir(id), NEARLY_FULL);
    }
    let refused = until(async || {
        let asked = client.acquire(&exclusive("svc/new", 1000), None).await;
        // Not all are known to be full yet, or leadership is on its way.
        code(asked).filter(|code| *code == ErrorCode::StorageFull)
    });
    refused.await;
    assert_eq!(
        code(cluster.client(&cluster.orchestrator).create_run(&bulky(), None).await),
        Some(ErrorCode::StorageFull)
    );
    until(async || client.renew(kept.id, &RenewLease::default()).await.ok()).await;
    let ended = until(async || client.release(given_back.id).await.ok()).await.body;
    assert_eq!(ended.state, LeaseState::Ended);
    // Even a leader is found among them.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    until(async || client.renew(kept.id, &RenewLease::default()).await.ok()).await;
    for id in 1..=3 {
        Mount::resize(&cluster.data_dir(id), AMPLE);
    }
    acquire(&client, "svc/given-back", 1000).await;
    all_held(&client, &[kept]).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_leader_whose_disk_hangs_holds_up_nobody_and_hands_over_as_root() {
    let mut cluster = Cluster::start_on(|_, folder| Some(Mount::image(folder))).await;
    let (_, client) = cluster.run().await;
    let mut granted = vec![acquire(&client, "svc/before", 3_600_000).await];
    let hanging = cluster.leader().await;
    let frozen = Mount::freeze(&cluster.data_dir(hanging));
    // Those that are granted before it hands over are on the disks of the two others.
    until(async || {
        let scope = format!("svc/{}", granted.len());
        granted.push(client.acquire(&exclusive(&scope, 3_600_000), None).await.ok()?.body);
        cluster.log(hanging).contains("handing leadership over").then_some(())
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
async fn a_disk_that_has_become_read_only_stops_its_node_with_the_file_and_the_way_out_as_root() {
    let mut cluster = Cluster::start_on(|id, folder| (id == 3).then(|| Mount::image(folder))).await;
    let (_, client) = cluster.run().await;
    acquire(&client, "svc/before", 60_000).await;
    Mount::fail(&cluster.data_dir(3));
    let mut at = 0;
    while cluster.is_alive(3) {
        acquire(&client, &format!("svc/{at}"), 60_000).await;
        at += 1;
    }
    let log = cluster.log(3);
    assert!(log.contains(".wal: Read-only file system") && log.contains("mount it writable again"), "{log}");
    cluster.kill(3);
    cluster.spawn(3, false);
    until(async || (!cluster.is_alive(3)).then_some(())).await;
    let log = cluster.log(3).split_off(log.len());
    assert!(log.contains("cannot lock") && log.contains("mount it writable again"), "{log}");
    acquire(&client, "svc/after", 60_000).await;
}
