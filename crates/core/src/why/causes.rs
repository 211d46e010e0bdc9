//! What a run or a job waits for besides leases.
use crate::{
    job::state::Jobs,
    limits::MAX_LISTED_BLOCKERS,
    operation::state::{
        Operations,
        tables::{ApprovalIndex, ApprovalRecord, ApprovalSubject, OperationIndex},
    },
    state::{Now, State},
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, RunId, Tenant,
    api::{ApprovalState, AttentionCause, JobState, Operation, RunState, WaitCause, WaitCauseKind},
};

/// Describes a request, if it was denied.
pub(super) fn denial(
    kind: WaitCauseKind,
    approval: ApprovalId,
    record: &ApprovalRecord,
) -> Option<WaitCause> {
    let (ApprovalState::Denied, ApprovalSubject::Operation(operation, _)) = (record.state, &record.about)
    else {
        return None;
    };
    let mut cause = WaitCause::new(kind);
    (cause.approval, cause.operation) = (Some(approval), Some(*operation));
    if let Some(decision) = &record.decision {
        (cause.denied_by, cause.reason) = (Some(decision.by.clone()), decision.reason.clone());
    }
    Some(cause)
}

impl State {
    /// Returns the causes of a run, or of its job, starting with those that a person has to end first.
    pub(super) fn causes_of(&self, run: RunId, now: Now) -> Vec<WaitCause> {
        let mut causes = Vec::from_iter(self.freeze_cause(run));
        causes.extend(self.pending_approvals(run, now));
        causes.extend(self.unknown_outcomes(run));
        if let Some(job) = self.jobs.job_id_of(run) {
            causes.extend(self.jobs.attention_cause(job));
            causes.extend(self.worker_cause(job, now));
            causes.extend(self.jobs.stop_cause(job).or_else(|| self.continuation_cause(job)));
        }
        causes
    }

    /// Returns the freeze of the tenant, of a lease that the run or its job holds, or of members for which it waits.
    pub(super) fn freeze_cause(&self, run: RunId) -> Option<WaitCause> {
        let records = self.jobs.working_runs(run).into_iter().filter_map(|run| self.lessor.run(run));
        let freeze = records.filter(|record| record.state == RunState::Active).find_map(|record| {
            let of_leases = || record.leases.iter().find_map(|lease| self.freeze_of_lease(*lease));
            let of_pool = |lease: &_| self.awaited_freeze(self.lessor.waiter(*lease)?.as_request());
            let of_pools = || record.waiting.iter().find_map(of_pool);
            self.freezes.of_tenant(&record.tenant).or_else(of_leases).or_else(of_pools)
        })?;

        let mut cause = WaitCause::new(WaitCauseKind::Freeze);
        (cause.reason, cause.freeze) = (Some(freeze.reason.clone()), Some(freeze.clone()));
        Some(cause)
    }

    /// Returns the undecided requests of a run. Those of a job include the requests of its earlier attempts.
    pub(super) fn pending_approvals(&self, run: RunId, now: Now) -> Vec<WaitCause> {
        let Some(tenant) = self.lessor.run(run).map(|record| &record.tenant) else { return Vec::new() };
        let mut approvals = BTreeSet::new();
        for run in self.jobs.working_runs(run) {
            approvals
                .extend(self.operations.approvals_listed(ApprovalIndex::Run(run), None).map(|(id, _)| id));
            let named = self.jobs.waits().get(&run);
            approvals.extend(named.into_iter().flat_map(|wait| wait.approvals.iter().copied()));
        }
        approvals.extend(self.operations_of_job(run).filter_map(|operation| operation.approval));

        let pending = approvals.into_iter().filter_map(|id| {
            // A pause can name any ID, including one of another tenant.
            let record = self.operations.approval(id).filter(|record| record.tenant == *tenant)?;
            let (ApprovalState::Pending, ApprovalSubject::Operation(operation, _)) =
                (record.state, &record.about)
            else {
                return None;
            };
            let mut cause = WaitCause::new(WaitCauseKind::Approval);
            (cause.approval, cause.operation) = (Some(id), Some(*operation));
            cause.for_ms = Some(now.wall.unix_ms().saturating_sub(record.requested_at.unix_ms()));
            Some(cause)
        });
        pending.take(MAX_LISTED_BLOCKERS).collect()
    }

