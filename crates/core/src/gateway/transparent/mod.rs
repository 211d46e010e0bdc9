//! Transparent mode: the cluster does for a client what a client that knows ringfence does itself.
//!
//! One command claims a write, takes a lease for it, checks the run's reads and starts an attempt. A blocked write
//! keeps a queue position, and the gateway sends the command again once [`State::write_wait`] finds no blocker.
mod check;
mod commits;
mod guard;
mod leases;
mod positions;
mod report;
mod retirement;
mod retries;
mod review;
mod settling;
mod undone;
mod waiting;

pub(crate) use undone::is_related;

use super::{
    command::WriteIds,
    keys::has_same_details,
    results::reply,
    state::{
        Gateway,
        transparent_writes::{WriteProgress, WriteRecord},
    },
};
use crate::{
    access::{RequestContext, owner_of},
    operation::{claim::Claim, lifecycle::set_cause},
    outcome::{Refusal, Reply, Success, operation::OperationRefusal},
    state::{
        ApplyContext, State,
        digest::{Digest, KeyId},
    },
};
use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::ops::ControlFlow;
use ringfence_protocol::{
    Fingerprint, LeaseId, OperationId, OperationState, Reason, RunId,
    api::{CancelReason, Json, Operation, OperationResult},
    gateway::{
        AttemptOutcome, CheckStatus, DETAILS, GatewayClaim, GatewayReport, GatewayStart, GatewayStatus,
        GatewayWrite, WriteWait,
    },
    refusal::{Cause, Detail, Violation, WriteCause, WriteRefusal},
    upgrade::sentences,
};

/// One step of a request, and the run for which the gateway makes it.
struct Step<'a> {
    context: &'a RequestContext,
    run: RunId,
    write: &'a GatewayWrite,
    /// The ID for a new automatic lease or ticket.
    new_lease: LeaseId,
}

impl Step<'_> {
    fn is_push(&self) -> bool {
        self.write.check.as_ref().is_some_and(|rules| rules.repository.is_some())
    }
}

/// Whether an operation may be sent as this request. The gateway explains any difference to the client.
fn is_same_request(operation: &Operation, step: &Step<'_>, fingerprint: Fingerprint) -> bool {
    let destination = |command: &Json| command.value()[DETAILS]["destination"].take();
    let approved = operation.approval.and(operation.command.as_ref()).map(destination);
    operation.fingerprint == fingerprint
        && step.context.subject.principal.as_ref() == Some(&operation.created_by)
        && has_same_details(operation, Some(&step.write.claim.command))
        && approved
            .is_none_or(|approved| approved.is_null() || approved == destination(&step.write.claim.command))
}

/// The reason that a request ends without a send.
enum NotSent<'a> {
    Rejected(&'a Refusal),
    Cause(Cause),
    /// The gateway gave up. Its text is part of the command, so it is the same on every node.
    Withdrawn(&'a Reason),
}

impl NotSent<'_> {
    fn cancel_reason(&self) -> CancelReason {
        if let Self::Rejected(Refusal::Operation(refusal)) = self
            && let OperationRefusal::Write(write) = &**refusal
            && write.cause.is_stale()
        {
            return CancelReason::StaleRead;
        }
        CancelReason::NotSent
    }
}

