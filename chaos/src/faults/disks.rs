//! Disk faults: no free space, stalls, I/O errors and corruption.
use super::{FaultError, FaultResult, Scenario, members};
use crate::testbed::{Mount, NetworkConditions};
use anyhow::{Context, Result};
use rand::RngExt;
use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Maximum time for a node to detect a disk fault, which may require reading all its data.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum number of written bytes for a log segment to count as in use.
const MIN_USED_BYTES: u64 = 4096;

pub(super) fn mount(scenario: &Scenario, node: u64) -> Result<&Mount, FaultError> {
    let mount = scenario.testbed.node(node)?.mount();
    mount.ok_or_else(|| FaultError::Skipped(format!("node {node} has no dedicated file system")))
}

/// Fills the disks of one or two nodes.
pub(super) async fn full(scenario: &mut Scenario) -> FaultResult {
    let count = scenario.random.random_range(1..=2);
    let victims = scenario.victims(count).await?;
    for node in &victims {
        mount(scenario, *node)?.leave_free(32 << 10)?;
    }
    scenario.installed(&format!("nodes {victims:?}"));
    scenario.hold(3000, 6000).await;
    Ok(())
}

/// Repeatedly stalls all writes and fsyncs of one node.
pub(super) async fn slow(scenario: &mut Scenario) -> FaultResult {
    let victim = scenario.victims(1).await?[0];
    mount(scenario, victim)?;
    scenario.installed(&format!("node {victim}"));
    let until = Instant::now() + Duration::from_secs(5);
    while Instant::now() < until {
        for frozen in [true, false] {
            mount(scenario, victim)?.freeze(frozen)?;
            let time = scenario.random.random_range(if frozen { 100..800 } else { 5..50 });
            tokio::time::sleep(Duration::from_millis(time)).await;
        }
    }
    Ok(())
}

/// Fails the next write or fsync of one node, which must then exit. Repairs the disk before the node
/// restarts.
pub(super) async fn failing(scenario: &mut Scenario) -> FaultResult {
    let victim = scenario.victims(1).await?[0];
    mount(scenario, victim)?.fail()?;
    scenario.installed(&format!("node {victim}"));
    if !scenario.testbed.wait_for_exit(victim, DETECTION_TIMEOUT).await? {
        scenario.unexpected(&format!("node {victim} kept running after its disk failed"));
        scenario.testbed.kill(victim)?;
    }
    scenario.hold(0, 1000).await;
    mount(scenario, victim)?.repair()?;
    Ok(())
}

/// Returns the newest log segment in use, its contents and the offset of its last nonzero byte.
fn last_written(data: &Path) -> Result<(PathBuf, Vec<u8>, u64)> {
    let mut segments: Vec<_> =
        fs::read_dir(data.join("log"))?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    for segment in segments.into_iter().rev() {
        let bytes = fs::read(&segment)?;
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        if last > MIN_USED_BYTES {
            return Ok((segment, bytes, last));
        }
    }
    anyhow::bail!("{} contains no log segment in use", data.display())
}

/// Number of bytes to scan for appended data.
const SCAN_BYTES: usize = 1 << 20;

/// Returns the offset of the last nonzero byte after `byte`, if any.
fn last_written_after(segment: &Path, byte: u64) -> Result<Option<u64>> {
    let mut added = vec![0; SCAN_BYTES];
    let read = fs::File::open(segment)?.read_at(&mut added, byte + 1)?;
    let last = added[..read].iter().rposition(|byte| *byte != 0);
    Ok(last.map(|last| byte + 1 + last as u64))
}

/// Maximum time to wait for a partitioned follower to write unacknowledged data.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Simulates power loss during a write, leaving only a prefix of the write on disk.
///
/// Acknowledged data was synced and must survive. The follower's outgoing traffic is therefore blocked first,
/// and only data that it appends afterwards is torn.
pub(super) async fn torn_tail(scenario: &mut Scenario) -> FaultResult {
    if !scenario.testbed.can_lose_packets() {
        return Err(FaultError::Skipped(
            "simulating power loss requires root and a testbed without relays".to_owned(),
        ));
    }
    let victim = scenario.follower().await?;
    let data = scenario.testbed.node(victim)?.data_dir().to_owned();
    let (segment, _, known) = last_written(&data)?;
    // Pause the node so that it writes nothing until the partition blocks its acknowledgements.
    scenario.testbed.pause(victim, true)?;
    let written = last_written_after(&segment, known)?.unwrap_or(known);
    // A write that is torn was never synced, so the watermark cannot have passed it.
    let watermark = data.join("log-watermark");
    let before = fs::read(&watermark).unwrap_or_default();
    let others = scenario.members.iter().filter(|node| **node != victim);
    let cut = others.map(|node| (victim, *node)).collect();
    scenario.set_network(&NetworkConditions { cut, ..NetworkConditions::default() })?;
    scenario.testbed.pause(victim, false)?;
    let started = Instant::now();
    let last = loop {
        if let Some(last) = last_written_after(&segment, written)? {
            break last;
        }
        if started.elapsed() > APPEND_TIMEOUT {
            return Err(anyhow::anyhow!("node {victim} did not append to its log after the partition").into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    scenario.testbed.lose_power(victim)?;
    let last = last_written_after(&segment, written)?.unwrap_or(last);
    let from = scenario.random.random_range(written + 1..=last);
    let zeros =
        vec![0; usize::try_from(last + 1 - from).context("the torn write's length does not fit in usize")?];
    fs::File::options().write(true).open(segment)?.write_all_at(&zeros, from)?;
    fs::write(watermark, before)?;
    scenario.installed(&format!(
        "node {victim} kept {} of the last {} bytes",
        from - written,
        last - written
    ));
    Ok(())
}

/// Distance between the two flipped bits, in bytes. A log record ends with a trailer of up to 15 bytes that
/// is redundant with its checksum, so corruption there is harmless and may go undetected.
const FLIP_DISTANCE_BYTES: u64 = 16;

/// Flips two bits in a stopped follower's log, at least one outside a record trailer. The node must detect
/// the corruption on restart, and is then replaced.
pub(super) async fn flipped_bit(scenario: &mut Scenario) -> FaultResult {
    scenario.need_spare()?;
    let victim = scenario.follower().await?;
    scenario.testbed.kill(victim)?;
    let (segment, bytes, last) = last_written(scenario.testbed.node(victim)?.data_dir())?;
    let at = scenario.random.random_range(last / 4..last / 2);
    let log = fs::File::options().write(true).open(segment)?;
    for at in [at, at + FLIP_DISTANCE_BYTES] {
        let flipped = bytes[usize::try_from(at).context("the segment offset does not fit in usize")?]
            ^ (1 << scenario.random.random_range(0..8));
        log.write_all_at(&[flipped], at)?;
    }
    scenario.testbed.start_node(victim)?;
    scenario.installed(&format!("node {victim}, byte {at} of its log"));
    if !scenario.testbed.wait_for_exit(victim, DETECTION_TIMEOUT).await? {
        scenario.unexpected(&format!("node {victim} kept running with a log corrupted at byte {at}"));
        scenario.testbed.kill(victim)?;
    }
    members::replace(scenario, victim).await
}
