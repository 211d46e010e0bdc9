//! Queries for operations, approvals and policies.
use super::{
    approval::statements::IN_PROGRESS_VALIDITY_MS,
    state::tables::{ApprovalIndex, ApprovalRecord, ApprovalSubject, OperationIndex},
};
use crate::{
    access::{Subject, allow_list::first_outside, state::records::Owner},
    outcome::{ObjectKind, Refusal, operation::Archived},
    permission::Permission,
    state::{Now, State, digest::KeyId},
};
use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::ops::Range;
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, ResourceId, RunId, Scope, Tenant, Timestamp,
    api::{Approval, ApprovalState, Operation, Policies},
    name::BusinessKey,
};

/// A filter for listing operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperationFilter {
    /// Matches the operation that the caller's principal created with this idempotency key.
    pub key: Option<String>,
    /// Matches operations with this business key.
    pub business_key: Option<BusinessKey>,
    /// Matches operations in this state.
    pub state: Option<OperationState>,
    /// Matches operations of this run.
    pub run: Option<RunId>,
    /// Matches operations on this resource.
    pub resource: Option<ResourceId>,
    /// Matches operations entirely within these scopes.
    pub within: Option<Vec<Scope>>,
    /// Lists in descending ID order, so that a page continues below its cursor.
    pub newest_first: bool,
}

/// An operation, or its location in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredOperation {
    /// The operation is in memory.
    Here(Box<Operation>),
    /// The operation is archived.
    Archived(Archived),
}

/// The in-memory results of an operation query, and the archive range still to search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationListing {
    /// The tenant that owns the operations.
    pub tenant: Tenant,
    /// The matching operations in memory.
    pub operations: Vec<Operation>,
    /// The archive sequence numbers that may contain further matches.
    pub archived: Range<u64>,
    /// Archived operations that ended before this log time have expired.
    pub cutoff_ms: u64,
}

impl OperationFilter {
    /// Returns whether an operation matches all criteria except `key`.
    #[must_use]
    pub fn matches(&self, operation: &Operation) -> bool {
        self.business_key.as_ref().is_none_or(|key| operation.business_key.as_ref() == Some(key))
            && self
                .within
                .as_ref()
                .is_none_or(|scopes| first_outside(scopes, &operation.resource, &operation.steps).is_none())
            && self.state.is_none_or(|state| operation.state == state)
            && self.run.is_none_or(|run| operation.run == Some(run))
            && self.resource.as_ref().is_none_or(|wanted| {
                operation.resources().chain(operation.generated_resource()).any(|has| has == wanted)
            })
    }

    /// Returns whether an ID comes after the cursor in the order of this filter.
    #[must_use]
    pub fn is_after(&self, id: OperationId, cursor: Option<OperationId>) -> bool {
        cursor.is_none_or(|cursor| if self.newest_first { id < cursor } else { id > cursor })
    }

    /// Chooses the index that is likely to be most selective.
    fn list(&self, tenant: &Tenant) -> OperationIndex {
        let tenant = tenant.clone();
        if let Some(key) = &self.business_key {
            OperationIndex::Business(tenant, key.clone())
        } else if let Some(run) = self.run {
            OperationIndex::Run(run)
        } else if let Some(resource) = &self.resource {
            OperationIndex::Resource(tenant, resource.clone())
        } else if let Some(state) = self.state {
            OperationIndex::State(tenant, state)
        } else {
            OperationIndex::Tenant(tenant)
        }
    }
}

