//! The supervision of a running command.
//!
//! The command and its descendants are stopped before the lease expires in the cluster. The lease counts as
//! lost locally one safety margin early (20% of the TTL, at most 5 s). Half of the margin separates SIGTERM
//! from SIGKILL, and the other half lets SIGKILL take effect.
//!
//! After a revocation, or if this process is killed, the grace period is at most 500 ms. If this process is
//! suspended (SIGSTOP), only fencing at the target rejects late writes.
use super::args::Job;
use crate::shared::{
    failure::Failure,
    output,
    signals::{self, Signals},
};
use ringfence_client::{BootInstant, Clock as _, LeaseView, Lost, SystemClock};
use ringfence_exec::{
    confine::Sandbox,
    environment::Variable,
    process::{
        ProcessTree, RunningJob, describe,
        supervisor::{self, OwnRun},
    },
    workspace::{GRANT, Workspace},
};
use std::{
    future::pending,
    os::unix::process::ExitStatusExt,
    process::{ExitCode, ExitStatus},
    time::Duration,
};
use tokio::time::interval;

/// Divisor of the TTL that gives the time reserved for stopping the command.
const MARGIN_DIVISOR: u32 = 5;
const MAX_MARGIN: Duration = Duration::from_secs(5);
/// The time for the last processes of a command to end by themselves, as one that copies its output does.
const LINGER: Duration = Duration::from_millis(200);
/// Polling interval for the progress file.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) enum Termination {
    ByItself(ExitStatus),
    NotStarted(Failure),
    Failed(Failure),
}

/// A command that has ended. Under a lease, none of its processes is left.
pub(super) struct Ended {
    pub(super) termination: Termination,
    /// Whether this process was asked to stop meanwhile.
    pub(super) was_interrupted: bool,
}

impl Ended {
    pub(super) fn into_exit_code(self) -> Result<ExitCode, Failure> {
        match self.termination {
            Termination::ByItself(status) => Ok(exit_code(status)),
            Termination::NotStarted(failure) | Termination::Failed(failure) => Err(failure),
        }
    }
}

/// Returns how long before its expiry in the cluster a lease counts as lost locally.
pub(super) fn margin(min_lifetime: Duration) -> Duration {
    (min_lifetime / MARGIN_DIVISOR).min(MAX_MARGIN)
}

