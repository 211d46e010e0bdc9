//! Recognition of retries that have no key.
//!
//! An identical request of the same run continues the earlier operation until a gateway confirms that it has sent the
//! final response. The confirmation is positive, so that a replica that dies before it responds causes no second effect.
use super::Step;
use crate::{
    limits,
    outcome::Refusal,
    state::{
        State,
        digest::Digest,
        run_history::{InTransit, Undelivered},
        transparent_writes::WriteRecord,
    },
};
use alloc::vec::Vec;
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, RunId, Tenant,
    api::{CancelReason, Operation},
    gateway::{CanceledRequest, GatewayWrite, ReadCheck, WriteDelivery, WriteEffect},
    planted::{self, WriteBug},
    refusal::Limit,
};

impl State {
    fn undelivered(&self, run: RunId, identity: Digest) -> Option<&Undelivered> {
        self.run_histories.get(run)?.undelivered.get(&identity)
    }

    /// Returns the key under which a write is claimed: that of the operation which it retries, or its own.
    pub(crate) fn key_of_write<'a>(&'a self, run: RunId, write: &'a GatewayWrite) -> &'a str {
        let earlier = self.undelivered(run, Digest::of(&write.identity)).filter(|earlier| {
            !write.has_key
                && write.operation.is_none()
                && self.log_ms < earlier.expires_ms
                && !self.is_overtaken(earlier.operation)
        });
        earlier.map_or(&write.claim.key, |earlier| &earlier.key)
    }

    /// Returns the finished operation of an identical request, while its gateway may be sending the response.
    pub(super) fn awaited_delivery(&self, run: RunId, identity: Digest, log_ms: u64) -> Option<OperationId> {
        let earlier = self.undelivered(run, identity)?;
        (log_ms < earlier.confirm_by_ms).then_some(earlier.operation)
    }

    /// Records that a gateway is about to send a final response.
    pub(super) fn await_delivery(&mut self, run: RunId, identity: Option<Digest>) {
        let confirm_by_ms = self.log_ms.saturating_add(limits::CONFIRM_DELIVERY_MS);
        if let Some(identity) = identity.filter(|identity| self.undelivered(run, *identity).is_some())
            && let Some(earlier) = self.run_histories.of(run).undelivered.get_mut(&identity)
        {
            earlier.confirm_by_ms = confirm_by_ms;
        }
    }

    pub(super) fn check_retry_capacity(&self, step: &Step<'_>) -> Result<(), Refusal> {
        let count = self.run_histories.get(step.run).map_or(0, |history| history.undelivered.len());
        if step.write.has_key || count < limits::MAX_UNDELIVERED_PER_RUN {
            return Ok(());
        }
        Err(Limit::UndeliveredWrites(limits::MAX_UNDELIVERED_PER_RUN).into())
    }

    /// Makes identical requests of the run continue this operation.
    pub(super) fn expect_retry(&mut self, operation: &Operation, record: &WriteRecord) {
        if !record.has_key {
            let is_idempotent = record.rules.effect == WriteEffect::Replace;
            let overwrites =
                is_idempotent || (record.rules.read_check != ReadCheck::Off && !record.creates());
            let entry = Undelivered {
                operation: operation.id,
                key: operation.key.clone(),
                confirm_by_ms: 0,
                overwrites: overwrites.then(|| operation.resource.clone()),
                is_idempotent,
                ended_version: 0,
                expires_ms: u64::MAX,
            };
            self.run_histories.of(record.run).undelivered.insert(record.identity, entry);
        }
    }

    /// Makes the next identical request a new write.
    pub(super) fn close_retry(&mut self, run: RunId, identity: Digest, operation: OperationId) {
        if self.undelivered(run, identity).is_some_and(|earlier| earlier.operation == operation) {
            self.run_histories.of(run).undelivered.remove(&identity);
        }
    }

    /// Keeps a run that sets a value, then another and then the first again from getting a replay for the last write.
    pub(super) fn void_replaced_retries(&mut self, run: RunId, later: &Operation) {
        let entries = self.run_histories.get(run).into_iter().flat_map(|history| &history.undelivered);
        let replaced = entries.filter(|(_, earlier)| {
            earlier.is_idempotent
                && earlier.overwrites.as_ref().is_some_and(|replaced| later.overlaps(replaced))
                && !self.is_gateway_call(earlier.operation)
        });
        for (identity, operation) in replaced.map(|(key, it)| (*key, it.operation)).collect::<Vec<_>>() {
            self.close_retry(run, identity, operation);
        }
    }

