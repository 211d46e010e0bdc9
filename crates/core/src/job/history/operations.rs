//! The operations of a job. The cluster sees these itself, so the rules also hold for a worker without an SDK.
use super::Worker;
use crate::{
    access::RequestContext,
    job::state::{
        Jobs,
        index::FollowedOutcome,
        records::{Entry, History},
    },
    outcome::{Refusal, Reply, operation::OperationReply},
    state::{ApplyContext, State, digest::Digest},
};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    OperationId, OperationState, Reason, RunId,
    api::{CancelReason, CreateOperation, HistoryOutcome, Json, Operation, WriteSetEntry},
    gateway::{AttemptEffect, MARKER},
    refusal::{Cause, HistoryRefusal},
};

/// The action of a gateway read. Such a read is an operation if its upstream requires approval of every call.
pub(super) const READ: &str = "read";

/// A claim that the history permits.
pub(crate) struct JobClaim {
    worker: Worker,
    /// `None` for a new write of a resumed attempt.
    entry: Option<u64>,
    key: String,
}

/// Returns the method and path of a gateway request. Its query can hold a credential.
fn request_line(command: Option<&Json>) -> Option<String> {
    let command = command?.value();
    Some(Reason::shortened(command[MARKER]["request"].as_str()?.split('?').next()?).to_string())
}

const fn outcome_of(state: OperationState) -> HistoryOutcome {
    match state {
        OperationState::Succeeded => HistoryOutcome::Done,
        OperationState::AwaitingApproval
        | OperationState::Queued
        | OperationState::Failed
        | OperationState::Canceled => HistoryOutcome::NotDone,
        OperationState::Running | OperationState::Unknown | _ => HistoryOutcome::Unknown,
    }
}

impl Entry {
    fn follow(&mut self, followed: FollowedOutcome) {
        if self.view.resolution.is_none() {
            (self.view.outcome, self.view.status) = (followed.outcome, followed.status);
            self.is_spent =
                followed.outcome == HistoryOutcome::NotDone && (self.is_spent || followed.is_replaceable);
        }
    }
}

impl History {
    /// After an operation without effect, such as a redirect, the gateway passes its key on to one named `after.ID`.
    pub(super) fn entry_of_predecessor(&self, key: &str) -> Option<&Entry> {
        let id: OperationId = key.strip_prefix("after.")?.split('.').next()?.parse().ok()?;
        Some(self.entry(*self.operations.get(&id)?))
            .filter(|entry| entry.is_unwritten() && (self.is_resumed || self.is_running(entry)))
    }

    fn entry_of_claim(
        &self,
        worker: &Worker,
        key: &str,
        is_gateway: bool,
    ) -> Result<Option<u64>, HistoryRefusal> {
        let known = self.entry_of_key(key);
        if known.is_none() {
            self.check_capacity(worker)?;
        }
        let Some(entry) = known.or_else(|| self.entry_of_predecessor(key)) else {
            return if worker.is_resumed { Ok(None) } else { Err(HistoryRefusal::Unnamed) };
        };

        if entry.view.operation.is_none() {
            entry.check_unwritten()?;
        }
        // The caller of a run-once function expects a replay.
        if worker.is_resumed && is_gateway {
            entry.check_key_is_new(worker)?;
        }
        Ok(Some(entry.view.number))
    }
}