/// Runs the command to its end.
///
/// # Errors
/// Returns [`Failure::GoesOn`] if a process under a lease cannot be stopped.
pub(super) async fn run(
    job: &Job,
    own_run: Option<OwnRun>,
    lease: Option<&LeaseView>,
    workspace: &Workspace,
    variables: &[Variable],
    sandbox: Option<Sandbox<'_>>,
    signals: &mut Signals,
) -> Result<Ended, Failure> {
    assert_eq!(job.confinement.is_some(), sandbox.is_some(), "a confined command has a proxy");
    // A killed command's lease is freed by the end of its run, so that run cannot pass to the next command.
    let own_run = own_run.map(|run| OwnRun { is_shared: run.is_shared && lease.is_none(), ..run });
    let mut tree = match ProcessTree::start(&job.command, variables, workspace, own_run, sandbox.as_ref())
        .await
    {
        Ok(tree) => tree,
        Err(source) => {
            let failure = Failure::Command { command: job.command[0].to_string_lossy().into_owned(), source };
            return Ok(Ended { termination: Termination::NotStarted(failure), was_interrupted: false });
        }
    };
    let mut deadline = lease.map(local_deadline);
    let mut running = RunningJob::new(&mut tree, signals, lease);
    let termination = tokio::select! {
        // The lease comes first, so that an exit caused by its loss is reported as that.
        biased;
        lost = keep(lease, workspace, &mut deadline) => Termination::Failed(lost),
        exposed = exposure(sandbox.as_ref()) => Termination::Failed(exposed),
        status = running.run() => match status {
            Ok(status) => Termination::ByItself(status),
            Err(error) => Termination::Failed(Failure::local("failed to wait for the command", error)),
        },
    };
    let ended = Ended { termination, was_interrupted: running.was_interrupted() };
    if matches!(ended.termination, Termination::Failed(Failure::Local(_))) {
        tree.kill_confined();
    }
    if matches!(ended.termination, Termination::ByItself(_))
        && !tree.exits_within(lease.map_or(LINGER, |it| it.remaining().min(LINGER))).await
        && let left @ [_, ..] = &tree.processes()[..]
    {
        if lease.is_none() && sandbox.is_none() {
            output::note(&format!("note: still running, but without the proxy: {}", describe(left)));
            workspace.keep_for_daemons();
            tree.detach().await;
            return Ok(ended);
        }
        let limit = if lease.is_some() { "the lease" } else { "a confined command" };
        output::note(&format!("note: stopping {}, because no process may outlive {limit}", describe(left)));
    }
    let mut grace = margin(job.terms.min_lifetime()) / 2;
    // After a revoke, a successor may already be running.
    if let Termination::Failed(Failure::Lost {
        lost: Lost::Ended(_) | Lost::Denied(_) | Lost::NotFound,
        ..
    }) = ended.termination
    {
        grace = grace.min(supervisor::GRACE);
    }
    // Remaining child processes must not outlive the lease either. If the loss was detected late, because
    // this process or the machine was suspended, the grace period shrinks by that delay.
    let grace = deadline.map_or(grace, |deadline| grace.min(deadline.plus(grace).since(SystemClock.now())));
    match (tree.stop(grace).await, lease) {
        (false, Some(lease)) => return Err(Failure::GoesOn { lease: lease.id() }),
        (false, None) => output::note("note: a child process of the command could not be stopped"),
        (true, _) => {}
    }
    Ok(ended)
}

async fn exposure(sandbox: Option<&Sandbox<'_>>) -> Failure {
    let Some(sandbox) = sandbox else { return pending().await };
    let path = sandbox.exposure().await.display();
    Failure::Local(format!(
        "{path} was replaced and is no longer protected from the command, which was killed; check it, and keep it out of the command's directories"
    ))
}

/// Returns the local expiry of the lease, on a clock that advances during system suspend.
fn local_deadline(lease: &LeaseView) -> BootInstant {
    SystemClock.now().plus(lease.remaining())
}

/// Passes grants to the command and its progress to the cluster, until the lease is lost.
async fn keep(
    lease: Option<&LeaseView>,
    workspace: &Workspace,
    deadline: &mut Option<BootInstant>,
) -> Failure {
    let Some(lease) = lease else { return pending().await };
    let (mut grants, mut looks) = (lease.grants(), interval(PROGRESS_INTERVAL));
    loop {
        tokio::select! {
            biased;
            () = lease.cancelled() => return Failure::Lost { lease: lease.id(), lost: lease.lost().unwrap_or(Lost::Unkept) },
            _ = looks.tick(), if lease.needs_progress() => {
                workspace.progress().into_iter().for_each(|progress| lease.report_progress(progress));
            }
            Ok(()) = grants.changed() => {
                *deadline = Some(local_deadline(lease)).max(*deadline);
                let grant = grants.borrow_and_update().grant.clone();
                if let Err(error) = workspace.write(GRANT, &*grant) {
                    output::note(&format!("note: {error}"));
                }
            }
        }
    }
}

/// Converts a status as a shell does: the command's exit code, or 128 plus the signal number.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    ExitCode::from(code.unwrap_or_else(|| 128 + signals::number(status.signal().unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_follows_shell_conventions() {
        assert_eq!(
            format!("{:?}", exit_code(ExitStatus::from_raw(7 << 8))),
            format!("{:?}", ExitCode::from(7))
        );
        assert_eq!(
            format!("{:?}", exit_code(ExitStatus::from_raw(15))),
            format!("{:?}", ExitCode::from(143))
        );
    }
}
