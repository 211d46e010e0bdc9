//! The process tree of a command that runs under a lease.
//!
//! This module owns the command and all its descendants. On Linux this process becomes their subreaper, so it also
//! finds and stops a child that starts its own session.
//!
//! With a controlling terminal, the command stays in the process group of this process, so that prompts and job control
//! work. Otherwise it gets its own, by which a system without subreapers finds its orphans.
use super::{
    forwarding::{Audience, Witnesses},
    supervisor::{Order, OwnRun},
};
use crate::{confine::Sandbox, environment::Variable, workspace::Workspace};
use ringfence_platform::{
    job_control,
    process::{Descendants, Process, adopt_orphans, own_executable, processes, socket_address},
};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, waitpid},
};
use std::{
    ffi::OsString,
    io,
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    process::{Child, Command},
};

/// Polling interval while waiting for processes to exit.
const POLL: Duration = Duration::from_millis(5);
/// Time to wait for a process that survives SIGKILL, such as one in uninterruptible sleep.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A running command and its children.
pub struct ProcessTree {
    supervisor: Child,
    /// Reports from the supervisor. Closing it stops the command.
    reports: UnixStream,
    status: Vec<u8>,
    /// The reports about a confined command, and the IDs of the first process inside and of bubblewrap.
    confined: Option<(UnixStream, [Option<Pid>; 2])>,
    pid: Option<Pid>,
    /// They all belong to the command, except for the supervisor and the witnesses.
    descendants: Descendants,
    pub(super) witnesses: Witnesses,
    pub(super) shares_terminal: bool,
    pub(super) notify: fn(&str),
}

impl ProcessTree {
    /// Starts a command. The supervisor cleans up `own_run` if this process is killed.
    pub async fn start(
        words: &[OsString],
        variables: &[Variable],
        workspace: &Workspace,
        own_run: Option<OwnRun>,
        sandbox: Option<&Sandbox<'_>>,
    ) -> io::Result<Self> {
        let Some(sandbox) = sandbox else {
            return Self::supervised(words, variables, workspace, own_run, false).await;
        };
        let mut tree = Self::supervised(&sandbox.words(), variables, workspace, own_run, true).await?;
        if let Err(error) = tree.enter(sandbox, words, variables).await {
            // The supervisor would otherwise take this process for dead, and end its run.
            tree.stop(Duration::ZERO).await;
            return Err(error);
        }
        Ok(tree)
    }

    /// Starts the command inside bubblewrap, and follows it in place of that.
    async fn enter(
        &mut self,
        sandbox: &Sandbox<'_>,
        words: &[OsString],
        variables: &[Variable],
    ) -> io::Result<()> {
        let launch = sandbox.launch(words, variables, self.shares_terminal).map_err(io::Error::other)?;
        let (init, mut reports) = tokio::select! {
            connected = sandbox.connect() => connected?,
            _ = self.next_status() => return Err(sandbox.remedy()),
        };
        Sandbox::start(&mut reports, &launch).await?;
        // Without a report, the command may have started. The wait for its status then fails.
        let inner = reports.read_i32().await.unwrap_or(0);
        if inner < 0 {
            return Err(sandbox.explain(&words[0], io::Error::from_raw_os_error(-inner)));
        }
        self.confined = Some((reports, [Pid::from_raw(init), self.pid]));
        let command = processes()
            .into_iter()
            .flatten()
            .find(|process| process.parent == init && process.inner_id() == Some(inner));
        self.pid = command.and_then(|process| Pid::from_raw(process.pid));
        Ok(())
    }

    /// Kills every process of a confined command at once.
    pub fn kill_confined(&mut self) {
        if let Some((_, [Some(init), _])) = self.confined
            && self.supervisor.try_wait().is_ok_and(|status| status.is_none())
        {
            kill_process(init, Signal::KILL).ok();
        }
    }

