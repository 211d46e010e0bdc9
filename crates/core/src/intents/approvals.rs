//! Approvals: a person's yes to one operation, for what was shown, once.
use super::{
    policies::Demand,
    refusal::{ApprovalRefusal, Seen},
    tables::{About, ApprovalRecord, Decision, Due},
};
use crate::{
    ask::Ask,
    limits,
    outcome::{Event, Refusal, Thing},
    state::{State, Turn},
};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
    sync::Arc,
};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, OperationState, Principal, Reason, RunId, Tenant, Timestamp,
    body::{ApprovalRule, ApprovalState, Operation},
};

/// Somebody's yes, and until when it may be used.
pub(super) struct Yes {
    pub(super) decision: Decision,
    pub(super) until_ms: u64,
    pub(super) expires_at: Timestamp,
}

impl ApprovalRecord {
    pub(super) fn approved(self, yes: Yes) -> Self {
        let Yes { decision, until_ms, expires_at } = yes;
        Self { state: ApprovalState::Approved, decision: Some(decision), until_ms, expires_at, ..self }
    }
}

impl State {
    /// Puts an operation in place that has not begun: with an approval that it waits for, with one that its run has
    /// beforehand, or with none where policy asks for none.
    pub(super) fn seek_approval(
        &mut self,
        mut operation: Operation,
        id: ApprovalId,
        demand: &Demand,
        turn: &mut Turn,
    ) {
        operation.approval = None;
        operation.state = OperationState::Queued;
        if demand.is_free() {
            return self.settle_operation(operation, turn);
        }
        let per_run = demand.approval == ApprovalRule::PerRun;
        let allowed = if per_run { self.spend_allowance(&operation, turn) } else { None };
        let mut record = ApprovalRecord {
            tenant: operation.tenant.clone(),
            about: About::Operation(operation.id, operation.run),
            state: ApprovalState::Pending,
            requested_at: turn.wall,
            expires_at: turn.wall.plus_ms(demand.approve_within_ms),
            until_ms: self.log_ms.saturating_add(demand.approve_within_ms),
            effect: Some(demand.effect.clone()),
            reversible: demand.reversible,
            expected_version: operation.expected_version.clone(),
            decision: None,
            moved: None,
        };
        match allowed {
            Some(allowed) => record = record.approved(allowed),
            None => operation.state = OperationState::AwaitingApproval,
        }
        operation.approval = Some(id);
        self.settle_operation(operation, turn);
        self.settle_approval(id, record, turn);
    }

    /// Puts an approval in place, and tells of it.
    pub(super) fn settle_approval(&mut self, id: ApprovalId, record: ApprovalRecord, turn: &mut Turn) {
        let (operation, run) = match &record.about {
            About::Operation(operation, run) => (Some(*operation), *run),
            About::Run(allowance) => (None, Some(allowance.run)),
        };
        turn.events.push(Event::Approval {
            tenant: record.tenant.clone(),
            approval: id,
            operation,
            run,
            resources: operation
                .and_then(|id| self.intents.operation(id))
                .map_or_else(Arc::default, |operation| operation.resources().cloned().collect()),
            state: record.state,
        });
        if matches!(record.state, ApprovalState::Superseded | ApprovalState::Expired) {
            self.withdraw(id, turn);
        }
        let is_spare =
            record.state == ApprovalState::Superseded || (operation.is_none() && !record.is_open());
        if is_spare {
            let at = self.log_ms.saturating_add(limits::REMEMBER_MS);
            self.intents.due.insert((at, Due::ForgetApproval(id)));
        }
        self.intents.put_approval(id, record);
    }

    /// An approval of the caller's tenant.
    fn approval_of(&self, tenant: &Tenant, id: ApprovalId) -> Result<Arc<ApprovalRecord>, Refusal> {
        let record = self.intents.approvals.get(&id).filter(|record| record.tenant == *tenant);
        record.cloned().ok_or(Refusal::NotFound(Thing::Approval))
    }

    /// An approval of an operation for somebody who may decide, and that operation, unless it has left memory. One that waits for
    /// a decision has not.
    fn undecided(
        &self,
        ask: &Ask,
        id: ApprovalId,
    ) -> Result<(ApprovalRecord, OperationId, Option<Operation>), Refusal> {
        let record = self.approval_of(ask.subject.tenant()?, id)?.as_ref().clone();
        let About::Operation(operation, _) = record.about else {
            return Err(Refusal::InvalidTransition(format!(
                "{id} was given beforehand: there is nothing to decide"
            )));
        };
        let known = self.intents.operation(operation).map(|operation| operation.as_ref().clone());
        Ok((record, operation, known))
    }