impl State {
    /// Unlike other requests, a rejected step has an effect: the write leaves the queue, and its operation records why.
    pub(super) fn step_write(
        &mut self,
        gateway: &RequestContext,
        run: RunId,
        mut write: GatewayWrite,
        ids: WriteIds,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let tenant = gateway.subject.tenant()?;
        self.record_deliveries(tenant, core::mem::take(&mut write.deliveries));
        let mut operation = write.operation;
        let result = self.on_behalf_of(gateway, run).and_then(|context| {
            let step = Step { context: &context, run, write: &write, new_lease: ids.lease };
            self.claim_and_advance(&step, ids, &mut operation, apply)
        });
        if result
            .as_ref()
            .is_err_and(|refusal| NotSent::Rejected(refusal).cancel_reason() == CancelReason::StaleRead)
        {
            self.note_rejected_body(run, &write, operation);
            let claimed = operation.and_then(|id| self.operations.get(id)).cloned();
            self.note_stale_write(
                run,
                claimed.as_ref().map_or(&write.claim.key, |it| &it.key),
                &write.claim.resource,
            );
        }
        if let (Err(refusal), Some(id)) = (&result, operation)
            && self.operations.get(id).is_some_and(|operation| operation.tenant == *tenant)
            && self.gateway.write_record(id).is_some_and(|record| {
                (record.run, record.request) == (run, write.request) && write.step >= record.next_step
            })
        {
            self.abandon_write(id, NotSent::Rejected(refusal), apply);
        }
        result
    }

    fn claim_and_advance(
        &mut self,
        step: &Step<'_>,
        ids: WriteIds,
        claimed: &mut Option<OperationId>,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let Step { context, run, write, .. } = *step;
        let identity = (!write.has_key && write.operation.is_none()).then(|| Digest::of(&write.identity));
        if let Some(earlier) =
            identity.and_then(|identity| self.gateway.awaited_delivery(run, identity, self.log_ms))
        {
            return follow(step, earlier);
        }
        let mut claim = write.claim.clone();
        claim.key = self.key_of_write(run, write).into();
        claim.read_positions = claim.read_positions.or_else(|| self.positions_for_approval(step));
        self.attribute_job_write(run, &mut claim, apply)?;
        let status = match self.review_write(step, &mut claim, ids.fingerprint)? {
            Some(depth) => {
                Some(GatewayStatus { check: Some(CheckStatus::Review(depth)), ..GatewayStatus::default() })
            }
            None => self.check_new_write(step, &claim)?.map(|it| it.into_status(GatewayStatus::default())),
        };
        if let Some(status) = status {
            return Ok(Success { replayed: true, ..reply(status) });
        }
        self.gateway.note_locked_write((context.subject.tenant()?, run), write, ids.operation);
        let own = RequestContext::new(context.subject.clone(), context.wall, None);
        let key = claim.key.clone();
        let done = self
            .claim_call(own, claim, ids.fingerprint, (ids.operation, ids.approval), false, apply)
            .inspect_err(|refusal| self.record_denied_push(step, key, ids, refusal, apply))?;
        let found = if let Reply::Gateway(status) = &done.reply { status.operation.as_ref() } else { None };
        let Some(operation) = found.filter(|operation| self.is_gateway_call(operation.id)) else {
            self.gateway.await_delivery(run, identity, self.log_ms);
            return Ok(done);
        };
        let is_same = is_same_request(operation, step, ids.fingerprint);
        if !is_same && operation.state != OperationState::Running {
            return Ok(done);
        }
        let (id, outcome) = (operation.id, operation.outcome);
        if is_same {
            *claimed = Some(id);
        }
        let mut advanced = self.advance_write(step, id, apply)?;
        if let Reply::Gateway(status) = &mut advanced.reply {
            advanced.replayed |= done.replayed && status.fence.is_none();
            status.operation.iter_mut().for_each(|operation| operation.outcome = outcome);
        }
        Ok(advanced)
    }

    /// Keeps a push that a rule denies as a canceled operation. A client's own key must stay usable for a retry.
    fn record_denied_push(
        &mut self,
        step: &Step<'_>,
        key: String,
        ids: WriteIds,
        refusal: &Refusal,
        apply: &mut ApplyContext,
    ) {
        let is_denied =
            matches!(refusal, Refusal::Forbidden(Detail::Typed(it)) if matches!(**it, Violation::Denied(..)));
        if self.features().records_denied_pushes() && is_denied && step.is_push() && !step.write.has_key {
            let spec = super::operation_request(step.write.claim.clone());
            let claim =
                Claim { id: ids.operation, approval: ids.approval, fingerprint: ids.fingerprint, spec };
            self.claim_as_rejected(step.context, key, &claim, refusal, apply);
        }
    }