    async fn supervised(
        words: &[OsString],
        variables: &[Variable],
        workspace: &Workspace,
        own_run: Option<OwnRun>,
        is_confined: bool,
    ) -> io::Result<Self> {
        adopt_orphans()?;
        let directory = workspace.directory();
        let listener = UnixListener::bind(socket_address(directory))?;
        let shares_terminal = std::fs::File::open("/dev/tty").is_ok();
        let witnesses = Witnesses::start(shares_terminal).await;
        let group = if shares_terminal { own_group().map(Pid::as_raw_pid) } else { Some(0) };
        let mut command = Command::new(own_executable()?);
        command
            .arg("supervise")
            .args(group.map(|group| format!("--group={group}")))
            .arg(directory)
            .args(own_run.map(|run| format!("--own-run={}", run.id)))
            .args(own_run.filter(|run| run.is_shared).map(|_| "--shared"))
            .args(is_confined.then_some("--confined"))
            .arg("--")
            .args(words);
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if group.is_some() {
            command.process_group(0);
        }
        let mut supervisor = job_control::unblocked(|| command.spawn())?;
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
                confined: None,
                notify: workspace.notify,
                pid: Pid::from_raw(pid),
                descendants: Descendants::new((!shares_terminal).then_some(pid)),
                shares_terminal,
                witnesses,
            }),
        }
    }

    /// Waits until the command itself has ended, is suspended or is continued. Cancel safe.
    pub(super) async fn next_status(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(&status) = self.status.first_chunk() {
                self.status.drain(..status.len());
                return Ok(ExitStatus::from_raw(i32::from_be_bytes(status)));
            }
            let reports = self.confined.as_mut().map_or(&mut self.reports, |(inside, _)| inside);
            if reports.read_buf(&mut self.status).await? == 0 {
                return Err(io::Error::other("the supervisor process was killed"));
            }
        }
    }

    /// Returns the process group in which the command has started.
    fn group(&self) -> Option<Pid> {
        if self.shares_terminal { own_group() } else { self.pid }
    }

    /// Passes on a signal to those of its audience that have not received it.
    pub(super) fn signal(&self, signal: Signal, audience: Audience) {
        let Some(command) = self.pid else { return };
        let send = |signal| match audience {
            Audience::Process => kill_process(command, signal),
            // A command such as `timeout` makes a group of its own, which would have been that of the job.
            Audience::Group if !self.shares_terminal || leads_group(command) => {
                kill_process_group(command, signal)
            }
            Audience::Group | Audience::Everyone => Ok(()),
        };
        if send(signal) == Err(Errno::PERM) && signal != Signal::WINCH {
            (self.notify)("note: cannot forward the signal, because the command runs as another user");
        }
        // A suspended process could not handle it.
        if super::forwarding::INTERRUPTS.contains(&signal) {
            send(Signal::CONT).ok();
        }
    }

    pub(super) async fn order(&mut self, order: Order) {
        self.reports.write_i32(order.encode()).await.ok();
    }

    /// Suspends this process as the command is, for at most `limit`, and then resumes the command if that has not passed.
    pub(super) async fn suspend(&mut self, by: Signal, limit: Duration, may_resume: impl FnOnce() -> bool) {
        self.order(Order::Suspended(limit)).await;
        job_control::suspend(by);
        self.order(Order::Resumed).await;
        if may_resume() {
            let stopped = self.job().into_iter().filter(Process::is_stopped);
            stopped
                .filter_map(|process| Pid::from_raw(process.pid))
                .for_each(|pid| kill_process(pid, Signal::CONT).unwrap_or(()));
        }
    }

    pub(super) fn is_suspended(&mut self) -> bool {
        self.processes().iter().any(|process| Pid::from_raw(process.pid) == self.pid && process.is_stopped())
    }

    fn is_helper(&self, pid: Pid) -> bool {
        self.is_supervisor(pid)
            || self.confined.iter().any(|(_, helpers)| helpers.contains(&Some(pid)))
            || self.witnesses.ids().contains(&pid.as_raw_pid())
    }

    /// Returns the live processes of the command, and reaps its orphans.
    pub fn processes(&mut self) -> Vec<Process> {
        let Some(all) = processes() else { return Vec::new() };
        // Without a subreaper, this is how a process is still known once its parent has exited.
        let (own, live) = (getpid().as_raw_pid(), self.descendants.within(&all));
        let id = |process: &Process| Pid::from_raw(process.pid).filter(|pid| !self.is_helper(*pid));
        for orphan in all.iter().filter(|process| process.parent == own && !process.is_alive()).filter_map(id)
        {
            waitpid(Some(orphan), WaitOptions::NOHANG).ok();
        }
        all.into_iter().filter(|process| id(process).is_some_and(|pid| live.contains(&pid))).collect()
    }

    /// Returns those that have not left the job, as a daemon does.
    pub(super) fn job(&mut self) -> Vec<Process> {
        let groups = [self.group(), self.pid];
        self.processes()
            .into_iter()
            .filter(|process| groups.contains(&Pid::from_raw(process.group)))
            .collect()
    }

    /// Lets the remaining processes outlive this one.
    pub async fn detach(mut self) {
        self.order(Order::Detach).await;
        tokio::time::timeout(KILL_TIMEOUT, self.supervisor.wait()).await.ok();
    }

    /// Stops the command and its descendants with SIGTERM, then SIGKILL after `grace`.
    ///
    /// Returns `true` as soon as all have exited, or `false` if any survives, such as a process of another
    /// user.
    pub async fn stop(&mut self, grace: Duration) -> bool {
        if self.has_exited() {
            return true;
        }
        self.signal_all(Signal::TERM);
        if self.exits_within(grace).await {
            return true;
        }
        self.kill_confined();
        let started = Instant::now();
        while !self.has_exited() && started.elapsed() < KILL_TIMEOUT {
            // Repeat, because a process may have forked since the last scan.
            self.signal_all(Signal::KILL);
            tokio::time::sleep(POLL).await;
        }
        self.has_exited()
    }

    /// Returns whether all processes end by themselves in time.
    pub async fn exits_within(&mut self, limit: Duration) -> bool {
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
        !running && self.descendants.scan().into_iter().all(|pid| self.is_helper(pid))
    }

    fn is_supervisor(&self, pid: Pid) -> bool {
        self.supervisor.id() == Some(pid.as_raw_pid().cast_unsigned())
    }

    fn signal_all(&mut self, signal: Signal) {
        for pid in self.descendants.scan().into_iter().filter(|pid| !self.is_helper(*pid)) {
            // The process may have exited since the scan, but its PID is not reused until it is reaped.
            kill_process(pid, signal).ok();
            kill_process(pid, Signal::CONT).ok();
        }
    }
}

/// Returns `None` if the group's leader is outside the PID namespace, as under confinement. `rustix` cannot express that.
pub(crate) fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

fn leads_group(process: Pid) -> bool {
    let process = nix::unistd::Pid::from_raw(process.as_raw_pid());
    nix::unistd::getpgid(Some(process)) == Ok(process)
}
