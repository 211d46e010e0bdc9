//! The process tree of a command that runs under a lease.
//!
//! This module owns the command and all its descendants. This process becomes their subreaper, so it also
//! finds and stops a child that starts its own session.
//!
//! A command started from a terminal stays in the foreground process group, so that it can prompt for a
//! password. Any other command gets its own group, so that a signal sent to this process's group does not
//! reach it twice.
use crate::cli::{failure::Failure, output, signals::ReceivedSignal};
use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, kill_process_group, set_child_subreaper,
        waitpid,
    },
    termios::tcgetpgrp,
};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs, io, mem,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::ExitStatus,
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt,
    net::{UnixListener, UnixStream},
    process::{Child, Command},
};

/// Polling interval while waiting for processes to exit.
const POLL: Duration = Duration::from_millis(5);
/// Time to wait for a process that survives SIGKILL, such as one in uninterruptible sleep.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// An environment variable for the command. A value of `None` unsets it.
pub(super) type Variable = (&'static str, Option<OsString>);

/// A running command and its children.
pub(super) struct ProcessTree {
    supervisor: Child,
    /// Reports from the supervisor. Closing it stops the command.
    reports: UnixStream,
    status: Vec<u8>,
    pid: Option<Pid>,
    shares_terminal: bool,
    was_told_of: bool,
}

impl ProcessTree {
    /// Starts a command.
    ///
    /// # Errors
    /// Returns [`Failure::Command`] if the command cannot be started.
    pub(super) async fn start(
        command: &[OsString],
        variables: &[Variable],
        directory: &Path,
    ) -> Result<Self, Failure> {
        Self::spawn(command, variables, directory)
            .await
            .map_err(|source| Failure::Command { command: command[0].to_string_lossy().into_owned(), source })
    }

    async fn spawn(words: &[OsString], variables: &[Variable], directory: &Path) -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let socket = format!("ringfence-{:032x}", crate::ids::ulid_bits());
        let listener = UnixListener::bind(format!("\0{socket}"))?;
        let shares_terminal = has_terminal();
        let group = if shares_terminal { getpgrp().as_raw_pid() } else { 0 };
        // This path works even if an upgrade replaced the executable while the lease was queued.
        let mut command = Command::new("/proc/self/exe");
        command.args(["supervise", &socket, &group.to_string()]).arg(directory).arg("--").args(words);
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let mut supervisor = command.process_group(0).spawn()?;
        let expected = supervisor.id().map(u32::cast_signed);
        let mut reports = loop {
            // The supervisor may connect, report and exit before this process runs again.
            let exited = async {
                if supervisor.wait().await.is_ok_and(|status| status.success()) {
                    std::future::pending::<()>().await;
                }
            };
            let (stream, _) = tokio::select! {
                accepted = listener.accept() => accepted?,
                () = exited => return Err(io::Error::other("the supervisor process failed to start")),
            };
            // Any local user can connect to an abstract socket.
            if stream.peer_cred()?.pid() == expected {
                break stream;
            }
        };
        match reports.read_i32().await? {
            errno @ ..0 => Err(io::Error::from_raw_os_error(-errno)),
            pid => Ok(Self {
                supervisor,
                reports,
                status: Vec::new(),
                pid: Pid::from_raw(pid),
                shares_terminal,
                was_told_of: false,
            }),
        }
    }

    /// Waits until the command itself has ended. Cancel safe.
    pub(super) async fn ended(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.status.first_chunk() {
                return Ok(ExitStatus::from_raw(i32::from_be_bytes(*status)));
            }
            if self.reports.read_buf(&mut self.status).await? == 0 {
                return Err(io::Error::other("the supervisor process was killed"));
            }
        }
    }

    /// Forwards a received signal to the command.
    pub(super) fn signal(&self, ReceivedSignal { signal, was_typed }: ReceivedSignal) {
        match self.pid {
            // The terminal already signaled both processes. A hangup, however, goes only to the session
            // leader.
            _ if self.shares_terminal && was_typed && signal != Signal::HUP => {}
            _ if self.shares_terminal => self.signal_all(signal),
            // The group may have just exited. A stopped group needs SIGCONT before it can handle the signal.
            Some(group) => {
                if kill_process_group(group, signal) == Err(Errno::PERM) {
                    output::note("note: cannot forward the signal, because the command runs as another user");
                }
                kill_process_group(group, Signal::CONT).ok();
            }
            None => {}
        }
    }

    /// Reaps orphans. If the command is suspended, resumes it when it shares the terminal, and otherwise
    /// prints a warning.
    pub(super) fn reap_and_resume(&mut self) {
        let all = processes();
        let own = getpid().as_raw_pid();
        let is_command = |process: &Process| Some(process.pid) == self.pid.map(Pid::as_raw_pid);
        for orphan in all.iter().filter(|process| process.parent == own && !process.is_alive()) {
            if let Some(pid) = Pid::from_raw(orphan.pid).filter(|pid| !self.is_supervisor(*pid)) {
                waitpid(Some(pid), WaitOptions::NOHANG).ok();
            }
        }
        let stands_still = all.iter().any(|process| is_command(process) && process.state == STOPPED);
        if !stands_still {
            self.was_told_of = false;
        } else if self.shares_terminal {
            // Undo Ctrl-Z: the shell would not regain the terminal, and the lease would be held idle. Resume
            // the whole group, because the rest of a pipeline was suspended too.
            kill_process_group(getpgrp(), Signal::CONT).ok();
            self.signal_all(Signal::CONT);
        } else if !mem::replace(&mut self.was_told_of, true) {
            output::note(
                "note: the command is suspended and its lease is still held. If it needs the \
                 terminal, run `ringfence lease exec` in the foreground without redirecting \
                 standard input",
            );
        }
    }

    /// Stops the command and its descendants with SIGTERM, then SIGKILL after `grace`.
    ///
    /// Returns `true` as soon as all have exited, or `false` if any survives, such as a process of another
    /// user.
    pub(super) async fn stop(&mut self, grace: Duration) -> bool {
        if self.has_exited() {
            return true;
        }
        self.signal_all(Signal::TERM);
        if self.exits_within(grace).await {
            return true;
        }
        let started = Instant::now();
        while !self.has_exited() && started.elapsed() < KILL_TIMEOUT {
            // Repeat, because a process may have forked since the last scan.
            self.signal_all(Signal::KILL);
            tokio::time::sleep(POLL).await;
        }
        self.has_exited()
    }

    async fn exits_within(&mut self, limit: Duration) -> bool {
        let started = Instant::now();
        while started.elapsed() < limit {
            if self.has_exited() {
                return true;
            }
            tokio::time::sleep(POLL).await;
        }
        false
    }

    fn has_exited(&mut self) -> bool {
        let running = self.supervisor.try_wait().is_ok_and(|status| status.is_none());
        !running && descendants().is_empty()
    }

    fn is_supervisor(&self, pid: Pid) -> bool {
        self.supervisor.id() == Some(pid.as_raw_pid().cast_unsigned())
    }

    fn signal_all(&self, signal: Signal) {
        for pid in descendants().into_iter().filter(|pid| !self.is_supervisor(*pid)) {
            // The process may have exited since the scan, but its PID is not reused until it is reaped.
            kill_process(pid, signal).ok();
            kill_process(pid, Signal::CONT).ok();
        }
    }
}

