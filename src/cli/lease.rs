//! `ringfence lease …`
use super::{
    exec::{self, ExecArgs},
    failure::Failure,
    input::scope::entry,
    keys::{Key, Paging, fence},
    show::{Output, show},
    signals::{Signals, ended_by},
    target::Target,
    terms::Terms,
};
use clap::Subcommand;
use ringfence_client::{Client, Error, LeaseFilter, fresh_key};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, Reason, Role, RunId, Scope,
    body::{AcquireLease, LeaseState, RenewLease, WriteSetEntry},
    idempotency::IdempotencyKey,
};
use std::process::ExitCode;

/// How long a lease lives that a person has taken in an emergency: nothing renews it while they work.
const EMERGENCY_TTL_MS: u64 = 600_000;

/// Leases: what a run may write, and until when.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Acquire a lease: all of its scopes or nothing.
    #[command(after_help = "Examples:
  ringfence lease acquire --run run_… --scope release/prod-eu=deploy --scope config/eu/**:shared --ttl-ms 30000
  RINGFENCE_TOKEN=<run credential> ringfence lease acquire --scope notification-policy/prod-alerts:optimistic
  ringfence lease acquire --run run_… --scope release/prod-eu --wait-ms 60000
  ringfence lease acquire --role admin --scope release/prod-eu --break-glass 'roll back, the holder is gone'")]
    Acquire {
        /// What it is about, exclusive unless said otherwise; may be repeated.
        #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", required = true, value_parser = entry)]
        scopes: Vec<WriteSetEntry>,
        /// The run that will hold it; not needed with the run's own credential.
        #[arg(long)]
        run: Option<RunId>,
        #[command(flatten)]
        terms: Terms,
        /// In an emergency, as an admin: end all leases that are in the way, for this reason. It lives ten minutes where
        /// nothing else is said.
        #[arg(long, value_name = "REASON")]
        break_glass: Option<Reason>,
        #[command(flatten)]
        key: Key,
    },
    /// List leases.
    List {
        /// Only those of this run.
        #[arg(long)]
        run: Option<RunId>,
        /// Only those that overlap this scope.
        #[arg(long)]
        scope: Option<Scope>,
        /// Only those in this state.
        #[arg(long)]
        state: Option<LeaseState>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a lease, also one that ended within the last ten minutes.
    Show {
        /// Which.
        lease: LeaseId,
    },
    /// Prolong a lease.
    Renew {
        /// Which.
        lease: LeaseId,
        /// How far its work is: a number that grows. Needed by a lease with a stall time.
        #[arg(long)]
        progress: Option<u64>,
    },
    /// Give a lease back, or leave the queue.
    Release {
        /// Which.
        lease: LeaseId,
    },
    /// Take a lease of somebody else back.
    Revoke {
        /// Which.
        lease: LeaseId,
        /// Its fence: that of another lease changes nothing.
        #[arg(long, value_parser = fence)]
        fence: Fence,
        /// Why.
        #[arg(long)]
        reason: Reason,
    },
    /// Take back what was asked for with a key: leaves the queue, or releases the lease, or keeps it from being granted.
    Cancel {
        /// The Idempotency-Key that it was asked for with.
        key: String,
        /// The run that it was asked for; not needed with the run's own credential.
        #[arg(long)]
        run: Option<RunId>,
    },
    Exec(ExecArgs),
}

pub(crate) async fn run(command: LeaseCommand, target: &Target, how: Output) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Orchestrator);
    match command {
        LeaseCommand::Acquire { scopes, run, terms, break_glass, key } => {
            let role = if break_glass.is_some() { Role::Admin } else { Role::Orchestrator };
            let key = key.get()?.unwrap_or_else(fresh_key);
            let mut body = terms.wish(run, scopes, break_glass);
            if body.break_glass.is_some() {
                body.ttl_ms.get_or_insert(EMERGENCY_TTL_MS);
            }
            acquire(&target.client(role)?, &body, key, how).await
        }
        LeaseCommand::List { run, scope, state, paging } => {
            let filter = LeaseFilter { run, scope, state, page: paging.page() };
            show(how, &client()?.leases(&filter).await?)
        }
        LeaseCommand::Show { lease } => show(how, &client()?.lease(lease).await?),
        LeaseCommand::Renew { lease, progress } => {
            show(how, &client()?.renew(lease, &RenewLease { progress }).await?)
        }
        LeaseCommand::Release { lease } => show(how, &client()?.release(lease).await?),
        LeaseCommand::Revoke { lease, fence, reason } => {
            let revoked = client()?.revoke_lease(lease, fence, reason).await;
            show(how, &revoked.map_err(|error| of_revoking(error, lease))?)
        }
        LeaseCommand::Cancel { key, run } => {
            let key = IdempotencyKey::from_text(&key);
            let key = key.map_err(|error| Failure::Usage(format!("the key: {error}")))?;
            show(how, &client()?.cancel(&key, run).await?)
        }
        LeaseCommand::Exec(args) => exec::run(args, target).await,
    }
}

/// A signal takes the wish back: it leaves the queue, and what may have been granted is released. Another one doesn't wait
/// for that.
async fn acquire(
    client: &Client,
    body: &AcquireLease,
    key: IdempotencyKey,
    how: Output,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::listen()?;
    let signal = tokio::select! {
        signal = signals.next() => signal,
        answer = client.acquire(body, Some(key.clone())) => {
            let answer = answer?;
            note_grant_size(answer.body.grant.as_deref().unwrap_or_default());
            return show(how, &answer);
        }
    };
    tokio::select! {
        _ = signals.next() => {}
        cancelled = client.cancel(&key, body.run) => {
            cancelled?;
        }
    }
    Ok(ended_by(signal))
}

/// Whoever takes a lease back doesn't write under it: what the code says to a holder is not for them.
fn of_revoking(error: Error, lease: LeaseId) -> Failure {
    match error.problem() {
        Some(problem) if problem.error == ErrorCode::StaleFence => {
            Failure::OtherFence { lease, fence: problem.current_fence }
        }
        Some(_) | None => error.into(),
    }
}

/// Warns about a grant that common proxies would reject.
pub(super) fn note_grant_size(grant: &str) {
    if grant.len() > ringfence_protocol::MAX_PORTABLE_GRANT_BYTES {
        super::output::note(&format!(
            "note: the grant has {} bytes, over the 8 KiB header limit of common proxies; use --compact-grants, \
             lease fewer scopes, or raise the limit (nginx: large_client_header_buffers)",
            grant.len()
        ));
    }
}
