//! Requests about jobs.
use crate::{
    fields::{check_allow, check_count, check_entries, check_range, invalid},
    lease::command::{Pool, Terms, check_terms},
    limits,
    outcome::Refusal,
    permission::Permission,
    stored::lookup_key::LookupKey,
};
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::{
    ApprovalId, LeaseId, RunId, Scope,
    api::{
        BeginStep, HistoryEvent, ResolveStep, SendWrite, StepResolution, UnappliedCall, UpdateHistory,
        WriteSetEntry,
    },
    idempotency::IdempotencyKey,
    name::{Name, Reason},
};
use serde::{Deserialize, Serialize};

/// A request about a job. A variant can only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRequest {
    /// Reserves a job's write set, or returns its open ID.
    Create(NewJob),
    /// Moves the write set to a new run.
    Take(Takeover),
    /// Releases the write set for good.
    Finish(RunId),
    /// Like `Create`, for a job.
    CreateStrict {
        /// The job's ID.
        new: NewJob,
        /// Whether to reopen a job that has ended, and to repeat its lost writes.
        redo: bool,
    },
    /// Like `Take`, by a worker that can record its writes. The number is the queue's count of attempts.
    TakeStrict(Takeover, Option<u64>),
    /// Records an event of a job's worker.
    Update(RunId, UpdateHistory),
    /// Releases the write set until the job is assigned again.
    Pause(RunId),
    /// Records the decision of a person about a step.
    Resolve(RunId, ResolveStep),
    /// Brings a part of an archived job back. A node proposes this for a request that needs the job's history.
    Load {
        /// The key of the job's name.
        job: LookupKey,
        /// The sequence number of the part in the archive.
        number: u64,
        /// Its content.
        bytes: Vec<u8>,
    },
    /// Like `Finish`, and withdraws every request for approval that the job has made.
    FinishAndWithdraw(RunId),
    /// Like `Pause`. The job is ready once any of these approvals is no longer pending.
    PauseFor(RunId, Vec<ApprovalId>),
    /// Assigns a paused or expired job again with its stored options, or returns its open ID.
    Continue(Continuation),
    /// Like `Finish`, or with `withdraws` like `FinishAndWithdraw`, and stores the calls that the job has not applied.
    FinishUnapplied {
        /// The job's ID.
        job_id: RunId,
        /// Whether to withdraw the job's requests for approval.
        withdraws: bool,
        /// The calls.
        unapplied: Unapplied,
    },
    /// Like `TakeStrict`, with the name of the worker.
    TakeNamed(Takeover, Option<u64>, Reason),
}

/// The writing calls that a finished job has not applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unapplied {
    /// The first of the calls.
    pub calls: Vec<UnappliedCall>,
    /// The number of calls whose resource the job has not written later.
    pub count: u64,
}

impl Unapplied {
    pub(crate) fn bytes(&self) -> u64 {
        const CALL_BYTES: usize = 128;
        let size = |call: &UnappliedCall| {
            CALL_BYTES + call.tool.len() + call.arguments.len() + call.reason.as_ref().map_or(0, String::len)
        };
        self.calls.iter().map(size).sum::<usize>() as u64
    }

    fn check(&self) -> Result<(), Refusal> {
        check_count("unapplied_calls", self.calls.len(), 0..=limits::MAX_UNAPPLIED_CALLS)?;
        let is_invalid = |call: &UnappliedCall| {
            let is_state = (1..=32).contains(&call.state.len())
                && call.state.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            !(is_state && (1..=256).contains(&call.tool.len()))
                || call.arguments.len() > 1000
                || call.reason.as_ref().is_some_and(|reason| reason.len() > 256)
        };
        if let Some(index) = self.calls.iter().position(is_invalid) {
            return Err(invalid(
                &format!("unapplied_calls[{index}]"),
                "expected a tool of 1 to 256 bytes, arguments of at most 1,000, a reason of at most 256, and a state \
                 such as `denied`",
            ));
        }

        let listed = self.calls.iter().filter(|call| !call.is_written_later).count() as u64;
        check_range("unapplied_count", self.count, &(listed..=u32::MAX.into()))
    }
}

/// A request to continue a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuation {
    /// Any of the job's IDs.
    pub job_id: RunId,
    /// The new ID, if the job needs one.
    pub id: RunId,
    /// ID of the lease that then reserves the write set.
    pub reservation: LeaseId,
    /// Maximum time to wait for the write set.
    pub wait_ms: u64,
}

