//! `ringfence freeze` and `ringfence unfreeze`.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    show::{Output, print_result},
};
use clap::Args;
use ringfence_client::Call;
use ringfence_protocol::{
    Reason, Role, Scope,
    api::{Freeze, FreezeStatus, SetFreeze},
};
use std::process::ExitCode;

/// Stop the writes of all agents: through guards, jobs, run-once functions and gateways.
///
/// Agents keep their leases, jobs and queue positions, and wait. Their open approvals are requested again afterwards.
/// A guard that cannot reach the cluster stops within the TTL of each lease. People are not affected.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence freeze --scope 'invoice/**' --reason 'wrong refunds'
  ringfence unfreeze")]
pub(crate) struct FreezeArgs {
    /// Stop only the leases and operations that can write this scope. Can be repeated. Default: the whole tenant.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<Scope>,
    /// Reason, shown to agents and recorded in the audit journal.
    #[arg(long, default_value = "emergency")]
    reason: Reason,
}

/// Lift a freeze, so that agents continue.
#[derive(Debug, Args)]
pub(crate) struct UnfreezeArgs {
    /// Lift only the freeze of exactly this scope. Can be repeated. Default: every freeze, including the gateway's.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<Scope>,
    /// Reason, recorded in the audit journal.
    #[arg(long, default_value = "lifted")]
    reason: Reason,
}

pub(crate) async fn freeze(
    args: FreezeArgs,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    send(&SetFreeze::new(true, args.reason, args.scopes), &FreezeStatus::default(), target, how).await?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn unfreeze(
    args: UnfreezeArgs,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let request = SetFreeze::new(false, args.reason, args.scopes);
    let before: FreezeStatus = target.client(Role::Admin)?.ask(Call::get("/v1/freeze")).await?.body;
    let status = send(&request, &before, target, how).await?;
    for scope in &request.scopes {
        if let Some(other) = status.freezes.iter().find(|freeze| freeze.stops(std::iter::once(scope))) {
            let remedy = other.remedy();
            return Err(Failure::Local(format!(
                "another freeze still stops writes to {scope}; run `{remedy}`"
            )));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the freezes of `before` that have ended, and then those in force.
async fn send(
    request: &SetFreeze,
    before: &FreezeStatus,
    target: &ConnectionArgs,
    how: Output,
) -> Result<FreezeStatus, Failure> {
    let status: FreezeStatus =
        target.client(Role::Admin)?.ask(Call::renewal("/v1/freeze", request)).await?.body;
    print_result(how, &status, || {
        let mut lines: Vec<String> = Vec::new();
        for freeze in &before.freezes {
            if status.freezes.iter().all(|kept| kept.number != freeze.number) {
                lines.push(format!("unfrozen: {}", extent(freeze)));
            }
        }
        if before.gateway.is_some() && status.gateway.is_none() {
            lines.push("unfrozen: gateway calls".to_owned());
        }

        lines.extend(status.freezes.iter().map(describe));
        lines.extend(status.gateway.iter().map(|reason| format!("frozen: gateway calls ({reason})")));
        if lines.is_empty() { "there was no freeze to lift".to_owned() } else { lines.join("\n") }
    })?;
    Ok(status)
}

fn extent(freeze: &Freeze) -> &str {
    freeze.scope.as_ref().map_or("all agents", Scope::as_str)
}

fn describe(freeze: &Freeze) -> String {
    format!("frozen: {} ({}); lift it with `{}`", extent(freeze), freeze.reason, freeze.remedy())
}
