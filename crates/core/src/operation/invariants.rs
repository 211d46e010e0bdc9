//! Full-scan invariant checks of operations and approvals, for tests.
use crate::{
    collections::{OrdSet, tally::Tally},
    state::{
        State,
        operations::tables::{ApprovalSubject, ApprovalTimer, OperationIndex, index_keys_of, key_of, weight},
    },
};
use alloc::{format, string::String};
use ringfence_protocol::{OperationState, api::ApprovalState};

impl State {
    pub(crate) fn check_operation_tables(&self) -> Result<(), String> {
        let intents = &self.operations.tables;
        let lists: OrdSet<(OperationIndex, _)> = intents
            .operations
            .iter()
            .flat_map(|(id, operation)| index_keys_of(operation).into_iter().map(|list| (list, *id)))
            .collect();
        let approval_lists: OrdSet<_> = intents
            .approvals
            .iter()
            .flat_map(|(id, record)| record.lists().into_iter().map(|list| (list, *id)))
            .collect();
        if lists != intents.lists || approval_lists != intents.approval_lists {
            return Err("the operation or approval indexes do not match the records".into());
        }
        let bytes: u64 = intents.operations.values().map(|operation| weight(operation)).sum();
        let bytes = bytes + intents.approvals.values().map(|record| record.weight()).sum::<u64>();
        let counts = (intents.keys.len(), intents.bytes);
        if counts != (intents.operations.len(), bytes) {
            return Err(format!("the key and byte counts {counts:?} do not match the records"));
        }
        let mut bytes_of = Tally::default();
        intents.operations.values().for_each(|it| bytes_of.change(&it.tenant, weight(it), 0));
        intents.approvals.values().for_each(|it| bytes_of.change(&it.tenant, it.weight(), 0));
        if bytes_of != intents.bytes_of {
            return Err("per-tenant byte counts do not match the records".into());
        }
        let ended = intents.operations.values().filter(|operation| operation.state.is_terminal());
        let ended = ended.map(|operation| operation.id);
        let known: OrdSet<_> = intents.ended.iter().map(|(_, id)| *id).collect();
        if ended.collect::<OrdSet<_>>() != known {
            return Err("the archival queue does not match the finished operations".into());
        }
        intents.archive.check()?;
        self.check_operations()?;
        for (id, record) in &intents.approvals {
            if record.is_open() != intents.due.contains(&(record.until_ms, ApprovalTimer::EndApproval(*id))) {
                return Err(format!("{id} is {}, which does not match the deadline index", record.state));
            }
            if let ApprovalSubject::Operation(operation, _) = record.about
                && intents.operation(operation).is_none()
                && self.summary(operation).is_none() && self.archive_entry(operation).is_none()
// A superseded approval stays in memory after its operation has left the cache.
&& self.uncached_numbers().is_empty()
            {
                return Err(format!("{id} refers to evicted operation {operation}"));
            }
        }
        Ok(())
    }

    fn check_operations(&self) -> Result<(), String> {
        for (id, operation) in &self.operations.tables.operations {
            if operation.is_resumed && operation.state != OperationState::Unknown {
                return Err(format!("{id} is recorded as resumed, but its outcome is not unknown"));
            }
            if self.operations.tables.keys.get(&key_of(operation)) != Some(id) {
                return Err(format!("the key of {id} does not map to that operation"));
            }
            let lease = operation.executor.and_then(|executor| self.lessor.lease(executor.lease));
            let is_worked_on = lease.is_some_and(|lease| lease.is_held());
            if operation.state == OperationState::Running && !is_worked_on {
                return Err(format!("{id} is running without a held lease"));
            }
            let approval = operation.approval.and_then(|id| self.operations.tables.approvals.get(&id));
            let is_approved = approval.is_none_or(|record| record.state == ApprovalState::Approved);
            if operation.state == OperationState::Queued && !is_approved {
                return Err(format!("{id} is queued without its approval"));
            }
        }
        Ok(())
    }
}
