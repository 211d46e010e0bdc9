//! Disks that are full, slow, broken, or give back something else than was written.
use super::{Scene, Struck, Trouble, members};
use crate::bed::{Mount, Weather};
use anyhow::{Context, Result};
use rand::RngExt;
use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// How long a node may take to find out that its disk is damaged: it reads all of it.
const FIND_OUT: Duration = Duration::from_secs(30);
/// What no segment of the log that is in use has less of.
const LEAST_USED: u64 = 4096;

fn mount(scene: &Scene, node: u64) -> Result<&Mount, Trouble> {
    let mount = scene.bed.node(node)?.mount();
    mount.ok_or_else(|| Trouble::Skipped(format!("node {node} has no file system of its own")))
}

/// One disk, or those of a majority.
pub(super) async fn full(scene: &mut Scene) -> Struck {
    let count = scene.random.random_range(1..=2);
    let victims = scene.victims(count).await?;
    for node in &victims {
        mount(scene, *node)?.leave_free(32 << 10)?;
    }
    scene.installed(&format!("nodes {victims:?}"));
    scene.hold(3000, 6000).await;
    Ok(())
}

/// Every write and fsync of one node waits, again and again.
pub(super) async fn slow(scene: &mut Scene) -> Struck {
    let victim = scene.victims(1).await?[0];
    mount(scene, victim)?;
    scene.installed(&format!("node {victim}"));
    let until = Instant::now() + Duration::from_secs(5);
    while Instant::now() < until {
        for frozen in [true, false] {
            mount(scene, victim)?.freeze(frozen)?;
            let time = scene.random.random_range(if frozen { 100..800 } else { 5..50 });
            tokio::time::sleep(Duration::from_millis(time)).await;
        }
    }
    Ok(())
}

/// The next write or fsync of one node fails. The node has to end; its disk is put right before it starts again.
pub(super) async fn failing(scene: &mut Scene) -> Struck {
    let victim = scene.victims(1).await?[0];
    mount(scene, victim)?.fail()?;
    scene.installed(&format!("node {victim}"));
    if !scene.bed.has_ended(victim, FIND_OUT).await? {
        scene.unexpected(&format!("node {victim} goes on with a disk that takes nothing"));
        scene.bed.kill(victim)?;
    }
    scene.hold(0, 1000).await;
    mount(scene, victim)?.repair()?;
    Ok(())
}

/// The segment of the log that was written last, and where its last byte is.
fn last_written(data: &Path) -> Result<(PathBuf, Vec<u8>, u64)> {
    let mut segments: Vec<_> =
        fs::read_dir(data.join("log"))?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    for segment in segments.into_iter().rev() {
        let bytes = fs::read(&segment)?;
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        if last > LEAST_USED {
            return Ok((segment, bytes, last));
        }
    }
    anyhow::bail!("{} has no log that is in use", data.display())
}

/// How much of a segment is looked at for what was added.
const ADDED: usize = 1 << 20;

/// The last byte that was written behind this one.
fn written_behind(segment: &Path, byte: u64) -> Result<Option<u64>> {
    let mut added = vec![0; ADDED];
    let read = fs::File::open(segment)?.read_at(&mut added, byte + 1)?;
    let last = added[..read].iter().rposition(|byte| *byte != 0);
    Ok(last.map(|last| byte + 1 + last as u64))
}

/// How long a follower is waited for to write something that nobody hears of.
const UNHEARD: Duration = Duration::from_secs(3);

/// A node loses its power while it writes: of what it wrote last only the beginning is on the disk.
///
/// What it had acknowledged must be there, as its disk has promised: so it is cut off first, goes on to take in what it
/// hears, and loses only some of what it wrote since.
pub(super) async fn torn_tail(scene: &mut Scene) -> Struck {
    if !scene.bed.can_lose_packets() {
        return Err(Trouble::Skipped(
            "a node can lose its power in a namespace only, which takes root".to_owned(),
        ));
    }
    let victim = scene.follower().await?;
    let data = scene.bed.node(victim)?.data_dir().to_owned();
    let (segment, _, known) = last_written(&data)?;
    // While it stands still nothing is written. Whatever it does afterwards nobody hears of.
    scene.bed.pause(victim, true)?;
    let heard = written_behind(&segment, known)?.unwrap_or(known);
    // A write that is torn was never synced, so the watermark cannot have passed it.
    let watermark = data.join("log-watermark");
    let before = fs::read(&watermark).unwrap_or_default();
    let others = scene.members.iter().filter(|node| **node != victim);
    let cut = others.map(|node| (victim, *node)).collect();
    scene.set_weather(&Weather { cut, ..Weather::default() })?;
    scene.bed.pause(victim, false)?;
    let started = Instant::now();
    let last = loop {
        if let Some(last) = written_behind(&segment, heard)? {
            break last;
        }
        if started.elapsed() > UNHEARD {
            return Err(anyhow::anyhow!("node {victim} wrote nothing more").into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    scene.bed.lose_power(victim)?;
    let last = written_behind(&segment, heard)?.unwrap_or(last);
    let from = scene.random.random_range(heard + 1..=last);
    let zeros = vec![0; usize::try_from(last + 1 - from).context("a few bytes")?];
    fs::File::options().write(true).open(segment)?.write_all_at(&zeros, from)?;
    fs::write(watermark, before)?;
    scene.installed(&format!("node {victim} has {} of the last {} bytes", from - heard, last - heard));
    Ok(())
}

/// A record of the log ends with a mark of at most 15 bytes that says what its checksum says too: a change in there does no harm,
/// and need not be noticed.
const BEYOND_A_MARK: u64 = 16;

/// Two bits of a node's log are others when it starts again, at least one of which counts. It has to notice, and is replaced.
pub(super) async fn flipped_bit(scene: &mut Scene) -> Struck {
    scene.need_spare()?;
    let victim = scene.follower().await?;
    scene.bed.kill(victim)?;
    let (segment, bytes, last) = last_written(scene.bed.node(victim)?.data_dir())?;
    let at = scene.random.random_range(last / 4..last / 2);
    let log = fs::File::options().write(true).open(segment)?;
    for at in [at, at + BEYOND_A_MARK] {
        let flipped =
            bytes[usize::try_from(at).context("an offset")?] ^ (1 << scene.random.random_range(0..8));
        log.write_all_at(&[flipped], at)?;
    }
    scene.bed.start_node(victim)?;
    scene.installed(&format!("node {victim}, byte {at} of its log"));
    if !scene.bed.has_ended(victim, FIND_OUT).await? {
        scene.unexpected(&format!("node {victim} goes on with a log that was changed at byte {at}"));
        scene.bed.kill(victim)?;
    }
    members::replace(scene, victim).await
}