    /// Rejects a new write before its claim, if it would exceed a limit or ask an approver about a stale change.
    fn check_new_write(
        &mut self,
        step: &Step<'_>,
        claim: &GatewayClaim,
    ) -> Result<Option<check::Inquiry>, Refusal> {
        let (tenant, owner) = (step.context.subject.tenant()?, owner_of(&step.context.subject));
        if claim.business_key.is_some()
            || self.operations.is_operation_key(&owner, KeyId::new(&owner, &claim.key), self.log_ms)
        {
            return Ok(None);
        }
        self.sweep_retries(step.run);
        self.gateway.check_retry_capacity(step)?;
        self.jobs.check_write_capacity(step.run, step.write)?;
        if !self.features().checks_objects() {
            return self.check_new_reads((tenant, step.run), step.write, claim).map(|()| None);
        }
        if self.needs_approval((tenant, step.run), claim) {
            self.check_before_approval(step, claim)
        } else {
            Ok(None)
        }
    }

    /// Takes a claimed write as far as it can go in one log entry. The gateway sends only if the reply has a fence.
    ///
    /// Three things are told apart. The *operation* is the write. A *request* is one client call at one replica, and a
    /// retry is another request for the same operation. A *step* is one command of a request, with a rising number and
    /// a new attempt ID. One request at a time owns the operation, as its [`WriteRecord`] states.
    ///
    /// | Operation | Result |
    /// | --- | --- |
    /// | Awaiting approval | Stays so, unless its reads are stale |
    /// | Queued | Starts, gets a queue position, needs an inspection, or is rejected |
    /// | Running, or waiting for another request | This request follows that one |
    /// | Unknown | As if queued when a resend is safe and the gateway asks for it; otherwise reported as it is |
    ///
    /// The checks are ordered by the races that they decide:
    ///
    /// 1. A step started an attempt, but its reply was lost and the gateway gave up. Its withdrawal names that attempt,
    ///    which proves that nothing was sent. Otherwise the write would become unknown.
    /// 2. A step can be committed twice, or after its successor. Such a send changes nothing. It gets the fence only
    ///    while its own attempt is running, because any other start would have no gateway waiting to send it.
    /// 3. A client retries at another replica while its first request is sending or waiting. Taking the operation over
    ///    would send it twice or lose its queue position, so the retry waits for the result.
    /// 4. Another run writes while this write waits for a lease or an approver. The reads are therefore checked at every
    ///    step, including the entry that starts it. They are those from the request's arrival, since a later read
    ///    cannot have influenced its body. An unknown write that is not resent skips the check: it may have landed, and
    ///    a rejection would claim that it had not.
    fn advance_write(
        &mut self,
        step: &Step<'_>,
        id: OperationId,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (write, operation) = (step.write, self.operation_of(&step.context.subject, id).map(Arc::clone)?);
        let record = self.gateway.write_record(id);
        let is_own = record.is_some_and(|record| (record.run, record.request) == (step.run, write.request));
        let attempts = self.gateway.call(id).map_or(&[][..], |call| &call.attempts);
        if write.withdrawal.is_some() && attempts.contains(&write.attempt) {
            let report = GatewayReport {
                operation: id,
                resource: operation.resource.clone(),
                attempt: Some(write.attempt),
                outcome: AttemptOutcome::NoEffect,
                result: OperationResult::default(),
                effect: None,
                changes: Vec::new(),
                read_positions: None,
                demand: None,
            };
            return self.report_attempt(step.context, report, apply);
        }
        if attempts.contains(&write.attempt) || (is_own && record.is_some_and(|it| write.step < it.next_step))
        {
            let may_send =
                operation.state == OperationState::Running && attempts.last() == Some(&write.attempt);
            return Ok(Success { replayed: true, ..reply(self.attempt_status(id, may_send, apply.wall)) });
        }
        if operation.state == OperationState::Running
            || (!is_own && record.is_some_and(|record| record.progress.ticket.is_some()))
        {
            return follow(step, id);
        }
        if !is_own {
            self.attach_request(step, &operation, apply);
        }
        self.gateway.update_write(id, |record| record.next_step = write.step);
        // The gateway decides on a resend from the stored response, which it has not seen before the first step.
        // A request without `check` would be sent without the pin, or with another key.
        let is_same_send = write.check.is_some()
            || !(self.gateway.has_pinned_send(&operation) || operation.upstream_key.is_some());
        let may_start = operation.state == OperationState::Queued
            || (write.operation.is_some() && is_same_send && self.may_resend(&operation, apply.wall));
        if operation.state != OperationState::Unknown || may_start {
            if self.features().checks_objects() {
                self.check_write(step, &operation, false).map(drop)?;
            } else {
                self.check_reads(step.run, &operation)?;
            }
        }
        if may_start {
            return self.start_or_queue(step, &operation, apply);
        }
        self.leave_write_queue(id, apply);
        Ok(reply(self.status_of(id, apply.wall)))
    }

