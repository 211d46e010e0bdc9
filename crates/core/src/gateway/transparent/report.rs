//! The gateway writes that explain the state of a resource to a person.
use crate::{access::Subject, operation::state::tables::OperationIndex, state::State};
use alloc::{collections::BTreeSet, string::String, vec::Vec};
use ringfence_protocol::{
    OperationState, Reason, ResourceId,
    api::{CancelReason, Operation},
    gateway::{MARKER, ResourceWrite, WriteRole},
};

const MAX_LISTED: usize = 100;
const MAX_REJECTED: usize = 5;
/// Maximum number of holders and waiters in a short report.
const MAX_SHORT_LEASES: usize = 64;

fn describe(
    subject: &Subject,
    role: WriteRole,
    operation: &Operation,
    detail: Option<Reason>,
) -> ResourceWrite {
    let command = operation.command.as_ref().filter(|_| subject.may_inspect(Some(&operation.created_by)));
    ResourceWrite {
        role,
        operation: operation.id,
        state: operation.state,
        resource: operation.resource.clone(),
        action: operation.action.clone(),
        run: operation.executor.map(|executor| executor.run).or(operation.run),
        requested_at: operation.created_at,
        request: command.and_then(|command| command.value()[MARKER]["request"].as_str().map(String::from)),
        detail,
        settles_at: operation.settles_at,
    }
}

impl State {
    /// Returns whether [`Self::read_resource`] and [`Self::resource_writes`] take little time. One operation rules that
    /// out, because its command can be large.
    #[must_use]
    pub fn has_short_report(&self, subject: &Subject, resource: &ResourceId) -> bool {
        let Some(tenant) = &subject.tenant else { return true };
        let own = OperationIndex::Resource(tenant.clone(), resource.clone());
        self.lessor.has_few_leases(tenant, &resource.scope(), MAX_SHORT_LEASES)
            && self.operations.listed(own, None).next().is_none()
            && self.gateway.overlapping_holds(tenant, resource).next().is_none()
            && (self.gateway.calls().is_empty()
                || self.operations.overlapping(tenant, resource).next().is_none())
    }

    /// Returns the gateway writes that block a resource, those that wait for it, and its latest rejected or settled ones.
    /// `detail` words the explanation of each.
    #[must_use]
    pub fn resource_writes(
        &self,
        subject: &Subject,
        resource: &ResourceId,
        detail: fn(&Operation) -> Option<Reason>,
    ) -> Vec<ResourceWrite> {
        let describe = |role, operation: &Operation| describe(subject, role, operation, detail(operation));
        let tenant = subject.tenant.as_ref().filter(|_| self.check_allowed(subject, resource, &[]).is_ok());
        let Some(tenant) = tenant else { return Vec::new() };
        let is_queued = |operation: &Operation| {
            self.gateway.write_record(operation.id).is_some_and(|record| record.progress.ticket.is_some())
        };
        // Every read of a resource comes here, and the search seeks the index once for each path segment.
        let mut open = Vec::new();
        if !self.gateway.calls().is_empty() {
            open.extend(
                self.operations.overlapping(tenant, resource).filter(|it| self.is_gateway_call(it.id)),
            );
        }
        let blocking =
            open.iter().filter(|it| !it.has_not_begun()).map(|it| describe(WriteRole::Blocking, it));
        let settling = self.gateway.overlapping_holds(tenant, resource).map(|(id, hold)| ResourceWrite {
            role: WriteRole::Blocking,
            operation: id,
            state: OperationState::Succeeded,
            resource: hold.resources[0].clone(),
            action: hold.action.clone(),
            run: Some(hold.run),
            requested_at: hold.requested_at,
            request: self.operations.get(id).and_then(|it| describe(WriteRole::Blocking, it).request),
            detail: "the upstream may still apply it".parse().ok(),
            settles_at: hold.until.map(|(_, at)| at),
        });
        let waiting = open.iter().filter(|it| is_queued(it)).map(|it| describe(WriteRole::Waiting, it));
        let own = self.operations.listed(OperationIndex::Resource(tenant.clone(), resource.clone()), None);
        let is_rejected = |it: &Operation| {
            matches!(it.cancel_reason, Some(CancelReason::NotSent | CancelReason::StaleRead))
                || (it.has_not_begun()
                    && (it.detail.is_some() || it.cause.is_some())
                    && self.is_gateway_call(it.id))
        };
        let rejected: Vec<_> = own.filter(|it| is_rejected(it) || it.is_settled).collect();
        let latest = rejected[rejected.len().saturating_sub(MAX_REJECTED)..].iter();
        let mut seen = BTreeSet::new();
        blocking
            .chain(settling)
            .chain(waiting)
            .take(MAX_LISTED)
            .chain(
                latest.map(|it| {
                    describe(if it.is_settled { WriteRole::Settled } else { WriteRole::Rejected }, it)
                }),
            )
            .filter(|write| seen.insert(write.operation))
            .filter(|write| self.check_allowed(subject, &write.resource, &[]).is_ok())
            .collect()
    }
}
