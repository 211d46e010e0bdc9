//! The extension of a run's lifetime.
use super::{
    RequestContext, done,
    state::records::{Owner, RecordedResult},
};
use crate::{
    fields::invalid,
    limits,
    outcome::{Refusal, Success},
    state::State,
};
use alloc::format;
use ringfence_protocol::{RunId, api::RunState};

impl State {
    /// Adds to the lifetime of an active run. For a job, that covers its own run and its worker's.
    pub(crate) fn extend_run(
        &mut self,
        context: &RequestContext,
        run: RunId,
        by_ms: u64,
    ) -> Result<Success, Refusal> {
        // A job can get a new ID between a request and its retry, so the key belongs to the ID in the request.
        let owner = Owner::Run(run);
        let (run, worker) = self.jobs.runs_to_extend(context.subject.tenant()?, run);
        let record = self.accessible_run(&context.subject, run)?;
        let (state, lifetime_ms) = (record.state, record.expires_at.unix_ms() - record.created_at.unix_ms());
        if let Some(done) = self.replay(context, &owner)? {
            return Ok(done);
        }
        if state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }

        // A retired signing key is kept for this long, so no credential may be needed for longer.
        let left_ms =
            limits::LIFETIME_MS.end().saturating_sub(lifetime_ms.saturating_sub(self.unused_wait_ms(run)));
        if by_ms > left_ms {
            let detail = format!(
                "{run} can last for at most 30 days, which leaves {left_ms} ms to add; add less, or continue the work in a new run"
            );
            return Err(invalid("by_ms", detail));
        }

        // An automatic lease must last until its write releases it.
        let longest_write_ms = limits::GATEWAY_ATTEMPT_MS.end() + limits::SETTLE_MS.end();
        for run in [run].into_iter().chain(worker) {
            self.lessor.postpone_run_end(run, by_ms, longest_write_ms, self.log_ms, &mut self.deadlines);
        }
        self.record_key(context, &owner, RecordedResult::Run(run));
        Ok(self.run_reply(run).map(done).expect("the run was just looked up"))
    }
}
