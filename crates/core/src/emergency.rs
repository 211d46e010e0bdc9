//! Break-glass acquisition: an admin preempts other holders in an emergency.
use crate::{
    ask::{RequestContext, owner_of},
    command::BreakGlassRequest,
    leases::LeaseRequest,
    limits,
    obstacles::{BlockerKind, LeaseRequestRef},
    outcome::{Refusal, Success},
    permission::Permission,
    records::Owner,
    runs::RunRequest,
    state::{ApplyContext, State},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
};
use ringfence_protocol::{LeaseId, Reason, RunId, body::Authority, problem::EndReason};

impl State {
    /// Ends all conflicting leases and grants the request immediately with a higher fence, bypassing the wait
    /// queue and lock delays.
    pub(crate) fn break_glass(
        &mut self,
        ask: &RequestContext,
        run: Option<RunId>,
        wish: LeaseRequest,
        emergency: BreakGlassRequest,
        turn: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        ask.subject.require_permission(Permission::BreakGlass)?;
        let BreakGlassRequest { reason, new_run } = emergency;
        let tenant = ask.subject.tenant()?.clone();
        if let Some(run) = run {
            self.accessible_run(&ask.subject, run)?;
        }
        // If no run is named, only the principal's idempotency key can identify a retry.
        let owner = run.map_or_else(|| owner_of(&ask.subject), Owner::Run);
        if let Some(done) = self.replay(ask, &owner)? {
            return Ok(done);
        }
        let run = match run {
            Some(run) => {
                self.may_lease(run, &wish)?;
                run
            }
            None => {
                self.may_grant(&wish)?;
                self.make_emergency_run(ask, new_run, &reason)?
            }
        };
        let wanted = LeaseRequestRef { tenant: &tenant, run, write_set: &wish.write_set, place: None };
        self.check_self_overlap(wanted)?;
        let held = self.blockers_of(wanted).filter(|obstacle| obstacle.hindrance == BlockerKind::Held);
        let in_the_way: BTreeSet<LeaseId> = held.map(|obstacle| obstacle.lease).collect();
        for lease in in_the_way {
            self.end_lease(lease, EndReason::BreakGlass, Some(reason.clone()), turn);
        }
        Ok(self.grant_now(ask, &owner, run, wish, turn))
    }

    /// Creates a one-hour run for a break-glass request that names none.
    fn make_emergency_run(
        &mut self,
        ask: &RequestContext,
        id: RunId,
        reason: &Reason,
    ) -> Result<RunId, Refusal> {
        let wish = RunRequest {
            id,
            name: name_of(reason),
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::Write,
            lifetime_ms: limits::EMERGENCY_RUN_MS,
        };
        let without_key = RequestContext::new(ask.subject.clone(), ask.wall, None);
        self.create_run(&without_key, wish).map(|_| id)
    }
}

/// Builds a run name from `break glass: ` and the reason, truncated to the maximum length.
fn name_of(reason: &Reason) -> Reason {
    let text = format!("break glass: {reason}");
    let shorter = (1..=text.len()).rev().filter(|end| text.is_char_boundary(*end));
    shorter
        .map(|end| text[..end].trim_end())
        .find_map(|text| text.parse().ok())
        .unwrap_or_else(|| reason.clone())
}
