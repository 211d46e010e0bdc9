//! `ringfence lease exec`: holds a lease while a command runs.
//!
//! The command and its descendants are stopped before the lease expires in the cluster. The lease counts as
//! lost locally one safety margin early (20% of the TTL, at most 5 s). Half of the margin separates SIGTERM
//! from SIGKILL, and the other half lets SIGKILL take effect.
//!
//! After a revocation, or if this process is killed, the grace period is at most 500 ms. If this process is
//! suspended (SIGSTOP), only fencing at the target rejects late writes.
mod approval_warning;
mod grant_file;
mod process_tree;
pub(crate) mod supervisor;

use super::terms::Terms;
use crate::cli::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::scope::entry,
    output,
    signals::{self, Signals, signal_exit_code},
};
use clap::Args;
use grant_file::GrantFile;
use process_tree::{ProcessTree, Variable};
use ringfence_client::{
    Authority, BootInstant, Client, Clock as _, HeldLease, Hold, KeepAlive, LeaseView, Lost, SystemClock,
};
use ringfence_protocol::{
    Role, RunId,
    api::{CreateRun, Run, WriteSetEntry},
};
use rustix::process::Signal;
use std::{
    convert::Infallible,
    ffi::OsString,
    mem,
    os::unix::process::ExitStatusExt,
    process::{ExitCode, ExitStatus},
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{interval, sleep},
};

/// Divisor of the TTL that gives the time reserved for stopping the command.
const MARGIN_DIVISOR: u32 = 5;
const MAX_MARGIN: Duration = Duration::from_secs(5);
/// Interval between checks for a suspended command and for orphans.
const MONITOR_INTERVAL: Duration = Duration::from_secs(5);
/// Polling interval for the progress file.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before reporting that the request is waiting for the lease.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// Polling interval while the run waits for admission.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(1);
/// Lifetime of a run created for one command: the maximum allowed. The run is ended when the command exits.
const RUN_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;

