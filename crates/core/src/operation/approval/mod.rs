//! Approvals: a person's single-use authorization of one operation, exactly as it was shown.
pub(crate) mod admission;
pub(crate) mod allowances;
mod outdated_reads;
mod replaced;
pub(crate) mod statements;
pub(crate) mod supersede;

use super::{
    policy::requirements::Requirements,
    state::{
        Operations,
        tables::{ApprovalRecord, ApprovalSubject, Decision},
    },
};
use crate::{
    access::RequestContext,
    limits,
    outcome::{
        Event, ObjectKind, Refusal,
        operation::{ApprovalRefusal, ReviewedVersion},
    },
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
    sync::Arc,
};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, OperationState, Principal, Reason, RunId, Tenant, Timestamp,
    api::{ApprovalRule, ApprovalState, CancelReason, Operation},
};

/// A decision to approve, and its expiry.
pub(crate) struct GrantedApproval {
    pub(crate) decision: Decision,
    pub(crate) until_ms: u64,
    pub(crate) expires_at: Timestamp,
}

impl ApprovalRecord {
    pub(crate) fn approved(self, yes: GrantedApproval) -> Self {
        let GrantedApproval { decision, until_ms, expires_at } = yes;
        Self { state: ApprovalState::Approved, decision: Some(decision), until_ms, expires_at, ..self }
    }
}

impl State {
    /// Stores an operation that has not started. If policy requires approval, uses an allowance or creates a
    /// pending approval.
    pub(crate) fn request_approval(
        &mut self,
        mut operation: Operation,
        id: ApprovalId,
        requirements: &Requirements,
        apply: &mut ApplyContext,
    ) {
        if requirements.needs_no_approval() {
            (operation.approval, operation.state) = (None, OperationState::Queued);
            return self.store_operation(operation, apply);
        }

        let mut effect = requirements.effect.clone();
        self.explain_replacement(&operation, &mut effect);
        (operation.approval, operation.state) = (None, OperationState::Queued);
        let per_run = requirements.approval == ApprovalRule::PerRun;
        let allowed = if per_run { self.spend_allowance(&operation, apply) } else { None };
        let mut record = ApprovalRecord {
            tenant: operation.tenant.clone(),
            about: ApprovalSubject::Operation(operation.id, operation.run),
            state: ApprovalState::Pending,
            requested_at: apply.wall,
            expires_at: apply.wall.plus_ms(requirements.approve_within_ms),
            until_ms: self.log_ms.saturating_add(requirements.approve_within_ms),
            effect: Some(effect),
            reversible: requirements.reversible,
            expected_version: operation.expected_version.clone(),
            decision: None,
            moved: None,
            freeze: None,
        };
        match allowed
            .or_else(|| self.lock_approval(&operation, apply))
            .or_else(|| self.undo_approval(&operation, apply))
        {
            Some(allowed) => record = record.approved(allowed),
            None => operation.state = OperationState::AwaitingApproval,
        }
        operation.approval = Some(id);
        self.store_operation(operation, apply);
        self.operations.store_approval(id, record, apply, self.features(), self.log_ms);
    }

    pub(crate) fn approve(
        &mut self,
        context: &RequestContext,
        id: ApprovalId,
        fingerprint: Fingerprint,
        valid_for_ms: u64,
        apply: &mut ApplyContext,
    ) -> Result<ApprovalId, Refusal> {
        let (record, meant, operation) = self.operations.load_for_decision(context, id)?;
        let by =
            operation.as_ref().map(|operation| check_approver(context, &operation.created_by)).transpose()?;
        if !self.operations.has_fingerprint(meant, fingerprint, self.log_ms) {
            return Err(ApprovalRefusal::OtherFingerprint.into());
        }
        match record.state {
            ApprovalState::Pending => {}
            // Repeating a decision is a no-op.
            ApprovalState::Approved | ApprovalState::Consumed => return Ok(id),
            ApprovalState::Denied => return Err(already_decided(id, record.state)),
            ApprovalState::Expired => return Err(ApprovalRefusal::Expired.into()),
            ApprovalState::Superseded => {
                let seen = operation.as_ref().map(|operation| reviewed_version(&record, operation));
                return Err(ApprovalRefusal::Superseded(seen).into());
            }
        }
        let (Some(by), Some(mut operation)) = (by, operation) else {
            return Err(Refusal::NotFound(ObjectKind::Operation));
        };
        let yes = GrantedApproval {
            decision: Decision { by, reason: None, beforehand: false },
            until_ms: self.log_ms.saturating_add(valid_for_ms),
            expires_at: apply.wall.plus_ms(valid_for_ms),
        };
        self.approve_undo(&operation, &yes.decision);
        self.operations.store_approval(id, record.approved(yes), apply, self.features(), self.log_ms);
        operation.state = OperationState::Queued;
        self.store_operation(operation, apply);
        Ok(id)
    }

