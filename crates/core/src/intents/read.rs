//! Reading operations, approvals and policies.
use super::{
    archive::Archived,
    bounds::first_outside,
    tables::{About, ApprovalList, ApprovalRecord, List},
};
use crate::{
    ask::Subject,
    digest::KeyId,
    outcome::{Refusal, Thing},
    permission::Right,
    read::Now,
    records::Owner,
    state::State,
};
use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, ResourceId, RunId, Scope, Tenant, Timestamp,
    body::{Approval, ApprovalState, Operation, PoliciesV2},
    name::BusinessKey,
};

/// Which operations are asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperationFilter {
    /// Created with this key by the caller's principal.
    pub key: Option<String>,
    /// With this business key only.
    pub business_key: Option<BusinessKey>,
    /// In this state only.
    pub state: Option<OperationState>,
    /// Of this run only.
    pub run: Option<RunId>,
    /// On this resource only.
    pub resource: Option<ResourceId>,
    /// Entirely within these scopes.
    pub within: Option<Vec<Scope>>,
}

/// An operation, as far as memory has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kept {
    /// All of it.
    Here(Box<Operation>),
    /// The archive has it.
    Archived(Archived),
}

/// What memory has of a list, and where the rest is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Whose operations they are.
    pub tenant: Tenant,
    /// Those in memory.
    pub operations: Vec<Operation>,
    /// The numbers in the archive among which there may be more.
    pub archived: Range<u64>,
}

impl OperationFilter {
    /// Whether an operation has all that is asked for, its key aside.
    #[must_use]
    pub fn matches(&self, operation: &Operation) -> bool {
        self.business_key.as_ref().is_none_or(|key| operation.business_key.as_ref() == Some(key))
            && self
                .within
                .as_ref()
                .is_none_or(|scopes| first_outside(scopes, &operation.resource, &operation.steps).is_none())
            && self.state.is_none_or(|state| operation.state == state)
            && self.run.is_none_or(|run| operation.run == Some(run))
            && self.resource.as_ref().is_none_or(|wanted| operation.resources().any(|has| has == wanted))
    }

    /// The shortest list, as a rule, that has all that is asked for.
    fn list(&self, tenant: &Tenant) -> List {
        let tenant = tenant.clone();
        if let Some(key) = &self.business_key {
            List::Business(tenant, key.clone())
        } else if let Some(run) = self.run {
            List::Run(run)
        } else if let Some(resource) = &self.resource {
            List::Resource(tenant, resource.clone())
        } else if let Some(state) = self.state {
            List::State(tenant, state)
        } else {
            List::Tenant(tenant)
        }
    }
}

impl State {
    /// One operation.
    ///
    /// # Errors
    /// [`Refusal::NotFound`], also for what another tenant has; [`Refusal::Forbidden`].
    pub fn read_operation(&self, subject: &Subject, id: OperationId) -> Result<Kept, Refusal> {
        subject.need(Right::ReadTenant)?;
        if let Some(place) = self.archived_place(subject.tenant()?, id) {
            return Ok(Kept::Archived(place));
        }
        self.operation_of(subject, id).map(|operation| Kept::Here(Box::new(operation.as_ref().clone())))
    }

