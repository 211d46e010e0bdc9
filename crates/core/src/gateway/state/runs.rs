//! The tables with an entry for each active run. [`Gateway::end_run`] evicts a run from all of them.
use super::{
    Gateway, bases::Bases, commands::Commands, read_positions::PositionLog, records::Origin,
    run_history::RunHistories,
};
use crate::{operation::state::tables::Decision, stored::digest::Digest};
use alloc::{string::String, vec::Vec};
use ringfence_protocol::{Reason, ResourceId, RunId, Tenant};

/// Further objects are treated like those of others.
const MAX_ORIGINS_PER_RUN: usize = 10_000;

impl Gateway {
    pub(crate) fn end_run(&mut self, tenant: &Tenant, run: RunId) {
        self.run_histories.remove(run);
        self.bases.remove_run(tenant, run);
        self.commands.remove_run(run);
        self.remove_invocations(tenant, run);
        self.rejected_bodies.remove(&run);
        self.origins.remove(&run);
        self.read_positions.remove(&run);
        self.runs_without_positions.remove(&run);
        self.upstream_sessions.remove(&run);
        self.approved_undos.remove(&run);
        self.remove_locks_of(tenant, run);
    }

    pub(crate) const fn run_histories(&self) -> &RunHistories {
        &self.run_histories
    }

    pub(crate) const fn run_histories_mut(&mut self) -> &mut RunHistories {
        &mut self.run_histories
    }

    pub(crate) const fn bases(&self) -> &Bases {
        &self.bases
    }

    pub(crate) const fn bases_mut(&mut self) -> &mut Bases {
        &mut self.bases
    }

    pub(crate) const fn commands(&self) -> &Commands {
        &self.commands
    }

    pub(crate) const fn commands_mut(&mut self) -> &mut Commands {
        &mut self.commands
    }

    pub(crate) fn has_origins(&self, run: RunId) -> bool {
        self.origins.contains_key(&run)
    }

    pub(crate) fn origin(&self, run: RunId, object: &ResourceId) -> Option<&Origin> {
        self.origins.get(&run)?.get(&Digest::of(object))
    }

    /// Changes an origin. A new one is dropped if the run has reached its limit.
    pub(crate) fn update_origin(
        &mut self,
        run: RunId,
        object: &ResourceId,
        change: impl FnOnce(&mut Origin),
    ) {
        let (all, key) = (self.origins.get_or_default(&run), Digest::of(object));
        if all.len() < MAX_ORIGINS_PER_RUN || all.contains_key(&key) {
            change(all.get_or_default(&key));
        }
    }

    pub(crate) fn remove_origin(&mut self, run: RunId, object: &ResourceId) {
        self.origins.get_or_default(&run).remove(&Digest::of(object));
    }

    pub(crate) fn read_positions(&self, run: RunId) -> Option<&PositionLog> {
        self.read_positions.get(&run)
    }

    pub(crate) fn read_positions_mut(&mut self, run: RunId) -> &mut PositionLog {
        self.read_positions.get_or_default(&run)
    }

    /// Whether a run may have read without a record, so that its recorded positions would be too new.
    pub(crate) fn lacks_positions(&self, run: RunId) -> bool {
        self.runs_without_positions.contains(&run)
    }

    pub(crate) fn exclude_from_positions(&mut self, runs: impl IntoIterator<Item = RunId>) {
        self.runs_without_positions.extend(runs);
    }

    pub(crate) fn upstream_session(&self, run: RunId, upstream: &Reason) -> Option<&String> {
        self.upstream_sessions.get(&run)?.get(&Digest::of(upstream))
    }

    pub(crate) fn set_upstream_session(&mut self, run: RunId, upstream: &Reason, session: Option<String>) {
        let (sessions, key) = (self.upstream_sessions.get_or_default(&run), Digest::of(upstream));
        match session {
            Some(session) => sessions.insert(key, session),
            None => sessions.remove(&key),
        };
    }

    /// Returns the approval of an undo plan, if that is the run's latest approved one.
    pub(crate) fn undo_approval(&self, run: RunId, plan: u64) -> Option<&Decision> {
        let (approved, decision) = self.approved_undos.get(&run)?;
        (*approved == plan).then_some(decision)
    }

    pub(crate) fn approve_undo(&mut self, run: RunId, plan: u64, decision: Decision) {
        self.approved_undos.insert(run, (plan, decision));
    }

    /// Removes the approved undo plans of the runs that `is_selected` accepts.
    pub(crate) fn void_undo_approvals(&mut self, is_selected: impl Fn(RunId) -> bool) {
        let runs = self.approved_undos.iter().map(|(run, _)| *run).filter(|run| is_selected(*run));
        for run in Vec::from_iter(runs) {
            self.approved_undos.remove(&run);
        }
    }
}
