//! Raising the feature level, and the conversions of the state that a new level needs.
use crate::{
    command::Request,
    level,
    outcome::{Refusal, Success},
    state::{State, empty_reply},
};
use ringfence_protocol::refusal::Violation;

impl State {
    /// Returns the active feature level. This build must stop if it exceeds [`supported`](level::supported).
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Raises the feature level. It never decreases.
    pub(crate) fn raise_level(&mut self, to: u32) -> Success {
        if (self.level + 1..=to).contains(&level::CAUSES) {
            self.schedule_earlier_retirements();
        }
        if (self.level + 1..=to).contains(&level::JOBS) {
            self.index_open_jobs();
        }
        if (self.level + 1..=to).contains(&level::JOB_IDENTITY) {
            self.jobs.renew_kept();
            self.link_earlier_assignments();
        }
        if (self.level + 1..=to).contains(&level::CONTINUATION) {
            self.operations.index_unapproved();
        }
        if (self.level + 1..=to).contains(&level::POSITIONS) {
            self.exclude_runs_from_positions();
        }
        if (self.level + 1..=to).contains(&level::QUEUE) {
            self.defer_lifetimes_of_waiting_jobs();
        }
        self.level = self.level.max(to);
        self.pass_level_to_lessor();
        empty_reply()
    }

    /// Selects the rules of the lessor that depend on the level. That is not stored, so decoding calls this too.
    pub(crate) const fn pass_level_to_lessor(&mut self) {
        self.lessor.set_strict_order(self.level >= level::FIDELITY);
    }

    pub(crate) fn expect_level(&self, request: &Request) -> Result<(), Refusal> {
        let needed = request.level();
        if needed <= self.level {
            return Ok(());
        }
        Err(Refusal::InvalidTransition(Violation::LevelTooLow(needed, self.level).into()))
    }
}