    pub(super) fn approve(
        &mut self,
        ask: &Ask,
        id: ApprovalId,
        fingerprint: Fingerprint,
        valid_for_ms: u64,
        turn: &mut Turn,
    ) -> Result<ApprovalId, Refusal> {
        let (record, meant, operation) = self.undecided(ask, id)?;
        let by = operation.as_ref().map(|operation| deciding(ask, &operation.created_by)).transpose()?;
        if !self.means(meant, fingerprint) {
            return Err(ApprovalRefusal::OtherFingerprint.into());
        }
        match record.state {
            ApprovalState::Pending => {}
            // Decided once: the same decision again changes nothing.
            ApprovalState::Approved | ApprovalState::Consumed => return Ok(id),
            ApprovalState::Denied => return Err(decided(id, record.state)),
            ApprovalState::Expired => return Err(ApprovalRefusal::Expired.into()),
            ApprovalState::Superseded => {
                let seen = operation.as_ref().map(|operation| seen(&record, operation));
                return Err(ApprovalRefusal::Superseded(seen).into());
            }
        }
        let (Some(by), Some(mut operation)) = (by, operation) else {
            return Err(Refusal::NotFound(Thing::Operation));
        };
        let yes = Yes {
            decision: Decision { by, reason: None, beforehand: false },
            until_ms: self.log_ms.saturating_add(valid_for_ms),
            expires_at: turn.wall.plus_ms(valid_for_ms),
        };
        self.settle_approval(id, record.approved(yes), turn);
        operation.state = OperationState::Queued;
        self.settle_operation(operation, turn);
        Ok(id)
    }

    pub(super) fn deny(
        &mut self,
        ask: &Ask,
        id: ApprovalId,
        reason: Reason,
        turn: &mut Turn,
    ) -> Result<ApprovalId, Refusal> {
        let (record, _, operation) = self.undecided(ask, id)?;
        match record.state {
            ApprovalState::Pending => {}
            ApprovalState::Denied => return Ok(id),
            ApprovalState::Approved
            | ApprovalState::Consumed
            | ApprovalState::Expired
            | ApprovalState::Superseded => return Err(decided(id, record.state)),
        }
        let operation = operation.ok_or(Refusal::NotFound(Thing::Operation))?;
        let by = ask.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
        let detail = format!("its approval was denied: {reason}");
        let decision = Decision { by, reason: Some(reason), beforehand: false };
        self.end_approval_of(&operation, ApprovalState::Denied, Some(decision), turn);
        self.call_off(operation, &detail, turn);
        Ok(id)
    }

    /// Ends the approval of an operation, if it has one that isn't over.
    pub(super) fn end_approval_of(
        &mut self,
        operation: &Operation,
        state: ApprovalState,
        decision: Option<Decision>,
        turn: &mut Turn,
    ) {
        let ended = |record: ApprovalRecord| ApprovalRecord {
            state,
            decision: decision.or_else(|| record.decision.clone()),
            ..record
        };
        self.change_approval_of(operation, ended, turn);
    }

    /// Changes the approval of an operation, if it has one that isn't over.
    pub(super) fn change_approval_of(
        &mut self,
        operation: &Operation,
        change: impl FnOnce(ApprovalRecord) -> ApprovalRecord,
        turn: &mut Turn,
    ) {
        let Some(id) = operation.approval else { return };
        if let Some(record) = self.intents.approvals.get(&id).filter(|record| record.is_open()) {
            let changed = change(record.as_ref().clone());
            self.settle_approval(id, changed, turn);
        }
    }

    /// Whether an operation that has not begun has the approval that it needs, or may still get it.
    pub(super) fn approval_is_good(&self, operation: &Operation) -> bool {
        let wanted = self.demand_of(operation).map_or(ApprovalRule::None, |demand| demand.approval);
        let Some(id) = operation.approval else {
            return operation.state == OperationState::Queued && wanted == ApprovalRule::None;
        };
        let Some(record) = self.intents.approvals.get(&id) else { return false };
        match record.state {
            ApprovalState::Pending => true,
            ApprovalState::Approved => self.still_approves(record, wanted),
            ApprovalState::Consumed
            | ApprovalState::Denied
            | ApprovalState::Expired
            | ApprovalState::Superseded => false,
        }
    }

