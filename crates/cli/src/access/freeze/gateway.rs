//! `ringfence gateway freeze`, `gateway unfreeze` and `gateway status`.
use super::in_force::{self, InForce};
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    runs::rejection,
    show::{Output, print_result},
};
use ringfence_client::Call;
use ringfence_protocol::{ErrorCode, Reason, Role, api::FreezeStatus, gateway::GatewayFreeze};

pub(crate) async fn freeze(reason: Reason, target: &ConnectionArgs, how: Output) -> Result<(), Failure> {
    let client = target.client(Role::Admin)?;
    client.send(Call::idempotent_post("/v1/gateway/freeze", &GatewayFreeze { frozen: true, reason })).await?;
    print(in_force::read(&client).await?, how)
}

pub(crate) async fn unfreeze(reason: Reason, target: &ConnectionArgs, how: Output) -> Result<(), Failure> {
    let client = target.client(Role::Admin)?;
    let before = in_force::read(&client).await?;
    if before.freezes.iter().any(|freeze| freeze.scope.is_none()) {
        let detail = "all agents are frozen, and not only gateway calls; run `ringfence unfreeze`";
        return Err(rejection(ErrorCode::InvalidTransition, detail.to_owned()));
    }

    let lifted: Vec<_> = before.gateway_freezes.iter().map(InForce::of_gateway).collect();
    in_force::check_one_cause(&lifted)?;
    print(in_force::lift(&client, reason, &lifted).await?, how)
}

pub(crate) async fn status(target: &ConnectionArgs, how: Output) -> Result<(), Failure> {
    print(in_force::read(&target.client(Role::Admin)?).await?, how)
}

/// Prints the freezes that stop all gateway calls.
fn print(mut status: FreezeStatus, how: Output) -> Result<(), Failure> {
    status.freezes.retain(|freeze| freeze.scope.is_none());
    let reason = status.freezes.first().map(|freeze| &freeze.reason).or(status.gateway.as_ref());
    let document = serde_json::json!({
        "frozen": reason.is_some(),
        "reason": reason.map_or("", Reason::as_str),
        "freezes": status.freezes,
        "gateway_freezes": status.gateway_freezes,
    });

    print_result(how, &document, || {
        let lines: Vec<_> = InForce::all(&status).iter().map(InForce::describe).collect();
        match reason {
            None => "not frozen".to_owned(),
            // A node of an earlier release reports only the reason.
            Some(reason) if lines.is_empty() => format!("frozen: {reason}"),
            Some(_) => lines.join("\n"),
        }
    })
}
