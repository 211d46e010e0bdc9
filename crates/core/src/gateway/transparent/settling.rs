//! The consequences of a write's outcome: its lease, the hold on its resources, and the end of that hold.
use super::NotSent;
use crate::{
    access::RequestContext,
    gateway::state::{
        Gateway,
        calls::CallRecord,
        transparent_writes::{Hold, WriteRecord},
    },
    operation::{command::OperationRequest, lifecycle::set_cause},
    state::{ApplyContext, State},
    time::Deadlines,
};
use alloc::sync::Arc;
use ringfence_protocol::{
    OperationId,
    OperationState::{AwaitingApproval, Canceled, Failed, Queued, Running, Succeeded, Unknown},
    api::Operation,
    gateway::AttemptEffect,
    planted::{self, WriteBug},
    refusal::Cause,
};

/// Time for which a write without `settle_ms` keeps its lease, so that a resend need not queue behind its own waiters.
const RESEND_WINDOW_MS: u64 = 5000;

impl State {
    /// Reacts to a stored change of state. `call` is the operation's record from before, if it is a transparent write.
    pub(crate) fn follow_transition(
        &mut self,
        id: OperationId,
        before: Option<&Operation>,
        call: Option<&CallRecord>,
        apply: &mut ApplyContext,
    ) {
        if call.is_none() && !self.gateway.changes().is_active() {
            return;
        }
        let Some(operation) = self.operations.get(id).map(Arc::clone) else { return };
        let record = call.and_then(|call| call.write.as_deref());
        // Settling has already counted the write as a change.
        let is_counted = operation.resolved_by.is_some() && before.is_some_and(|before| before.is_settled);
        let effect = call.and_then(|call| call.check.as_ref()?.effect.as_ref());
        let is_possible = operation.state == Failed && effect == Some(&AttemptEffect::Possible);
        if (operation.state == Succeeded && !is_counted) || is_possible {
            self.record_change(&operation, call, apply);
        }
        let Some((call, record)) = call.zip(record) else { return };
        match operation.state {
            Running => {}
            Unknown => self.hold_unknown(id, apply),
            Queued if before.is_some_and(|before| !before.has_not_begun()) => {
                self.gateway.writes_mut().remove_hold(id, &mut self.deadlines);
                if effect == Some(&AttemptEffect::Deferred) {
                    self.leave_write_queue(id, apply);
                } else {
                    self.abandon_write(id, NotSent::Cause(Cause::NoEffect), apply);
                }
            }
            Succeeded | Failed | Canceled => {
                self.gateway.end_push(&operation.tenant, id, operation.state != Succeeded && !is_possible);
                let is_final = matches!(effect, Some(AttemptEffect::Written(written)) if written.is_final);
                let is_pending =
                    matches!(effect, Some(AttemptEffect::Written(written)) if written.is_pending);
                let has_other_send = call.attempts.len() > 1 && !is_final;
                if let Some(invocation) = call.invocation {
                    let owner = (&operation.tenant, record.run);
                    self.gateway.end_invocation(owner, invocation.reader, operation.state == Succeeded);
                } else {
                    self.follow_guard_verdict(&operation, call);
                }
                self.end_write(&operation, record, (has_other_send, is_pending), apply);
            }
            AwaitingApproval | Queued | _ => self.leave_write_queue(id, apply),
        }
    }

    fn record_change(&mut self, operation: &Operation, call: Option<&CallRecord>, apply: &ApplyContext) {
        if self.features().checks_objects() {
            if let Some(record) =
                call.and_then(|call| call.write.as_deref()).filter(|record| !record.creates())
            {
                self.void_updated_retries(record.run, operation);
            }
            return self.record_effect(operation, call, apply);
        }
        let creates = call.and_then(|call| call.write.as_deref()).is_some_and(WriteRecord::creates);
        self.gateway.record_legacy_change(operation, creates, apply);
    }

    fn end_write(
        &mut self,
        operation: &Operation,
        record: &WriteRecord,
        (has_other_send, is_pending): (bool, bool),
        apply: &mut ApplyContext,
    ) {
        let id = operation.id;
        let other_send_may_land = operation.state == Succeeded
            && operation.resolved_by.is_none()
            && has_other_send
            && !record.creates()
            && (record.rules.settle_ms.is_some() || !record.rules.deduplicates)
            && !planted::has_write_bug(WriteBug::NoHoldAfterResend);
        if is_pending && operation.state == Succeeded && !record.creates() {
            // The upstream has only accepted the write, and could apply it over a later one.
            self.gateway.put_hold(operation, record, apply, self.log_ms, &mut self.deadlines);
        } else if !other_send_may_land {
            self.gateway.writes_mut().remove_hold(id, &mut self.deadlines);
        } else if record.progress.sending_until_ms.is_some() {
            self.gateway.put_hold(operation, record, apply, self.log_ms, &mut self.deadlines);
        }
        if let Some(hold) = self.gateway.writes().holds().get(&id) {
            let mut operation = operation.clone();
            set_cause(&mut operation, Cause::CopyMayLand(hold.until.map(|(_, at)| at)), self.features());
            self.operations.put(operation);
        }
        if let Some(ticket) = record.progress.ticket {
            self.gateway.drop_ticket(ticket, &mut self.deadlines);
        }
        if let Some(lease) = record.progress.lease {
            self.drop_automatic_lease(lease, apply);
        }
        self.end_retry(operation, record);
    }

