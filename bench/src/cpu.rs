//! Process CPU time and system load, read from `/proc` (`proc(5)`).
//!
//! On a shared machine, CPU time is more stable than elapsed time.
use anyhow::{Context, Result};
use std::{collections::BTreeMap, fs, time::Duration};

/// Fields of `/proc/PID/stat`. Times are in clock ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stat {
    parent: u32,
    own: u64,
    /// CPU time of children that have exited and been reaped.
    of_ended_children: u64,
}

impl Stat {
    fn parse(line: &str) -> Option<Self> {
        // Skip the parenthesized command name, which may contain any character.
        let fields: Vec<_> = line.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = |nth: usize| fields.get(nth)?.parse::<u64>().ok();
        Some(Self {
            parent: fields.get(1)?.parse().ok()?,
            own: ticks(11)? + ticks(12)?,
            of_ended_children: ticks(13)? + ticks(14)?,
        })
    }
}

fn seconds(ticks: u64) -> Duration {
    Duration::from_secs(ticks) / u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(100)
}

/// Returns the cumulative CPU time of the given processes and their descendants.
pub(crate) fn server_time(roots: &[u32]) -> Result<Duration> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        // A process may exit during the scan.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok();
        if let Some(stat) = stat.as_deref().and_then(Stat::parse) {
            all.insert(pid, stat);
        }
    }
    Ok(seconds(process_tree_ticks(&all, roots)))
}

fn process_tree_ticks(all: &BTreeMap<u32, Stat>, roots: &[u32]) -> u64 {
    let belongs = |pid: u32| {
        let ancestors = std::iter::successors(Some(pid), |pid| all.get(pid).map(|stat| stat.parent));
        ancestors.take(all.len() + 1).any(|ancestor| roots.contains(&ancestor))
    };
    all.iter().filter(|(pid, _)| belongs(**pid)).map(|(_, stat)| stat.own + stat.of_ended_children).sum()
}

/// Returns the CPU time of this process, excluding its children, which are the servers.
pub(crate) fn client_time() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    Ok(seconds(Stat::parse(&stat).context("failed to parse /proc/self/stat")?.own))
}

/// Returns the one-minute load average, which includes the benchmark itself.
pub(crate) fn load_average() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|load| load.parse().ok()).unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parser_accepts_any_command_name() {
        let line = "7 (a) b) (c) S 1 7 7 0 -1 4194304 100 0 0 0 30 12 5 4 20 0 1 0 100 1000 10";
        assert_eq!(Stat::parse(line), Some(Stat { parent: 1, own: 42, of_ended_children: 9 }));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
    }

    #[test]
    fn cpu_time_includes_descendants_but_not_unrelated_processes() {
        let stat = |parent, own, of_ended_children| Stat { parent, own, of_ended_children };
        let all = BTreeMap::from([
            (1, stat(0, 1_000, 1_000)),
            (10, stat(1, 1, 2)),
            (11, stat(10, 4, 0)),
            (12, stat(11, 8, 0)),
            (20, stat(1, 500, 0)),
        ]);
        assert_eq!(process_tree_ticks(&all, &[10]), 15);
        assert_eq!(process_tree_ticks(&all, &[10, 20]), 515);
        assert_eq!(process_tree_ticks(&all, &[99]), 0);
    }
}
