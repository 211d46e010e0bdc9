//! The process tree of a command that runs under a lease.
//!
//! This module owns the command and all its descendants. On Linux this process becomes their subreaper, so it also
//! finds and stops a child that starts its own session.
//!
//! A command started from a terminal stays in the foreground process group, so that it can prompt for a
//! password. Any other command gets its own group, so that a signal sent to this process's group does not
//! reach it twice.
use crate::cli::shared::{failure::Failure, output, signals::ReceivedSignal};
use ringfence_platform::process::{
    Descendants, Process, adopt_orphans, own_executable, processes, socket_address,
};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, kill_process_group, waitpid},
    termios::tcgetpgrp,
};
use std::{
    ffi::OsString,
    io, mem,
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
    /// They all belong to the command, because this process starts nothing else.
    descendants: Descendants,
    shares_terminal: bool,
    was_reported: bool,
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
        adopt_orphans()?;
        let listener = UnixListener::bind(socket_address(directory))?;
        let shares_terminal = has_terminal();
        let group = if shares_terminal { getpgrp().as_raw_pid() } else { 0 };
        let mut command = Command::new(own_executable()?);
        command.args(["supervise", &group.to_string()]).arg(directory).arg("--").args(words);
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
            // Other local users may be able to connect.
            if stream.peer_cred()?.pid() == expected {
                break stream;
            }
        };
        std::fs::remove_file(socket_address(directory)).ok();
        match reports.read_i32().await? {
            errno @ ..0 => Err(io::Error::from_raw_os_error(-errno)),
            pid => Ok(Self {
                supervisor,
                reports,
                status: Vec::new(),
                pid: Pid::from_raw(pid),
                descendants: Descendants::new((!shares_terminal).then_some(pid)),
                shares_terminal,
                was_reported: false,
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
    pub(super) fn signal(&mut self, ReceivedSignal { signal, was_typed }: ReceivedSignal) {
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
        let Some(all) = processes() else { return };
        // Without a subreaper, this is how a process is still known once its parent has exited.
        self.descendants.within(&all);
        let own = getpid().as_raw_pid();
        let is_command = |process: &Process| Some(process.pid) == self.pid.map(Pid::as_raw_pid);
        for orphan in all.iter().filter(|process| process.parent == own && !process.is_alive()) {
            if let Some(pid) = Pid::from_raw(orphan.pid).filter(|pid| !self.is_supervisor(*pid)) {
                waitpid(Some(pid), WaitOptions::NOHANG).ok();
            }
        }
        let stands_still = all.iter().any(|process| is_command(process) && process.is_stopped());
        if !stands_still {
            self.was_reported = false;
        } else if self.shares_terminal {
            // Undo Ctrl-Z: the shell would not regain the terminal, and the lease would be held idle. Resume
            // the whole group, because the rest of a pipeline was suspended too.
            kill_process_group(getpgrp(), Signal::CONT).ok();
            self.signal_all(Signal::CONT);
        } else if !mem::replace(&mut self.was_reported, true) {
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
        !running && self.descendants.scan().is_empty()
    }

    fn is_supervisor(&self, pid: Pid) -> bool {
        self.supervisor.id() == Some(pid.as_raw_pid().cast_unsigned())
    }

    fn signal_all(&mut self, signal: Signal) {
        for pid in self.descendants.scan().into_iter().filter(|pid| !self.is_supervisor(*pid)) {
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
