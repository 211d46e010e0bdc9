//! Recognition of retries that have no key.
//!
//! An identical request of the same run continues the earlier operation until a gateway confirms that it has sent the
//! final response. The confirmation is positive, so that a replica that dies before it responds causes no second effect.
use super::Step;
use crate::{
    gateway::state::{
        Gateway,
        run_history::{InTransit, Undelivered},
        transparent_writes::WriteRecord,
    },
    limits,
    outcome::Refusal,
    state::{State, digest::Digest},
    upgrade::features::Features,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    OperationId, OperationState, RunId, Tenant,
    api::{CancelReason, Operation},
    gateway::{CanceledRequest, CheckRules, GatewayWrite, ReadCheck, WriteDelivery, WriteEffect},
    planted::{self, WriteBug},
    refusal::Limit,
};

impl State {
    /// Returns the key under which a write is claimed: that of the operation which it retries, or its own.
    pub(crate) fn key_of_write<'a>(&'a self, run: RunId, write: &'a GatewayWrite) -> &'a str {
        let earlier = self.gateway.undelivered(run, Digest::of(&write.identity)).filter(|earlier| {
            !write.has_key
                && write.operation.is_none()
                && self.log_ms < earlier.expires_ms
                && !self.is_overtaken(earlier.operation)
        });
        earlier.map_or(&write.claim.key, |earlier| &earlier.key)
    }

    /// Removes the entries that can no longer be replayed.
    pub(super) fn sweep_retries(&mut self, run: RunId) {
        let entries = self
            .gateway
            .run_histories()
            .get(run)
            .filter(|_| self.features().retires_settled_writes())
            .into_iter()
            .flat_map(|history| &history.undelivered);
        let expired = entries.filter(|(_, earlier)| {
            earlier.expires_ms <= self.log_ms && !self.is_open_write(earlier.operation)
        });
        for (identity, operation) in expired.map(|(key, it)| (*key, it.operation)).collect::<Vec<_>>() {
            self.gateway.close_retry(run, identity, operation);
        }
    }

    /// Updates the retry of a write that has ended.
    pub(super) fn end_retry(&mut self, operation: &Operation, record: &WriteRecord) {
        let is_denied = operation.cancel_reason == Some(CancelReason::ApprovalDenied);
        let version = self.gateway.versions().counter();
        if self
            .gateway
            .undelivered(record.run, record.identity)
            .is_some_and(|it| it.operation == operation.id)
            && let Some(earlier) =
                self.gateway.run_histories_mut().of(record.run).undelivered.get_mut(&record.identity)
        {
            earlier.ended_version = version;
            earlier.expires_ms = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        }
        if matches!(operation.state, OperationState::Failed | OperationState::Canceled) {
            self.jobs.remove_write(record.run, operation.id);
        }
        let is_resolved = operation.resolved_by.is_some();
        let has_no_response = (operation.state == OperationState::Canceled && !is_denied)
            || (operation.state == OperationState::Failed && is_resolved);
        if has_no_response || planted::has_write_bug(WriteBug::DeliveredOnReport) {
            self.gateway.close_retry(record.run, record.identity, operation.id);
        } else if !is_denied && !is_resolved {
            self.gateway.await_delivery(
                record.run,
                (!record.has_key).then_some(record.identity),
                self.log_ms,
            );
        }
    }

    pub(crate) fn record_deliveries(&mut self, tenant: &Tenant, deliveries: Vec<WriteDelivery>) {
        for WriteDelivery { run, identity, operation, was_sent, request } in deliveries {
            let (identity, now_ms) = (Digest::of(&identity), self.log_ms);
            let is_expected =
                self.gateway.undelivered(run, identity).is_some_and(|it| it.operation == operation);
            if !is_expected || !self.lessor.is_active_in(tenant, run) || self.is_gateway_call(operation) {
                continue;
            }
            let history = self.gateway.run_histories_mut().of(run);
            let Some(earlier) = history.undelivered.remove(&identity) else { continue };
            let write = Undelivered { confirm_by_ms: 0, ..earlier };
            if !was_sent || request.is_some_and(|request| history.canceled.contains(&request)) {
                history.undelivered.insert(identity, write);
            } else if let Some(request) = request {
                history.in_transit.retain(|sent| now_ms < sent.arrived_ms);
                let arrived_ms = now_ms.saturating_add(limits::CONFIRM_DELIVERY_MS);
                push_recent(&mut history.in_transit, InTransit { request, identity, write, arrived_ms });
            }
            self.expect_job_writes(run);
        }
    }