/// Returns whether standard input is a terminal with this process in the foreground.
fn has_terminal() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}

/// Returns all live descendants. They belong to the command, because this process starts nothing else.
pub(super) fn descendants() -> Vec<Pid> {
    let all = processes();
    let mut known = BTreeSet::from([getpid().as_raw_pid()]);
    loop {
        let below = all.iter().filter(|process| known.contains(&process.parent));
        let grown: BTreeSet<i32> = below.map(|process| process.pid).chain(known.iter().copied()).collect();
        if grown.len() == known.len() {
            break;
        }
        known = grown;
    }
    let live = all.iter().filter(|process| process.is_alive() && known.contains(&process.pid));
    live.filter(|process| process.pid != getpid().as_raw_pid())
        .filter_map(|process| Pid::from_raw(process.pid))
        .collect()
}

/// The state of a process that a signal has stopped.
const STOPPED: char = 'T';

struct Process {
    pid: i32,
    parent: i32,
    state: char,
}

impl Process {
    const fn is_alive(&self) -> bool {
        !matches!(self.state, 'Z' | 'X')
    }
}

fn processes() -> Vec<Process> {
    let Ok(directory) = fs::read_dir("/proc") else { return Vec::new() };
    let pid = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
    directory.filter_map(pid).filter_map(read_process).collect()
}

/// Parses proc_pid_stat(5): `pid (name) state ppid …`. The name may contain spaces and parentheses.
fn read_process(pid: i32) -> Option<Process> {
    let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let (_, fields) = text.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let state = fields.next()?.chars().next()?;
    Some(Process { pid, parent: fields.next()?.parse().ok()?, state })
}
