//! The rejections of requests about jobs.
use crate::{ErrorCode, OperationId, Principal, Reason, Scope};
use serde::{Deserialize, Serialize};

/// The reason that a job cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRefusal {
    /// The caller's tenant has no such job.
    Unknown,
    /// This principal is not among the workers.
    NotWorker(Principal),
    /// A worker has finished the job.
    Finished,
    /// No worker took the job in time, or its lifetime has passed.
    Expired,
    /// The job's run was ended or revoked.
    Canceled,
    /// The job is assigned with other settings.
    Differs,
    /// The write set is not reserved yet.
    NotReserved,
    /// The caller is not the run that has taken the job.
    NotTaken,
    /// The job is strict, and the worker does not record its writes.
    NeedsStrict,
    /// The worker of this attempt still renews its lease.
    Held(u64),
    /// The job was assigned with the other value of `strict`, under which its writes have other keys.
    OtherStrictness,
    /// The history of a job does not permit the request.
    History(HistoryRefusal),
    /// A worker has paused the job.
    Paused,
    /// The job's retention has ended, so its writes are no longer known.
    Retired,
    /// The node must first load the job with this lookup key from these records of its archive.
    Archived([u8; 16], core::ops::Range<u64>),
    /// The job has stopped after this number of attempts without progress.
    Stopped(u32),
}

/// The reason that a job cannot call a step, write or finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryRefusal {
    /// The write is neither in a step nor in a resumed attempt.
    Unnamed,
    /// The job's lease does not permit a write in this scope.
    OutsideWriteSet(Scope),
    /// The job uses both steps and resuming.
    Mixed,
    /// The attempt has already called this step.
    Repeated(Reason),
    /// The step has run with other arguments.
    OtherArguments(Reason),
    /// The job has no such step to undo.
    NoOriginal(Reason),
    /// The function of this step has not ended.
    Running(Reason),
    /// The outcome of this step's write is unknown.
    Unsettled(Reason, Option<OperationId>),
    /// The step has already written to another target.
    Written(Reason),
    /// The key belongs to this earlier write.
    KeyUsed(Reason),
    /// A restore of a service's database has lost this write.
    Lost(Reason),
    /// The history has reached this number of keys.
    Full(u64),
    /// The tenant's histories use its share of the memory.
    NoMemory,
    /// An earlier attempt has used the name of this step twice.
    RepeatedEarlier(Reason),
    /// Several steps are running, and the write does not show which of them makes it.
    Ambiguous,
    /// The job has no such step to resolve.
    NoStep(Reason),
    /// A step cannot be resolved while the worker of this attempt holds the job.
    InUse(u64),
    /// A send of this step's write can take effect for this number of seconds.
    MayStillLand(Reason, u64),
    /// This step was unfinished when an attempt used a name twice, and has not been called since.
    Unfinished(Reason),
}

impl HistoryRefusal {
    const fn code(&self) -> ErrorCode {
        match self {
            Self::Unnamed | Self::OutsideWriteSet(_) | Self::KeyUsed(_) | Self::Ambiguous => {
                ErrorCode::Forbidden
            }
            Self::Mixed
            | Self::Repeated(_)
            | Self::NoOriginal(_)
            | Self::Running(_)
            | Self::Lost(_)
            | Self::RepeatedEarlier(_)
            | Self::Unfinished(_)
            | Self::NoStep(_)
            | Self::InUse(_)
            | Self::MayStillLand(..) => ErrorCode::InvalidTransition,
            Self::OtherArguments(_) | Self::Written(_) => ErrorCode::FingerprintConflict,
            Self::Unsettled(..) => ErrorCode::OutcomeUnknown,
            Self::Full(_) | Self::NoMemory => ErrorCode::LimitExceeded,
        }
    }
}

impl JobRefusal {
    pub(super) const fn code(&self) -> ErrorCode {
        match self {
            Self::Unknown | Self::NotWorker(_) | Self::NotTaken => ErrorCode::ForeignAssignment,
            Self::Finished => ErrorCode::AssignmentFinished,
            Self::Expired | Self::Canceled | Self::Paused | Self::Stopped(_) => ErrorCode::AssignmentExpired,
            Self::Retired => ErrorCode::KeyRetired,
            Self::Archived(..) => ErrorCode::IndexRebuilding,
            Self::Differs | Self::OtherStrictness => ErrorCode::FingerprintConflict,
            Self::NotReserved | Self::NeedsStrict => ErrorCode::InvalidTransition,
            Self::Held(_) => ErrorCode::WriteSetConflict,
            Self::History(refusal) => refusal.code(),
        }
    }
}
