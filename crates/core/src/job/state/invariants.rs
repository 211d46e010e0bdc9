//! Full-scan checks that the tables of [`Jobs`] match each other and the runs, for tests.
use super::Jobs;
use crate::lease::lessor::Lessor;
use alloc::{format, string::String};
use ringfence_protocol::api::RunState;

impl Jobs {
    pub(crate) fn check_invariants(&self, lessor: &Lessor) -> Result<(), String> {
        self.ids.check(|run| lessor.run(run).is_some())?;
        if !self.records.is_consistent() {
            return Err("the byte counts or deadlines of jobs do not match their records".into());
        }
        if let Some(id) = self.records.ids().into_iter().find(|id| self.job_id_of(*id) != Some(*id)) {
            return Err(format!("{id} has a job's record, but is not its current ID"));
        }

        self.index.check()?;
        for id in self.index.open() {
            if !self.is_job_id(id) || lessor.run(id).is_none_or(|run| run.state != RunState::Active) {
                return Err(format!("{id} is listed as open, but is not an active job"));
            }
        }

        for (id, job) in &self.earlier_ids {
            let history = self.current_id(*job).and_then(|latest| self.history(latest));
            if history.is_none_or(|history| history.earlier_ids.iter().all(|earlier| earlier.id != *id)) {
                return Err(format!("{id} leads to a job whose history does not list it"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::digest::Digest;
    use ringfence_protocol::RunId;

    #[test]
    fn an_index_that_names_an_evicted_run_is_found() {
        let (run, job) = (RunId::from_bits(1), Digest::of(&"job"));
        let check = |jobs: &Jobs| jobs.check_invariants(&Lessor::default());
        let mut jobs = Jobs::default();

        jobs.add_run(run, job);
        assert!(check(&jobs).unwrap_err().contains("still leads to a job"));
        jobs.evict_run(run);

        jobs.list_as_open(run);
        assert!(check(&jobs).unwrap_err().contains("is listed as open"));
        jobs.unlist_as_open(run);

        jobs.earlier_ids.insert(run, job);
        assert!(check(&jobs).unwrap_err().contains("does not list it"));
        jobs.earlier_ids.remove(&run);

        assert_eq!(check(&jobs), Ok(()));
    }
}
