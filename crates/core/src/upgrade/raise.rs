//! Raising the feature level, and the conversions of the state that a new level needs.
use super::level;
use crate::{
    lease::lessor::upgrade::Rules,
    operation::{names::Name, state::tables::OperationIndex},
    outcome::Success,
    state::{State, empty_reply},
};
use alloc::vec::Vec;
use ringfence_protocol::{OperationState, api::RunState};

impl State {
    /// Raises the feature level. It never decreases.
    pub(crate) fn raise_level(&mut self, to: u32) -> Success {
        if (self.level + 1..=to).contains(&level::CAUSES) {
            self.schedule_earlier_retirements();
        }
        if (self.level + 1..=to).contains(&level::JOBS) {
            self.index_open_jobs();
        }
        if (self.level + 1..=to).contains(&level::JOB_IDENTITY) {
            self.jobs.refresh_kept();
            self.link_earlier_ids();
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
        if (self.level + 1..=to).contains(&level::HANDOFF) {
            self.begin_earlier_names();
            self.operations.note_earlier_keys();
        }
        self.level = self.level.max(to);
        self.pass_level_to_lessor();
        empty_reply()
    }

    /// Selects the rules of the lessor that depend on the level. That is not stored, so decoding calls this too.
    pub(crate) const fn pass_level_to_lessor(&mut self) {
        let features = self.features();
        self.lessor.set_rules(Rules {
            keeps_queue_order: features.keeps_queue_order(),
            limits_work: features.limits_work(),
            finds_exact_deadlocks: features.finds_exact_deadlocks(),
            reports_longest_queue: features.reports_longest_queue(),
            delays_own_members: features.delays_own_members(),
            explains_waits: features.explains_waits(),
            records_blockers: features.records_blockers(),
        });
    }

    /// Raises the level to the first that can store a skip of the fence counter.
    pub(crate) fn allow_fence_skips(&mut self) {
        self.raise_level(level::RECOVERY);
    }

    /// Gives the names of the operations and jobs in memory to their principals. Several can already share one.
    fn begin_earlier_names(&mut self) {
        let of_jobs = self.jobs.id_records().iter().filter_map(|(id, record)| {
            let run = self.jobs.history(*id).and_then(|_| self.lessor.run_view(*id, self.log_ms))?;
            Some(Name::of_job(&run.tenant, &run.created_by, &run.name, record.job))
        });
        let names: Vec<_> = self.operations.all().filter_map(Name::of_operation).chain(of_jobs).collect();
        for name in names {
            self.operations.begin_name(name);
        }
    }

    /// Schedules the writes that settled below feature level 10.
    fn schedule_earlier_retirements(&mut self) {
        for tenant in self.lessor.tenants().iter().map(|(tenant, _)| tenant.clone()).collect::<Vec<_>>() {
            let unknown =
                self.operations.listed(OperationIndex::State(tenant.clone(), OperationState::Unknown), None);
            for id in unknown.filter(|it| it.is_settled).map(|it| it.id).collect::<Vec<_>>() {
                self.schedule_retirement(&tenant, id);
            }
            self.limit_settled(&tenant);
        }
    }

    /// Lists the jobs that are already open.
    fn index_open_jobs(&mut self) {
        let ids = self.jobs.id_records().iter().map(|(id, _)| *id);
        let open: Vec<_> =
            ids.filter(|id| self.lessor.run(*id).is_some_and(|run| run.state == RunState::Active)).collect();
        for id in open {
            self.jobs.list_as_open(id);
        }
    }

    /// Links the job IDs from below this level that are still in memory. Only a redo follows one that has not expired.
    fn link_earlier_ids(&mut self) {
        for (earlier, _) in &self.jobs.id_records().clone() {
            if let Some(latest) = self.jobs.job_id_of(*earlier).filter(|latest| latest != earlier) {
                let is_redo = self.lessor.run(*earlier).is_none_or(|run| run.state != RunState::Expired);
                self.continue_job(*earlier, latest, is_redo);
            }
        }
    }

    /// Notes the runs that may have read before this level. Their first recorded position would be too new.
    fn exclude_runs_from_positions(&mut self) {
        let active = self.lessor.runs().iter().filter(|(_, run)| run.state == RunState::Active);
        self.gateway.exclude_from_positions(active.map(|(id, _)| *id));
    }

    /// Adds the wait to the lifetime of each job that is already waiting.
    fn defer_lifetimes_of_waiting_jobs(&mut self) {
        for id in self.lessor.waiters().values().map(|waiter| waiter.run).collect::<Vec<_>>() {
            self.defer_job_lifetime(id);
        }
    }
}
