//! The locks and the MCP sessions of active runs, which every gateway replica must see.
use super::{
    results::reply,
    state::{Gateway, records::LockRecord},
};
use crate::{
    access::RequestContext,
    lease::command::{LeaseAttributes, LeaseRequest, Terms},
    limits,
    operation::approval::GrantedApproval,
    outcome::{Refusal, Success},
    state::{ApplyContext, State},
};
use alloc::{format, string::String};
use ringfence_protocol::{
    LeaseId, Mode, OperationId, OperationState, Reason, ResourceId, RunId, Tenant,
    api::{Actions, Operation, WriteSetEntry},
    gateway::{GatewayLock, GatewaySession, GatewayStatus, GatewayWrite, LockChange},
    refusal::{ApprovalRefusal, ObjectKind},
};

impl State {
    /// `new_lease` is the ID for a lease that is acquired again.
    pub(super) fn change_lock(
        &mut self,
        context: &RequestContext,
        run: RunId,
        request: GatewayLock,
        new_lease: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (GatewayLock { resource, name, change }, tenant) = (request, context.subject.tenant()?);
        let known = self.gateway.lock_of((tenant, run), &resource, &name).cloned();
        let lock = match change {
            LockChange::Take { lease, is_resumable, writes, approved } => {
                let held = self.lessor.lease(lease).filter(|record| record.run == run && record.is_held());
                let held = held.ok_or(Refusal::NotFound(ObjectKind::Lease))?;
                let approved = approved.and_then(|id| self.operations.get(id)).filter(|operation| {
                    operation.state == OperationState::Succeeded
                        && operation.resource == resource
                        && operation.executor.is_some_and(|it| it.lease == lease)
                });
                let approval = approved.and_then(|operation| {
                    Some((
                        operation.action.clone(),
                        self.operations.approval(operation.approval?)?.decision.clone()?,
                    ))
                });
                let approval = approval.or(known.and_then(|lock| lock.approval));
                // An apply must not change resources and then fail to save its state.
                if let Some(Err(denial @ Refusal::Forbidden(_))) =
                    writes.as_ref().map(|claim| self.claim_requirements((tenant, run), claim))
                {
                    return Err(denial);
                }
                if approval.is_none()
                    && writes.is_some_and(|claim| self.needs_approval((tenant, run), &claim))
                {
                    return Err(ApprovalRefusal::Required.into());
                }
                if self.gateway.lock_count(tenant) >= limits::MAX_LOCKS_PER_TENANT {
                    return Err(Refusal::LimitExceeded(
                        format!("{} locks per tenant; end unused runs", limits::MAX_LOCKS_PER_TENANT).into(),
                    ));
                }
                let resumption = is_resumable.then(|| (held.ttl_ms.into(), held.attributes.purpose.clone()));
                LockRecord { run, name, lease, resumption, approval, write: None }
            }
            LockChange::Resume => {
                let lock = known.ok_or(Refusal::NotFound(ObjectKind::Lease))?;
                LockRecord { lease: self.resume_lock(context, &resource, &lock, new_lease, apply)?, ..lock }
            }
            LockChange::Release => {
                self.gateway.remove_locks(tenant, known.map(|_| resource).as_slice());
                return Ok(reply(GatewayStatus::default()));
            }
        };
        self.gateway.put_lock(tenant, resource, lock);
        Ok(reply(GatewayStatus::default()))
    }

    /// Every write needs a lease, so a lock that still has its record has missed neither a lock nor a write.
    fn resume_lock(
        &mut self,
        context: &RequestContext,
        resource: &ResourceId,
        lock: &LockRecord,
        id: LeaseId,
        apply: &mut ApplyContext,
    ) -> Result<LeaseId, Refusal> {
        if self.lessor.lease(lock.lease).is_some_and(|record| record.is_held()) {
            return Ok(lock.lease);
        }
        let scope = resource.scope();
        let has_expired = self.gateway.run_histories().has_expired(lock.run, &scope, lock.lease);
        let (ttl_ms, purpose) =
            lock.resumption.clone().filter(|_| has_expired).ok_or(Refusal::NotFound(ObjectKind::Lease))?;
        let write_set = [WriteSetEntry { scope, mode: Mode::Exclusive, actions: Actions::ANY }].into();
        let request = LeaseRequest {
            id,
            write_set,
            terms: Terms::ttl(ttl_ms),
            attributes: LeaseAttributes { purpose, ..LeaseAttributes::default() },
        };
        self.acquire(context, None, request, apply).map(|_| id)
    }

    /// Drops the records of the locks on which another lease is being granted.
    pub(crate) fn displace_locks(&mut self, run: RunId, write_set: &[WriteSetEntry]) {
        if self.gateway.has_locks()
            && let Some(record) = self.lessor.run(run)
        {
            self.gateway.remove_locks_within(&record.tenant, write_set);
        }
    }

    /// Returns the approval that a new operation has from its lock.
    pub(crate) fn lock_approval(
        &self,
        operation: &Operation,
        apply: &ApplyContext,
    ) -> Option<GrantedApproval> {
        let lock = self.gateway.lock(&operation.tenant, &operation.resource)?;
        let (action, decision) = lock.approval.as_ref().filter(|_| lock.write == Some(operation.id))?;
        let is_covered = *action == operation.action
            && operation.other_resources.is_empty()
            && self.lessor.lease(lock.lease)?.is_held()
            && self.has_valid_token(&operation.tenant, &decision.by);
        is_covered.then(|| GrantedApproval {
            decision: decision.clone(),
            until_ms: self.log_ms.saturating_add(limits::PENDING_APPROVAL_MS),
            expires_at: apply.wall.plus_ms(limits::PENDING_APPROVAL_MS),
        })
    }

    /// Returns the description of a run's session with an upstream.
    #[must_use]
    pub fn upstream_session(&self, run: RunId, upstream: &Reason) -> Option<&String> {
        self.gateway.upstream_session(run, upstream)
    }
}

impl Gateway {
    fn lock_of(
        &self,
        (tenant, run): (&Tenant, RunId),
        resource: &ResourceId,
        name: &Reason,
    ) -> Option<&LockRecord> {
        self.lock(tenant, resource).filter(|lock| lock.run == run && lock.name == *name)
    }

    /// Lets a write that is about to be claimed as `id` use the approval of the lock that it names.
    pub(super) fn note_locked_write(
        &mut self,
        owner: (&Tenant, RunId),
        write: &GatewayWrite,
        id: OperationId,
    ) {
        let resource = &write.claim.resource;
        if let Some(lock) = write.lock.as_ref().and_then(|name| self.lock_of(owner, resource, name)).cloned()
        {
            self.put_lock(owner.0, resource.clone(), LockRecord { write: Some(id), ..lock });
        }
    }

    pub(super) fn replace_session(&mut self, run: RunId, request: GatewaySession) -> Success {
        if self.upstream_session(run, &request.upstream) == request.old.as_ref() {
            self.set_upstream_session(run, &request.upstream, request.new);
        }
        reply(GatewayStatus::default())
    }
}