    /// Returns the unknown operations of a run and its job, and those of earlier holders that keep its own from starting.
    pub(super) fn unknown_outcomes(&self, run: RunId) -> Vec<WaitCause> {
        let is_unknown = |it: &Operation| it.state == OperationState::Unknown && !it.is_settled;
        let runs = self.jobs.working_runs(run);
        let own = runs.iter().flat_map(|run| self.operations.listed(OperationIndex::Run(*run), None));

        let mut unknown = BTreeSet::<OperationId>::new();
        for operation in own.map(|operation| &**operation).chain(self.operations_of_job(run)) {
            if is_unknown(operation) {
                unknown.insert(operation.id);
            } else if operation.state == OperationState::Queued {
                let index = OperationIndex::Open(operation.tenant.clone(), operation.resource.clone());
                unknown
                    .extend(self.operations.listed(index, None).filter(|it| is_unknown(it)).map(|it| it.id));
            }
        }

        let held =
            runs.iter().filter_map(|run| self.lessor.run(*run)).flat_map(|record| record.leases.iter());
        for extras in held.filter_map(|lease| self.lessor.lease(*lease)?.extras.as_ref()) {
            unknown.extend(extras.previous.iter().flat_map(|previous| self.unknown_under(previous.lease)));
        }

        let cause = |operation| {
            let mut cause = WaitCause::new(WaitCauseKind::UnknownOutcome);
            cause.operation = Some(operation);
            cause
        };
        unknown.into_iter().take(MAX_LISTED_BLOCKERS).map(cause).collect()
    }

    /// Returns the operations in memory that the unfinished steps of a run's job have claimed.
    fn operations_of_job(&self, run: RunId) -> impl Iterator<Item = &Operation> {
        let history = self.jobs.job_id_of(run).and_then(|job| self.jobs.history(job));
        let entries = history.into_iter().flat_map(|history| history.entries.values());
        entries.filter(|entry| !entry.view.is_finished).filter_map(|entry| {
            self.operations.get(entry.approval_operation.or(entry.view.operation)?).map(|it| &**it)
        })
    }

    /// Returns the cause of a job that has given up its write set, unless it still waits for an approver.
    fn continuation_cause(&self, job: RunId) -> Option<WaitCause> {
        let tenant = &self.lessor.run(job)?.tenant;
        let view = self.job_view(tenant, job)?;
        if view.state != JobState::Expired {
            return None;
        }

        if let Some(denial) = self.operations.denial_among(tenant, &view.waits_for) {
            return Some(denial);
        }

        let kind = match (view.is_ready, view.waits_for.is_empty(), view.is_paused) {
            (true, ..) => WaitCauseKind::Ready,
            (false, false, _) => return None,
            (false, true, true) => WaitCauseKind::Paused,
            (false, true, false) => WaitCauseKind::Expired,
        };
        Some(WaitCause::new(kind))
    }
}

impl Operations {
    /// Returns a denied request of a pause. If another is still open, the job has more to do than to see the denial.
    fn denial_among(&self, tenant: &Tenant, approvals: &[ApprovalId]) -> Option<WaitCause> {
        let records = || {
            let found = approvals.iter().filter_map(|id| Some((*id, self.approval(*id)?)));
            found.filter(|(_, record)| record.tenant == *tenant)
        };
        if records().any(|(_, record)| record.is_open()) {
            return None;
        }
        records().find_map(|(id, record)| denial(WaitCauseKind::DeniedWhilePaused, id, record))
    }
}

impl Jobs {
    fn stop_cause(&self, job: RunId) -> Option<WaitCause> {
        let limit = self.history(job)?.attempt_limit.as_ref().filter(|limit| limit.is_reached())?;
        let attempts = self.record(job)?.attempts.iter();
        let mut cause = WaitCause::new(WaitCauseKind::Stopped);
        cause.failures = attempts.filter(|attempt| limit.is_failure(attempt.number)).cloned().collect();
        Some(cause)
    }

    fn attention_cause(&self, job: RunId) -> Option<WaitCause> {
        let attention = self.history(job)?.attention.as_ref()?;
        // The remedy for a job that has expired half done is to continue it, which has a cause of its own.
        if attention.cause == AttentionCause::Expired {
            return None;
        }

        let is_unknown = attention.cause == AttentionCause::UnknownWrite;
        let mut cause =
            WaitCause::new(if is_unknown { WaitCauseKind::UnknownOutcome } else { WaitCauseKind::Attention });
        cause.attention = Some(attention.clone());
        Some(cause)
    }
}