    /// Whether whoever said yes may still do so, and policy still takes that yes.
    pub(super) fn still_approves(&self, record: &ApprovalRecord, wanted: ApprovalRule) -> bool {
        let Some(decision) = &record.decision else { return false };
        if decision.beforehand && wanted == ApprovalRule::PerOperation {
            return false;
        }
        let tokens = self.tenants.get(&record.tenant).map(|tenant| &tenant.tokens);
        tokens
            .into_iter()
            .flatten()
            .filter_map(|id| self.tokens.get(id))
            .any(|token| !token.revoked && Principal::new(token.role, &token.name) == decision.by)
    }

    /// Whether the yes that an operation has was given to the work of another run than this one.
    pub(super) fn was_allowed_to_another(&self, operation: &Operation, run: RunId) -> bool {
        let record = operation.approval.and_then(|id| self.intents.approvals.get(&id));
        let decision = record.and_then(|record| record.decision.as_ref());
        decision.is_some_and(|decision| decision.beforehand) && operation.run != Some(run)
    }

    /// What stands in the way of beginning, as far as approvals go.
    pub(super) fn refuse_unapproved(&self, operation: &Operation, demand: &Demand) -> Result<(), Refusal> {
        if demand.is_free() && operation.state == OperationState::Queued {
            return Ok(());
        }
        let record = operation.approval.and_then(|id| self.intents.approvals.get(&id));
        let Some(record) = record else { return Err(ApprovalRefusal::Required.into()) };
        let why = match record.state {
            ApprovalState::Approved if self.still_approves(record, demand.approval) => return Ok(()),
            ApprovalState::Approved => ApprovalRefusal::Required,
            ApprovalState::Superseded => ApprovalRefusal::Overtaken(seen(record, operation)),
            ApprovalState::Pending => ApprovalRefusal::Pending,
            ApprovalState::Consumed => ApprovalRefusal::Consumed,
            ApprovalState::Denied => ApprovalRefusal::Denied,
            ApprovalState::Expired => ApprovalRefusal::Expired,
        };
        Err(why.into())
    }

    /// The time of an approval is over: nobody decided, or nothing began.
    pub(super) fn expire_approval(&mut self, id: ApprovalId, turn: &mut Turn) {
        let Some(record) = self.intents.approvals.get(&id).filter(|record| record.is_open()) else { return };
        let mut record = record.as_ref().clone();
        record.state = ApprovalState::Expired;
        let about = match record.about {
            About::Operation(operation, _) => self.intents.operation(operation).cloned(),
            About::Run(_) => None,
        };
        self.settle_approval(id, record, turn);
        if let Some(operation) =
            about.filter(|operation| operation.approval == Some(id) && operation.has_not_begun())
        {
            self.call_off(operation.as_ref().clone(), "its approval ran out", turn);
        }
    }
}

/// Who decides; nobody does over what they asked for, whatever the role that they asked in.
pub(super) fn deciding(ask: &Ask, asked: &Principal) -> Result<Principal, Refusal> {
    let by = ask.subject.principal.clone().ok_or(Refusal::Unauthenticated)?;
    if name_of(&by) == name_of(asked) { Err(ApprovalRefusal::OfOneself(by).into()) } else { Ok(by) }
}

/// What an approver had before them: of what has moved since, where that is known.
fn seen(record: &ApprovalRecord, operation: &Operation) -> Box<Seen> {
    let whole = || (operation.resource.clone(), record.expected_version.clone());
    let (resource, version) = record.moved.clone().unwrap_or_else(whole);
    Box::new(Seen { operation: operation.id, resource, version })
}

fn name_of(principal: &Principal) -> &str {
    principal.as_str().split_once(':').map_or("", |(_, name)| name)
}

fn decided(id: ApprovalId, state: ApprovalState) -> Refusal {
    Refusal::InvalidTransition(format!("{id} is {state} already"))
}

/// A text cut to what a [`Reason`] holds.
pub(super) fn reason(text: &str) -> Option<Reason> {
    let ends = (0..=text.len().min(256)).rev().filter(|end| text.is_char_boundary(*end));
    ends.map(|end| text[..end].to_string()).find_map(|text: String| text.parse().ok())
}