    /// Makes the responses to these requests count as not sent.
    ///
    /// Some clients also cancel requests that ended long ago. That must not turn their next write into a replay.
    pub(crate) fn record_cancellations(&mut self, tenant: &Tenant, requests: Vec<CanceledRequest>) {
        for CanceledRequest { run, request } in requests {
            if !self.lessor.is_active_in(tenant, run) {
                continue;
            }
            let (now_ms, history) = (self.log_ms, self.gateway.run_histories_mut().of(run));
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

impl Gateway {
    fn undelivered(&self, run: RunId, identity: Digest) -> Option<&Undelivered> {
        self.run_histories().get(run)?.undelivered.get(&identity)
    }

    /// Returns the finished operation of an identical request, while its gateway may be sending the response.
    pub(super) fn awaited_delivery(&self, run: RunId, identity: Digest, log_ms: u64) -> Option<OperationId> {
        let earlier = self.undelivered(run, identity)?;
        (log_ms < earlier.confirm_by_ms).then_some(earlier.operation)
    }

    /// Records that a gateway is about to send a final response.
    pub(super) fn await_delivery(&mut self, run: RunId, identity: Option<Digest>, log_ms: u64) {
        let confirm_by_ms = log_ms.saturating_add(limits::CONFIRM_DELIVERY_MS);
        if let Some(identity) = identity.filter(|identity| self.undelivered(run, *identity).is_some())
            && let Some(earlier) = self.run_histories_mut().of(run).undelivered.get_mut(&identity)
        {
            earlier.confirm_by_ms = confirm_by_ms;
        }
    }

    pub(super) fn check_retry_capacity(&self, step: &Step<'_>) -> Result<(), Refusal> {
        let count = self.run_histories().get(step.run).map_or(0, |history| history.undelivered.len());
        if step.write.has_key || count < limits::MAX_UNDELIVERED_PER_RUN {
            return Ok(());
        }
        Err(Limit::UndeliveredWrites(limits::MAX_UNDELIVERED_PER_RUN).into())
    }

    /// Makes identical requests of the run continue this operation.
    pub(super) fn expect_retry(
        &mut self,
        operation: &Operation,
        record: &WriteRecord,
        check: Option<&CheckRules>,
        features: Features,
    ) {
        // Retries that are only rejected must not keep a settled write from expiring.
        let is_expected = features.retires_settled_writes()
            && operation.is_settled
            && self.undelivered(record.run, record.identity).is_some_and(|it| it.operation == operation.id);
        if !record.has_key && !is_expected {
            let is_idempotent = record.rules.effect == WriteEffect::Replace;
            let may_add = record.creates() || check.is_some_and(|rules| rules.edit.may_append);
            let overwrites = is_idempotent || (record.rules.read_check != ReadCheck::Off && !may_add);
            let undone_by = check.and_then(|rules| rules.undone_by.clone());
            let entry = Undelivered {
                operation: operation.id,
                key: operation.key.clone(),
                confirm_by_ms: 0,
                overwrites: undone_by.or_else(|| overwrites.then(|| operation.resource.clone())),
                is_idempotent,
                ended_version: 0,
                expires_ms: u64::MAX,
            };
            self.run_histories_mut().of(record.run).undelivered.insert(record.identity, entry);
        }
    }

    /// Makes the next identical request a new write.
    pub(super) fn close_retry(&mut self, run: RunId, identity: Digest, operation: OperationId) {
        if self.undelivered(run, identity).is_some_and(|earlier| earlier.operation == operation) {
            self.run_histories_mut().of(run).undelivered.remove(&identity);
        }
    }

    /// Updates the retry of a write that has settled.
    pub(super) fn settle_retry(&mut self, id: OperationId, log_ms: u64) {
        if let Some(&WriteRecord { run, identity, progress, .. }) = self.write_record(id)
            && self.undelivered(run, identity).is_some_and(|it| it.operation == id)
            && let Some(earlier) = self.run_histories_mut().of(run).undelivered.get_mut(&identity)
        {
            earlier.ended_version = progress.settled_version.unwrap_or(0);
            earlier.expires_ms = log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        }
    }
}

fn push_recent<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= limits::MAX_CANCELLATIONS_PER_RUN {
        list.remove(0);
    }
    list.push(item);
}
