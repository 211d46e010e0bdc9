//! Operations that a gateway executes on behalf of runs.
//!
//! A proxy cannot stop a write in flight, so the cluster makes the next writer wait: nothing starts while an
//! overlapping operation is running or unknown.
//!
//! `transparent` adds automatic leases, settling and the check for lost updates, and `undo` derives the undo of an
//! object from its recorded writes.
mod attempts;
mod claim;
pub(crate) mod command;
pub(crate) mod state;

mod fencing;
mod keys;
mod ordering;
mod results;
mod run_state;
mod transparent;
pub(crate) mod undo;
mod write_grant;

pub use claim::operation_request;
pub(crate) use transparent::is_related;
pub use write_grant::WriteGrant;

use crate::{
    access::{RequestContext, Subject},
    command::Actor,
    fields::invalid,
    freeze::{check_unfrozen, state::Origin},
    operation::state::tables::ApprovalIndex,
    outcome::{Refusal, Success},
    permission::Caller,
    state::{ApplyContext, State, empty_reply},
};
use alloc::{format, vec::Vec};
use command::GatewayRequest;
use results::reply;
use ringfence_protocol::{
    OperationId, Principal, Reason, Role, RunId, Tenant,
    api::{ApprovalState, CreateOperation, TokenRole},
    gateway::{GatewayFreeze, GatewayStatus, OperationKind},
    refusal::Violation,
};
use state::Gateway;

impl Subject {
    /// Whether the caller may read the commands and results of `owner`.
    #[must_use]
    pub fn may_inspect(&self, owner: Option<&Principal>) -> bool {
        self.is_reviewer() || self.principal.as_ref() == owner
    }

    /// Whether the caller may also see the state that such an operation replaces.
    #[must_use]
    pub const fn is_reviewer(&self) -> bool {
        matches!(self.caller, Caller::Role(Role::Approver | Role::Auditor))
    }
}

impl State {
    pub(crate) fn apply_gateway_request(
        &mut self,
        context: &RequestContext,
        request: GatewayRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        match request {
            GatewayRequest::Claim(run, claim, fingerprint, ids) => {
                self.claim_call(self.on_behalf_of(context, run)?, claim, fingerprint, ids, true, apply)
            }
            GatewayRequest::Begin(run, begin, fingerprint, ids) => {
                self.claim_and_start(&self.on_behalf_of(context, run)?, *begin, fingerprint, ids, apply)
            }
            GatewayRequest::Start(run, start) => {
                self.start_attempt(&self.on_behalf_of(context, run)?, &start, apply)
            }
            GatewayRequest::Report(report) => self.report_attempt(context, report, apply),
            GatewayRequest::Read(run, read) => {
                self.authorize_read(&self.on_behalf_of(context, run)?.subject, &read).map(reply)
            }
            GatewayRequest::Write(run, write, ids) => self.step_write(context, run, *write, ids, apply),
            GatewayRequest::Deliver(deliveries) => {
                self.record_reads(context.subject.tenant()?, deliveries.reads);
                self.record_cancellations(context.subject.tenant()?, deliveries.canceled);
                self.record_deliveries(context.subject.tenant()?, deliveries.writes);
                Ok(reply(GatewayStatus::default()))
            }
            GatewayRequest::Observe(observations) => {
                self.record_observations(context.subject.tenant()?, &observations);
                Ok(reply(GatewayStatus::default()))
            }
            GatewayRequest::Lock(run, lock, lease) => {
                self.change_lock(&self.on_behalf_of(context, run)?, run, lock, lease, apply)
            }
            GatewayRequest::Session(run, session) => {
                self.on_behalf_of(context, run).map(|_| self.gateway.replace_session(run, session))
            }
            GatewayRequest::Accept(run, scope) => self.accept_changes(context, run, &scope),
            GatewayRequest::Join(id, request) => self.join_run(context, id, request, apply),
            GatewayRequest::Freeze(freeze) => {
                let (tenant, events) = (context.subject.tenant()?, apply.events.len());
                if !freeze.frozen && self.freezes.of_tenant(tenant).is_some() {
                    return Err(Refusal::InvalidTransition(
                        "all agents are frozen, and not only gateway calls; run `ringfence unfreeze`".into(),
                    ));
                }
                let before = self.gateway_freezes(tenant);
                self.freeze(&context.subject, &freeze, apply)?;
                let was_so = self.gateway_freezes(tenant) == before;
                // The request has no key, so a retry is recognized by having no effect.
                let replayed =
                    self.features().recognizes_retried_freeze() && was_so && apply.events.len() == events;
                Ok(Success { replayed, ..empty_reply() })
            }
        }
    }