    /// Makes a request the one that executes an operation.
    fn attach_request(&mut self, step: &Step<'_>, operation: &Operation, apply: &mut ApplyContext) {
        let (run, write, id) = (step.run, step.write, operation.id);
        if self.gateway.write_record(id).is_some_and(|earlier| earlier.run != run) {
            self.release_automatic_lease(id, apply);
        }
        let record = WriteRecord {
            run,
            request: write.request,
            next_step: write.step,
            has_key: write.has_key,
            identity: Digest::of(&write.identity),
            rules: write.rules.clone(),
            basis: operation
                .resources()
                .map(|resource| self.gateway.run_histories().basis(run, resource))
                .collect(),
            progress: self
                .gateway
                .write_record(id)
                .map_or_else(WriteProgress::default, |earlier| earlier.progress),
        };
        self.gateway.expect_retry(operation, &record, write.check.as_ref(), self.features());
        self.gateway.calls_mut().update(id, |call| call.write = Some(Box::new(record)));
        if self.features().checks_objects() {
            self.capture_bases(step, operation);
        }
        self.capture_positions(step, operation);
        self.capture_invocation(step, id);
    }

    fn start_or_queue(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let (write, id) = (step.write, operation.id);
        if let Some(why) = &write.withdrawal {
            if let Some(blocker) = self.write_blocker(operation) {
                return Err(blocker.into());
            }
            self.gateway.update_write(id, |record| record.next_step = write.step.saturating_add(1));
            self.abandon_write(id, NotSent::Withdrawn(why), apply);
            return Ok(reply(self.status_of(id, apply.wall)));
        }
        let lease = self.secure_lease(step, operation, apply)?;
        if let Some(blocker) = self.write_blocker(operation) {
            let is_bounded = self.is_bounded(&blocker).ok_or(blocker)?;
            let ticket = Some(self.issue_ticket(id, step.new_lease));
            let wait = Some(WriteWait { operation: id, ticket, is_bounded });
            return Ok(reply(GatewayStatus { wait, ..self.status_of(id, apply.wall) }));
        }
        self.check_children(step.run, operation)?;
        let check = match self
            .features()
            .checks_objects()
            .then(|| self.check_write(step, operation, true))
            .transpose()?
        {
            Some(ControlFlow::Break(inquiry)) => {
                // The queue position keeps every other gateway write from coming between the inspection and the start.
                self.issue_ticket(id, step.new_lease);
                return Ok(reply(inquiry.into_status(self.status_of(id, apply.wall))));
            }
            Some(ControlFlow::Continue(check)) => check,
            None => None,
        };
        self.check_as_approved(step, operation, apply)?;
        let start = GatewayStart {
            operation: id,
            attempt: write.attempt,
            starts: 0,
            timeout_ms: write.timeout_ms,
            resend_within_ms: write.resend_within_ms,
            expected_version: write.claim.expected_version.clone(),
            checks_version: false,
            needs_exclusive: false,
            needs_grant: write.needs_grant,
            upstream_key: if operation.has_not_begun() {
                &write.upstream_key
            } else {
                &operation.upstream_key
            }
            .clone(),
        };
        let is_held = self.is_held_at_guard(step, operation);
        self.begin_attempt(step.context, operation.clone(), &start, Some(lease), apply)?;
        self.record_guarded_send(operation, is_held);
        if operation.has_not_begun() {
            self.record_check(step, id, check);
            self.record_job_write(step.run, write, operation);
            self.expect_creation(step, operation);
            self.track_copies(step, operation);
            self.record_commit_owners(&operation.tenant, id, step);
        }
        let until_ms = self.log_ms.saturating_add(write.timeout_ms);
        self.gateway.update_write(id, |record| {
            (record.next_step, record.progress.sending_until_ms) =
                (write.step.saturating_add(1), Some(until_ms));
        });
        self.gateway.remove_ticket(id, &mut self.deadlines);
        self.keep_automatic_lease(id, until_ms);
        self.void_replaced_retries(step.run, operation);
        Ok(reply(self.attempt_status(id, true, apply.wall)))
    }