impl State {
    /// Keeps a worker from getting any further lease that permits a write.
    pub(crate) fn check_job_lease<'a>(
        &self,
        run: RunId,
        mut entries: impl Iterator<Item = &'a WriteSetEntry>,
    ) -> Result<(), Refusal> {
        let Some((worker, _)) = self.job_worker(run)? else { return Ok(()) };
        let only_reads =
            |entry: &WriteSetEntry| matches!(entry.actions.list(), Some([only]) if only.as_str() == READ);

        match entries.find(|entry| entry.mode.may_write() && !only_reads(entry)) {
            Some(entry) => Err(worker.reject(HistoryRefusal::OutsideWriteSet(entry.scope.clone()))),
            None => Ok(()),
        }
    }

    /// Checks a claim before it can reach an approver. Returns `None` unless it is for a write of a job.
    pub(crate) fn check_job_claim(
        &self,
        context: &RequestContext,
        key: &str,
        request: &CreateOperation,
    ) -> Result<Option<JobClaim>, Refusal> {
        let Some(run) = context.subject.run else { return Ok(None) };
        let Some((worker, history)) = self.job_worker(run)? else { return Ok(None) };
        let is_gateway = request_line(request.command.as_ref()).is_some();
        if is_gateway && request.action.as_str() == READ {
            return Ok(None);
        }

        let write_set = self.lessor.lease(worker.lease).map_or(&[][..], |lease| &lease.write_set);
        for resource in request.other_resources.iter().chain([&request.resource]) {
            if !write_set.iter().any(|entry| entry.mode.may_write() && entry.scope.covers(resource)) {
                return Err(worker.reject(HistoryRefusal::OutsideWriteSet(resource.scope())));
            }
        }

        let entry = history.entry_of_claim(&worker, key, is_gateway).map_err(|it| worker.reject(it))?;
        Ok(Some(JobClaim { worker, entry, key: key.into() }))
    }

    /// Makes an entry follow the operation that its claim has created or found.
    pub(crate) fn record_job_claim(
        &mut self,
        claim: Option<JobClaim>,
        request: &CreateOperation,
        reply: &Reply,
    ) -> Result<(), Refusal> {
        let (Some(JobClaim { worker, entry, key }), Reply::Operation(reply)) = (claim, reply) else {
            return Ok(());
        };
        let (id, state, operation) = match &**reply {
            OperationReply::Operation(operation) => (operation.id, operation.state, Some(operation)),
            OperationReply::Archived(archived) => (archived.operation, archived.state, None),
            OperationReply::Approval(_) | OperationReply::Policies(..) => {
                return Ok(());
            }
        };

        // A business key leads back to the first operation, although the job has reversed its effect since.
        if let Some(history) = self.jobs.history(worker.job_id)
            && let Some(owner) =
                history.operations.get(&id).filter(|it| Some(**it) != entry).map(|it| history.entry(*it))
            && state == OperationState::Succeeded
            && (history.is_undone(owner) || owner.view.undoes.is_some())
        {
            return Err(worker.reject(HistoryRefusal::KeyUsed(owner.label())));
        }
        if operation.is_some_and(|operation| operation.run == Some(worker.run)) {
            self.jobs.note_writer(worker.job_id, worker.run, self.features());
        }
        self.jobs.note_activity(&worker, self.features(), self.log_ms);
        let followed = operation.map(|operation| self.followed_outcome(operation));

        let linked = self.jobs.update_history(worker.job_id, |history| {
            let number = entry.unwrap_or_else(|| history.push(None, &key, worker.attempt));
            history.keys.insert(Digest::of(&key), number);

            // A retry passes through the entry's earlier operations again, which must not displace the latest.
            let is_earlier = history.operations.contains_key(&id);
            let entry = history.entry_mut(number);
            if entry.view.operation.is_some() && (is_earlier || !entry.is_unwritten()) {
                return None;
            }

            entry.is_spent = false;
            let view = &mut entry.view;
            let line = request_line(request.command.as_ref());
            view.is_rejected &= line.is_some() || view.target.is_some();
            view.target = line.or_else(|| Some(request.action.to_string()));
            (view.operation, view.resource) = (Some(id), Some(request.resource.clone()));
            (view.outcome, view.attempt, view.guard) = (outcome_of(state), worker.attempt, None);
            if let Some(followed) = followed {
                entry.follow(followed);
            }
            history.operations.insert(id, number);
            Some(number)
        });

        if let Some(number) = linked.flatten().filter(|_| operation.is_some() && !state.is_terminal()) {
            self.jobs.follow(id, worker.job_id, number);
        }
        Ok(())
    }

    /// Checks that a run may send an operation now. A request that waited at the gateway can outlast its step, and the
    /// job has then been told that it is not done.
    pub(crate) fn check_job_start(&self, run: RunId, operation: &Operation) -> Result<(), Refusal> {
        let Some((worker, history)) = self.job_worker(run)? else { return Ok(()) };
        let is_read = self.is_gateway_call(operation.id) && operation.action.as_str() == READ;

        let entry = history.operations.get(&operation.id).map(|number| history.entry(*number));
        let is_recorded = entry.is_some_and(|entry| {
            entry.view.operation == Some(operation.id) && (worker.is_resumed || history.is_running(entry))
        });
        let is_approval = history.entry_of_key(&operation.key).is_some_and(|entry| {
            entry.approval_operation == Some(operation.id) && (worker.is_resumed || history.is_running(entry))
        });
        if is_read || is_recorded || is_approval {
            Ok(())
        } else {
            Err(worker.reject(HistoryRefusal::Unnamed))
        }
    }

    /// Copies the state of an operation that is about to be stored to the entries that follow it.
    pub(crate) fn update_job_entries(&mut self, operation: &Operation) {
        let Some(followers) = self.jobs.followers(operation.id).map(<[_]>::to_vec) else { return };
        let followed = self.followed_outcome(operation);
        let awaits_report = matches!(operation.cause.as_deref(), Some(Cause::LeaseEnded(_)));
        let report_by_ms = match self.gateway.call(operation.id) {
            Some(_) if operation.state == OperationState::Running => u64::MAX,
            Some(call) if operation.state == OperationState::Unknown && awaits_report => {
                call.deadline_ms.unwrap_or(0)
            }
            Some(_) | None => 0,
        };

        self.jobs.update_late_outcome(operation.id, followed);
        for (job, number) in followers {
            let Some(id) = self.jobs.current_id(job) else {
                // The job is archived.
                self.jobs.insert_late_outcome(operation.id, followed, self.log_ms);
                continue;
            };
            let latest = self.jobs.record(id).and_then(|record| record.attempts.last());
            let sender = latest.filter(|attempt| operation.executor.is_some_and(|it| it.run == attempt.run));
            let (sender, run) = sender.map(|attempt| (attempt.number, attempt.run)).unzip();
            if let Some(run) = run {
                self.jobs.note_writer(id, run, self.features());
            }

            self.jobs.update_history(id, |history| {
                if history
                    .entries
                    .get(&number)
                    .is_some_and(|entry| entry.view.operation == Some(operation.id))
                {
                    let entry = history.entry_mut(number);
                    entry.follow(followed);
                    entry.report_by_ms = report_by_ms;
                    entry.view.attempt = sender.unwrap_or(entry.view.attempt);
                }
            });
            self.note_applied_writes(id);
        }
        if operation.state.is_terminal() {
            self.jobs.remove_followers(operation.id);
        }
    }

    fn followed_outcome(&self, operation: &Operation) -> FollowedOutcome {
        // A new key after a denial would ask the approver again on every attempt.
        let is_denied = operation.cancel_reason == Some(CancelReason::ApprovalDenied);
        FollowedOutcome {
            outcome: if self.has_failed_midway(operation) {
                HistoryOutcome::Failed
            } else {
                outcome_of(operation.state)
            },
            status: operation.result.as_ref().and_then(|result| result.status),
            is_replaceable: operation.state.is_terminal() && !is_denied,
        }
    }

    /// Whether an MCP tool or an SSH command has run before it reported its failure.
    fn has_failed_midway(&self, operation: &Operation) -> bool {
        let has_exit_status = || {
            let stored = operation.result.as_ref()?.body.as_ref()?.value();
            let body: serde_json::Value = serde_json::from_str(stored["text"].as_str()?).ok()?;
            body.get("exit_status").map(drop)
        };
        let effect = self.gateway.call(operation.id).and_then(|call| call.check.as_ref()?.effect.as_ref());
        operation.state == OperationState::Failed
            && (effect == Some(&AttemptEffect::Possible) || has_exit_status().is_some())
    }

    /// Withdraws the operation that a reworded request replaces, so that no approver is left with both.
    pub(super) fn cancel_spent_operation(&mut self, id: RunId, number: u64, apply: &mut ApplyContext) {
        let entry = self.jobs.history(id).and_then(|history| history.entries.get(&number));
        if entry.is_some_and(|entry| entry.is_spent) {
            self.cancel_operation_of(id, number, apply);
        }
    }

    /// Cancels the operations of a job that have not begun.
    pub(in crate::job) fn cancel_operations(&mut self, id: RunId, apply: &mut ApplyContext) {
        for number in 1..=self.jobs.history(id).map_or(0, |history| history.entries.len() as u64) {
            self.cancel_operation_of(id, number, apply);
        }
    }

    /// Cancels the operation of an entry, if it has not begun.
    pub(super) fn cancel_operation_of(&mut self, id: RunId, number: u64, apply: &mut ApplyContext) {
        let operation =
            self.jobs.history(id).and_then(|it| self.operations.get(it.entry(number).view.operation?));

        // A business key may have led to the operation of another job.
        let is_writer = |run| self.jobs.history(id).is_some_and(|history| history.writers.contains(&run));
        let is_own = |operation: &Operation| {
            operation.run.is_some_and(|run| self.jobs.job_id_of(run) == Some(id) || is_writer(run))
        };
        if let Some(operation) = operation.filter(|it| it.has_not_begun() && is_own(it)).cloned() {
            self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
            self.set_canceled(operation.as_ref().clone(), CancelReason::Requested, None, apply);
        }
    }
}

impl Jobs {
    /// Updates the entries of a job that has returned from the archive with the changes of their operations since.
    pub(in crate::job) fn refresh_job_entries(&mut self, id: RunId) {
        let entries = self.history(id).into_iter().flat_map(|history| history.entries.values());
        let change_of = |entry: &Entry| Some((entry.view.number, self.late_outcome(entry.view.operation?)?));
        let changes: Vec<_> = entries.filter_map(|entry| change_of(entry)).collect();

        self.update_history(id, |history| {
            for (number, followed) in changes {
                let entry = history.entry_mut(number);
                entry.follow(followed);
                entry.report_by_ms = 0;
            }
        });
    }
}
