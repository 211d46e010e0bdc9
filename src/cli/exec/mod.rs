//! `ringfence lease exec`: a lease is held while a command runs.
//!
//! It guarantees that the command and all its children are gone before the lease's end at the cluster where that
//! comes by time: the lease counts as lost here a margin earlier (a fifth of the ttl, at most 5 s), half of which is left
//! between TERM and KILL and half for the killing. After a revoke, or if this process is killed,
//! they get half a second. If this process is suspended (SIGSTOP), only fencing at the target rejects their late writes.
mod family;
mod grant_file;
pub(super) mod supervisor;

use super::{
    failure::Failure,
    input::scope::entry,
    output,
    signals::{self, Signals, ended_by},
    target::Target,
    terms::Terms,
};
use clap::Args;
use family::{Family, Variable};
use grant_file::GrantFile;
use ringfence_client::{
    Authority, BootInstant, Client, Clock as _, HeldLease, Hold, KeepAlive, LeaseView, Lost, SystemClock,
};
use ringfence_protocol::{
    Role, RunId,
    body::{CreateRun, Run, WriteSetEntry},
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

/// The share of the ttl that is kept for stopping the command.
const MARGIN_SHARE: u32 = 5;
const MOST_MARGIN: Duration = Duration::from_secs(5);
/// How often it is looked at whether the command stands still, or has left something behind.
const LOOK_AFTER: Duration = Duration::from_secs(5);
/// How often it is looked at how far the command says that it is.
const LOOK_AT_PROGRESS: Duration = Duration::from_millis(100);
/// A wait that is no longer than this isn't worth a word.
const SHORT_WAIT: Duration = Duration::from_secs(1);
/// How long a run that was created for one command may live: what a run may live at most. It is ended with the command.
const RUN_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;

/// Hold a lease while a command runs.
///
/// The command finds RINGFENCE_FENCE, RINGFENCE_LEASE, RINGFENCE_GRANT and RINGFENCE_GRANT_FILE in its environment; the
/// file has the newest grant. With a stall time it finds RINGFENCE_PROGRESS_FILE too, and must write a number that grows
/// there. If the lease is lost, the command and all its children are stopped before the lease's end,
/// and the exit code is 3; otherwise it is the command's own. What the command leaves running is stopped when it ends.
///
/// Signals are forwarded to the command. After a revoke, or SIGKILL of this process, the command is stopped within about
/// a second. That cannot be promised if it runs as another user (sudo), if this process is suspended, or if its
/// supervisor process is killed too: then only a target that checks the fence rejects late writes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence lease exec --scope release/prod-eu=deploy -- ./deploy.sh
  ringfence lease exec --scope config/eu/**:shared --scope release/prod-eu --purpose 'roll out a1b2c3' -- make release
  ringfence lease exec --scope release/prod-eu --wait-ms 60000 --max-hold-ms 600000 -- ./deploy.sh

With an orchestrator's token and without --run, a run that may lease just these scopes is created, and ended with the
command, which finds that run's credential in RINGFENCE_TOKEN instead of the orchestrator's.")]
pub(crate) struct ExecArgs {
    /// What it is about, exclusive unless said otherwise; may be repeated.
    #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", required = true, value_parser = entry)]
    scopes: Vec<WriteSetEntry>,
    #[command(flatten)]
    terms: Terms,
    /// The run that will hold it; not needed with a run's own credential.
    #[arg(long)]
    run: Option<RunId>,
    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Acquires, runs, releases.
///
/// # Errors
/// [`Failure::Lost`] where the lease was lost; as of acquiring where it could not be had.
pub(crate) async fn run(args: ExecArgs, target: &Target) -> Result<ExitCode, Failure> {
    let signals = Signals::listen_all()?;
    // Stopped by Ctrl-Z this process would let the lease run out, and the command would go on.
    let _goes_on = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))
        .map_err(|error| Failure::local("signals can't be handled", error))?;
    let asker = target.client(Role::Orchestrator)?;
    if args.run.is_some() || target.has_run_credential() {
        let code = hold_and_run(&asker, &args, signals, Vec::new()).await;
        if !goes_on(&code) {
            asker.settled().await;
        }
        return code;
    }
    let run = create_run(&asker, &args).await?;
    let token = run.token.as_deref().unwrap_or_default();
    let holder = asker.with_token(token).map_err(|error| Failure::local("no client", error))?;
    // What works under the lease is to have no more rights than that: neither this token, nor the folder with all of them.
    let credential = vec![
        ("RINGFENCE_TOKEN", Some(token.into())),
        ("RINGFENCE_URL", Some(target.urls()?.join(",").into())),
        ("RINGFENCE_DIR", None),
    ];
    let code = hold_and_run(&holder, &args, signals, credential).await;
    if goes_on(&code) {
        return code;
    }
    holder.settled().await;
    end_run(&asker, run.id).await;
    code
}

async fn create_run(client: &Client, args: &ExecArgs) -> Result<Run, Failure> {
    let body = CreateRun {
        name: "lease exec".parse().expect("a short line is a name"),
        labels: std::collections::BTreeMap::new(),
        allow: Some(args.scopes.iter().map(|entry| entry.scope.clone()).collect()),
        authority: ringfence_protocol::body::Authority::Write,
        lifetime_ms: Some(RUN_LIFETIME_MS),
    };
    Ok(client.create_run(&body, None).await?.body)
}

async fn end_run(client: &Client, run: RunId) {
    let reason = "lease exec has ended".parse().expect("a short line is a reason");
    match client.end_run(run, reason, None).await {
        Ok(_) => {}
        // Somebody else ended it, which is why the command was stopped.
        Err(error) if error.problem().is_some() => tracing::debug!(%error, "the run is over already"),
        Err(error) => output::note(&format!("note: {run} could not be ended: {error}")),
    }
}

/// How long before its end at the cluster a lease counts as lost here.
fn margin(shortest_life: Duration) -> Duration {
    (shortest_life / MARGIN_SHARE).min(MOST_MARGIN)
}

fn hold(args: &ExecArgs) -> Result<Hold, Failure> {
    let body = args.terms.wish(args.run, args.scopes.clone(), None);
    let margin = Some(margin(args.terms.shortest_life()));
    let keep = KeepAlive { margin, ..KeepAlive::default() };
    Hold::new(body, keep).map_err(|error| Failure::Usage(error.to_string()))
}

async fn hold_and_run(
    client: &Client,
    args: &ExecArgs,
    mut signals: Signals,
    credential: Vec<Variable>,
) -> Result<ExitCode, Failure> {
    let hold = hold(args)?;
    let lease = tokio::select! {
        // Dropping the request leaves the queue, or gives the lease back if it was granted.
        signal = signals.next() => return Ok(ended_by(signal)),
        lease = client.hold(hold) => lease?,
        never = say_that_it_waits(&args.terms) => match never {},
    };
    let outcome = run_under(&lease, args, &mut signals, credential).await;
    if goes_on(&outcome) {
        // Dropped it would be given back, and somebody else would begin beside the command.
        mem::forget(lease);
    } else {
        give_back(lease).await;
    }
    outcome
}

const fn goes_on(outcome: &Result<ExitCode, Failure>) -> bool {
    matches!(outcome, Err(Failure::GoesOn { .. }))
}

async fn say_that_it_waits(terms: &Terms) -> Infallible {
    if terms.waits() {
        sleep(SHORT_WAIT).await;
        output::note("note: waiting for the lease");
    }
    std::future::pending().await
}

async fn give_back(lease: HeldLease) {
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
    let file = GrantFile::create(&authority.grant)
        .map_err(|error| Failure::local("the grant can't be written to a file", error))?;
    variables.extend(of_lease(&authority, &file, &args.terms));
    let mut family = Family::start(&args.command, &variables, file.directory()).await?;
    let grace = margin(args.terms.shortest_life()) / 2;
    let mut deadline = local_deadline(lease);
    let ended = until_ended(lease, &mut family, &file, signals, &mut deadline).await;
    // After a revoke, a successor may already be running.
    let is_revoked = matches!(ended, Ended::Lost(Lost::Ended(_) | Lost::Denied(_) | Lost::NotFound));
    let grace = if is_revoked { grace.min(supervisor::GRACE) } else { grace };
    // Whatever it left running must not outlive the lease either. A loss that is noticed late, after this process was
    // stopped or the machine slept, leaves that much less time to end in peace.
    if !family.stop(grace.min(deadline.plus(grace).since(SystemClock.now()))).await {
        return Err(Failure::GoesOn { lease: lease.id() });
    }
    match ended {
        Ended::ByItself(status) => Ok(exit_code(status)),
        Ended::Lost(lost) => Err(is_lost(lost)),
        Ended::Failed(failure) => Err(failure),
    }
}

/// When the lease ends here unless it is renewed, on a clock that counts suspend.
fn local_deadline(lease: &LeaseView) -> BootInstant {
    SystemClock.now().plus(lease.remaining())
}

fn of_lease(authority: &Authority, file: &GrantFile, terms: &Terms) -> Vec<Variable> {
    let progress = terms.needs_progress().then(|| file.progress_path().into());
    vec![
        ("RINGFENCE_FENCE", Some(authority.fence.to_string().into())),
        ("RINGFENCE_LEASE", Some(authority.lease.to_string().into())),
        ("RINGFENCE_GRANT", Some((&*authority.grant).into())),
        ("RINGFENCE_GRANT_FILE", Some(file.path().into())),
        ("RINGFENCE_PROGRESS_FILE", progress),
    ]
}

enum Ended {
    ByItself(ExitStatus),
    Lost(Lost),
    Failed(Failure),
}

async fn until_ended(
    lease: &LeaseView,
    family: &mut Family,
    file: &GrantFile,
    signals: &mut Signals,
    deadline: &mut BootInstant,
) -> Ended {
    let mut grants = lease.grants();
    let mut looks = interval(LOOK_AT_PROGRESS);
    let mut rounds = interval(LOOK_AFTER);
    loop {
        tokio::select! {
            // All are cancel safe. A loss comes first: a command that ended because of it did not end by itself.
            biased;
            () = lease.cancelled() => return Ended::Lost(lease.lost().unwrap_or(Lost::Unkept)),
            status = family.ended() => return match status {
                Ok(status) => Ended::ByItself(status),
                Err(error) => Ended::Failed(Failure::local("the command can't be waited for", error)),
            },
            heard = signals.next() => family.signal(heard),
            _ = rounds.tick() => family.look_after(),
            _ = looks.tick(), if lease.needs_progress() => {
                if let Some(progress) = file.progress() {
                    lease.report_progress(progress);
                }
            }
            Ok(()) = grants.changed() => {
                let grant = grants.borrow_and_update().grant.clone();
                *deadline = local_deadline(lease).max(*deadline);
                if let Err(error) = file.write(&grant) {
                    output::note(&format!("note: the new grant can't be written: {error}"));
                }
            }
        }
    }
}

/// As a shell says it: the command's own code, or 128 and the signal that ended it.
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
    fn every_ttl_that_the_cluster_takes_leaves_time_to_stop_the_command() {
        for option in ["--ttl-ms", "--stall-ms", "--max-hold-ms"] {
            for shortest in ["1000", "1500", "10000"] {
                let args = parse(&["--scope", "a/b", option, shortest, "--", "true"]);
                let life = Duration::from_millis(shortest.parse().unwrap());
                assert_eq!(args.terms.shortest_life(), life);
                assert!(margin(life) >= Duration::from_millis(200), "{life:?}");
                assert!(hold(&args).is_ok(), "{option} {shortest}");
            }
        }
        assert!(hold(&parse(&["--scope", "a/b", "--ttl-ms", "3600000", "--", "true"])).is_ok());
    }

    #[test]
    fn an_exit_code_is_passed_on_as_a_shell_would() {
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
