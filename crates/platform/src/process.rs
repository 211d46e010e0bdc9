//! Processes and signals.
//!
//! Linux has `/proc`, subreapers and abstract sockets. Other systems get a portable strategy that needs only
//! POSIX `ps` and `sh`.
use rustix::process::{Pid, Signal, getpid};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Returns whether to use the portable strategy. Tests select it on Linux, in debug builds only.
pub(crate) fn is_portable() -> bool {
    !cfg!(target_os = "linux")
        || cfg!(debug_assertions) && std::env::var_os("RINGFENCE_TEST_PORTABLE").is_some()
}

/// Makes this process the parent of its orphaned descendants, and returns whether the system can do that.
///
/// # Errors
/// Fails if the system rejects the change.
pub fn adopt_orphans() -> io::Result<bool> {
    if is_portable() {
        return Ok(false);
    }
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(true)
}

/// Returns a path that runs this program. On Linux it works even after an upgrade has replaced the file.
///
/// # Errors
/// Fails if the system cannot locate the program.
pub fn own_executable() -> io::Result<PathBuf> {
    if is_portable() { std::env::current_exe() } else { Ok("/proc/self/exe".into()) }
}

/// Returns the address of a Unix socket that belongs to a private directory with a unique name.
///
/// Other local users may be able to connect to it. Remove its file, if it has one, once the peer has connected.
#[must_use]
pub fn socket_address(directory: &Path) -> PathBuf {
    /// macOS limits the path of a socket to 104 bytes.
    const MAX_PATH_BYTES: usize = 100;
    let (name, inside) = (directory.file_name().unwrap_or_default(), directory.join("s"));
    if !is_portable() {
        format!("\0{}", name.display()).into()
    } else if inside.as_os_str().len() <= MAX_PATH_BYTES {
        inside
    } else {
        Path::new("/tmp").join(name).with_extension("socket")
    }
}

/// Returns the signals other than INT, TERM, HUP and QUIT that terminate a process by default and can be caught.
#[must_use]
pub const fn other_terminating_signals() -> &'static [Signal] {
    &[
        Signal::USR1,
        Signal::USR2,
        Signal::ALARM,
        Signal::VTALARM,
        Signal::PROF,
        Signal::XCPU,
        Signal::XFSZ,
        Signal::ABORT,
        #[cfg(target_os = "linux")]
        Signal::IO,
        #[cfg(target_os = "linux")]
        Signal::POWER,
    ]
}

/// Returns those of `signals` that this process does not ignore.
#[must_use]
pub fn not_ignored(mut signals: Vec<i32>) -> Vec<i32> {
    if is_portable() {
        return trappable(&signals).unwrap_or(signals);
    }
    let ignored = signal_mask("self", "SigIgn:").unwrap_or(0);
    signals.retain(|signal| ignored >> (signal - 1) & 1 == 0);
    signals
}

/// See `proc_pid_status(5)`. The lowest bit is signal 1.
fn signal_mask(process: impl std::fmt::Display, name: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix(name))?.trim(), 16).ok()
}

/// A shell inherits ignored signals, and POSIX forbids it to trap them.
fn trappable(signals: &[i32]) -> Option<Vec<i32>> {
    let script = r#"for signal; do trap "echo $signal" "$signal"; kill -"$signal" $$; done"#;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, "sh"]).args(signals.iter().map(i32::to_string));
    let output = shell.output().ok().filter(|output| output.status.success())?;
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.parse().ok()).collect()
}

/// An entry of the process table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    /// The process ID.
    pub pid: i32,
    /// The ID of the parent.
    pub parent: i32,
    /// The ID of the process group.
    pub group: i32,
    state: char,
}

impl Process {
    /// Returns whether the process has not exited.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        !matches!(self.state, 'Z' | 'X')
    }

    /// Returns whether a signal has stopped the process.
    #[must_use]
    pub const fn is_stopped(&self) -> bool {
        self.state == 'T'
    }

    /// Returns whether the process is known to ignore a signal. Only Linux can tell.
    #[must_use]
    pub fn ignores(&self, signal: Signal) -> bool {
        signal_mask(self.pid, "SigIgn:").is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
    }

    /// Returns whether the process has a handler for a signal, or whether the system cannot tell.
    #[must_use]
    pub fn may_catch(&self, signal: Signal) -> bool {
        signal_mask(self.pid, "SigCgt:").is_none_or(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
    }

    /// Returns the ID that the process has in its own namespace. Only Linux can tell.
    #[must_use]
    pub fn inner_id(&self) -> Option<i32> {
        let status = fs::read(format!("/proc/{}/status", self.pid)).ok()?;
        String::from_utf8_lossy(&status)
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))?
            .split_whitespace()
            .last()?
            .parse()
            .ok()
    }

    /// Returns the name of the program, if the system can tell.
    #[must_use]
    pub fn name(&self) -> Option<String> {
        Some(fs::read_to_string(format!("/proc/{}/comm", self.pid)).ok()?.trim_end().to_owned())
    }

    /// Reads one process from `/proc`.
    #[must_use]
    pub fn with_id(pid: i32) -> Option<Self> {
        // See proc_pid_stat(5): `pid (name) state ppid pgid …`. The name may contain spaces and parentheses.
        let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
        Self::parse(pid, String::from_utf8_lossy(&text).rsplit_once(") ")?.1)
    }

    /// Parses `state ppid pgid`, which is the order of both sources.
    fn parse(pid: i32, fields: &str) -> Option<Self> {
        let mut fields = fields.split_whitespace();
        let state = fields.next()?.chars().next()?;
        Some(Self { pid, state, parent: fields.next()?.parse().ok()?, group: fields.next()?.parse().ok()? })
    }
}