/// Hold a lease while a command runs.
///
/// The command's environment has RINGFENCE_FENCE, RINGFENCE_LEASE, RINGFENCE_GRANT and RINGFENCE_GRANT_FILE;
/// the file contains the latest grant. With --stall-ms, the command must write an increasing number to
/// RINGFENCE_PROGRESS_FILE.
///
/// This takes a lease, and does not ask for approval. If policy requires approval for a leased action, a
/// warning is printed and the command still runs; only a guarded service or the gateway enforces that rule.
///
/// If the lease is lost, the command and its child processes are stopped before the lease expires, and the
/// exit code is 3. Otherwise the exit code is the command's. Remaining child processes are stopped when the
/// command exits.
///
/// Signals are forwarded to the command. After a revocation, or SIGKILL of this process, the command is
/// stopped within about a second. This is not guaranteed if the command runs as another user (sudo), this
/// process is suspended, or the supervisor process is also killed. In those cases only a target that checks
/// the fencing token rejects late writes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence lease exec --scope release/prod-eu=deploy -- ./deploy.sh
  ringfence lease exec --scope config/eu/**:shared --scope release/prod-eu --purpose 'roll out a1b2c3' -- make release
  ringfence lease exec --scope release/prod-eu --wait-ms 60000 --max-hold-ms 600000 -- ./deploy.sh

With an orchestrator token and no --run, a run limited to these scopes is created and ends with the command.
The command receives that run's credential in RINGFENCE_TOKEN instead of the orchestrator token.")]
pub(crate) struct ExecArgs {
    /// Scope to lease; may be repeated. MODE is `exclusive` (default), `shared` or `optimistic`. ACTIONS is a
    /// comma-separated list.
    #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", required = true, value_parser = entry)]
    scopes: Vec<WriteSetEntry>,
    #[command(flatten)]
    terms: Terms,
    /// ID of the run that will hold the lease. Not needed with a run credential.
    #[arg(long)]
    run: Option<RunId>,
    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Acquires the lease, runs the command and releases the lease.
///
/// # Errors
/// Returns [`Failure::Lost`] if the lease is lost, or the API error if it cannot be acquired.
pub(crate) async fn run(args: ExecArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let signals = Signals::listen_all()?;
    // Catch SIGTSTP: if Ctrl-Z suspended this process, the lease could expire while the command keeps
    // running.
    let _goes_on = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))
        .map_err(|error| Failure::local("failed to install signal handlers", error))?;
    let asker = target.client(Role::Orchestrator)?;
    if args.run.is_some() || target.has_run_credential() {
        let code = hold_and_run(&asker, &args, signals, Vec::new()).await;
        if !is_still_running(&code) {
            asker.settled().await;
        }
        return code;
    }
    let run = create_run(&asker, &args).await?;
    let token = run.token.as_deref().unwrap_or_default();
    let holder =
        asker.with_token(token).map_err(|error| Failure::local("failed to create the API client", error))?;
    // Limit the command to the run's permissions: hide the orchestrator token and the cluster directory,
    // which has every token.
    let credential = vec![
        ("RINGFENCE_TOKEN", Some(token.into())),
        ("RINGFENCE_URL", Some(target.urls()?.join(",").into())),
        (
            "RINGFENCE_CA_FILE",
            target.ca_path().and_then(|file| std::path::absolute(file).ok()).map(Into::into),
        ),
        ("RINGFENCE_DIR", None),
    ];
    let code = hold_and_run(&holder, &args, signals, credential).await;
    if is_still_running(&code) {
        return code;
    }
    holder.settled().await;
    end_run(&asker, run.id).await;
    code
}

async fn create_run(client: &Client, args: &ExecArgs) -> Result<Run, Failure> {
    let body = CreateRun {
        name: "lease exec".parse().expect("the literal is a valid name"),
        labels: std::collections::BTreeMap::new(),
        allow: Some(args.scopes.iter().map(|entry| entry.scope.clone()).collect()),
        authority: ringfence_protocol::api::Authority::Write,
        lifetime_ms: Some(RUN_LIFETIME_MS),
    };
    Ok(client.api().create_run(&body, None).await?.body)
}

async fn end_run(client: &Client, run: RunId) {
    let reason = "lease exec has ended".parse().expect("the literal is a valid reason");
    match client.api().end_run(run, reason, None).await {
        Ok(_) => {}
        // Another client ended the run, which is why the command was stopped.
        Err(error) if error.problem().is_some() => tracing::debug!(%error, "the run has already ended"),
        Err(error) => output::note(&format!("note: {run} could not be ended: {error}")),
    }
}

/// Returns how long before its expiry in the cluster a lease counts as lost locally.
fn margin(min_lifetime: Duration) -> Duration {
    (min_lifetime / MARGIN_DIVISOR).min(MAX_MARGIN)
}

fn hold(args: &ExecArgs) -> Result<Hold, Failure> {
    let body = args.terms.to_request(args.run, args.scopes.clone(), None);
    let margin = Some(margin(args.terms.min_lifetime()));
    let keep = KeepAlive { margin, ..KeepAlive::default() };
    Hold::of(body, keep).map_err(|error| Failure::Usage(error.to_string()))
}

/// Acquires the lease, once an approver has admitted the run if policy requires that.
async fn acquire(client: &Client, args: &ExecArgs) -> Result<HeldLease, Failure> {
    let mut is_reported = false;
    loop {
        match client.hold(hold(args)?).await {
            Err(error) if error.code() == Some(ringfence_protocol::ErrorCode::ApprovalPending) => {
                if !mem::replace(&mut is_reported, true) {
                    output::note(&format!("note: {error}"));
                }
                sleep(ADMISSION_INTERVAL).await;
            }
            result => return Ok(result?),
        }
    }
}

async fn hold_and_run(
    client: &Client,
    args: &ExecArgs,
    mut signals: Signals,
    credential: Vec<Variable>,
) -> Result<ExitCode, Failure> {
    let lease = tokio::select! {
        // Dropping the request leaves the queue, or releases the lease if it was granted.
        signal = signals.next() => return Ok(signal_exit_code(signal)),
        lease = acquire(client, args) => lease?,
        never = report_waiting(&args.terms) => match never {},
    };
    let outcome = run_under(&lease, args, &mut signals, credential).await;
    if is_still_running(&outcome) {
        // Dropping the lease would release it, and another holder could start while the command is still
        // running.
        mem::forget(lease);
    } else {
        release_lease(lease).await;
    }
    outcome
}

const fn is_still_running(outcome: &Result<ExitCode, Failure>) -> bool {
    matches!(outcome, Err(Failure::GoesOn { .. }))
}

async fn report_waiting(terms: &Terms) -> Infallible {
    if terms.waits() {
        sleep(WAIT_NOTICE_DELAY).await;
        output::note("note: waiting for the lease");
    }
    std::future::pending().await
}

async fn release_lease(lease: HeldLease) {
    let id = lease.id();
    if let Err(error) = lease.release().await {
        output::note(&format!("note: {id} could not be released, and will expire: {error}"));
    }
}

async fn run_under(
    lease: &LeaseView,
    args: &ExecArgs,
    signals: &mut Signals,
    mut variables: Vec<Variable>,
) -> Result<ExitCode, Failure> {
    let is_lost = |lost| Failure::Lost { lease: lease.id(), lost };
    let authority = lease.check().map_err(is_lost)?;
    super::lease::note_grant_size(&authority.grant);
    approval_warning::print(&authority.grant);
    let file = GrantFile::create(&authority.grant)
        .map_err(|error| Failure::local("failed to create the grant file", error))?;
    variables.extend(lease_variables(&authority, &file, &args.terms));
    let mut family = ProcessTree::start(&args.command, &variables, file.directory()).await?;
    let grace = margin(args.terms.min_lifetime()) / 2;
    let mut deadline = local_deadline(lease);
    let ended = until_ended(lease, &mut family, &file, signals, &mut deadline).await;
    // After a revoke, a successor may already be running.
    let is_revoked = matches!(ended, Termination::Lost(Lost::Ended(_) | Lost::Denied(_) | Lost::NotFound));
    let grace = if is_revoked { grace.min(supervisor::GRACE) } else { grace };
    // Remaining child processes must not outlive the lease either. If the loss was detected late, because
    // this process or the machine was suspended, the grace period shrinks by that delay.
    if !family.stop(grace.min(deadline.plus(grace).since(SystemClock.now()))).await {
        return Err(Failure::GoesOn { lease: lease.id() });
    }
    match ended {
        Termination::ByItself(status) => Ok(exit_code(status)),
        Termination::Lost(lost) => Err(is_lost(lost)),
        Termination::Failed(failure) => Err(failure),
    }
}

/// Returns the local expiry of the lease, on a clock that advances during system suspend.
fn local_deadline(lease: &LeaseView) -> BootInstant {
    SystemClock.now().plus(lease.remaining())
}

fn lease_variables(authority: &Authority, file: &GrantFile, terms: &Terms) -> Vec<Variable> {
    let progress = terms.needs_progress().then(|| file.progress_path().into());
    vec![
        ("RINGFENCE_FENCE", Some(authority.fence.to_string().into())),
        ("RINGFENCE_LEASE", Some(authority.lease.to_string().into())),
        ("RINGFENCE_GRANT", Some((&*authority.grant).into())),
        ("RINGFENCE_GRANT_FILE", Some(file.path().into())),
        ("RINGFENCE_PROGRESS_FILE", progress),
    ]
}

enum Termination {
    ByItself(ExitStatus),
    Lost(Lost),
    Failed(Failure),
}

async fn until_ended(
    lease: &LeaseView,
    family: &mut ProcessTree,
    file: &GrantFile,
    signals: &mut Signals,
    deadline: &mut BootInstant,
) -> Termination {
    let mut grants = lease.grants();
    let mut looks = interval(PROGRESS_INTERVAL);
    let mut rounds = interval(MONITOR_INTERVAL);
    loop {
        tokio::select! {
            // All branches are cancel safe. Check for a lost lease first, so that an exit caused by it is
            // reported as a loss.
            biased;
            () = lease.cancelled() => return Termination::Lost(lease.lost().unwrap_or(Lost::Unkept)),
            status = family.ended() => return match status {
                Ok(status) => Termination::ByItself(status),
                Err(error) => Termination::Failed(Failure::local("failed to wait for the command", error)),
            },
            received = signals.next() => family.signal(received),
            _ = rounds.tick() => family.reap_and_resume(),
            _ = looks.tick(), if lease.needs_progress() => {
                if let Some(progress) = file.progress() {
                    lease.report_progress(progress);
                }
            }
            Ok(()) = grants.changed() => {
                let grant = grants.borrow_and_update().grant.clone();
                *deadline = local_deadline(lease).max(*deadline);
                if let Err(error) = file.write(&grant) {
                    output::note(&format!("note: failed to update the grant file: {error}"));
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
    use clap::FromArgMatches as _;

    fn parse(options: &[&str]) -> ExecArgs {
        let command = ExecArgs::augment_args(clap::Command::new("exec"));
        let matches = command.try_get_matches_from(std::iter::once(&"exec").chain(options)).unwrap();
        ExecArgs::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn every_valid_ttl_leaves_time_to_stop_the_command() {
        for option in ["--ttl-ms", "--stall-ms", "--max-hold-ms"] {
            for shortest in ["1000", "1500", "10000"] {
                let args = parse(&["--scope", "a/b", option, shortest, "--", "true"]);
                let lifetime = Duration::from_millis(shortest.parse().unwrap());
                assert_eq!(args.terms.min_lifetime(), lifetime);
                assert!(margin(lifetime) >= Duration::from_millis(200), "{lifetime:?}");
                assert!(hold(&args).is_ok(), "{option} {shortest}");
            }
        }
        assert!(hold(&parse(&["--scope", "a/b", "--ttl-ms", "3600000", "--", "true"])).is_ok());
    }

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