    pub(crate) fn deny(
        &mut self,
        context: &RequestContext,
        id: ApprovalId,
        reason: &Reason,
        apply: &mut ApplyContext,
    ) -> Result<ApprovalId, Refusal> {
        let (record, _, operation) = self.operations.load_for_decision(context, id)?;
        match record.state {
            ApprovalState::Pending => {}
            ApprovalState::Denied => return Ok(id),
            ApprovalState::Approved
            | ApprovalState::Consumed
            | ApprovalState::Expired
            | ApprovalState::Superseded => return Err(already_decided(id, record.state)),
        }
        let operation = operation.ok_or(Refusal::NotFound(ObjectKind::Operation))?;
        let by = context.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let decision = Decision { by, reason: Some(reason.clone()), beforehand: false };
        self.operations.end_approval_of(
            &operation,
            ApprovalState::Denied,
            Some(decision),
            apply,
            self.features(),
            self.log_ms,
        );
        self.set_canceled(operation, CancelReason::ApprovalDenied, Some(reason.as_str()), apply);
        Ok(id)
    }

    /// Returns whether an unstarted operation has a valid or pending approval, or needs none.
    pub(crate) fn has_valid_or_pending_approval(&self, operation: &Operation) -> bool {
        let wanted =
            self.requirements_of(operation).map_or(ApprovalRule::None, |requirements| requirements.approval);
        let Some(id) = operation.approval else {
            return operation.state == OperationState::Queued && wanted == ApprovalRule::None;
        };
        let Some(record) = self.operations.approval(id) else { return false };
        match record.state {
            ApprovalState::Pending => true,
            ApprovalState::Approved => self.still_approves(record, wanted),
            ApprovalState::Consumed
            | ApprovalState::Denied
            | ApprovalState::Expired
            | ApprovalState::Superseded => false,
        }
    }

    /// Returns whether the approver still has a valid token and policy still accepts the approval.
    pub(crate) fn still_approves(&self, record: &ApprovalRecord, wanted: ApprovalRule) -> bool {
        let Some(decision) = &record.decision else { return false };
        if decision.beforehand && wanted == ApprovalRule::PerOperation {
            return false;
        }
        self.has_valid_token(&record.tenant, &decision.by)
    }

    pub(crate) fn has_valid_token(&self, tenant: &Tenant, principal: &Principal) -> bool {
        let tokens = self.lessor.tenant(tenant).map(|tenant| &tenant.tokens);
        tokens
            .into_iter()
            .flatten()
            .filter_map(|id| self.access.token(*id))
            .any(|token| !token.revoked && token.principal() == *principal)
    }

    /// Checks that an operation has the approval that it needs to start.
    pub(crate) fn check_approved(
        &self,
        operation: &Operation,
        requirements: &Requirements,
    ) -> Result<(), Refusal> {
        if requirements.needs_no_approval() && operation.state == OperationState::Queued {
            return Ok(());
        }
        let record = operation.approval.and_then(|id| self.operations.approval(id));
        let Some(record) = record else { return Err(ApprovalRefusal::Required.into()) };
        let why = match record.state {
            ApprovalState::Approved if self.still_approves(record, requirements.approval) => return Ok(()),
            ApprovalState::Approved => ApprovalRefusal::Required,
            ApprovalState::Superseded => ApprovalRefusal::Overtaken(reviewed_version(record, operation)),
            ApprovalState::Pending => ApprovalRefusal::Pending,
            ApprovalState::Consumed => ApprovalRefusal::Consumed,
            ApprovalState::Denied => ApprovalRefusal::Denied,
            ApprovalState::Expired => ApprovalRefusal::Expired,
        };
        Err(why.into())
    }

    /// Expires an approval that was not decided or used in time, and cancels its operation.
    pub(crate) fn expire_approval(&mut self, id: ApprovalId, apply: &mut ApplyContext) {
        let Some(record) = self.operations.approval(id).filter(|record| record.is_open()) else {
            return;
        };
        let mut record = record.as_ref().clone();
        record.state = ApprovalState::Expired;
        let about = match record.about {
            ApprovalSubject::Operation(operation, _) => self.operations.get(operation).cloned(),
            ApprovalSubject::Run(_) => None,
        };
        self.operations.store_approval(id, record, apply, self.features(), self.log_ms);
        if let Some(operation) =
            about.filter(|operation| operation.approval == Some(id) && operation.has_not_begun())
        {
            self.note_unapproved(&operation);
            self.set_canceled(operation.as_ref().clone(), CancelReason::ApprovalExpired, None, apply);
        }
    }
}