    /// Returns a run's undelivered overwrites of a resource that another write has followed, or that settled with a pin.
    ///
    /// Once the run has read the result, an identical request means to make the change again.
    pub(super) fn undone_writes(
        &self,
        tenant: &Tenant,
        run: RunId,
        resource: &ResourceId,
    ) -> Vec<(Digest, OperationId)> {
        let entries = self.run_histories.get(run).into_iter().flat_map(|history| &history.undelivered);
        let undone = entries.filter(|(_, earlier)| {
            earlier.overwrites.as_ref() == Some(resource)
                && if self.is_gateway_call(earlier.operation) {
                    // Its pin may never match again, so it could not be resent.
                    self.tables
                        .operation(earlier.operation)
                        .is_some_and(|it| it.is_settled && self.has_pinned_copy(it))
                } else {
                    !self.versions.is_current(tenant, resource, earlier.ended_version)
                }
        });
        undone.map(|(identity, earlier)| (*identity, earlier.operation)).collect()
    }

    /// Updates the retry of a write that has ended.
    pub(super) fn end_retry(&mut self, operation: &Operation, record: &WriteRecord) {
        let is_denied = operation.cancel_reason == Some(CancelReason::ApprovalDenied);
        if self.undelivered(record.run, record.identity).is_some_and(|it| it.operation == operation.id)
            && let Some(earlier) = self.run_histories.of(record.run).undelivered.get_mut(&record.identity)
        {
            earlier.ended_version = self.versions.counter();
            earlier.expires_ms = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        }
        let is_resolved = operation.resolved_by.is_some();
        let has_no_response = (operation.state == OperationState::Canceled && !is_denied)
            || (operation.state == OperationState::Failed && is_resolved);
        if has_no_response || planted::has_write_bug(WriteBug::DeliveredOnReport) {
            self.close_retry(record.run, record.identity, operation.id);
        } else if !is_denied && !is_resolved {
            self.await_delivery(record.run, (!record.has_key).then_some(record.identity));
        }
    }

    pub(crate) fn record_deliveries(&mut self, tenant: &Tenant, deliveries: Vec<WriteDelivery>) {
        for WriteDelivery { run, identity, operation, was_sent, request } in deliveries {
            let (identity, now_ms) = (Digest::of(&identity), self.log_ms);
            let is_expected = self.undelivered(run, identity).is_some_and(|it| it.operation == operation);
            if !is_expected || !self.is_active_in(tenant, run) || self.is_gateway_call(operation) {
                continue;
            }
            let history = self.run_histories.of(run);
            let Some(earlier) = history.undelivered.remove(&identity) else { continue };
            let write = Undelivered { confirm_by_ms: 0, ..earlier };
            if !was_sent || request.is_some_and(|request| history.canceled.contains(&request)) {
                history.undelivered.insert(identity, write);
            } else if let Some(request) = request {
                history.in_transit.retain(|sent| now_ms < sent.arrived_ms);
                let arrived_ms = now_ms.saturating_add(limits::CONFIRM_DELIVERY_MS);
                push_recent(&mut history.in_transit, InTransit { request, identity, write, arrived_ms });
            }
        }
    }

    /// Makes the responses to these requests count as not sent.
    ///
    /// Some clients also cancel requests that ended long ago. That must not turn their next write into a replay.
    pub(crate) fn record_cancellations(&mut self, tenant: &Tenant, requests: Vec<CanceledRequest>) {
        for CanceledRequest { run, request } in requests {
            if !self.is_active_in(tenant, run) {
                continue;
            }
            let (now_ms, history) = (self.log_ms, self.run_histories.of(run));
            let Some(index) = history.in_transit.iter().position(|sent| sent.request == request) else {
                push_recent(&mut history.canceled, request);
                continue;
            };
            let sent = history.in_transit.remove(index);
            if now_ms < sent.arrived_ms && !history.undelivered.contains_key(&sent.identity) {
                history.undelivered.insert(sent.identity, sent.write);
            }
        }
    }
}

fn push_recent<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= limits::MAX_CANCELLATIONS_PER_RUN {
        list.remove(0);
    }
    list.push(item);
}