/// A [`CreateAssignment`](ringfence_protocol::api::CreateAssignment) with its defaults and generated IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of the API request")]
pub struct NewJob {
    pub id: RunId,
    pub reservation: LeaseId,
    pub job: Reason,
    pub write_set: Vec<WriteSetEntry>,
    pub pool: Pool,
    pub workers: Vec<String>,
    pub allow: Option<Vec<Scope>>,
    pub expires_in_ms: u64,
    pub wait_ms: u64,
    pub lifetime_ms: u64,
    pub max_attempts: Option<u32>,
}

/// A worker's request to take a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The job's ID.
    pub job_id: RunId,
    /// ID of the worker's new run.
    pub run: RunId,
    /// ID of the worker's lease.
    pub lease: LeaseId,
    /// ID of the lease that reserves the write set again if this worker does not finish.
    pub reservation: LeaseId,
    /// The time limits of the worker's lease.
    pub terms: Terms,
}

impl JobRequest {
    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Create(_) | Self::CreateStrict { .. } => Permission::CreateRun,
            Self::Take(_) | Self::TakeStrict(..) | Self::TakeNamed(..) | Self::Continue(_) => {
                Permission::TakeJob
            }
            Self::Finish(_)
            | Self::FinishAndWithdraw(_)
            | Self::FinishUnapplied { .. }
            | Self::Pause(_)
            | Self::PauseFor(..) => Permission::HoldLease,
            Self::Resolve(..) => Permission::ResolveStep,
            Self::Load { .. } => Permission::ReadTenant,
            Self::Update(..) => Permission::Operate,
        }
    }

    pub(crate) const fn wait_ms(&self) -> u64 {
        if let Self::Create(NewJob { wait_ms, .. })
        | Self::CreateStrict { new: NewJob { wait_ms, .. }, .. }
        | Self::Continue(Continuation { wait_ms, .. }) = self
        {
            *wait_ms
        } else {
            0
        }
    }

    pub(crate) const fn grows(&self) -> bool {
        !matches!(
            self,
            Self::Finish(_)
                | Self::FinishAndWithdraw(_)
                | Self::FinishUnapplied { .. }
                | Self::Pause(_)
                | Self::PauseFor(..)
                | Self::Update(
                    _,
                    UpdateHistory { event: HistoryEvent::End(_) | HistoryEvent::Report(_), begin: None, .. }
                )
        )
    }

    /// Only a takeover has both generated IDs and an idempotency key.
    pub(crate) fn clear_generated_ids(&mut self) {
        // Old logs have the same request in either form, and a retry must match both.
        if let Self::TakeStrict(takeover, _) | Self::TakeNamed(takeover, ..) = *self {
            *self = Self::Take(takeover);
        }
        if let Self::Take(Takeover { run, lease, reservation, .. }) = self {
            (*run, *lease, *reservation) =
                (RunId::from_bits(0), LeaseId::from_bits(0), LeaseId::from_bits(0));
        }
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Create(new) | Self::CreateStrict { new, .. } => new.check(),
            Self::Update(_, update) => {
                update.begin.iter().try_for_each(check_begin)?;
                check_event(&update.event)
            }
            Self::Take(takeover) | Self::TakeStrict(takeover, _) | Self::TakeNamed(takeover, ..) => {
                check_terms(&takeover.terms)
            }
            Self::Resolve(_, resolution) => check_resolution(resolution),
            Self::FinishUnapplied { unapplied, .. } => unapplied.check(),
            Self::PauseFor(_, approvals) => {
                check_count("approvals", approvals.len(), 1..=limits::MAX_AWAITED_APPROVALS)
            }
            Self::Continue(continuation) => {
                check_range("wait_ms", continuation.wait_ms, &(0..=limits::MAX_WAIT_MS))
            }
            Self::Finish(_) | Self::FinishAndWithdraw(_) | Self::Pause(_) | Self::Load { .. } => Ok(()),
        }
    }
}

fn check_event(event: &HistoryEvent) -> Result<(), Refusal> {
    match event {
        HistoryEvent::Begin(begin) => check_begin(begin),
        HistoryEvent::End(end) => {
            let positions_bytes = end.read_positions.as_ref().map_or(0, String::len);
            check_count("read_positions", positions_bytes, 0..=limits::MAX_STEP_POSITIONS_BYTES)?;
            check_result(end.result.as_deref())
        }
        HistoryEvent::Send(send) => check_send(send),
        HistoryEvent::Report(findings) => check_count("report", findings.len(), 0..=limits::MAX_FINDINGS),
        HistoryEvent::Resume(_)
        | HistoryEvent::Repeat(_)
        | HistoryEvent::Adopt(_)
        | HistoryEvent::Mark(_) => Ok(()),
    }
}

