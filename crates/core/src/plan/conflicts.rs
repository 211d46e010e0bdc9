//! Conflict detection between jobs, using a temporary scope index that is queried once per entry.
use super::waves::JobSet;
use crate::collections::scope_map::ScopeMap;
use alloc::vec::Vec;
use ringfence_protocol::{
    Mode, Scope,
    api::{ConflictKind, Job, JobConflict, JobRef},
};

/// The conflicts between the jobs of a plan.
#[derive(Debug)]
pub(super) struct ConflictGraph {
    /// At most [`MAX_JOB_CONFLICTS`] conflicts, ordered by job and then by scope.
    pub(super) conflicts: Vec<JobConflict>,
    /// Whether conflicts were omitted.
    pub(super) truncated: bool,
    /// For each job, the jobs that cannot run concurrently with it, possibly including itself.
    pub(super) foes: Vec<JobSet>,
}

/// One job's use of a scope.
#[derive(Clone)]
struct Use {
    job: usize,
    mode: Mode,
}

/// The jobs that use one scope.
#[derive(Clone, Default)]
struct Users {
    /// The uses, in job order.
    uses: Vec<Use>,
    /// A bit set of jobs per mode, so that a heavily shared scope needs no pairwise comparison.
    by_mode: [JobSet; Mode::ALL.len()],
}

/// An overlap between a job and a later job.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Overlap<'a> {
    with: usize,
    scope: &'a Scope,
    kind: ConflictKind,
    blocking: bool,
}

/// Finds the conflicts between all pairs of jobs.
pub(super) fn compare(jobs: &[Job]) -> ConflictGraph {
    let index = index(jobs);
    let mut compared = ConflictGraph { conflicts: Vec::new(), truncated: false, foes: Vec::new() };
    for at in 0..jobs.len() {
        compared.add(jobs, at, &index);
    }
    compared
}

fn index(jobs: &[Job]) -> ScopeMap<Users> {
    let mut index: ScopeMap<Users> = ScopeMap::default();
    for (job, Job { write_set, .. }) in jobs.iter().enumerate() {
        for entry in write_set {
            index.update(entry.scope(), |users: &mut Users| users.add(job, entry.mode()));
        }
    }
    index
}

impl Users {
    fn add(&mut self, job: usize, mode: Mode) {
        self.uses.push(Use { job, mode });
        self.by_mode[mode as usize].insert(job);
    }

    /// Adds the jobs that conflict with `mode` to `foes`.
    fn add_conflicting(&self, mode: Mode, foes: &mut JobSet) {
        for other in Mode::ALL.into_iter().filter(|other| !other.is_compatible(mode)) {
            foes.add_all(&self.by_mode[other as usize]);
        }
    }

    /// Returns the overlaps between the job at index `at` and later jobs.
    fn overlaps<'a>(&self, at: usize, scope: &'a Scope, mode: Mode) -> impl Iterator<Item = Overlap<'a>> {
        let later = self.uses.partition_point(|used| used.job <= at);
        self.uses[later..].iter().filter_map(move |used| Overlap::new(scope, mode, used))
    }
}

impl ConflictGraph {
    /// Records all jobs that conflict with a job. Lists only overlaps with later jobs, up to the limit, so
    /// each pair appears once and in order.
    fn add(&mut self, jobs: &[Job], at: usize, index: &ScopeMap<Users>) {
        let (mut foes, mut met) = (JobSet::default(), Vec::new());
        for entry in &jobs[at].write_set {
            let (scope, mode) = (entry.scope(), entry.mode());
            for (other, users) in index.overlapping(scope) {
                users.add_conflicting(mode, &mut foes);
                if !self.truncated {
                    let narrower = if scope.contains(other) { other } else { scope };
                    met.extend(users.overlaps(at, narrower, mode));
                }
            }
        }
        self.foes.push(foes);
        self.list(jobs, at, met);
    }

    fn list(&mut self, jobs: &[Job], at: usize, mut met: Vec<Overlap<'_>>) {
        met.sort_unstable();
        let room = MAX_JOB_CONFLICTS - self.conflicts.len();
        self.truncated |= met.len() > room;
        self.conflicts.extend(met.into_iter().take(room).map(|meeting| meeting.into_conflict(jobs, at)));
    }
}

impl<'a> Overlap<'a> {
    /// Returns `None` if the modes are compatible and neither writes.
    fn new(scope: &'a Scope, mode: Mode, used: &Use) -> Option<Self> {
        let kind = ConflictKind::between(mode, used.mode)?;
        Some(Self { with: used.job, scope, kind, blocking: !mode.is_compatible(used.mode) })
    }

    fn into_conflict(self, jobs: &[Job], at: usize) -> JobConflict {
        let name = |job: usize| JobRef(jobs[job].name.clone());
        JobConflict {
            between: [name(at), name(self.with)],
            scope: self.scope.clone(),
            kind: self.kind,
            blocking: self.blocking,
        }
    }
}

/// Maximum number of job conflicts listed in a response. The waves account for all conflicts.
pub const MAX_JOB_CONFLICTS: usize = 10_000;
