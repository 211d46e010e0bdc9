//! The end of a settled write whose outcome nobody resolves.
//!
//! It moves to the archive as `unknown`, where its keys still prevent a second execution. It would otherwise stay in
//! memory, until its tenant's quota rejects new work.
use crate::{
    limits,
    operation::state::tables::{OperationIndex, weight},
    state::{ApplyContext, State},
};
use alloc::vec::Vec;
use ringfence_protocol::{OperationId, OperationState, Tenant};

impl State {
    /// Sets the times at which a settled write is archived, and at which an identical request becomes a new write.
    pub(crate) fn schedule_retirement(&mut self, tenant: &Tenant, id: OperationId) {
        let until_ms = self.retention_of(tenant).until_ms(self.log_ms);
        self.gateway.calls_mut().update(id, |call| call.deadline_ms = Some(until_ms));
        self.gateway.settle_retry(id, self.log_ms);
    }

    /// Makes the oldest settled writes of a tenant due at once, if it has too many.
    pub(crate) fn limit_settled(&mut self, tenant: &Tenant) {
        let unknown =
            self.operations.listed(OperationIndex::State(tenant.clone(), OperationState::Unknown), None);
        // Only `resolve` can free a business key, and an archived operation cannot be resolved.
        let settled = unknown.filter(|it| it.is_settled && it.business_key.is_none());
        let settled: Vec<_> = settled.map(|it| (it.id, weight(it))).collect();
        let (now_ms, mut total_bytes) = (self.log_ms, 0);
        for (newer, (id, bytes)) in settled.into_iter().rev().enumerate() {
            total_bytes += bytes;
            if newer >= limits::MAX_SETTLED_PER_TENANT || total_bytes > limits::MAX_SETTLED_BYTES_PER_TENANT {
                self.gateway.calls_mut().update(id, |call| call.deadline_ms = Some(now_ms));
            }
        }
    }

    pub(in crate::gateway) fn archive_settled(&mut self, id: OperationId, apply: &mut ApplyContext) {
        self.leave_write_queue(id, apply);
        let record = self.gateway.calls_mut().remove(id).and_then(|call| call.write);
        // It can no longer be resent, so the retry of a repeatable write must be a new one.
        if let Some(record) = record.filter(|it| it.rules.is_resendable && !it.rules.deduplicates) {
            self.gateway.close_retry(record.run, record.identity, id);
        }
        if let Some(mut operation) = self.operations.get(id).map(|it| it.as_ref().clone()) {
            operation.ended_at = Some(apply.wall);
            self.operations.put(operation);
        }
        // The times in the archive must not decrease, and the finished operations in memory will follow this one.
        let ended_ms = self.operations.first_finished_ms().unwrap_or(self.log_ms);
        apply.archived.extend(self.archive_or_evict(id, ended_ms));
    }
}