    /// Operations of the tenant that are in memory, in the order of their ids, from behind `after` on; and where the others are.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_operations(
        &self,
        subject: &Subject,
        filter: &OperationFilter,
        after: Option<OperationId>,
        limit: usize,
    ) -> Result<Listed, Refusal> {
        subject.need(Right::ReadTenant)?;
        let tenant = subject.tenant()?;
        let mut archived = self.archived_numbers();
        let ours = |operation: &&Arc<Operation>| operation.tenant == *tenant && filter.matches(operation);
        let found: Box<dyn Iterator<Item = &Arc<Operation>>> = match (&filter.key, &subject.principal) {
            (Some(key), Some(principal)) => {
                let owner = Owner::Principal(tenant.clone(), principal.clone());
                let key = KeyId::new(&owner, key);
                archived = self.archived_by_key(key).map_or(0..0, |place| place.number..place.number + 1);
                let id = self.intents.keys.get(&key);
                let behind = id.filter(|id| after.is_none_or(|after| **id > after));
                Box::new(behind.and_then(|id| self.intents.operation(*id)).into_iter())
            }
            (Some(_), None) => {
                archived = 0..0;
                Box::new(core::iter::empty())
            }
            (None, _) => Box::new(self.intents.listed(filter.list(tenant), after)),
        };
        let operations = found.filter(ours).take(limit).map(|operation| operation.as_ref().clone()).collect();
        Ok(Listed { tenant: tenant.clone(), operations, archived })
    }

    /// One approval. Where its operation has left memory, it says no more of that than its id: see [`tell_operation`].
    ///
    /// # Errors
    /// [`Refusal::NotFound`], also for what another tenant has; [`Refusal::Forbidden`].
    pub fn read_approval(&self, subject: &Subject, id: ApprovalId, now: Now) -> Result<Approval, Refusal> {
        subject.need(Right::ReadTenant)?;
        let tenant = subject.tenant()?;
        let ours = self.intents.approvals.get(&id).is_some_and(|record| record.tenant == *tenant);
        let view = self.approval_view(id, now.log_ms, now.wall).filter(|_| ours);
        let view = view.ok_or(Refusal::NotFound(Thing::Approval))?;
        if let Some(resource) = &view.resource {
            self.check_allowed(subject, resource, &view.steps)?;
        }
        Ok(view)
    }

    /// Approvals of the tenant in the order of their ids, from behind `after` on.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_approvals(
        &self,
        subject: &Subject,
        state: Option<ApprovalState>,
        after: Option<ApprovalId>,
        limit: usize,
        now: Now,
    ) -> Result<Vec<Approval>, Refusal> {
        subject.need(Right::ReadTenant)?;
        let tenant = subject.tenant()?.clone();
        let list = match state {
            Some(state) => ApprovalList::State(tenant, state),
            None => ApprovalList::Tenant(tenant),
        };
        // Of some a restore has left nothing to show.
        let found = self.intents.approvals_listed(list, after);
        let shown = found.filter_map(|(id, _)| self.approval_view(id, now.log_ms, now.wall));
        // The resources of an archived operation are not in memory, so a run with an `allow` list does not see it here.
        let is_visible = |view: &Approval| match &view.resource {
            Some(resource) => self.check_allowed(subject, resource, &view.steps).is_ok(),
            None => view.operation_id.is_none() || self.allow_list(subject).is_none(),
        };
        Ok(shown.filter(is_visible).take(limit).collect())
    }

    /// The policies of the tenant and their version; 0 where none were ever put there.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_policies(&self, subject: &Subject) -> Result<(u64, PoliciesV2), Refusal> {
        subject.need(Right::ReadTenant)?;
        let record = self.intents.policies.get(subject.tenant()?);
        let at_start = self.statement_at_start(subject.tenant()?);
        Ok(record.map_or_else(Default::default, |record| {
            (record.version, PoliciesV2::from_parts(record.policies.as_ref().clone(), at_start))
        }))
    }

    /// Returns the operation of a tenant's approval, for the audit record of a rejected decision.
    #[must_use]
    pub fn operation_under_decision(&self, actor: &crate::Actor, id: ApprovalId) -> Option<OperationId> {
        let tenant = self.subject(actor).ok().filter(|_| self.is_strict())?.tenant?;
        match self.intents.approvals.get(&id).filter(|record| record.tenant == tenant)?.about {
            About::Operation(operation, _) => Some(operation),
            About::Run(_) => None,
        }
    }

    /// An approval as it is, whosever it is, without its signed statement.
    pub(super) fn approval_view(&self, id: ApprovalId, log_ms: u64, wall: Timestamp) -> Option<Approval> {
        let record = self.intents.approvals.get(&id)?;
        let (operation, allowance) = match &record.about {
            About::Operation(operation, _) => (Some(*operation), None),
            About::Run(allowance) => (None, Some(allowance.clone())),
        };
        let here = operation.and_then(|operation| self.intents.operation(operation));
        if here.is_none() && operation.is_some_and(|operation| !self.is_archived(operation)) {
            return None;
        }
        let (yes, no) = match (record.state, &record.decision) {
            (ApprovalState::Denied, decision) => (None, decision.as_ref()),
            (_, decision) => (decision.as_ref(), None),
        };
        let mut approval = Approval {
            id,
            tenant: record.tenant.clone(),
            operation_id: operation,
            idempotency_token: None,
            fingerprint: None,
            resource: None,
            action: None,
            command: None,
            steps: Vec::new(),
            effect: record.effect.clone(),
            reversible: record.reversible,
            expected_version: record.expected_version.clone(),
            holders: here
                .map(|operation| self.holders_of(operation, Now { log_ms, wall }))
                .unwrap_or_default(),
            last_writes: Vec::new(),
            requested_by: None,
            requested_by_run: None,
            allowance,
            state: record.state,
            approved_by: yes.map(|decision| decision.by.clone()),
            denied_by: no.map(|decision| decision.by.clone()),
            reason: no.and_then(|decision| decision.reason.clone()),
            requested_at: record.requested_at,
            expires_at: expires_at(record, here, wall),
            expires_in_ms: if record.is_open() { record.until_ms.saturating_sub(log_ms) } else { 0 },
            statement: None,
            step_statements: Vec::new(),
        };
        if let Some(operation) = here {
            tell_operation(&mut approval, operation);
        }
        Some(approval)
    }

    /// Who holds what an operation is about, at this moment.
    fn holders_of(&self, operation: &Operation, now: Now) -> Vec<ringfence_protocol::body::Holder> {
        let Some(index) = self.index(&operation.tenant) else { return Vec::new() };
        let scopes: Vec<_> = operation.resources().map(ResourceId::scope).collect();
        let held = scopes.iter().flat_map(|scope| index.held().overlapping(scope));
        let holders = held.flat_map(|(scope, holders)| holders.iter().map(move |(_, lease)| (scope, lease)));
        holders.filter_map(|(scope, lease)| self.holder(scope, lease, now)).take(MAX_HOLDERS).collect()
    }
}

/// How long whoever carries out what was begun may show an approval that was read: a retry, or what takes a step back, may be due
/// long after the beginning.
pub(super) const SHOWN_MS: u64 = 600_000;

/// Until when an approval can be decided or used. What is under way has begun in time, and may go on.
fn expires_at(record: &ApprovalRecord, operation: Option<&Arc<Operation>>, now: Timestamp) -> Timestamp {
    let is_under_way = operation.is_some_and(|operation| {
        matches!(operation.state, OperationState::Running | OperationState::Unknown)
    });
    if record.state == ApprovalState::Consumed && is_under_way {
        return record.expires_at.max(now.plus_ms(SHOWN_MS));
    }
    record.expires_at
}

/// Adds to an approval what it says of its operation.
pub fn tell_operation(approval: &mut Approval, operation: &Operation) {
    approval.idempotency_token = Some(operation.key.clone());
    approval.fingerprint = Some(operation.fingerprint);
    approval.resource = Some(operation.resource.clone());
    approval.action = Some(operation.action.clone());
    approval.command.clone_from(&operation.command);
    approval.steps.clone_from(&operation.steps);
    approval.requested_by = Some(operation.created_by.clone());
    approval.requested_by_run = operation.run;
}

/// The most holders that an approval lists.
const MAX_HOLDERS: usize = 100;
