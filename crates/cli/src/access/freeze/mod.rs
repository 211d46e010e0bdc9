//! `ringfence freeze` and `ringfence unfreeze`.
pub(crate) mod gateway;
mod in_force;
mod running;

use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output,
    show::{Output, print_result},
};
use clap::Args;
use in_force::InForce;
use ringfence_protocol::{Reason, Role, Scope, api::SetFreeze};
use std::process::ExitCode;

/// Stop the writes of all agents: through guards, jobs, run-once functions and gateways.
///
/// Agents keep their leases, jobs and queue positions, and wait. Their open approvals are requested again afterwards.
/// A guard that cannot reach the cluster stops within the TTL of each lease. People are not affected.
///
/// No command starts under a frozen lease. One that is already running continues, so this lists the holders from
/// before the freeze, each with the command that revokes its lease.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence freeze --scope 'invoice/**' --reason 'wrong refunds'
  ringfence unfreeze")]
pub(crate) struct FreezeArgs {
    /// Stop only the leases and operations that can write this resource or its descendants. Can be repeated. Default:
    /// the whole tenant.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<Scope>,
    /// Reason, shown to agents and recorded in the audit journal.
    #[arg(long, default_value = "emergency")]
    reason: Reason,
}

/// Lift a freeze, so that agents continue.
///
/// If the freezes differ in their principal or reason, you may not know of one. This then lists them, and lifts only
/// those whose numbers you give.
#[derive(Debug, Args)]
pub(crate) struct UnfreezeArgs {
    /// Number of a freeze to lift. Can be repeated. Default: every freeze, including the gateway's.
    #[arg(value_name = "NUMBER", conflicts_with = "scopes")]
    numbers: Vec<u64>,
    /// Lift only the freeze that was begun with this scope. Can be repeated.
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
    let client = target.client(Role::Admin)?;
    let scopes = args.scopes.iter().map(Scope::to_subtree).collect();
    let status = in_force::set(&client, &SetFreeze::new(true, args.reason, scopes)).await?;

    // The freeze is in force, so a failure here must not look like that of the command.
    let running = running::find(&client, &status.freezes).await.unwrap_or_else(|error| {
        output::note(&format!(
            "warning: failed to list the commands that still run: {error}; see `ringfence lease list --state held`"
        ));
        Vec::new()
    });

    let mut lines: Vec<_> = InForce::all(&status).iter().map(InForce::describe).collect();
    if how == Output::Table && !running.is_empty() {
        lines.push(running::describe(target, &running).await);
    }
    let mut document = serde_json::json!(status);
    document["running"] = serde_json::json!(running);
    print_result(how, &document, || lines.join("\n"))?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn unfreeze(
    args: UnfreezeArgs,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Admin)?;
    let scopes: Vec<_> = args.scopes.iter().map(Scope::to_subtree).collect();
    let lifted = select(InForce::all(&in_force::read(&client).await?), &args.numbers, &scopes)?;
    let status = in_force::lift(&client, args.reason, &lifted).await?;

    print_result(how, &status, || {
        let mut lines: Vec<_> = lifted.iter().map(|freeze| format!("unfrozen: {}", freeze.summary)).collect();
        lines.extend(InForce::all(&status).iter().map(InForce::describe));
        if lines.is_empty() { "there was no freeze to lift".to_owned() } else { lines.join("\n") }
    })?;

    for scope in &scopes {
        if let Some(other) = status.freezes.iter().find(|freeze| freeze.stops(std::iter::once(scope))) {
            let remedy = other.remedy();
            return Err(Failure::Local(format!(
                "another freeze still stops writes to {scope}; run `{remedy}`"
            )));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the freezes that the arguments of `unfreeze` name.
fn select(mut freezes: Vec<InForce>, numbers: &[u64], subtrees: &[Scope]) -> Result<Vec<InForce>, Failure> {
    if let Some(unknown) = numbers.iter().find(|number| freezes.iter().all(|it| it.number != **number)) {
        let mut lines = vec![format!("no freeze with the number {unknown} is in force, so none was lifted")];
        lines.extend(freezes.iter().map(InForce::describe));
        return Err(Failure::Usage(lines.join("\n")));
    }
    if !numbers.is_empty() {
        freezes.retain(|it| numbers.contains(&it.number));
        return Ok(freezes);
    }

    if !subtrees.is_empty() {
        freezes.retain(|it| it.scope.as_ref().is_some_and(|scope| subtrees.contains(&scope.to_subtree())));
    }
    in_force::check_one_cause(&freezes)?;
    Ok(freezes)
}