fn check_begin(begin: &BeginStep) -> Result<(), Refusal> {
    if begin.step.as_str().trim().is_empty() {
        return Err(invalid(
            "step",
            "the step has no name; use one that identifies its action, such as `notify-ann`",
        ));
    }
    if let Some(tool) = &begin.tool
        && (tool.arguments.len() > limits::MAX_TOOL_ARGUMENT_BYTES
            || [&tool.name, &tool.conversation, &tool.reply].iter().any(|name| name.len() > 256))
    {
        return Err(invalid("tool", "expected names of at most 256 bytes, and arguments of at most 4,096"));
    }
    check_count("reads", begin.reads.len(), 0..=limits::MAX_READ_WINDOWS)
}

fn check_result(result: Option<&str>) -> Result<(), Refusal> {
    if result.is_some_and(|text| text.len() > limits::MAX_STEP_RESULT_BYTES) {
        return Err(invalid(
            "result",
            "the result of a step exceeds 32 KiB; return only what the job needs, such as an ID",
        ));
    }
    Ok(())
}

fn check_resolution(resolution: &ResolveStep) -> Result<(), Refusal> {
    if resolution.evidence.trim().is_empty() || resolution.evidence.len() > limits::MAX_STEP_EVIDENCE_BYTES {
        return Err(invalid("evidence", "describe what you have checked, in 1 to 1,024 bytes"));
    }
    let Some(result) = &resolution.result else { return Ok(()) };

    if resolution.outcome == StepResolution::Again {
        return Err(invalid("result", "a step that runs again returns its own result; remove this one"));
    }
    if serde_json::from_str::<serde::de::IgnoredAny>(result).is_err() {
        return Err(invalid("result", "expected JSON text; put a string in double quotes"));
    }
    check_result(Some(result))
}

fn check_send(send: &SendWrite) -> Result<(), Refusal> {
    if send.key.as_deref().is_some_and(|key| IdempotencyKey::from_text(key).is_err()) {
        return Err(invalid("key", "expected 1 to 255 printable ASCII characters"));
    }
    if send.route.as_ref().is_some_and(|route| route.bytes() > limits::MAX_HISTORY_TARGET_BYTES) {
        return Err(invalid(
            "route",
            "the names and values exceed 2,048 bytes; send fewer headers and parameters",
        ));
    }
    let Some(target) = &send.target else { return Ok(()) };
    if send.step.is_some() && send.key.is_some() {
        return Err(invalid("key", "a step has a key of its own; remove this one"));
    }

    // A password or a query can be a credential.
    let authority = target.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    let is_plain = target.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"?#".contains(&byte));
    if !is_plain
        || target.len() > limits::MAX_HISTORY_TARGET_BYTES
        || authority.is_none_or(|it| it.contains('@'))
    {
        return Err(invalid(
            "target",
            "expected a method and an absolute URL of at most 2,048 ASCII characters, without a user or a query",
        ));
    }
    Ok(())
}

impl NewJob {
    fn check(&self) -> Result<(), Refusal> {
        if self.job.as_str().trim().is_empty() {
            return Err(invalid(
                "job",
                "the job has no name; use one that identifies it, such as `refund-order-42`",
            ));
        }
        check_range("expires_in_ms", self.expires_in_ms, &limits::TTL_MS)?;
        check_range("wait_ms", self.wait_ms, &(0..=limits::MAX_WAIT_MS))?;
        check_range("lifetime_ms", self.lifetime_ms, &limits::LIFETIME_MS)?;
        if let Some(max) = self.max_attempts {
            check_range("max_attempts", max.into(), &(1..=limits::MAX_FAILED_ATTEMPTS))?;
        }
        check_count("workers", self.workers.len(), 0..=limits::MAX_WORKERS)?;
        let is_invalid = |pattern: &String| {
            pattern != "*" && pattern.strip_suffix('*').unwrap_or(pattern).parse::<Name>().is_err()
        };
        if let Some(index) = self.workers.iter().position(is_invalid) {
            return Err(invalid(
                &format!("workers[{index}]"),
                "expected a token's name without its role, such as `worker-1` or `worker-*`",
            ));
        }
        check_entries(&self.write_set, &self.pool, self.pool.explicit_count())?;
        let Some(allow) = &self.allow else { return Ok(()) };
        check_allow(allow)?;
        let mut entries = self.write_set.iter().chain(self.pool.iter());
        let outside = entries.find(|entry| !allow.iter().any(|scope| scope.contains(&entry.scope)));
        outside.map_or(Ok(()), |entry| Err(Refusal::OutsideAllowance(entry.scope.clone())))
    }
}
