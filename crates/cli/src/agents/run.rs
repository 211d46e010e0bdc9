//! `ringfence run`: creates, inspects, extends and ends runs.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::{flags::duration_ms, values},
    listing::Listing,
    options::{Key, Paging},
    runs::RunArg,
    show::{Output, show},
};
use clap::Subcommand;
use ringfence_client::Call;
use ringfence_protocol::{
    LeaseId, Reason, Role, Scope,
    api::{AcceptChanges, Authority, CreateRun, Heartbeat, Run, RunState},
    claims::RunClaims,
    jws,
    name::LabelKey,
};
use std::{process::ExitCode, time::Duration};

/// Manage runs: executions of an agent or job, each with its own credential.
#[derive(Debug, Subcommand)]
pub(crate) enum RunCommand {
    /// Create a run, and show its credential.
    #[command(after_help = "Example:
  ringfence run create rotate-staging-cert --allow 'config/eu/**' --allow release/prod-eu --label task=T-118")]
    Create {
        /// Name of the run.
        name: Reason,
        /// Scope within which the run may acquire leases; may be repeated. Default: any scope.
        #[arg(long, value_name = "SCOPE")]
        allow: Vec<Scope>,
        /// A label, `key=value`; may be repeated.
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
        labels: Vec<(LabelKey, Reason)>,
        /// Lifetime of the run. Default: 1 h.
        #[arg(long = "lifetime", value_name = "DURATION", value_parser = duration_ms)]
        lifetime_ms: Option<u64>,
        /// Create a propose-only run, whose grants do not authorize writes.
        #[arg(long)]
        propose: bool,
        #[command(flatten)]
        key: Key,
    },
    /// List runs. A table has the active ones first, and then the newest.
    List {
        /// Filter by state.
        #[arg(long)]
        state: Option<RunState>,
        /// List the newest runs first in JSON too, as a table does.
        #[arg(long)]
        newest_first: bool,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a run and its active leases.
    Show {
        /// ID of the run to show, or name of a job.
        run: RunArg,
    },
    Changes(super::run_changes::ChangesArgs),
    Undo(super::run_undo::UndoArgs),
    /// Renew all leases of a run.
    Heartbeat {
        /// ID of the run whose leases to renew, or name of a job that a worker holds.
        run: RunArg,
        /// Increasing progress counter for a lease; may be repeated. Required for leases acquired with
        /// --stall.
        #[arg(long, value_name = "LEASE=NUMBER", value_parser = progress)]
        progress: Vec<(LeaseId, u64)>,
    },
    /// Let a run overwrite or delete the objects in a scope without reading their changes.
    ///
    /// Use it for a clean-up of many objects that the gateway has rejected. Later changes by other runs still conflict.
    #[command(after_help = "Example:
  ringfence exec --join cleanup -- ringfence run accept 'files/reports/tmp/**'")]
    Accept {
        /// Resource, or subtree that ends in `/**`.
        #[arg(value_parser = values::explained::<Scope>)]
        scope: Scope,
        /// ID of a run that you created, or name of a job that a worker holds. Not needed with a run credential.
        #[arg(long)]
        run: Option<RunArg>,
    },
    /// Extend the lifetime of a run or a job, to at most 30 days after its creation.
    ///
    /// This needs the token of its creator or an admin. A run that has ended cannot be extended.
    #[command(after_help = "Example:
  ringfence run extend run_… --by 1h")]
    Extend {
        /// ID of the run or the job to extend, or name of the job.
        run: RunArg,
        /// Time to add to the lifetime.
        #[arg(long = "by", value_name = "DURATION", value_parser = duration_ms)]
        by_ms: u64,
        #[command(flatten)]
        key: Key,
    },
    /// End a run and its leases.
    End {
        /// ID of the run to end, or name of a job, which this cancels.
        run: RunArg,
        /// Reason for ending the run.
        #[arg(long, default_value = "ended from the command line")]
        reason: Reason,
        #[command(flatten)]
        key: Key,
    },
    /// Revoke a run's credential and end its leases.
    Revoke {
        /// ID of the run to revoke, or name of a job, which this cancels.
        run: RunArg,
        /// Reason for the revocation.
        #[arg(long)]
        reason: Reason,
        #[command(flatten)]
        key: Key,
    },
}

fn label(text: &str) -> Result<(LabelKey, Reason), String> {
    let (key, value) = text.split_once('=').ok_or("expected `key=value`")?;
    let key = key.parse().map_err(|error: ringfence_protocol::name::NameError| error.to_string())?;
    let value = value.parse().map_err(|error: ringfence_protocol::name::NameError| error.to_string())?;
    Ok((key, value))
}

fn check_labels(labels: &[(LabelKey, Reason)]) -> Result<(), Failure> {
    for (index, (key, value)) in labels.iter().enumerate() {
        if labels[..index].iter().any(|other| other.0 == *key && other.1 != *value) {
            return Err(Failure::Usage(format!("--label {key} has two values; give it once")));
        }
        if value.as_str().split_once(',').is_some_and(|(_, rest)| rest.contains('=')) {
            crate::shared::output::note(&format!(
                "note: label {key} has the value `{value}`; repeat --label for several labels"
            ));
        }
    }
    Ok(())
}

fn progress(text: &str) -> Result<(LeaseId, u64), String> {
    let (lease, progress) = text.split_once('=').ok_or("expected `lease=number`")?;
    let lease = lease.parse().map_err(|_| format!("`{lease}` is not a lease ID; expected `lse_…`"))?;
    let progress = progress.parse().map_err(|_| format!("`{progress}` is not a non-negative integer"))?;
    Ok((lease, progress))
}

pub(crate) async fn run(
    command: RunCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Orchestrator);
    match command {
        RunCommand::Changes(args) => super::run_changes::run(&args, target, how).await,
        RunCommand::Undo(args) => super::run_undo::run(args, target, how).await,
        RunCommand::Create { name, allow, labels, lifetime_ms, propose, key } => {
            check_labels(&labels)?;
            let body = CreateRun {
                name,
                labels: labels.into_iter().collect(),
                allow: (!allow.is_empty()).then_some(allow),
                authority: if propose { Authority::Propose } else { Authority::Write },
                lifetime_ms,
            };
            show(how, &client()?.api().create_run(&body, key.get()?).await?)
        }
        RunCommand::List { state, newest_first, paging } => {
            let order = (newest_first && how == Output::Json).then_some("desc");
            Listing::new(&client()?).with("state", state).with("order", order).show::<Run>(paging, how).await
        }
        RunCommand::Show { run } => {
            let client = client()?;
            show(how, &client.api().run(run.id(&client).await?).await?)
        }
        RunCommand::Heartbeat { run, progress } => {
            let body = Heartbeat { progress: progress.into_iter().collect(), grants: false };
            let client = client()?;
            show(how, &client.heartbeat(run.worker(&client).await?, &body).await?)
        }
        RunCommand::Accept { scope, run } => {
            let own =
                || jws::unverified::<RunClaims>(target.token.as_deref()?.trim()).map(|claims| claims.sub);
            let run = run.or_else(|| own().map(RunArg::Id)).ok_or_else(|| {
                Failure::Usage("no run specified; set --run, or run this under `ringfence exec`".into())
            })?;
            let objects = if scope.is_subtree() { "the objects in" } else { "only the object" };
            let note = format!("note: the run may now overwrite {objects} {scope}");
            let client = client()?;
            let run = run.worker(&client).await?;
            let accepted = client
                .ask::<Run>(Call::idempotent_post(format!("/v1/runs/{run}/accept"), &AcceptChanges { scope }))
                .await?;
            crate::shared::output::note(&note);
            show(how, &accepted)
        }
        RunCommand::Extend { run, by_ms, key } => {
            let client = client()?;
            let run = run.id(&client).await?;
            show(how, &client.api().extend_run(run, Duration::from_millis(by_ms), key.get()?).await?)
        }
        RunCommand::End { run, reason, key } => {
            let client = client()?;
            let run = run.id(&client).await?;
            show(how, &client.api().end_run(run, reason, key.get()?).await?)
        }
        RunCommand::Revoke { run, reason, key } => {
            let client = client()?;
            let run = run.id(&client).await?;
            show(how, &client.api().revoke_run(run, reason, key.get()?).await?)
        }
    }
}
