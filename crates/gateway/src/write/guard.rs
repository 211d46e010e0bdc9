//! A write whose guard names what must be leased or approved. The request begins again once the cluster has taken that.
use super::{Session, Write};
use crate::{
    response::Buffered,
    upstream::{Attempt, Sent},
};
use ringfence_protocol::{
    ErrorCode, Fingerprint, OperationState, Scope,
    api::{ChangeSummary, Operation},
    gateway::{AttemptOutcome, GatewayStatus, GuardDemand, GuardRequest},
};
use serde::Deserialize;
use serde_json::Value;
use tracing::{debug, warn};

/// Rows can appear between two sends, so one extension of the lease is not always enough.
const MAX_EXTENSIONS: u32 = 3;
/// The cluster accepts no more in one demand.
const MAX_SCOPES: usize = 64;

/// The demands of one request's guard.
#[derive(Default)]
pub(super) struct Demands {
    scopes: Vec<Scope>,
    extensions: u32,
    /// The round of the latest request for approval, or 0.
    asked_round: u32,
    /// The demand for the next report.
    unreported: Option<GuardDemand>,
    /// Whether the cluster has returned the operation to the queue for a demand.
    is_met: bool,
}

impl Demands {
    /// Keeps a demand for the report, unless repeating the write for it would end in the same rejection.
    fn accept(&mut self, demand: GuardDemand) -> bool {
        match &demand {
            GuardDemand::Lease(scopes) => {
                if self.extensions == MAX_EXTENSIONS || scopes.iter().all(|it| self.scopes.contains(it)) {
                    return false;
                }
                self.extensions += 1;
                self.scopes.extend_from_slice(scopes);
            }
            GuardDemand::Approval(request) if round_of(request) <= self.asked_round => return false,
            GuardDemand::Approval(request) => self.asked_round = round_of(request),
        }
        self.unreported = Some(demand);
        true
    }
}

fn round_of(request: &GuardRequest) -> u32 {
    request.summary.as_ref().map_or(1, ChangeSummary::round)
}

/// Returns what a guard's rejection of this write asks for.
fn demand_in(response: &Buffered, operation: &Operation, is_approved: bool) -> Option<GuardDemand> {
    let problem: Value = serde_json::from_slice(&response.decompressed()?).ok()?;
    if problem["error"] == ErrorCode::OutOfScope.as_str() {
        let scopes = Vec::<Scope>::deserialize(&problem["scopes"]).ok()?;
        return (scopes.len() <= MAX_SCOPES).then_some(GuardDemand::Lease(scopes));
    }

    // The statement will name the operation's resource and action.
    let is_same_write =
        problem["resource"] == operation.resource.as_str() && problem["action"] == operation.action.as_str();
    if problem["error"] != ErrorCode::ApprovalRequired.as_str() || !is_same_write {
        return None;
    }
    let mut request = GuardRequest::deserialize(&problem).ok()?;

    // An approved write asks again only for changes that its guard has found since.
    if is_approved && round_of(&request) <= operation.summary.as_ref().map_or(1, ChangeSummary::round) {
        return None;
    }
    request.fingerprint =
        Fingerprint::of(&operation.tenant, &operation.resource, &operation.action, &problem["command"])
            .filter(|_| request.summary.is_some());
    Some(GuardDemand::Approval(request))
}

impl Session {
    /// Returns whether the request must begin again, and resets that.
    pub(super) fn take_met_demand(&self) -> bool {
        self.with_demands(|demands| std::mem::take(&mut demands.is_met))
    }

    pub(super) fn has_met_demand(&self) -> bool {
        self.with_demands(|demands| demands.is_met)
    }

    /// Returns the guard's demand for the report of an attempt, and resets it.
    pub(super) fn take_unreported_demand(&self) -> Option<GuardDemand> {
        self.with_demands(|demands| demands.unreported.take())
    }

    pub(super) fn note_reported_demand(&self, status: &GatewayStatus) {
        let is_queued = status.operation.as_ref().is_some_and(|it| it.state == OperationState::Queued);
        self.with_demands(|demands| {
            demands.is_met = is_queued;
            // A resend can get the same rejection, and the cluster may take it then.
            if !is_queued {
                demands.asked_round = 0;
            }
        });
    }
}

impl Write<'_> {
    /// Returns whether a write that policy holds may be sent without its approval.
    ///
    /// Only a guard stops such a send, and the configuration may be outdated. So if no guard answers a lookup for this
    /// method and path, the approval is requested without its answer.
    pub(super) async fn confirm_guard(&self, attempt: &Attempt, lookup_grant: Option<&str>) -> bool {
        let Some(((session, http), grant)) = self.session.zip(self.backend.as_http()).zip(lookup_grant)
        else {
            return false;
        };
        let call = self.context.call;

        match http.ask_guard(self.context, attempt, grant).await {
            Some(found) if found.fenced => return true,
            Some(_) => {
                warn!(
                    upstream = call.name,
                    route = call.route.path,
                    "the route answers no lookup, so its approver gets no summary, further actions or covered scopes; \
                     guard the route and enable lookups"
                );
                session
                    .with_demands(|demands| demands.accept(GuardDemand::Approval(GuardRequest::default())));
            }
            None => debug!("no guard has answered the lookup"),
        }
        false
    }

    /// Turns a guard's rejection into an attempt without effect, if the cluster can provide what the guard has missed.
    pub(super) fn take_demand(&self, sent: &mut Sent, operation: &Operation, is_approved: bool) {
        let Some((session, response)) = self.session.zip(sent.response.as_ref()) else { return };
        let demand = demand_in(response, operation, is_approved).filter(|_| session.takes_demands);
        if demand.is_some_and(|demand| session.with_demands(|demands| demands.accept(demand))) {
            debug!("the write had no effect: its guard needs a larger lease or an approval");
            sent.outcome = AttemptOutcome::NoEffect;
        }
    }
}
