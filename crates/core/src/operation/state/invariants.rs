//! Full-scan checks that the tables of [`Operations`] match each other, for tests.
use super::{
    Operations,
    tables::{ApprovalSubject, ApprovalTimer, OperationIndex, index_keys_of, key_of, weight},
};
use crate::{
    collections::{OrdSet, tally::Tally},
    lease::lessor::Lessor,
};
use alloc::{format, string::String};
use ringfence_protocol::{
    OperationState,
    api::{ApprovalState, Operation},
};

impl Operations {
    pub(crate) fn check_invariants(&self, lessor: &Lessor) -> Result<(), String> {
        self.check_indexes()?;
        self.check_sizes()?;
        self.records.archive.check()?;
        self.records.operations.values().try_for_each(|operation| self.check_operation(operation, lessor))?;
        self.check_approvals()?;

        if !self.looked_up.is_empty() || !self.permanent_looked_up.is_empty() {
            return Err("the entries of a lookup have outlived their request".into());
        }
        if let Some((id, _)) = self.requests.iter().find(|(id, _)| !self.contains(**id)) {
            return Err(format!("the tracked requests of {id} have outlived it"));
        }
        Ok(())
    }

    fn check_indexes(&self) -> Result<(), String> {
        let records = &self.records;
        let lists: OrdSet<(OperationIndex, _)> = records
            .operations
            .iter()
            .flat_map(|(id, operation)| index_keys_of(operation).into_iter().map(|list| (list, *id)))
            .collect();
        let approval_lists: OrdSet<_> = records
            .approvals
            .iter()
            .flat_map(|(id, record)| record.lists().into_iter().map(|list| (list, *id)))
            .collect();
        if lists != records.lists || approval_lists != records.approval_lists {
            return Err("the operation or approval indexes do not match the records".into());
        }

        let finished = records.operations.values().filter(|operation| operation.state.is_terminal());
        let queued: OrdSet<_> = records.ended.iter().map(|(_, id)| *id).collect();
        if finished.map(|operation| operation.id).collect::<OrdSet<_>>() != queued {
            return Err("the archival queue does not match the finished operations".into());
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), String> {
        let records = &self.records;
        let bytes: u64 = records.operations.values().map(|operation| weight(operation)).sum();
        let bytes = bytes + records.approvals.values().map(|record| record.weight()).sum::<u64>();
        let counts = (records.keys.len(), records.bytes);
        if counts != (records.operations.len(), bytes) {
            return Err(format!("the key and byte counts {counts:?} do not match the records"));
        }

        let mut bytes_of = Tally::default();
        records.operations.values().for_each(|it| bytes_of.change(&it.tenant, weight(it), 0));
        records.approvals.values().for_each(|it| bytes_of.change(&it.tenant, it.weight(), 0));
        if bytes_of != records.bytes_of {
            return Err("per-tenant byte counts do not match the records".into());
        }
        Ok(())
    }

    fn check_operation(&self, operation: &Operation, lessor: &Lessor) -> Result<(), String> {
        let id = operation.id;
        if operation.is_resumed && operation.state != OperationState::Unknown {
            return Err(format!("{id} is recorded as resumed, but its outcome is not unknown"));
        }
        if self.by_key(key_of(operation)) != Some(id) {
            return Err(format!("the key of {id} does not map to that operation"));
        }

        let lease = operation.executor.and_then(|executor| lessor.lease(executor.lease));
        let has_held_lease = lease.is_some_and(|lease| lease.is_held());
        if operation.state == OperationState::Running && !has_held_lease {
            return Err(format!("{id} is running without a held lease"));
        }
        let approval = operation.approval.and_then(|id| self.approval(id));
        let is_approved = approval.is_none_or(|record| record.state == ApprovalState::Approved);
        if operation.state == OperationState::Queued && !is_approved {
            return Err(format!("{id} is queued without its approval"));
        }
        Ok(())
    }

    fn check_approvals(&self) -> Result<(), String> {
        // A superseded approval stays in memory after its operation has left the cache.
        let is_known = |id| {
            self.contains(id)
                || self.records.archive.summary(id).is_some()
                || self.archive_entry(id).is_some()
                || !self.uncached_numbers().is_empty()
        };
        for (id, record) in &self.records.approvals {
            if record.is_open()
                != self.records.due.contains(&(record.until_ms, ApprovalTimer::EndApproval(*id)))
            {
                return Err(format!("{id} is {}, which does not match the deadline index", record.state));
            }
            if let ApprovalSubject::Operation(operation, _) = record.about
                && !is_known(operation)
            {
                return Err(format!("{id} refers to evicted operation {operation}"));
            }
        }

        let scheduled = self.withdrawal_deadlines.iter().map(|(_, key)| key);
        if scheduled.collect::<OrdSet<_>>() != self.withdrawals.iter().map(|(key, _)| key).collect() {
            return Err("the withdrawals do not match their deadlines".into());
        }
        Ok(())
    }
}