    /// Returns the context of a run that may make a new gateway call.
    fn on_behalf_of(&self, gateway: &RequestContext, run: RunId) -> Result<RequestContext, Refusal> {
        let subject = self.subject(&Actor::Run(run))?;
        if subject.tenant != gateway.subject.tenant {
            return Err(Refusal::Forbidden(Violation::OtherTenant.into()));
        }
        check_unfrozen(self.freezes.of_tenant(subject.tenant()?))?;
        if let Some(reason) = self.freeze_reason(subject.tenant()?) {
            return Err(Refusal::Forbidden(Violation::Frozen(reason.clone()).into()));
        }
        self.check_admitted(Some(run))?;
        Ok(RequestContext::new(subject, gateway.wall, None))
    }

    fn freeze(
        &mut self,
        subject: &Subject,
        freeze: &GatewayFreeze,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let tenant = subject.tenant()?;
        if !freeze.frozen {
            self.lift_gateway_freezes(tenant, |_| true);
            return Ok(());
        }

        let origin =
            Origin { reason: &freeze.reason, created_by: subject.principal.as_ref(), since: apply.wall };
        self.begin_gateway_freeze(tenant, origin)?;
        self.void_undo_approvals(tenant);
        for state in [ApprovalState::Pending, ApprovalState::Approved] {
            let open = self.operations.approvals_listed(ApprovalIndex::State(tenant.clone(), state), None);
            for id in open.map(|(id, _)| id).collect::<Vec<_>>() {
                self.expire_approval(id, apply);
            }
        }
        Ok(())
    }

    /// Returns the hashes of a tenant's valid gateway tokens.
    pub fn gateway_token_hashes(&self, tenant: &Tenant) -> impl Iterator<Item = &[u8; 32]> {
        let ids = self.lessor.tenant(tenant).into_iter().flat_map(|record| &record.tokens);
        ids.filter_map(|id| self.access.token(*id))
            .filter(|token| token.role == TokenRole::Gateway && !token.revoked)
            .map(|token| &token.secret_hash)
    }

    /// Returns why all of a tenant's gateway calls are frozen, if they are.
    #[must_use]
    pub fn freeze_reason(&self, tenant: &Tenant) -> Option<&Reason> {
        self.freezes
            .of_tenant(tenant)
            .map(|freeze| &freeze.reason)
            .or_else(|| self.gateway_freeze_reason(tenant))
    }

    /// Whether an operation belongs to a gateway and has not finished.
    #[must_use]
    pub fn is_gateway_call(&self, id: OperationId) -> bool {
        self.gateway.is_call(id)
    }

    pub(crate) fn check_direct_claim(
        &self,
        context: &RequestContext,
        request: &CreateOperation,
    ) -> Result<(), Refusal> {
        if self.features().has_gateway()
            && OperationKind::of(request.command.as_ref()) == OperationKind::Gateway
        {
            return Err(invalid("command", "the member `$gateway` is reserved; rename it"));
        }
        self.check_admitted(context.subject.run)
    }
}

impl Gateway {
    /// Keeps a run from starting a gateway operation, or from reporting its outcome.
    pub(crate) fn check_direct(&self, id: OperationId) -> Result<(), Refusal> {
        if self.is_call(id) {
            return Err(Refusal::Forbidden(
                format!("{id} is executed by the gateway; resend the request there with the same key").into(),
            ));
        }
        Ok(())
    }
}
