//! The command as a job of its caller: its signals, its suspension, and the processes that an interrupt leaves behind.
use super::{
    forwarding::{Audience, INTERRUPTS},
    own_group,
    tree::ProcessTree,
};
use crate::signals::{self, ReceivedSignal, Signals};
use nix::unistd::{getpgrp, getsid};
use ringfence_client::LeaseView;
use ringfence_platform::{job_control::STOP_SIGNALS, process::Process};
use rustix::process::{Pid, Signal, kill_current_process_group, kill_process};
use std::{
    collections::BTreeSet,
    io,
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
    time::{Duration, Instant},
};
use tokio::time::{interval, sleep, timeout};

/// The time after a signal within which the command's end or suspension counts as its effect.
const REACTION_TIME: Duration = Duration::from_secs(5);
/// The time for which the report of a signal can lag behind that of its effect.
const SIGNAL_LAG: Duration = Duration::from_millis(100);
const REAP_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_POLL: Duration = Duration::from_millis(100);
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// The time for which the rest of a job is awaited if it may not have been asked to end.
const HANDLED_WAIT: Duration = Duration::from_secs(30);
const MAX_NAMED: usize = 5;

/// A command whose signals are being passed on.
pub struct RunningJob<'a> {
    tree: &'a mut ProcessTree,
    signals: &'a mut Signals,
    lease: Option<&'a LeaseView>,
    /// The last signal that asked the job to end.
    interrupt: Option<(Signal, Audience, Instant)>,
    asked_to_stop: Option<Instant>,
}

/// Names some processes for a note.
pub fn describe(processes: &[Process]) -> String {
    let name = |it: &Process| {
        it.name().map_or_else(
            || format!("PID {}", it.pid),
            |name| format!("{} (PID {})", name.escape_debug(), it.pid),
        )
    };
    let more = (processes.len() > MAX_NAMED).then(|| format!("and {} more", processes.len() - MAX_NAMED));
    processes.iter().take(MAX_NAMED).map(name).chain(more).collect::<Vec<_>>().join(", ")
}

impl<'a> RunningJob<'a> {
    /// `lease` limits the time for which the job may be suspended.
    pub const fn new(
        tree: &'a mut ProcessTree,
        signals: &'a mut Signals,
        lease: Option<&'a LeaseView>,
    ) -> Self {
        Self { tree, signals, lease, interrupt: None, asked_to_stop: None }
    }

    /// Returns the status of the command, once no process of the job is still reacting to an interrupt.
    pub async fn run(&mut self) -> io::Result<ExitStatus> {
        let mut rounds = interval(REAP_INTERVAL);
        loop {
            let status = tokio::select! {
                biased;
                first = self.signals.next_of_any_kind() => {
                    self.forward(first, true).await;
                    continue;
                }
                status = self.tree.next_status() => status?,
                _ = rounds.tick() => {
                    self.tree.processes();
                    continue;
                }
            };
            let (stop, is_running) =
                (status.stopped_signal().and_then(Signal::from_named_raw), status.continued());
            if is_running {
                continue;
            }
            // The command can get a signal, and report its effect, before this process learns of its own copy.
            if self.interrupt.is_none()
                && status.code().is_none_or(|code| code > 128)
                && let Ok(first) = timeout(SIGNAL_LAG, self.signals.next_of_any_kind()).await
            {
                self.forward(first, stop.is_some()).await;
            }
            match stop {
                Some(by) => self.follow_suspension(by).await,
                None => {
                    self.await_rest(status).await;
                    return Ok(status);
                }
            }
        }
    }

    /// Whether a signal has asked the job to end.
    pub const fn was_interrupted(&self) -> bool {
        self.interrupt.is_some()
    }

    async fn forward(&mut self, first: ReceivedSignal, has_command: bool) {
        for (signal, audience) in self.tree.witnesses.classify(first, self.signals).await {
            if INTERRUPTS.contains(&signal) {
                self.interrupt = Some((signal, audience, Instant::now()));
            } else if STOP_SIGNALS.contains(&signal) {
                self.asked_to_stop = Some(Instant::now());
            }
            if has_command || audience != Audience::Process {
                self.tree.signal(signal, audience);
            }
        }
    }

