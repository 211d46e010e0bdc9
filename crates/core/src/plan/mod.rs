//! Job planning: finds conflicts between jobs and with held leases, and groups jobs into waves that can run
//! concurrently.
//!
//! Planning has three steps, and only the second reads the state. [`Draft::new`] validates and compares the
//! jobs, [`State::blockers`](crate::State::blockers) runs a batch of the draft's queries, and
//! [`Draft::finish`] builds the response.
//!
//! Jobs that cannot hold their leases concurrently are always in different waves, even if the conflict list
//! is truncated. The same jobs in the same order produce the same plan. Planning is read-only and reserves
//! nothing.
mod conflicts;
mod live;
mod waves;

pub use live::{BlockerQuery, LiveBlockers};

use crate::{
    fields::{check_breadth, check_count, first_overlap, invalid, overlap_detail},
    outcome::Refusal,
};
use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use conflicts::ConflictGraph;
pub use conflicts::MAX_JOB_CONFLICTS;
use ringfence_protocol::{
    Mode, Scope,
    api::{BlockedJob, Job, MAX_JOBS, MAX_PLAN_ENTRIES, MAX_WRITE_SET, Planned},
    name::JobName,
};

/// Jobs that have been checked and compared with each other.
#[derive(Debug)]
pub struct Draft {
    names: Vec<JobName>,
    compared: ConflictGraph,
    questions: Vec<BlockerQuery>,
    /// For each job, the indexes of its entries in `questions`.
    asked: Vec<Vec<usize>>,
}

impl Draft {
    /// Validates jobs and finds the conflicts between them.
    ///
    /// # Errors
    /// [`Refusal::InvalidField`] with the field's path, or [`Refusal::ScopeTooBroad`].
    pub fn new(jobs: &[Job]) -> Result<Self, Refusal> {
        check(jobs)?;
        let (questions, asked) = questions(jobs);
        let names = jobs.iter().map(|job| job.name.clone()).collect();
        Ok(Self { names, compared: conflicts::compare(jobs), questions, asked })
    }

    /// Returns one blocker query per distinct scope and mode.
    #[must_use]
    pub fn queries(&self) -> &[BlockerQuery] {
        &self.questions
    }

    /// Builds the plan. Queries without a result in `live` are treated as having no blockers.
    #[must_use]
    pub fn finish(self, live: &LiveBlockers) -> Planned {
        let blocked = live.blocked(&self.asked);
        let waits: Vec<bool> = blocked.iter().map(|(by, _)| !by.is_empty()).collect();
        let waves = waves::assign(&self.compared.foes, &waits);
        let name = |job: usize| self.names[job].clone();
        let blocked = blocked.into_iter().enumerate().filter(|(_, (by, _))| !by.is_empty());
        Planned {
            blocked: blocked
                .map(|(job, (by, by_truncated))| BlockedJob { job: name(job), by, by_truncated })
                .collect(),
            waves: waves.into_iter().map(|wave| wave.into_iter().map(name).collect()).collect(),
            conflicts: self.compared.conflicts,
            conflicts_truncated: self.compared.truncated,
        }
    }
}

fn check(jobs: &[Job]) -> Result<(), Refusal> {
    check_count("jobs", jobs.len(), 0..=MAX_JOBS)?;
    let entries: usize = jobs.iter().map(|job| job.write_set.len()).sum();
    if entries > MAX_PLAN_ENTRIES {
        let detail = format!(
            "the jobs have {entries} write set entries, but the limit is {MAX_PLAN_ENTRIES}; plan \
             fewer jobs at once"
        );
        return Err(invalid("jobs", detail));
    }
    let mut names: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, job) in jobs.iter().enumerate() {
        if let Some(elder) = names.insert(job.name.as_str(), at) {
            let detail = format!("jobs[{elder}] has the same name; give each job a unique name");
            return Err(invalid(&format!("jobs[{at}].name"), detail));
        }
        check_write_set(at, job)?;
    }
    Ok(())
}

/// Validates a job's write set like a lease's, except that it may be empty.
fn check_write_set(job_at: usize, job: &Job) -> Result<(), Refusal> {
    let path = |entry: Option<usize>| -> String {
        let entry = entry.map(|at| format!("[{at}]"));
        format!("jobs[{job_at}].write_set{}", entry.unwrap_or_default())
    };
    check_count(&path(None), job.write_set.len(), 0..=MAX_WRITE_SET)?;
    let scopes: Vec<&Scope> = job.write_set.iter().map(|entry| entry.scope()).collect();
    job.write_set.iter().try_for_each(|entry| check_breadth(entry.scope(), entry.mode()))?;
    let Some((first, second)) = first_overlap(&scopes) else { return Ok(()) };
    let field = format!("{}.{}", path(Some(second)), job.write_set[second].scope_field());
    Err(invalid(&field, overlap_detail(scopes[second], &path(Some(first)), scopes[first])))
}

/// Returns the distinct queries and each job's indexes into them.
fn questions(jobs: &[Job]) -> (Vec<BlockerQuery>, Vec<Vec<usize>>) {
    let mut places: BTreeMap<(&Scope, Mode), usize> = BTreeMap::new();
    let mut questions = Vec::new();
    let mut place = |scope, mode| {
        *places.entry((scope, mode)).or_insert_with(|| {
            questions.push(BlockerQuery::new(scope, mode));
            questions.len() - 1
        })
    };
    let mut asked = Vec::with_capacity(jobs.len());
    for job in jobs {
        asked.push(job.write_set.iter().map(|entry| place(entry.scope(), entry.mode())).collect());
    }
    (questions, asked)
}