impl State {
    /// Returns an operation.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn read_operation(&self, subject: &Subject, id: OperationId) -> Result<StoredOperation, Refusal> {
        subject.require_permission(Permission::ReadTenant)?;
        if let Some(place) = self.operations.archive_location(subject.tenant()?, id, self.log_ms) {
            return Ok(StoredOperation::Archived(place));
        }
        self.operation_of(subject, id)
            .map(|operation| StoredOperation::Here(Box::new(operation.as_ref().clone())))
    }

    /// Lists the tenant's in-memory operations that follow `after` in the filter's order, with the archive range
    /// still to search.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_operations(
        &self,
        subject: &Subject,
        filter: &OperationFilter,
        after: Option<OperationId>,
        limit: usize,
    ) -> Result<OperationListing, Refusal> {
        subject.require_permission(Permission::ReadTenant)?;
        let tenant = subject.tenant()?;
        let mut archived = self.archived_numbers();
        let ours = |operation: &&Arc<Operation>| operation.tenant == *tenant && filter.matches(operation);
        let found: Box<dyn Iterator<Item = &Arc<Operation>>> = match (&filter.key, &subject.principal) {
            (Some(key), Some(principal)) => {
                let owner = Owner::Principal(tenant.clone(), principal.clone());
                let key = KeyId::new(&owner, key);
                archived = self
                    .operations
                    .archived_by_key(key, self.log_ms)
                    .map_or(0..0, |place| place.number..place.number + 1);
                let id = self.operations.by_key(key);
                let behind = id.filter(|id| filter.is_after(*id, after));
                Box::new(behind.and_then(|id| self.operations.get(id)).into_iter())
            }
            (Some(_), None) => {
                archived = 0..0;
                Box::new(core::iter::empty())
            }
            (None, _) if filter.newest_first => {
                Box::new(self.operations.listed_backwards(filter.list(tenant), after))
            }
            (None, _) => Box::new(self.operations.listed(filter.list(tenant), after)),
        };
        let operations = found.filter(ours).take(limit).map(|operation| operation.as_ref().clone()).collect();
        Ok(OperationListing {
            tenant: tenant.clone(),
            operations,
            archived,
            cutoff_ms: self.retention_of(tenant).cutoff_ms(self.log_ms),
        })
    }

    /// Returns an approval. If its operation is archived, only the operation's ID is included; see
    /// [`fill_operation_details`].
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if it is not in the caller's tenant, or [`Refusal::Forbidden`].
    pub fn read_approval(&self, subject: &Subject, id: ApprovalId, now: Now) -> Result<Approval, Refusal> {
        subject.require_permission(Permission::ReadTenant)?;
        let tenant = subject.tenant()?;
        let ours = self.operations.approval(id).is_some_and(|record| record.tenant == *tenant);
        let view = self.approval_view(id, now.log_ms, now.wall).filter(|_| ours);
        let view = view.ok_or(Refusal::NotFound(ObjectKind::Approval))?;
        if let Some(resource) = &view.resource {
            self.check_allowed(subject, resource, &view.steps)?;
        }
        Ok(view)
    }

    /// Lists the tenant's approvals with IDs above `after`, in ID order.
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
        subject.require_permission(Permission::ReadTenant)?;
        let tenant = subject.tenant()?.clone();
        let list = match state {
            Some(state) => ApprovalIndex::State(tenant, state),
            None => ApprovalIndex::Tenant(tenant),
        };
        // Skip approvals whose operation details were lost in a restore.
        let found = self.operations.approvals_listed(list, after);
        let shown = found.filter_map(|(id, _)| self.approval_view(id, now.log_ms, now.wall));
        // The resources of an archived operation are not in memory, so a run with an `allow` list does not see it here.
        let is_visible = |view: &Approval| match &view.resource {
            Some(resource) => self.check_allowed(subject, resource, &view.steps).is_ok(),
            None => view.operation_id.is_none() || self.allow_list(subject).is_none(),
        };
        Ok(shown.filter(is_visible).take(limit).collect())
    }

    /// Returns the tenant's policies and their version, which is 0 if none were ever set.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_policies(&self, subject: &Subject) -> Result<(u64, Policies), Refusal> {
        subject.require_permission(Permission::ReadTenant)?;
        let record = self.operations.policies().get(subject.tenant()?);
        Ok(record.map_or_else(Default::default, |record| (record.version, record.policies.as_ref().clone())))
    }

    /// Returns the operation of a tenant's approval, for the audit record of a rejected decision.
    #[must_use]
    pub fn operation_under_decision(&self, actor: &crate::Actor, id: ApprovalId) -> Option<OperationId> {
        let tenant =
            self.subject(actor).ok().filter(|_| self.features().audits_rejected_decisions())?.tenant?;
        match self.operations.approval(id).filter(|record| record.tenant == tenant)?.about {
            ApprovalSubject::Operation(operation, _) => Some(operation),
            ApprovalSubject::Run(_) => None,
        }
    }

    /// Builds the API view of an approval, without its signed statement. Does not check access.
    pub(crate) fn approval_view(&self, id: ApprovalId, log_ms: u64, wall: Timestamp) -> Option<Approval> {
        let record = self.operations.approval(id)?;
        let (operation, allowance) = match &record.about {
            ApprovalSubject::Operation(operation, _) => (Some(*operation), None),
            ApprovalSubject::Run(allowance) => (None, Some(allowance.clone())),
        };
        let here = operation.and_then(|operation| self.operations.get(operation));
        if here.is_none()
            && operation.is_some_and(|operation| !self.operations.is_archived(operation, self.log_ms))
        {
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
            reason: no.and_then(|decision| decision.reason.clone()).or_else(|| record.freeze.clone()),
            requested_at: record.requested_at,
            expires_at: expires_at(record, here, wall),
            expires_in_ms: if record.is_open() { record.until_ms.saturating_sub(log_ms) } else { 0 },
            statement: None,
            step_statements: Vec::new(),
        };
        if let Some(operation) = here {
            fill_operation_details(&mut approval, operation);
        }
        Some(approval)
    }

    /// Returns the current holders of an operation's resources.
    fn holders_of(&self, operation: &Operation, now: Now) -> Vec<ringfence_protocol::api::Holder> {
        let Some(index) = self.lessor.index(&operation.tenant) else { return Vec::new() };
        let scopes: Vec<_> = operation.resources().map(ResourceId::scope).collect();
        let held = scopes.iter().flat_map(|scope| index.held().overlapping(scope));
        let holders = held.flat_map(|(scope, holders)| holders.iter().map(move |(_, lease)| (scope, lease)));
        holders.filter_map(|(scope, lease)| self.lessor.holder(scope, lease, now)).take(MAX_HOLDERS).collect()
    }
}

/// Returns the deadline for deciding or using an approval. It is extended while the operation is in progress.
fn expires_at(record: &ApprovalRecord, operation: Option<&Arc<Operation>>, now: Timestamp) -> Timestamp {
    let is_in_progress = operation.is_some_and(|operation| {
        matches!(operation.state, OperationState::Running | OperationState::Unknown)
    });
    if record.state == ApprovalState::Consumed && is_in_progress {
        return record.expires_at.max(now.plus_ms(IN_PROGRESS_VALIDITY_MS));
    }
    record.expires_at
}

/// Copies an operation's details into its approval.
pub fn fill_operation_details(approval: &mut Approval, operation: &Operation) {
    approval.idempotency_token = Some(operation.key.clone());
    approval.fingerprint = Some(operation.fingerprint);
    approval.resource = Some(operation.resource.clone());
    approval.action = Some(operation.action.clone());
    approval.command.clone_from(&operation.command);
    approval.steps.clone_from(&operation.steps);
    approval.requested_by = Some(operation.created_by.clone());
    approval.requested_by_run = operation.run;
}

/// Maximum number of holders listed in an approval.
const MAX_HOLDERS: usize = 100;
