//! Notices that this node keeps refusing new work, which no single rejection shows.
use crate::clock;
use ringfence_core::{GatewayRequest, JobRequest, OperationRequest, RequestKind};
use ringfence_protocol::ErrorCode;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A shorter series of rejections is normal, as while an index catches up after a restart.
const MIN_DURATION: Duration = Duration::from_secs(10);
/// A series without a further rejection ends after this time, because its cause may be gone.
const MAX_PAUSE: Duration = Duration::from_mins(2);

/// A kind of request that starts something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Runs,
    Leases,
    Jobs,
    Operations,
    GatewayWrites,
    /// The node's own test of the lookup that each new job, operation and gateway write can need.
    Lookups,
}

impl Work {
    pub(crate) fn of(request: &RequestKind) -> Option<Self> {
        use {GatewayRequest as Gateway, JobRequest as Job};
        if let RequestKind::Job(request) = request {
            matches!(**request, Job::Create(_) | Job::CreateStrict { .. }).then_some(Self::Jobs)
        } else if let RequestKind::Operation(request) = request {
            matches!(**request, OperationRequest::Claim { .. }).then_some(Self::Operations)
        } else if let RequestKind::Gateway(request) = request {
            matches!(**request, Gateway::Claim(..) | Gateway::Begin(..) | Gateway::Write(..))
                .then_some(Self::GatewayWrites)
        } else if let RequestKind::Acquire { .. } = request {
            Some(Self::Leases)
        } else {
            matches!(request, RequestKind::CreateRun { .. }).then_some(Self::Runs)
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Runs => "runs",
            Self::Leases => "leases",
            Self::Jobs => "jobs",
            Self::Operations => "operations",
            Self::GatewayWrites => "gateway writes",
            Self::Lookups => "idempotency keys",
        }
    }
}

/// Rejections of one kind of work, without a success between them.
#[derive(Debug)]
struct Series {
    first: Instant,
    last: Instant,
    code: ErrorCode,
}

/// A lasting series of rejections, as a node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RefusedWork {
    pub(super) work: String,
    pub(super) code: String,
    pub(super) duration_s: u64,
}

#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<Work, Series>);

impl Refusals {
    pub(super) fn note(&mut self, work: Work, outcome: Result<(), ErrorCode>) {
        match outcome {
            Ok(()) => drop(self.0.remove(&work)),
            Err(code @ (ErrorCode::IndexRebuilding | ErrorCode::Overloaded | ErrorCode::LimitExceeded)) => {
                let ongoing = self.0.get(&work).filter(|series| clock::since(series.last) < MAX_PAUSE);
                let last = clock::monotonic();
                self.0
                    .insert(work, Series { first: ongoing.map_or(last, |series| series.first), last, code });
            }
            // A conflict or a denial is about the request, and not about the cluster.
            Err(_) => {}
        }
    }

    pub(super) fn lasting(&self) -> Vec<RefusedWork> {
        let is_lasting = |series: &Series| {
            series.last - series.first >= MIN_DURATION && clock::since(series.last) < MAX_PAUSE
        };
        let describe = |(work, series): (&Work, &Series)| RefusedWork {
            work: work.name().to_owned(),
            code: series.code.as_str().to_owned(),
            duration_s: (series.last - series.first).as_secs(),
        };
        self.0.iter().filter(|(_, series)| is_lasting(series)).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    async fn refuse(refusals: &mut Refusals, code: ErrorCode, duration: Duration) {
        refusals.note(Work::Jobs, Err(code));
        advance(duration).await;
        refusals.note(Work::Jobs, Err(code));
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_rejections_by_the_cluster_are_reported() {
        let mut refusals = Refusals::default();
        refuse(&mut refusals, ErrorCode::WriteSetConflict, MIN_DURATION).await;
        refuse(&mut refusals, ErrorCode::IndexRebuilding, MIN_DURATION / 2).await;
        assert_eq!(refusals.lasting(), []);

        refusals.note(Work::Leases, Ok(()));
        refuse(&mut refusals, ErrorCode::LimitExceeded, MIN_DURATION / 2).await;
        let jobs = RefusedWork { work: "jobs".into(), code: "limit_exceeded".into(), duration_s: 10 };
        assert_eq!(refusals.lasting(), [jobs]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_success_or_a_pause_ends_the_series() {
        let mut refusals = Refusals::default();
        refuse(&mut refusals, ErrorCode::IndexRebuilding, MIN_DURATION).await;
        refusals.note(Work::Jobs, Ok(()));
        assert_eq!(refusals.lasting(), []);

        refuse(&mut refusals, ErrorCode::IndexRebuilding, MIN_DURATION).await;
        advance(MAX_PAUSE).await;
        assert_eq!(refusals.lasting(), []);
        refusals.note(Work::Jobs, Err(ErrorCode::IndexRebuilding));
        assert_eq!(refusals.lasting(), []);
    }
}
