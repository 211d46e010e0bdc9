//! `ringfence lease`: acquires, renews, releases and inspects leases.
use super::{
    exec::{self, args::LeaseExecArgs},
    terms::Terms,
    wait_notice,
};
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::scope::entry,
    listing::Listing,
    options::{Key, Paging, fence},
    runs::{RunArg, show_named},
    show::{Output, show},
    signals::signal_exit_code,
};
use clap::Subcommand;
use ringfence_client::{Client, Error, fresh_key};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, Reason, Role, Scope,
    api::{AcquireLease, LeaseState, RenewLease, WriteSetEntry},
    idempotency::IdempotencyKey,
};
use std::process::ExitCode;

/// Default TTL of a break-glass lease. It is long because nothing renews the lease while the admin works.
const BREAK_GLASS_TTL_MS: u64 = 600_000;

/// Manage leases: time-limited holds on resources.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Acquire a lease on all the given scopes atomically.
    #[command(after_help = "Examples:
  ringfence lease acquire --run run_… --scope release/prod-eu=deploy --scope config/eu/**:shared --ttl 30s
  RINGFENCE_TOKEN=<run credential> ringfence lease acquire --scope notification-policy/prod-alerts:optimistic
  ringfence lease acquire --run run_… --scope release/prod-eu --wait 1m
  ringfence lease acquire --role admin --scope release/prod-eu --break-glass 'roll back, the holder is gone'")]
    Acquire {
        /// Scope to lease; may be repeated. MODE is `exclusive` (default), `shared` or `optimistic`. ACTIONS
        /// is a comma-separated list.
        #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", required_unless_present = "pool", value_parser = entry)]
        scopes: Vec<WriteSetEntry>,
        /// Member of a pool, of which the first free one is leased too; may be repeated, in order of preference.
        #[arg(long = "one-of", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = entry, conflicts_with = "break_glass")]
        pool: Vec<WriteSetEntry>,
        /// Number of the --one-of members to lease together. Default: 1.
        #[arg(long = "count", value_name = "NUMBER", requires = "pool")]
        pool_count: Option<u32>,
        /// ID of the run that will hold the lease, or name of a job that a worker holds. Not needed with a run credential.
        #[arg(long)]
        run: Option<RunArg>,
        #[command(flatten)]
        terms: Terms,
        /// End all conflicting leases in an emergency, recording this reason. Requires the admin role.
        /// Changes the default TTL to 10 min.
        #[arg(long, value_name = "REASON")]
        break_glass: Option<Reason>,
        #[command(flatten)]
        key: Key,
    },
    /// List leases.
    List {
        /// Filter by the ID of a run, or by the name of a job with all its attempts.
        #[arg(long)]
        run: Option<RunArg>,
        /// List only leases that overlap this scope.
        #[arg(long)]
        scope: Option<Scope>,
        /// Filter by state.
        #[arg(long)]
        state: Option<LeaseState>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a lease. Ended leases remain visible for 10 minutes.
    Show {
        /// ID of the lease to show.
        lease: LeaseId,
    },
    /// Renew a lease.
    Renew {
        /// ID of the lease to renew.
        lease: LeaseId,
        /// Increasing progress counter. Required for a lease acquired with --stall.
        #[arg(long)]
        progress: Option<u64>,
    },
    /// Release a lease, or leave the wait queue.
    Release {
        /// ID of the lease to release.
        lease: LeaseId,
    },
    /// Revoke a lease.
    Revoke {
        /// ID of the lease to revoke.
        lease: LeaseId,
        /// Fencing token of the lease. Nothing is revoked if it does not match.
        #[arg(long, value_parser = fence)]
        fence: Fence,
        /// Reason for the revocation.
        #[arg(long)]
        reason: Reason,
    },
    /// Cancel an acquire request, whether it is queued, granted or not yet received.
    Cancel {
        /// Idempotency key of the acquire request.
        key: String,
        /// ID of the run that the request was for, or name of its job. Not needed with a run credential.
        #[arg(long)]
        run: Option<RunArg>,
    },
    Exec(LeaseExecArgs),
}

pub(crate) async fn run(
    command: LeaseCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Orchestrator);
    match command {
        LeaseCommand::Acquire { scopes, pool, pool_count, run, terms, break_glass, key } => {
            let role = if break_glass.is_some() { Role::Admin } else { Role::Orchestrator };
            let key = key.get()?.unwrap_or_else(fresh_key);
            let client = target.client(role)?;
            let run = RunArg::optional_worker(run.as_ref(), &client).await?;
            let mut body = terms.to_request(run, scopes, pool, break_glass);
            body.pool_count = pool_count;
            if body.break_glass.is_some() {
                body.ttl_ms.get_or_insert(BREAK_GLASS_TTL_MS);
            }
            acquire(target, &client, &body, key, how).await
        }
        LeaseCommand::List { run, scope, state, paging } => {
            Listing::new(&client()?)
                .with("scope", scope)
                .with("state", state)
                .show_of_run::<ringfence_protocol::api::Lease>(target, run, paging, how)
                .await
        }
        LeaseCommand::Show { lease } => show_named(target, how, &client()?.api().lease(lease).await?).await,
        LeaseCommand::Renew { lease, progress } => {
            show_named(target, how, &client()?.api().renew(lease, &RenewLease::new(progress)).await?).await
        }
        LeaseCommand::Release { lease } => {
            show_named(target, how, &client()?.api().release(lease).await?).await
        }
        LeaseCommand::Revoke { lease, fence, reason } => {
            let revoked = client()?.api().revoke_lease(lease, fence, reason).await;
            show_named(target, how, &revoked.map_err(|error| revoke_failure(error, lease))?).await
        }
        LeaseCommand::Cancel { key, run } => {
            let key = IdempotencyKey::from_text(&key);
            let key = key.map_err(|error| Failure::Usage(format!("invalid idempotency key: {error}")))?;
            let client = client()?;
            show(how, &client.cancel(&key, RunArg::optional_worker(run.as_ref(), &client).await?).await?)
        }
        LeaseCommand::Exec(args) => exec::run_with_lease(args, target).await,
    }
}

/// Acquires a lease. A signal cancels the request, which leaves the queue or releases the lease. A second
/// signal exits without waiting for the cancellation.
async fn acquire(
    target: &ConnectionArgs,
    client: &Client,
    body: &AcquireLease,
    key: IdempotencyKey,
    how: Output,
) -> Result<ExitCode, Failure> {
    let mut signals = crate::shared::signals::listen()?;
    let client = wait_notice::reporting(client, "the lease");
    let api = client.api();
    let signal = tokio::select! {
        signal = signals.next() => signal,
        response = api.acquire(body, Some(key.clone())) => {
            let response = response?;
            note_grant_size(response.body.grant.as_deref().unwrap_or_default());
            return show_named(target, how, &response).await;
        }
    };
    let cancel = async {
        // A request that has joined the queue again has another key, which the client cancels in the background.
        client.settled().await;
        client.cancel(&key, body.run).await
    };
    tokio::select! {
        _ = signals.next() => {}
        cancelled = cancel => {
            cancelled?;
        }
    }
    Ok(signal_exit_code(signal))
}

/// Converts a revoke error. The standard advice for `stale_fence` addresses a holder, so it is replaced.
fn revoke_failure(error: Error, lease: LeaseId) -> Failure {
    match error.problem() {
        Some(problem) if problem.error == ErrorCode::StaleFence => {
            Failure::OtherFence { lease, fence: problem.current_fence }
        }
        Some(_) | None => error.into(),
    }
}

/// Warns about a grant that common proxies would reject.
pub(crate) fn note_grant_size(grant: &str) {
    if grant.len() > ringfence_protocol::MAX_PORTABLE_GRANT_BYTES {
        crate::shared::output::note(&format!(
            "note: the grant has {} bytes, over the 8 KiB header limit of common proxies; use --compact-grants, \
             lease fewer scopes, or raise the limit (nginx: large_client_header_buffers)",
            grant.len()
        ));
    }
}
