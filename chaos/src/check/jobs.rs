//! Checks jobs by the rows of their target, and by their state when they have stopped.
use super::{Findings, HistoryIndex};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a job, and one of its actions.
type Row<'a> = (u32, &'a str);

/// Each job reserves and releases any number of times, and then reserves, pays and ships.
fn may_follow(previous: Option<Row<'_>>, row: Row<'_>) -> bool {
    match previous {
        None => row == (0, "reserve"),
        Some((job, "reserve")) => row == (job, "release") || row == (job, "pay"),
        Some((job, "release")) => row == (job, "reserve"),
        Some((job, "pay")) => row == (job, "ship"),
        Some((job, _)) => row == (job + 1, "reserve"),
    }
}

/// A restore loses the end of a job's history. Its worker can then back out after it has shipped, or take a released
/// reservation for a current one. The idempotency keys must still keep it from paying or shipping twice.
pub(super) fn whole(facts: &HistoryIndex<'_>) -> Findings {
    let (mut findings, mut latest, mut seen) = (Findings::default(), BTreeMap::new(), BTreeSet::new());
    for &(at_us, agent, row) in &facts.job_rows {
        let is_across_restore = |job| facts.jobs_across_restore.contains(&(agent.into(), job));
        let (previous, is_new) = (latest.insert(agent, row), seen.insert((agent, row)));

        let is_allowed = match previous {
            Some((job, _)) if is_across_restore(job) && row.0 == job => {
                is_new || matches!(row.1, "reserve" | "release")
            }
            Some((job, _)) if is_across_restore(job) => {
                row == (job + 1, "reserve")
                    && ["pay", "ship"].iter().all(|it| seen.contains(&(agent, (job, it))))
            }
            Some(_) | None => may_follow(previous, row),
        };
        findings.expect(is_allowed, at_us, || {
            format!("the target has {row:?} after {previous:?} for the jobs of agent {agent}")
        });
    }
    findings
}

/// A job that is continued gets all of its attempts again. It is seen twice at one stop if a request to continue it fails.
pub(super) fn stopped(facts: &HistoryIndex<'_>) -> Findings {
    let (mut findings, mut earlier) = (Findings::default(), BTreeMap::new());
    for &(at_us, job) in &facts.stopped_jobs {
        if facts.jobs_across_restore.contains(&(job.agent, job.job)) {
            continue;
        }
        let before = earlier.insert((job.agent, job.job), job.attempts);
        let has_used_attempts =
            before == Some(job.attempts) || job.attempts >= before.unwrap_or(0) + job.max_attempts;
        findings.expect(has_used_attempts, at_us, || {
            format!("{job:?} has stopped early, last after {before:?} attempts")
        });
        findings.expect(job.has_write_set || !job.needs_write_set, at_us, || {
            format!("{job:?} has lost its write set")
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::StoppedJob;

    #[test]
    fn an_early_stop_or_a_lost_write_set_is_a_violation() {
        let violations = |attempts, has_write_set| {
            let first = StoppedJob {
                agent: 7,
                job: 0,
                attempts: 3,
                max_attempts: 2,
                needs_write_set: true,
                has_write_set: true,
            };
            let second = StoppedJob { attempts, has_write_set, ..first };
            let mut facts = HistoryIndex::default();
            facts.stopped_jobs = vec![(0, &first), (1, &second)];
            stopped(&facts).violations.len()
        };
        assert_eq!([violations(3, true), violations(5, true)], [0, 0]);
        assert_eq!([violations(4, true), violations(5, false)], [1, 1]);
    }

    #[test]
    fn a_skipped_or_repeated_write_is_a_violation() {
        let rows = [(0, "reserve"), (0, "release"), (0, "reserve"), (0, "pay"), (0, "ship"), (1, "reserve")];
        assert!(rows.windows(2).all(|pair| may_follow(Some(pair[0]), pair[1])));
        assert!(rows.windows(3).all(|three| !may_follow(Some(three[0]), three[2])));
        assert!(rows.iter().all(|row| !may_follow(Some(*row), *row)));
    }

    #[test]
    fn a_job_that_a_restore_has_interrupted_may_back_out_but_pays_once() {
        let violations = |restored: &[(u64, u32)], further: &'static str| {
            let rows = [(0, "reserve"), (0, "pay"), (0, "ship"), (0, further), (1, "reserve")];
            let mut facts = HistoryIndex::default();
            facts.job_rows = rows.into_iter().map(|row| (0, 7, row)).collect();
            facts.jobs_across_restore = restored.to_vec();
            whole(&facts).violations.len()
        };
        assert_eq!(violations(&[(7, 0)], "release"), 0);
        assert_eq!(violations(&[(7, 0)], "pay"), 1);
        assert_eq!(violations(&[(7, 1), (8, 0)], "release"), 2);
    }
}