impl Operations {
    /// Stores an approval and emits its event.
    pub(crate) fn store_approval(
        &mut self,
        id: ApprovalId,
        record: ApprovalRecord,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        let (operation, run) = match &record.about {
            ApprovalSubject::Operation(operation, run) => (Some(*operation), *run),
            ApprovalSubject::Run(allowance) => (None, Some(allowance.run)),
        };
        apply.events.push(Event::Approval {
            tenant: record.tenant.clone(),
            approval: id,
            operation,
            run,
            resources: operation
                .and_then(|id| self.get(id))
                .map_or_else(Arc::default, |operation| operation.resources().cloned().collect()),
            state: record.state,
        });
        if matches!(record.state, ApprovalState::Superseded | ApprovalState::Expired) {
            self.withdraw(id, apply, features, log_ms);
        }
        let is_spare =
            record.state == ApprovalState::Superseded || (operation.is_none() && !record.is_open());
        if is_spare {
            let at = log_ms.saturating_add(limits::RECORD_RETENTION_MS);
            self.schedule_approval_eviction(id, at);
        }
        self.put_approval(id, record);
    }

    /// Looks up an approval in the caller's tenant.
    fn approval_of(&self, tenant: &Tenant, id: ApprovalId) -> Result<Arc<ApprovalRecord>, Refusal> {
        let record = self.approval(id).filter(|record| record.tenant == *tenant);
        record.cloned().ok_or(Refusal::NotFound(ObjectKind::Approval))
    }

    /// Loads an approval for a decision, with its operation unless that is archived. The operation of a
    /// pending approval is never archived.
    fn load_for_decision(
        &self,
        context: &RequestContext,
        id: ApprovalId,
    ) -> Result<(ApprovalRecord, OperationId, Option<Operation>), Refusal> {
        let record = self.approval_of(context.subject.tenant()?, id)?.as_ref().clone();
        let ApprovalSubject::Operation(operation, _) = record.about else {
            return Err(Refusal::InvalidTransition(
                format!("{id} is an allowance and cannot be approved or denied").into(),
            ));
        };
        let known = self.get(operation).map(|operation| operation.as_ref().clone());
        Ok((record, operation, known))
    }

    /// Ends an operation's open approval, if any.
    pub(crate) fn end_approval_of(
        &mut self,
        operation: &Operation,
        state: ApprovalState,
        decision: Option<Decision>,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        let ended = |record: ApprovalRecord| ApprovalRecord {
            state,
            decision: decision.or_else(|| record.decision.clone()),
            ..record
        };
        self.change_approval_of(operation, ended, apply, features, log_ms);
    }

    /// Updates an operation's open approval, if any.
    pub(crate) fn change_approval_of(
        &mut self,
        operation: &Operation,
        change: impl FnOnce(ApprovalRecord) -> ApprovalRecord,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        let Some(id) = operation.approval else { return };
        if let Some(record) = self.approval(id).filter(|record| record.is_open()) {
            let changed = change(record.as_ref().clone());
            self.store_approval(id, changed, apply, features, log_ms);
        }
    }

    /// Returns whether the operation was approved through another run's allowance.
    pub(crate) fn uses_other_runs_allowance(&self, operation: &Operation, run: RunId) -> bool {
        let record = operation.approval.and_then(|id| self.approval(id));
        let decision = record.and_then(|record| record.decision.as_ref());
        decision.is_some_and(|decision| decision.beforehand) && operation.run != Some(run)
    }
}

/// Returns the approver. Rejects self-approval by comparing names, regardless of role.
pub(crate) fn check_approver(context: &RequestContext, asked: &Principal) -> Result<Principal, Refusal> {
    let by = context.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
    if name_of(&by) == name_of(asked) { Err(ApprovalRefusal::OfOneself(by).into()) } else { Ok(by) }
}

/// Returns the resource version shown to the approver, preferring the resource that has changed, if known.
fn reviewed_version(record: &ApprovalRecord, operation: &Operation) -> Box<ReviewedVersion> {
    let whole = || (operation.resource.clone(), record.expected_version.clone());
    let (resource, version) = record.moved.clone().unwrap_or_else(whole);
    Box::new(ReviewedVersion { operation: operation.id, resource, version })
}

fn name_of(principal: &Principal) -> &str {
    principal.as_str().split_once(':').map_or("", |(_, name)| name)
}

fn already_decided(id: ApprovalId, state: ApprovalState) -> Refusal {
    Refusal::InvalidTransition(format!("{id} is already {state} and cannot be decided again").into())
}

/// Truncates text to fit in a [`Reason`].
pub(crate) fn reason(text: &str) -> Option<Reason> {
    let ends = (0..=text.len().min(256)).rev().filter(|end| text.is_char_boundary(*end));
    ends.map(|end| text[..end].to_string()).find_map(|text: String| text.parse().ok())
}