    /// Holds back overlapping writes until the latest send of an unknown one has settled.
    pub(crate) fn hold_unknown(&mut self, id: OperationId, apply: &mut ApplyContext) {
        let operation = self.operations.get(id).filter(|it| it.state == Unknown && !it.is_settled);
        let Some((mut operation, record)) =
            operation.map(|it| it.as_ref().clone()).zip(self.gateway.write_record(id).cloned())
        else {
            return;
        };
        if record.creates() {
            return self.settle(id, apply);
        }
        self.gateway.put_hold(&operation, &record, apply, self.log_ms, &mut self.deadlines);
        let until = self.gateway.writes().holds().get(&id).and_then(|hold| hold.until);
        operation.settles_at = until.map(|(_, at)| at);
        let may_resend = self.may_resend(&operation, apply.wall);
        self.operations.put(operation);
        match until {
            Some((until_ms, _)) => self.keep_automatic_lease(id, until_ms),
            None if may_resend => self.keep_automatic_lease(id, self.log_ms.saturating_add(RESEND_WINDOW_MS)),
            None => self.release_automatic_lease(id, apply),
        }
    }

    /// Ends the hold of a write that can no longer land. If it is unknown, it counts as a change from now on.
    pub(crate) fn settle(&mut self, id: OperationId, apply: &mut ApplyContext) {
        self.gateway.writes_mut().remove_hold(id, &mut self.deadlines);
        let Some(operation) = self.operations.get(id).filter(|operation| operation.state == Unknown) else {
            return;
        };
        let mut operation = operation.as_ref().clone();
        operation.is_settled = true;
        if !planted::has_write_bug(WriteBug::SettlingIsNoChange) {
            self.record_change(&operation, self.gateway.call(id).cloned().as_ref(), apply);
        }
        self.gateway.advance_versions(&operation);
        let version = self.gateway.versions().counter();
        self.gateway.update_write(id, |record| record.progress.settled_version = Some(version));
        let tenant = operation.tenant.clone();
        self.operations.put(operation);
        if self.features().retires_settled_writes() {
            self.schedule_retirement(&tenant, id);
            self.limit_settled(&tenant);
        }
        if self.gateway.write_record(id).is_some_and(|record| record.progress.ticket.is_none()) {
            self.release_automatic_lease(id, apply);
        }
    }

    /// Whether a repeatable write has settled and another has followed it. A resend would be a second effect.
    pub(crate) fn is_overtaken(&self, id: OperationId) -> bool {
        let Some((call, record)) = self.gateway.call(id).zip(self.gateway.write_record(id)) else {
            return false;
        };
        let operation = self.operations.get(id).filter(|operation| operation.is_settled);
        let Some((operation, version)) = operation.zip(record.progress.settled_version) else { return false };
        let is_repeatable = !record.rules.deduplicates && record.rules.is_resendable;
        let is_exhausted =
            call.attempts.len() >= crate::limits::MAX_GATEWAY_SENDS || call.resend_until_ms.0 <= self.log_ms;
        let is_untouched =
            |resource| self.gateway.versions().is_current(&operation.tenant, resource, version);
        is_repeatable
            && (is_exhausted || !operation.ordered_resources().all(is_untouched))
            && !planted::has_write_bug(WriteBug::ResendAfterLaterWrite)
    }

    /// Ends the hold of a write whose resend succeeded, if the request resolves it as such.
    pub(crate) fn resolve_hold(
        &mut self,
        context: &RequestContext,
        request: &OperationRequest,
    ) -> Option<OperationId> {
        let OperationRequest::Resolve { operation: id, resolution } = request else { return None };
        let hold = self.gateway.writes().holds().get(id).filter(|_| !self.is_gateway_call(*id))?;
        let is_resolved =
            context.subject.tenant.as_ref() == Some(&hold.tenant) && resolution.state.state() == Succeeded;
        is_resolved.then_some(())?;
        self.gateway.writes_mut().remove_hold(*id, &mut self.deadlines);
        if let Some(operation) = self.operations.get(*id) {
            let mut operation = operation.as_ref().clone();
            operation.set_detail(None);
            operation.evidence = Some(resolution.evidence.clone());
            self.operations.put(operation);
        }
        Some(*id)
    }
}

impl Gateway {
    /// Records that the gateway has finished the latest send. Returns whether that is news.
    pub(crate) fn finish_sending(&mut self, id: OperationId) -> bool {
        let was_sending = self.write_record(id).is_some_and(|it| it.progress.sending_until_ms.is_some());
        self.update_write(id, |record| record.progress.sending_until_ms = None);
        was_sending
    }

    fn put_hold(
        &mut self,
        operation: &Operation,
        record: &WriteRecord,
        apply: &ApplyContext,
        log_ms: u64,
        deadlines: &mut Deadlines,
    ) {
        let id = operation.id;
        let sending_until_ms = record
            .progress
            .sending_until_ms
            .filter(|_| !planted::has_write_bug(WriteBug::SettleWhileSending));
        let sent_ms = sending_until_ms.unwrap_or(0).max(log_ms);
        let until_ms = record.rules.settle_ms.map(|settle_ms| sent_ms.saturating_add(settle_ms));
        let hold = Hold {
            tenant: operation.tenant.clone(),
            resources: operation.ordered_resources().cloned().collect(),
            action: operation.action.clone(),
            run: record.run,
            identity: record.identity,
            requested_at: operation.created_at,
            until: until_ms.map(|until_ms| (until_ms, apply.wall.plus_ms(until_ms - log_ms))),
        };
        self.writes_mut().put_hold(id, hold, deadlines);
    }
}
