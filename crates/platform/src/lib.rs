//! The calls that differ between Linux and macOS.
pub mod connection;
pub mod job_control;
pub mod opened;
pub mod process;

use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    time::{ClockId, clock_gettime},
};
use std::{fs::File, io, time::Duration};

/// Returns the time since boot, including time spent asleep, which [`std::time::Instant`] omits.
#[must_use]
pub fn time_since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    // On macOS this clock continues during sleep, and `CLOCK_UPTIME_RAW` is the one that stops.
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    read(clock)
}

/// Returns the name of this machine.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the CPU time that the calling thread has used.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

fn read(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    // These conversions cannot fail: the time is non-negative and nanoseconds are below 10^9.
    Duration::new(now.tv_sec.try_into().unwrap_or(0), now.tv_nsec.try_into().unwrap_or(0))
}

/// Makes a file or directory durable, including its metadata.
///
/// # Errors
/// Fails if the data may not have reached the medium.
pub fn sync_all(file: &File) -> io::Result<()> {
    // On macOS, `fsync` leaves the data in the drive's cache.
    #[cfg(target_vendor = "apple")]
    return Ok(rustix::io::retry_on_intr(|| rustix::fs::fcntl_fullfsync(file))?);
    #[cfg(not(target_vendor = "apple"))]
    file.sync_all()
}

/// Makes a file's contents durable.
///
/// # Errors
/// Fails if the data may not have reached the medium.
pub fn sync_data(file: &File) -> io::Result<()> {
    if cfg!(target_vendor = "apple") { sync_all(file) } else { file.sync_data() }
}

/// Adds to the nice value of the calling thread. Does nothing where that would affect the whole process.
///
/// # Errors
/// Fails if the system rejects the change.
pub fn lower_thread_priority(increment: i32) -> io::Result<()> {
    // See setpriority(2), "C library/kernel differences".
    if cfg!(target_os = "linux") {
        rustix::process::nice(increment)?;
    }
    Ok(())
}

/// Allows or forbids transparent huge pages for this process, and returns the previous setting. Does nothing on macOS.
///
/// # Errors
/// Fails if the system rejects the change.
pub fn set_huge_pages(allowed: bool) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    {
        let were_allowed = !rustix::thread::transparent_huge_pages_are_disabled()?;
        rustix::thread::disable_transparent_huge_pages(!allowed)?;
        Ok(were_allowed)
    }
    #[cfg(not(target_os = "linux"))]
    Ok(allowed)
}

/// Raises the limit on open files as far as possible and returns it, or `None` if there is none.
#[must_use]
pub fn raise_open_file_limit() -> Option<u64> {
    /// macOS reports no hard limit, but can reject a soft limit above `OPEN_MAX`.
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let fallback = current.filter(|current| *current < OPEN_MAX).map(|_| Some(OPEN_MAX));
    let mut candidates = [maximum].into_iter().chain(fallback);
    candidates
        .find(|&current| setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok())
        .unwrap_or(current)
}

/// Returns the first port that the system assigns to outgoing connections.
#[must_use]
pub fn first_ephemeral_port() -> u16 {
    let default = if cfg!(target_os = "linux") { 32_768 } else { 49_152 };
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(default)
}