    /// A shell waits for this process, so it regains the terminal only if this one is suspended too.
    async fn follow_suspension(&mut self, by: Signal) {
        let was_asked = self.asked_to_stop.take().is_some_and(|at| at.elapsed() < REACTION_TIME);
        if !self.tree.is_suspended() {
            return;
        }
        let is_orphaned = self.tree.shares_terminal && own_group().is_some() && getsid(None) == Ok(getpgrp());
        // No shell controls this job, so the system would have ignored the signal but for the supervisor.
        if is_orphaned && by != Signal::STOP {
            return kill_current_process_group(Signal::CONT).unwrap_or(());
        }
        if is_orphaned || !(was_asked || self.tree.shares_terminal) {
            if self.lease.is_some() {
                (self.tree.notify)("note: the command is suspended and its lease is still held");
            }
            return;
        }
        // The supervisor continues this process once the lease counts as lost, so that it stops the command in time.
        let (lease, left) = (self.lease, self.lease.map(LeaseView::remaining));
        if let Some(left) = left {
            (self.tree.notify)(&format!(
                "note: the lease expires while the command is suspended; resume it within {} s, or it is stopped",
                left.as_secs()
            ));
        }
        let limit = left.map_or(Duration::MAX, |left| left + Duration::from_millis(10));
        self.tree.suspend(by, limit, || lease.is_none_or(|lease| lease.lost().is_none())).await;
    }

    /// A shell ends at once on an interrupt, while its child may need the proxy and the lease to save its work.
    async fn await_rest(&mut self, status: ExitStatus) {
        let is_cause = |(signal, _, at): &(Signal, Audience, Instant)| {
            status.signal() == Some(signal.as_raw()) || at.elapsed() < REACTION_TIME
        };
        let Some((signal, audience, at)) = self.interrupt.filter(is_cause) else { return };
        if status.signal() == Some(Signal::INT.as_raw()) && audience != Audience::Process {
            signals::note_interrupt();
        }
        let (started, mut is_reported, mut signaled) = (Instant::now(), false, BTreeSet::new());
        // A command that has handled the signal may have passed it on, and a second one could abort its child.
        let was_handled = audience == Audience::Process && status.signal().is_none();
        loop {
            if !was_handled {
                self.pass_to_orphans(&mut signaled);
            }
            let rest: Vec<_> = self
                .tree
                .job()
                .into_iter()
                .filter(|process| !process.ignores(signal) && !process.is_stopped())
                .collect();
            if rest.is_empty()
                || (was_handled
                    && (started.elapsed() > HANDLED_WAIT || !rest.iter().any(|it| it.may_catch(signal))))
            {
                return;
            }
            if started.elapsed() > WAIT_NOTICE_DELAY && !std::mem::replace(&mut is_reported, true) {
                (self.tree.notify)(&format!(
                    "note: waiting for {} to end; interrupt again to stop waiting",
                    describe(&rest)
                ));
            }
            tokio::select! {
                first = self.signals.next() => self.forward(first, false).await,
                () = sleep(WAIT_POLL) => {}
            }
            // A hangup arrives twice, from the shell and from the terminal.
            if self.interrupt.is_some_and(|(signal, _, latest)| latest != at && signal != Signal::HUP) {
                return self.pass_to_orphans(&mut BTreeSet::new());
            }
        }
    }

    /// Passes an interrupt that only the command has had to each process that takes its place. Their own children may get
    /// it from them.
    fn pass_to_orphans(&mut self, signaled: &mut BTreeSet<i32>) {
        let Some((signal, Audience::Process, _)) = self.interrupt else { return };
        let job = self.tree.job();
        let orphans = job.iter().filter(|process| {
            job.iter().all(|other| other.pid != process.parent) && signaled.insert(process.pid)
        });
        for pid in orphans.filter_map(|process| Pid::from_raw(process.pid)) {
            kill_process(pid, signal).ok();
        }
    }
}
