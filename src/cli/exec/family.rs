//! The command that runs under a lease, with all its children.
//!
//! **Owns** the command and whatever comes of it. This process is made their reaper, so also a child that has made a session of its
//! own is found and stopped.
//!
//! A command that is started from a terminal stays in the group that reads from it, with this process: it can ask for a password. Any other
//! one has a group of its own, so that nobody's signal to this process's group reaches it twice.
use crate::cli::{failure::Failure, output, signals::Heard};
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

/// How often it is looked at whether all are gone.
const POLL: Duration = Duration::from_millis(5);
/// How long what can't be killed (a process in an uninterruptible wait) is waited for.
const KILL_LIMIT: Duration = Duration::from_secs(5);

/// A variable of the command's, and what it is; `None`: it has none of this name.
pub(super) type Variable = (&'static str, Option<OsString>);

/// A running command and its children.
pub(super) struct Family {
    supervisor: Child,
    /// Reports from the supervisor. Closing it stops the command.
    reports: UnixStream,
    status: Vec<u8>,
    pid: Option<Pid>,
    shares_terminal: bool,
    was_told_of: bool,
}

impl Family {
    /// Starts a command.
    ///
    /// # Errors
    /// [`Failure::Command`] where it can't be started.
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

    /// Passes a signal on that this process was sent.
    pub(super) fn signal(&self, Heard { signal, was_typed }: Heard) {
        match self.pid {
            // The terminal has sent it to both; that it is gone it tells the leader of the session alone.
            _ if self.shares_terminal && was_typed && signal != Signal::HUP => {}
            _ if self.shares_terminal => self.signal_all(signal),
            // A group that has just ended needs no signal. One that was stopped hears of none before it goes on.
            Some(group) => {
                if kill_process_group(group, signal) == Err(Errno::PERM) {
                    output::note("note: the command runs as somebody else, and can't be sent this signal");
                }
                kill_process_group(group, Signal::CONT).ok();
            }
            None => {}
        }
    }

    /// Looks after the command: what others have left behind is reaped, and a command that was stopped goes on, or is told of where it
    /// can't.
    pub(super) fn look_after(&mut self) {
        let all = processes();
        let own = getpid().as_raw_pid();
        let is_command = |process: &Process| Some(process.pid) == self.pid.map(Pid::as_raw_pid);
        for orphan in all.iter().filter(|process| process.parent == own && !process.lives()) {
            if let Some(pid) = Pid::from_raw(orphan.pid).filter(|pid| !self.is_supervisor(*pid)) {
                waitpid(Some(pid), WaitOptions::NOHANG).ok();
            }
        }
        let stands_still = all.iter().any(|process| is_command(process) && process.state == STOPPED);
        if !stands_still {
            self.was_told_of = false;
        } else if self.shares_terminal {
            // Ctrl-Z: nobody would get the terminal meanwhile, and the lease would be kept for nothing. It has stopped the rest of a
            // pipeline too.
            kill_process_group(getpgrp(), Signal::CONT).ok();
            self.signal_all(Signal::CONT);
        } else if !mem::replace(&mut self.was_told_of, true) {
            output::note(
                "note: the command stands still, and its lease is kept. It may want the terminal, which it only has where \
                 `ringfence lease exec` reads from it in the foreground",
            );
        }
    }

    /// Stops the command and all its children: TERM, and after `grace` KILL. Returns at once where none is left. Says whether all are gone:
    /// what runs as somebody else can't be stopped.
    pub(super) async fn stop(&mut self, grace: Duration) -> bool {
        if self.is_gone() {
            return true;
        }
        self.signal_all(Signal::TERM);
        if self.gone_within(grace).await {
            return true;
        }
        let started = Instant::now();
        while !self.is_gone() && started.elapsed() < KILL_LIMIT {
            // Again and again: a child may have been born since the last look.
            self.signal_all(Signal::KILL);
            tokio::time::sleep(POLL).await;
        }
        self.is_gone()
    }

    async fn gone_within(&mut self, limit: Duration) -> bool {
        let started = Instant::now();
        while started.elapsed() < limit {
            if self.is_gone() {
                return true;
            }
            tokio::time::sleep(POLL).await;
        }
        false
    }

    fn is_gone(&mut self) -> bool {
        let running = self.supervisor.try_wait().is_ok_and(|status| status.is_none());
        !running && descendants().is_empty()
    }

    fn is_supervisor(&self, pid: Pid) -> bool {
        self.supervisor.id() == Some(pid.as_raw_pid().cast_unsigned())
    }

    fn signal_all(&self, signal: Signal) {
        for pid in descendants().into_iter().filter(|pid| !self.is_supervisor(*pid)) {
            // It may have ended since it was found; its number isn't used again before it is reaped.
            kill_process(pid, signal).ok();
            kill_process(pid, Signal::CONT).ok();
        }
    }
}

/// Whether what is typed at a terminal comes to this process.
fn has_terminal() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}

/// All live processes below this one. They are the command's: nothing else is started here.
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
    let live = all.iter().filter(|process| process.lives() && known.contains(&process.pid));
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
    const fn lives(&self) -> bool {
        !matches!(self.state, 'Z' | 'X')
    }
}

fn processes() -> Vec<Process> {
    let Ok(folder) = fs::read_dir("/proc") else { return Vec::new() };
    let pid = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
    folder.filter_map(pid).filter_map(read_process).collect()
}

/// proc_pid_stat(5): `pid (name) state ppid …`; the name may have blanks and parentheses of its own.
fn read_process(pid: i32) -> Option<Process> {
    let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let (_, fields) = text.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let state = fields.next()?.chars().next()?;
    Some(Process { pid, parent: fields.next()?.parse().ok()?, state })
}
