//! Break-glass acquisition: an admin preempts other holders in an emergency.
use super::{
    command::{BreakGlassRequest, LeaseRequest},
    lessor::blockers::{BlockerKind, LeaseRequestRef},
};
use crate::{
    access::{RequestContext, owner_of, runs::RunRequest, state::records::Owner},
    limits,
    outcome::{Refusal, Success},
    permission::Permission,
    state::{ApplyContext, State},
    stored::text,
};
use alloc::collections::{BTreeMap, BTreeSet};
use ringfence_protocol::{LeaseId, Reason, RunId, api::Authority, problem::EndReason};

impl State {
    /// Ends all conflicting leases and grants the request immediately with a higher fence, bypassing the wait
    /// queue and lock delays.
    pub(crate) fn break_glass(
        &mut self,
        context: &RequestContext,
        run: Option<RunId>,
        request: LeaseRequest,
        emergency: BreakGlassRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        context.subject.require_permission(Permission::BreakGlass)?;
        let BreakGlassRequest { reason, new_run } = emergency;
        let tenant = context.subject.tenant()?.clone();
        if let Some(run) = run {
            self.accessible_run(&context.subject, run)?;
        }
        // If no run is named, only the principal's idempotency key can identify a retry.
        let owner = run.map_or_else(|| owner_of(&context.subject), Owner::Run);
        if let Some(done) = self.replay(context, &owner)? {
            return Ok(done);
        }
        let run = match run {
            Some(run) => {
                self.may_lease(run, &request)?;
                run
            }
            None => {
                self.lessor.may_grant(&request)?;
                self.make_emergency_run(context, new_run, &reason, apply)?
            }
        };
        let wanted = LeaseRequestRef::arriving(&tenant, run, &request);
        self.lessor.check_self_overlap(wanted)?;
        let held = self.lessor.blockers_of(wanted).filter(|blocker| blocker.kind == BlockerKind::Held);
        let conflicting: BTreeSet<LeaseId> = held.map(|blocker| blocker.lease).collect();
        for lease in conflicting {
            self.end_lease(lease, EndReason::BreakGlass, Some(reason.clone()), apply);
        }
        // The waiters that this overtakes now wait for the run, which may itself be waiting for one of them.
        if self.features().finds_deadlocks_after_break_glass() {
            apply.rechecks.suspect(run);
        }
        Ok(self.grant_now(context, &owner, run, request, apply))
    }

    /// Creates a one-hour run for a break-glass request that names none.
    fn make_emergency_run(
        &mut self,
        context: &RequestContext,
        id: RunId,
        reason: &Reason,
        apply: &mut ApplyContext,
    ) -> Result<RunId, Refusal> {
        let request = RunRequest {
            id,
            name: name_of(reason),
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::Write,
            lifetime_ms: limits::EMERGENCY_RUN_MS,
        };
        let without_key = RequestContext::new(context.subject.clone(), context.wall, None);
        self.create_run(&without_key, request, apply).map(|_| id)
    }
}

/// Builds a run name from `break glass: ` and the reason, truncated to the maximum length.
fn name_of(reason: &Reason) -> Reason {
    let text = text::emergency_run_name(reason);
    let shorter = (1..=text.len()).rev().filter(|end| text.is_char_boundary(*end));
    shorter
        .map(|end| text[..end].trim_end())
        .find_map(|text| text.parse().ok())
        .unwrap_or_else(|| reason.clone())
}
