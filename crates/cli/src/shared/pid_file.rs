//! The file through which other commands find a running `ringfence up`.
//!
//! That process holds a lock on it. After a crash or a reboot, its ID and its ports can belong to anything.
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    path::Path,
};

const NAME: &str = "up.pid";
/// The file that repeats the ID, with the place in which it is valid.
const PLACE_NAME: &str = "up.place";

/// Identifies the kernel and the PID namespace of this process. It is empty on systems other than Linux.
fn place() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    format!("{}{}", boot.trim(), fs::read_link("/proc/self/ns/pid").unwrap_or_default().display())
}

/// A running `ringfence up`.
pub struct Running {
    file: File,
    pid: Pid,
    is_elsewhere: bool,
    pub(crate) version: String,
}

/// Records this process as running for as long as the returned file is open. The caller must have locked `dir`.
pub fn create(dir: &Path) -> io::Result<File> {
    fs::write(dir.join(PLACE_NAME), format!("{} {}", std::process::id(), place()))?;
    let mut file = File::create(dir.join(NAME))?;
    writeln!(file, "{} {}", std::process::id(), env!("CARGO_PKG_VERSION"))?;
    file.lock()?;
    Ok(file)
}

/// Returns the process that runs the cluster in `dir`.
pub fn find(dir: &Path) -> Option<Running> {
    let file = File::open(dir.join(NAME))
        .ok()
        .filter(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))?;
    let text = io::read_to_string(&file).ok()?;
    let (pid, version) = text.trim().split_once(' ')?;
    let stored = fs::read_to_string(dir.join(PLACE_NAME)).unwrap_or_default();
    Some(Running {
        file,
        is_elsewhere: stored.split_once(' ').is_some_and(|(own, there)| own == pid && there != place()),
        pid: Pid::from_raw(pid.parse().ok().filter(|pid| *pid > 1)?)?,
        version: version.to_owned(),
    })
}

impl Running {
    /// Asks it to stop, and waits until it has stopped its gateway and its nodes.
    pub fn stop(self) -> io::Result<()> {
        if self.is_elsewhere {
            return Err(io::Error::other(
                "it runs in another container or machine; run `ringfence down` there",
            ));
        }
        match kill_process(self.pid, Signal::TERM) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => self.file.lock_shared(),
            Err(error) => Err(error.into()),
        }
    }
}
