//! Approvals, their timers, and the withdrawals that guards must learn of.
use super::{
    Operations,
    tables::{ApprovalIndex, ApprovalRecord, ApprovalTimer},
};
use crate::limits;
use alloc::sync::Arc;
use core::ops::Bound;
use ringfence_protocol::{ApprovalId, OperationId, Tenant, api::Withdrawal};

impl Operations {
    pub(crate) fn approval(&self, id: ApprovalId) -> Option<&Arc<ApprovalRecord>> {
        self.records.approvals.get(&id)
    }

    pub(crate) const fn approval_count(&self) -> usize {
        self.records.approvals.len()
    }

    /// Returns the pending and unused approvals of all tenants, by a full scan.
    pub(crate) fn open_approvals(&self) -> impl Iterator<Item = ApprovalId> {
        self.records.approvals.iter().filter(|(_, record)| record.is_open()).map(|(id, _)| *id)
    }

    /// Returns the approvals under an index key with IDs above `after`, in ID order.
    pub(crate) fn approvals_listed(
        &self,
        list: ApprovalIndex,
        after: Option<ApprovalId>,
    ) -> impl Iterator<Item = (ApprovalId, &Arc<ApprovalRecord>)> {
        let first = ApprovalId::from_bits(0);
        let from = after.map_or_else(
            || Bound::Included((list.clone(), first)),
            |after| Bound::Excluded((list.clone(), after)),
        );
        let members =
            self.records.approval_lists.range::<(ApprovalIndex, ApprovalId), _>((from, Bound::Unbounded));
        members
            .take_while(move |(of, _)| *of == list)
            .filter_map(|(_, id)| self.approval(*id).map(|record| (*id, record)))
    }

    /// Stores an approval and updates the indexes and deadlines.
    pub(crate) fn put_approval(&mut self, id: ApprovalId, record: ApprovalRecord) {
        let after = record.lists();
        let before = self.approval(id).map_or(0, |before| before.weight());
        self.account_bytes(&record.tenant, record.weight(), before);

        let records = &mut self.records;
        if record.is_open() {
            records.due.insert((record.until_ms, ApprovalTimer::EndApproval(id)));
        }
        let Some(before) = records.approvals.insert(id, Arc::new(record)) else {
            records.approval_lists.extend(after.into_iter().map(|list| (list, id)));
            return;
        };
        let now = records.approvals.get(&id).map(|record| (record.is_open(), record.until_ms));
        if before.is_open() && now != Some((true, before.until_ms)) {
            records.due.remove(&(before.until_ms, ApprovalTimer::EndApproval(id)));
        }
        for list in before.lists().into_iter().filter(|list| !after.contains(list)) {
            records.approval_lists.remove(&(list, id));
        }
        records.approval_lists.extend(after.into_iter().map(|list| (list, id)));
    }

    pub(crate) fn evict_approval(&mut self, id: ApprovalId) {
        let Some(record) = self.records.approvals.remove(&id) else { return };
        self.account_bytes(&record.tenant, 0, record.weight());
        self.records.due.remove(&(record.until_ms, ApprovalTimer::EndApproval(id)));
        for list in record.lists() {
            self.records.approval_lists.remove(&(list, id));
        }
    }

    pub(crate) fn schedule_approval_eviction(&mut self, id: ApprovalId, at_ms: u64) {
        self.records.due.insert((at_ms, ApprovalTimer::ForgetApproval(id)));
    }

    /// Schedules the cancellation of an operation, in case it still has this superseded approval by then.
    pub(crate) fn schedule_cancellation(&mut self, id: OperationId, approval: ApprovalId, at_ms: u64) {
        self.records.due.insert((at_ms, ApprovalTimer::CallOff(id, approval)));
    }

    pub(crate) fn next_timer_ms(&self) -> Option<u64> {
        self.records.due.first().map(|(at, _)| *at)
    }

    /// Removes the earliest timer if it is due.
    pub(crate) fn pop_due_timer(&mut self, now_ms: u64) -> Option<ApprovalTimer> {
        if self.next_timer_ms()? > now_ms {
            return None;
        }
        self.records.due.pop_first().map(|(_, timer)| timer)
    }

    pub(crate) fn is_withdrawn(&self, tenant: &Tenant, id: ApprovalId) -> bool {
        self.withdrawals.contains_key(&(tenant.clone(), id))
    }

    /// Returns a tenant's withdrawals with approval IDs above `after`, in ID order.
    pub(crate) fn withdrawals(
        &self,
        tenant: &Tenant,
        after: Option<ApprovalId>,
    ) -> impl Iterator<Item = Withdrawal> {
        let start = after
            .map_or(Bound::Included(ApprovalId::from_bits(0)), Bound::Excluded)
            .map(|id| (tenant.clone(), id));
        self.withdrawals
            .range::<(Tenant, ApprovalId), _>((start, Bound::Unbounded))
            .take_while(move |((owner, _), _)| owner == tenant)
            .map(|((_, id), until)| Withdrawal::new(*id, *until))
    }

    /// Records the first withdrawal of an approval, and schedules its eviction.
    pub(crate) fn insert_withdrawal(
        &mut self,
        tenant: &Tenant,
        id: ApprovalId,
        until_unix_ms: u64,
        evict_at_ms: u64,
    ) {
        self.withdrawals.insert((tenant.clone(), id), until_unix_ms);
        self.withdrawal_deadlines.insert((evict_at_ms, (tenant.clone(), id)));
    }

    pub(crate) fn evict_withdrawals(&mut self, now_ms: u64) {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            if self.withdrawal_deadlines.first().is_none_or(|(at, _)| *at > now_ms) {
                return;
            }
            if let Some((_, key)) = self.withdrawal_deadlines.pop_first() {
                self.withdrawals.remove(&key);
            }
        }
    }
}
