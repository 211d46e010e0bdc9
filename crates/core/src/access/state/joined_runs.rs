//! The names of shared runs, and the timers that end a run once it has stayed idle.
use super::Access;
use crate::{
    collections::OrdMap,
    stored::digest::Digest,
    time::{Deadlines, Timer},
};
use ringfence_protocol::RunId;

/// A copy of the table of shared runs, for [`Access::restore_run_names`].
pub(crate) struct RunNames(OrdMap<Digest, (RunId, u64)>);

impl Access {
    pub(crate) const fn has_joined_runs(&self) -> bool {
        !self.joined_runs.is_empty()
    }

    pub(crate) fn joined_run(&self, name: Digest) -> Option<RunId> {
        self.joined_runs.get(&name).map(|(run, _)| *run)
    }

    /// Returns the log time at which the run with this name ends, unless it is joined again.
    pub(crate) fn run_idle_at_ms(&self, name: Digest) -> Option<u64> {
        self.joined_runs.get(&name).map(|(_, idle_at_ms)| *idle_at_ms)
    }

    /// Gives a name to a run, and moves the end of its idle time to `idle_at_ms`.
    pub(crate) fn join_run(&mut self, name: Digest, run: RunId, idle_at_ms: u64, deadlines: &mut Deadlines) {
        if let Some((_, earlier_ms)) = self.joined_runs.insert(name, (run, idle_at_ms)) {
            deadlines.remove(&(earlier_ms, Timer::EndIdleRun(run)));
        }
        deadlines.insert((idle_at_ms, Timer::EndIdleRun(run)));
    }

    /// Frees a name if it belongs to `run`, and cancels its timer.
    pub(crate) fn release_run_name(&mut self, name: Digest, run: RunId, deadlines: &mut Deadlines) {
        if let Some(&(_, idle_at_ms)) = self.joined_runs.get(&name).filter(|(own, _)| *own == run) {
            self.joined_runs.remove(&name);
            deadlines.remove(&(idle_at_ms, Timer::EndIdleRun(run)));
        }
    }

    pub(crate) fn run_names(&self) -> RunNames {
        RunNames(self.joined_runs.clone())
    }

    /// Puts back the names of shared runs that have ended since the copy, without their timers.
    pub(crate) fn restore_run_names(&mut self, RunNames(names): &RunNames) {
        for (name, entry) in names.iter().filter(|(name, (run, _))| **name != Digest::of(run)) {
            self.joined_runs.insert(*name, *entry);
        }
    }

    /// Frees a [restored](Self::restore_run_names) name.
    pub(crate) fn evict_run_name(&mut self, name: Digest) {
        self.joined_runs.remove(&name);
    }
}