    /// Ends a request that sent nothing. An operation without a key or an approval has no further use.
    fn abandon_write(&mut self, id: OperationId, why: NotSent<'_>, apply: &mut ApplyContext) {
        self.leave_write_queue(id, apply);
        let has_key = self.gateway.write_record(id).is_none_or(|record| record.has_key);
        let Some(operation) = self.operations.get(id).filter(|operation| operation.has_not_begun()) else {
            return;
        };
        let mut operation = operation.as_ref().clone();
        let reason = why.cancel_reason();
        match why {
            NotSent::Rejected(refusal) if !self.features().stores_causes() => {
                operation.set_detail(Some(Reason::shortened(&sentences::of_refusal(refusal))));
            }
            NotSent::Rejected(refusal) => {
                set_cause(&mut operation, Cause::of(refusal.clone()), self.features());
            }
            NotSent::Cause(cause) => set_cause(&mut operation, cause, self.features()),
            NotSent::Withdrawn(text) => operation.set_detail(Some(Reason::shortened(text.as_str()))),
        }
        // The next invocation decides again, and its write gets a new operation and a new approval.
        let is_final = reason == CancelReason::StaleRead
            && (!has_key || self.gateway.call(id).is_some_and(|call| call.invocation.is_some()));
        if (has_key || operation.approval.is_some()) && !is_final {
            return self.operations.put(operation);
        }
        self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
        operation.state = OperationState::Canceled;
        (operation.cancel_reason, operation.ended_at) = (Some(reason), Some(apply.wall));
        self.store_operation(operation, apply);
    }
}

impl Gateway {
    pub(crate) fn write_record(&self, id: OperationId) -> Option<&WriteRecord> {
        self.call(id)?.write.as_deref()
    }

    fn update_write(&mut self, id: OperationId, change: impl FnOnce(&mut WriteRecord)) {
        if self.write_record(id).is_some() {
            self.calls_mut().update(id, |call| call.write.as_deref_mut().map_or((), change));
        }
    }
}

/// Makes a request wait for an identical one.
fn follow(step: &Step<'_>, operation: OperationId) -> Result<Success, Refusal> {
    if step.write.withdrawal.is_some() {
        let resource = step.write.claim.resource.clone();
        return Err(
            WriteRefusal { operation: None, resource, cause: WriteCause::Identical(operation) }.into()
        );
    }
    let wait = Some(WriteWait { operation, ticket: None, is_bounded: true });
    Ok(Success { replayed: true, ..reply(GatewayStatus { wait, ..GatewayStatus::default() }) })
}
