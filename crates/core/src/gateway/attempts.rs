//! Attempts to send a gateway operation: start, resend, report and deadline.
use super::{
    ordering::in_progress,
    results::{keep_unconfirmed, reply},
    state::{Gateway, transparent_writes::WriteRecord},
};
use crate::{
    access::RequestContext,
    limits,
    operation::{approval::reason, lifecycle::set_cause, state::Operations},
    outcome::{Refusal, Reply, Success, operation::OperationRefusal},
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::format;
use ringfence_protocol::{
    ApprovalId, Fingerprint, LeaseId, Mode, OperationId,
    OperationState::{self, Failed, Queued, Running, Succeeded, Unknown},
    Timestamp,
    api::{CancelReason, Executor, Operation, OperationResult},
    gateway::{
        AttemptEffect, AttemptOutcome, CAUSE, GatewayBegin, GatewayReport, GatewayStart, GatewayStatus,
    },
    refusal::Cause,
};

impl State {
    pub(super) fn call_status(&self, operation: &Operation, wall: Timestamp) -> GatewayStatus {
        let starts = self.gateway.call(operation.id).map_or(0, |call| call.starts);
        GatewayStatus {
            starts,
            may_resend: self.may_resend(operation, wall),
            operation: Some(operation.clone()),
            check: self.check_status(operation),
            ..GatewayStatus::default()
        }
    }

    /// Returns the status with the fence of the executor's lease, if the attempt may send.
    pub(super) fn attempt_status(&self, id: OperationId, may_send: bool, wall: Timestamp) -> GatewayStatus {
        let status = self.status_of(id, wall);
        let executor =
            status.operation.as_ref().and_then(|operation| operation.executor).filter(|_| may_send);
        let lease = executor.and_then(|executor| self.lessor.lease(executor.lease));
        let read_positions = lease.and_then(|_| self.gateway.captured_positions(id));
        let guard = lease.and_then(|_| self.terms_of_send(id));
        let drafted_resources = lease.and_then(|_| self.drafted_resources(id)).unwrap_or_default();
        let invocation = lease.and_then(|_| self.gateway.call(id)?.invocation);
        let is_conflict_final = invocation.is_some_and(|it| it.is_conflict_final);
        let fence = lease.map(|lease| lease.fence);
        GatewayStatus { fence, read_positions, is_conflict_final, drafted_resources, guard, ..status }
    }

    pub(super) fn status_of(&self, id: OperationId, wall: Timestamp) -> GatewayStatus {
        self.operations.get(id).map(|operation| self.call_status(operation, wall)).unwrap_or_default()
    }

    /// The first send may never have arrived, so a resend must satisfy the current policy.
    pub(super) fn may_resend(&self, operation: &Operation, wall: Timestamp) -> bool {
        let Some(call) = self.gateway.call(operation.id) else { return false };
        let approval = operation.approval.and_then(|id| self.operations.approval(id));
        operation.state == Unknown
            && call.attempts.len() < limits::MAX_GATEWAY_SENDS
            && !self.is_overtaken(operation.id)
            && self.log_ms < call.resend_until_ms.0
            && wall.unix_ms() < call.resend_until_ms.1
            && self.requirements_of(operation).is_ok_and(|requirements| match approval {
                Some(record) => self.still_approves(record, requirements.approval),
                None => requirements.needs_no_approval(),
            })
    }

    /// The status has a fence only if this attempt may send.
    pub(super) fn start_attempt(
        &mut self,
        context: &RequestContext,
        start: &GatewayStart,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let operation = self.own_operation(context, start.operation)?;
        let Some(call) = self.gateway.call(operation.id) else { return Err(in_progress(&operation)) };
        let replayed = operation.state == Running && call.attempts.last() == Some(&start.attempt);
        if !replayed {
            if call.starts != start.starts || operation.state == Running {
                return Err(in_progress(&operation));
            }
            let begun = self.begin_attempt(context, operation, start, None, apply);
            begun.inspect_err(|refusal| {
                self.operations.note_stale_version(start.operation, refusal, self.features());
            })?;
        }
        Ok(Success { replayed, ..reply(self.attempt_status(start.operation, true, apply.wall)) })
    }

    /// Only the entry that creates the operation can start it, so a delayed send of the request starts nothing.
    ///
    /// If the start is rejected, the claim still stands, and the gateway learns the reason from a start of its own.
    pub(super) fn claim_and_start(
        &mut self,
        context: &RequestContext,
        begin: GatewayBegin,
        fingerprint: Fingerprint,
        ids: (OperationId, ApprovalId),
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (start, own) =
            (begin.start(ids.0), RequestContext::new(context.subject.clone(), context.wall, None));
        let claimed = self.claim_call(own, begin.claim, fingerprint, ids, true, apply)?;
        let found =
            if let Reply::Gateway(status) = &claimed.reply { status.operation.as_ref() } else { None };
        let Some(&Operation { id, state, .. }) = found else { return Ok(claimed) };
        let may_send = if id == ids.0 && state == Queued {
            let operation = self.own_operation(context, id);
            operation
                .and_then(|operation| self.begin_attempt(context, operation, &start, None, apply))
                .is_ok()
        } else {
            state == Running
                && self.gateway.call(id).is_some_and(|call| call.attempts.last() == Some(&start.attempt))
        };
        if !may_send {
            return Ok(claimed);
        }
        Ok(Success { replayed: id != ids.0, ..reply(self.attempt_status(id, true, apply.wall)) })
    }

    /// Starts an attempt under `lease`, or under a covering lease that the run has acquired itself.
    pub(super) fn begin_attempt(
        &mut self,
        context: &RequestContext,
        mut operation: Operation,
        start: &GatewayStart,
        lease: Option<LeaseId>,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let (id, is_resend) = (operation.id, operation.state == Unknown);
        let is_same_version = operation.expected_version == start.expected_version;
        // The upstream would take a send with another key for another write.
        let keeps_key = operation.upstream_key.is_none() || operation.upstream_key == start.upstream_key;
        if is_resend
            && !(is_same_version
                && keeps_key
                && start.resend_within_ms > 0
                && self.may_resend(&operation, apply.wall))
        {
            return Err(OperationRefusal::OutcomeUnknown(id).into());
        }
        if !is_same_version {
            return Err(OperationRefusal::StaleVersion(operation.resource).into());
        }
        let lease = lease.map_or_else(|| self.own_lease(context, &operation, start), Ok)?;
        self.check_may_write(&operation, lease)?;
        self.check_order(&operation)?;
        if is_resend {
            if context
                .subject
                .run
                .is_some_and(|run| self.operations.uses_other_runs_allowance(&operation, run))
            {
                return Err(OperationRefusal::OutcomeUnknown(id).into());
            }
            operation.state = Running;
            operation.executor = context.subject.run.map(|run| Executor { run, lease, by_creator: false });
            self.store_operation(operation, apply);
        } else {
            if let Some(expected) = start.expected_version.as_ref().filter(|_| start.checks_version) {
                self.check_version(&operation, expected)?;
            }
            self.start_operation(context, id, Some(lease), apply)?;
            if let Some(started) = self.operations.get(id).filter(|it| it.upstream_key != start.upstream_key)
            {
                let mut started = started.as_ref().clone();
                started.upstream_key.clone_from(&start.upstream_key);
                self.operations.put(started);
            }
        }
        let now = self.log_ms;
        self.gateway.calls_mut().update(id, |call| {
            call.starts = call.starts.wrapping_add(1);
            call.attempts.push(start.attempt);
            call.deadline_ms = Some(now.saturating_add(start.timeout_ms));
            if !is_resend {
                call.resend_until_ms = (
                    now.saturating_add(start.resend_within_ms),
                    apply.wall.unix_ms().saturating_add(start.resend_within_ms),
                );
            }
        });
        self.record_fencing(id, is_resend, start.needs_grant);
        Ok(())
    }

    fn own_lease(
        &self,
        context: &RequestContext,
        operation: &Operation,
        start: &GatewayStart,
    ) -> Result<LeaseId, Refusal> {
        let Operation { tenant, resource, action, .. } = operation;
        let run = context.subject.run.filter(|_| operation.other_resources.is_empty());
        let run = run.ok_or_else(|| Refusal::OutOfScope(resource.clone()))?;
        let needs_subtree = self.gateway.call(operation.id).is_some_and(|call| call.needs_subtree);
        let (lease, mode) = self.lessor.covering_lease(tenant, run, resource, action, needs_subtree)?;
        if start.needs_exclusive && mode != Mode::Exclusive {
            return Err(OperationRefusal::VersionRequired(resource.clone()).into());
        }
        Ok(lease)
    }

    pub(super) fn report_attempt(
        &mut self,
        context: &RequestContext,
        report: GatewayReport,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (id, tenant) = (report.operation, context.subject.tenant()?);
        // A report after `resolve` changes nothing, but the audit journal records it.
        if self.operations.archived_state(tenant, id, self.log_ms).is_some() {
            return Ok(Success { replayed: true, ..reply(GatewayStatus::default()) });
        }
        let mut operation = self.operation_of(&context.subject, id)?.as_ref().clone();
        let Some(call) = self.gateway.call(id) else {
            return Ok(Success { replayed: true, ..reply(self.status_of(id, apply.wall)) });
        };
        let is_proof = report.outcome == AttemptOutcome::Succeeded && !operation.has_not_begun();
        if !report.attempt.map_or(is_proof, |attempt| call.attempts.contains(&attempt)) {
            return Err(Refusal::InvalidTransition(format!("{id} was not started by this attempt").into()));
        }
        // After several sends, only a success proves anything: another send may still land.
        let (is_only, is_latest) =
            (call.attempts.len() == 1, call.attempts.last() == report.attempt.as_ref());
        if let Some(header) = &report.read_positions {
            self.record_written_positions(&operation, header);
        }
        let resource = operation.resource.clone();
        let was_sending = is_latest && self.gateway.finish_sending(id);
        let was_unknown = operation.state == Unknown;
        operation.set_detail(None);
        if !report.changes.is_empty() {
            operation.changes = report.changes;
        }
        let (is_rejected, has_ended) =
            (report.effect == Some(AttemptEffect::Rejected), report.effect == Some(AttemptEffect::Ended));
        let is_demanded = report
            .demand
            .filter(|_| report.outcome == AttemptOutcome::NoEffect && is_latest)
            .is_some_and(|demand| self.take_demand(&mut operation, demand, is_only || is_rejected, apply));
        // The same request begins again, so the write keeps its operation.
        let effect = if is_demanded { Some(AttemptEffect::Deferred) } else { report.effect };
        self.gateway.update_check(id, |record| record.effect = effect.filter(|_| !has_ended));
        match report.outcome {
            AttemptOutcome::Succeeded => {
                self.end_operation(operation, Succeeded, Some(report.result), apply);
                self.store_version(id);
            }
            AttemptOutcome::Failed if is_only || (is_latest && is_rejected) => {
                self.end_operation(operation, Failed, Some(report.result), apply);
            }
            AttemptOutcome::NoEffect if is_only || is_demanded => {
                operation.changes.clear();
                self.requeue(operation, apply);
            }
            _ if is_latest => {
                explain_unknown(&mut operation, &report.result, self.features());
                keep_unconfirmed(&mut operation, report.result, self.features());
                operation.state = Unknown;
                self.store_operation(operation, apply);
                if was_sending && was_unknown {
                    self.hold_unknown(id, apply);
                }
                if has_ended && self.gateway.writes().holds().contains_key(&id) {
                    self.settle(id, apply);
                }
            }
            AttemptOutcome::Failed | AttemptOutcome::NoEffect | AttemptOutcome::Unknown => {}
        }
        self.gateway.update_check(id, |record| record.effect = None);
        Ok(reply(GatewayStatus {
            version: Some(self.current_tag(tenant, &resource)),
            ..self.status_of(id, apply.wall)
        }))
    }

    /// Returns an operation that had no effect to the queue, with its approval and its version still valid.
    fn requeue(&mut self, operation: Operation, apply: &mut ApplyContext) {
        let Operation { id, tenant, resource, expected_version, .. } = operation.clone();
        if let Some(executor) = operation.executor {
            self.refund_budgets(id, executor.run);
        }
        self.return_to_queue(operation, apply);
        if self.gateway.write_record(id).is_some()
            || self.features().requeues_direct_operations() && !self.is_gateway_call(id)
        {
            return self.gateway.calls_mut().clear_attempts(id);
        }
        let version = self.gateway.versions().sample(&tenant, &resource);
        self.gateway.calls_mut().update(id, |call| {
            call.attempts.clear();
            call.checked = expected_version.map(|tag| (tag, version));
        });
    }

    pub(crate) fn expire_gateway_calls(&mut self, apply: &mut ApplyContext) {
        for _ in 0..limits::MAX_EXPIRATIONS_PER_ENTRY {
            let Some((_, id)) = self.gateway.calls().next_deadline().filter(|(at, _)| *at <= self.log_ms)
            else {
                return;
            };
            self.gateway.calls_mut().update(id, |call| call.deadline_ms = None);
            let Some(operation) = self.operations.get(id).map(|operation| operation.as_ref().clone()) else {
                continue;
            };
            if operation.state == Running {
                let mut operation = operation;
                operation.state = Unknown;
                set_cause(&mut operation, Cause::NoReport, self.features());
                self.store_operation(operation, apply);
            } else if operation.is_settled {
                self.archive_settled(id, apply);
            } else {
                self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
                self.set_canceled(operation, CancelReason::NotResent, None, apply);
            }
        }
    }
}

impl Gateway {
    pub(super) fn advance_versions(&mut self, operation: &Operation) {
        let creates = self.write_record(operation.id).is_some_and(WriteRecord::creates);
        operation
            .resources()
            .for_each(|resource| self.versions_mut().advance(&operation.tenant, resource, creates));
    }

    /// Updates versions and deadlines when an operation changes state, whatever caused it.
    pub(crate) fn track_call(&mut self, operation: &Operation, before: Option<OperationState>, log_ms: u64) {
        if !self.is_call(operation.id) {
            return;
        }
        if operation.state == Running || matches!(before, Some(Running | Unknown)) {
            self.advance_versions(operation);
        }
        if operation.state.is_terminal() {
            self.calls_mut().remove(operation.id);
        } else {
            let deadline_ms =
                (operation.state == Queued).then_some(log_ms.saturating_add(limits::RECORD_RETENTION_MS));
            self.calls_mut().update(operation.id, |call| call.deadline_ms = deadline_ms);
        }
    }
}

fn explain_unknown(operation: &mut Operation, result: &OperationResult, features: Features) {
    let body = result.body.as_ref().filter(|_| features.stores_response_details());
    match body.and_then(|body| body.value()[CAUSE].as_str().map(reason)) {
        Some(reported) => operation.set_detail(reported),
        None => set_cause(operation, Cause::Inconclusive(result.status), features),
    }
}

impl Operations {
    /// Records on a queued operation why it did not start, unless the cause passes by itself.
    fn note_stale_version(&mut self, id: OperationId, refusal: &Refusal, features: Features) {
        if matches!(refusal, Refusal::Operation(cause) if matches!(**cause, OperationRefusal::StaleVersion(_)))
            && features.explains_queued_writes()
            && let Some(operation) = self.get(id).filter(|operation| operation.has_not_begun())
        {
            let mut operation = operation.as_ref().clone();
            set_cause(&mut operation, Cause::VersionChanged, features);
            self.put(operation);
        }
    }
}