/// Returns all processes, or `None` if they cannot be listed.
#[must_use]
pub fn processes() -> Option<Vec<Process>> {
    if is_portable() { list_with_ps() } else { list_proc() }
}

fn list_proc() -> Option<Vec<Process>> {
    let pid = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
    Some(fs::read_dir("/proc").ok()?.filter_map(pid).filter_map(Process::with_id).collect())
}

fn list_with_ps() -> Option<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid=", "-o", "pgid="]).stdout(Stdio::piped());
    let child = ps.stdin(Stdio::null()).spawn().ok()?;
    let own = child.id().cast_signed();
    let output = child.wait_with_output().ok().filter(|output| output.status.success())?;
    let read = |line: &str| {
        let (pid, fields) = line.trim_start().split_once(' ')?;
        Process::parse(pid.parse().ok()?, fields)
    };
    Some(
        String::from_utf8_lossy(&output.stdout).lines().filter_map(read).filter(|it| it.pid != own).collect(),
    )
}

/// Returns the command line of each process above this one that the system shows, with spaces between its words.
#[must_use]
pub fn ancestor_commands() -> Vec<String> {
    let table = if is_portable() { commands_with_ps() } else { BTreeMap::new() };
    let entry = |pid: i32| {
        if is_portable() {
            return table.get(&pid).cloned();
        }
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        Some((Process::with_id(pid)?.parent, String::from_utf8_lossy(&words).replace('\0', " ")))
    };

    // An ID that is reused during the walk could close a cycle.
    let mut seen = BTreeSet::new();
    let parent = |(pid, _): &(i32, String)| entry(*pid).filter(|_| seen.insert(*pid));
    std::iter::successors(entry(getpid().as_raw_pid()), parent).skip(1).map(|(_, command)| command).collect()
}

/// Returns the parent and the command line of each process.
fn commands_with_ps() -> BTreeMap<i32, (i32, String)> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-ww", "-o", "pid=", "-o", "ppid=", "-o", "args="]);
    let output = ps.output().map(|output| output.stdout).unwrap_or_default();
    let read = |line: &str| {
        let (pid, rest) = line.trim_start().split_once(' ')?;
        let (parent, command) = rest.trim_start().split_once(' ')?;
        Some((pid.parse().ok()?, (parent.parse().ok()?, command.to_owned())))
    };
    String::from_utf8_lossy(&output).lines().filter_map(read).collect()
}

/// The descendants of this process.
///
/// Without [`adopt_orphans`], an orphan is found only if it is in the command's process group or was seen by the
/// previous scan.
#[derive(Debug, Default)]
pub struct Descendants {
    group: Option<i32>,
    seen: BTreeSet<i32>,
}

impl Descendants {
    /// Starts tracking. `group` is the command's process group, if it has its own.
    #[must_use]
    pub fn new(group: Option<i32>) -> Self {
        Self { group, seen: BTreeSet::new() }
    }

    /// Returns the live descendants in `all`.
    pub fn within(&mut self, all: &[Process]) -> Vec<Pid> {
        let own = getpid().as_raw_pid();
        let is_known =
            |process: &&Process| self.seen.contains(&process.pid) || Some(process.group) == self.group;
        let orphans = all.iter().filter(|_| is_portable()).filter(is_known);
        let mut found: BTreeSet<i32> = orphans.map(|process| process.pid).chain([own]).collect();
        loop {
            let below: Vec<_> =
                all.iter().filter(|it| found.contains(&it.parent) && !found.contains(&it.pid)).collect();
            if below.is_empty() {
                break;
            }
            found.extend(below.into_iter().map(|process| process.pid));
        }
        // The ID of an empty group can be reused.
        self.group = self.group.filter(|group| all.iter().any(|process| process.group == *group));
        let live = all
            .iter()
            .filter(|process| process.is_alive() && process.pid != own && found.contains(&process.pid));
        self.seen = live.map(|process| process.pid).collect();
        self.seen.iter().filter_map(|pid| Pid::from_raw(*pid)).collect()
    }

    /// Returns the live descendants. If the scan fails, those of the previous one count as alive.
    pub fn scan(&mut self) -> Vec<Pid> {
        match processes() {
            Some(all) => self.within(&all),
            None => self.seen.iter().filter_map(|pid| Pid::from_raw(*pid)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reports_the_signals_that_are_not_ignored() {
        let signals = [Signal::USR1, Signal::TERM].map(Signal::as_raw).to_vec();
        assert_eq!(trappable(&signals), Some(signals));
    }

    #[test]
    fn a_child_is_a_descendant_until_it_exits() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let (pid, mut descendants) = (Pid::from_child(&child), Descendants::default());
        assert!(descendants.scan().contains(&pid));
        child.wait().unwrap();
        assert!(!descendants.scan().contains(&pid));
    }
}
