//! Description of the benchmark machine.
use crate::statistics::percentile;
use anyhow::{Context, Result};
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    time::{Duration, Instant},
};

/// Maximum number of fsync samples. Sampling also has a time limit, because one fsync takes from 0.1 ms to
/// 100 ms.
const MAX_SYNC_SAMPLES: usize = 200;
const SYNC_LIMIT: Duration = Duration::from_secs(2);

/// The machine shared by the servers and the load generator.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) processors: usize,
    pub(crate) model: String,
    pub(crate) kernel: String,
    pub(crate) file_system: String,
    /// Median time to append 4 KiB to a file and sync it.
    pub(crate) sync: Duration,
}

impl Machine {
    /// Inspects the machine and the disk that contains `directory`.
    pub(crate) fn inspect(directory: &Path) -> Result<Self> {
        let model = fs::read_to_string("/proc/cpuinfo")?;
        let model = model.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let mounts = fs::read_to_string("/proc/mounts")?;
        Ok(Self {
            processors: std::thread::available_parallelism()?.get(),
            model: model.map_or("unknown", |(_, name)| name).to_owned(),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned(),
            file_system: file_system(&mounts, &directory.canonicalize()?).unwrap_or("unknown").to_owned(),
            sync: sync(directory)?,
        })
    }
}

/// Returns the file system type of the longest mount point containing `path`. The last mount wins a tie.
fn file_system<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?, fields.next()?))
    });
    mounts
        .filter(|(point, _)| path.starts_with(point))
        .max_by_key(|(point, _)| point.len())
        .map(|(_, kind)| kind)
}

fn sync(directory: &Path) -> Result<Duration> {
    let path = directory.join("sync");
    let mut file = File::create(&path)?;
    let mut took = Vec::with_capacity(MAX_SYNC_SAMPLES);
    let first = Instant::now();
    while took.len() < MAX_SYNC_SAMPLES && first.elapsed() < SYNC_LIMIT {
        let started = Instant::now();
        file.write_all(&[7; 4_096])?;
        file.sync_data()?;
        took.push(started.elapsed());
    }
    fs::remove_file(path)?;
    took.sort_unstable();
    percentile(&took, 50).context("no fsync latencies were recorded")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_resolves_to_the_innermost_mount() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/b /tmp/x xfs rw 0 0\n";
        let kind = |path: &str| file_system(mounts, Path::new(path));
        assert_eq!(kind("/tmp/y"), Some("tmpfs"));
        assert_eq!(kind("/tmp/x/z"), Some("xfs"));
        assert_eq!(kind("/tmpfoo"), Some("ext4"));
    }
}
