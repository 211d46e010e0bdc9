//! The freezes of agents and those of gateway calls, as one list.
use crate::shared::failure::Failure;
use ringfence_client::{Call, Client, Error};
use ringfence_protocol::{
    Principal, Reason, Scope,
    api::{Freeze, FreezeStatus, GatewayOnlyFreeze, SetFreeze},
};

const PATH: &str = "/v1/freeze";

pub(super) struct InForce {
    pub(super) number: u64,
    pub(super) scope: Option<Scope>,
    /// What it stops, why, since when, and who began it.
    pub(super) summary: String,
    remedy: String,
    cause: (Option<Principal>, Reason),
}

impl InForce {
    pub(super) fn all(status: &FreezeStatus) -> Vec<Self> {
        let of_gateway = status.gateway_freezes.iter().map(Self::of_gateway);
        status.freezes.iter().map(Self::of_agents).chain(of_gateway).collect()
    }

    fn of_agents(freeze: &Freeze) -> Self {
        let extent = freeze.scope.as_ref().map_or("all agents", Scope::as_str);
        Self {
            number: freeze.number,
            scope: freeze.scope.clone(),
            summary: format!("{extent} ({}) {}", freeze.reason, freeze.origin()),
            remedy: freeze.remedy(),
            cause: (freeze.created_by.clone(), freeze.reason.clone()),
        }
    }

    pub(super) fn of_gateway(freeze: &GatewayOnlyFreeze) -> Self {
        Self {
            number: freeze.number,
            scope: None,
            summary: format!("gateway calls ({}) {}", freeze.reason, freeze.origin()),
            remedy: freeze.remedy(),
            cause: (freeze.created_by.clone(), freeze.reason.clone()),
        }
    }

    pub(super) fn describe(&self) -> String {
        format!("frozen: {}; lift it with `{}`", self.summary, self.remedy)
    }
}

/// Fails if these are the freezes of different incidents, because the caller may not know of one.
pub(super) fn check_one_cause(freezes: &[InForce]) -> Result<(), Failure> {
    if freezes.iter().all(|freeze| freeze.cause == freezes[0].cause) {
        return Ok(());
    }
    let mut lines = vec![
        "the freezes differ in their principal or reason, so none was lifted; name each by its number"
            .to_owned(),
    ];
    lines.extend(freezes.iter().map(InForce::describe));
    Err(Failure::Usage(lines.join("\n")))
}

pub(super) async fn read(client: &Client) -> Result<FreezeStatus, Error> {
    Ok(client.ask(Call::get(PATH)).await?.body)
}

pub(super) async fn set(client: &Client, request: &SetFreeze) -> Result<FreezeStatus, Error> {
    Ok(client.ask(Call::idempotent_post(PATH, request)).await?.body)
}

/// Lifts exactly these freezes, so that one which has begun since they were read stays in force.
pub(super) async fn lift(
    client: &Client,
    reason: Reason,
    freezes: &[InForce],
) -> Result<FreezeStatus, Error> {
    let request = SetFreeze::lift(reason, freezes.iter().map(|freeze| freeze.number).collect());
    set(client, &request).await
}
