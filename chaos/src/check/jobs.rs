//! Checks jobs by the rows of their target, and by their state when they have stopped.
use super::{Findings, HistoryIndex};
use std::collections::BTreeMap;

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

pub(super) fn whole(facts: &HistoryIndex<'_>) -> Findings {
    let (mut findings, mut latest) = (Findings::default(), BTreeMap::new());
    for &(at_us, agent, row) in &facts.job_rows {
        let previous = latest.insert(agent, row);
        findings.expect(may_follow(previous, row), at_us, || {
            format!("the target has {row:?} after {previous:?} for the jobs of agent {agent}")
        });
    }
    findings
}

/// A job that is continued gets all of its attempts again. It is seen twice at one stop if a request to continue it fails.
pub(super) fn stopped(facts: &HistoryIndex<'_>) -> Findings {
    let (mut findings, mut earlier) = (Findings::default(), BTreeMap::new());
    for &(at_us, job) in &facts.stopped_jobs {
        // A restore rewinds the count of attempts to that of its backup.
        let before = earlier.insert((job.incarnation, job.agent, job.job), job.attempts);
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
    use crate::{
        check::facts::FaultEvent,
        history::{FaultPhase, StoppedJob},
    };

    #[test]
    fn an_early_stop_or_a_lost_write_set_is_a_violation() {
        let violations = |incarnation, attempts, has_write_set| {
            let first = StoppedJob {
                agent: 7,
                job: 0,
                incarnation: 1,
                attempts: 3,
                max_attempts: 2,
                needs_write_set: true,
                has_write_set: true,
            };
            let second = StoppedJob { incarnation, attempts, has_write_set, ..first };
            let mut facts = HistoryIndex::default();
            facts.stopped_jobs = vec![(0, &first), (1, &second)];
            stopped(&facts).violations.len()
        };
        assert_eq!([violations(1, 3, true), violations(1, 5, true), violations(2, 2, true)], [0, 0, 0]);
        assert_eq!([violations(1, 4, true), violations(1, 5, false)], [1, 1]);
        assert_eq!([violations(2, 1, true), violations(2, 2, false)], [1, 1]);
    }

    #[test]
    fn a_skipped_or_repeated_write_is_a_violation() {
        let rows = [(0, "reserve"), (0, "release"), (0, "reserve"), (0, "pay"), (0, "ship"), (1, "reserve")];
        assert!(rows.windows(2).all(|pair| may_follow(Some(pair[0]), pair[1])));
        assert!(rows.windows(3).all(|three| !may_follow(Some(three[0]), three[2])));
        assert!(rows.iter().all(|row| !may_follow(Some(*row), *row)));
    }

    #[test]
    fn a_restore_excuses_no_repeated_or_skipped_write() {
        let violations = |before: &[&'static str], after: &[&'static str]| {
            let before = before.iter().map(|action| (0, 7, (0, *action)));
            let after = after.iter().map(|action| (2, 7, (0, *action)));
            let phase = FaultPhase::Installed;
            let mut facts = HistoryIndex::default();
            facts.faults = vec![FaultEvent { at_us: 1, number: 1, name: "restore", phase, detail: "" }];
            facts.job_rows = before.chain(after).collect();
            whole(&facts).violations.len()
        };
        assert_eq!(violations(&["reserve", "release"], &["reserve", "pay", "ship"]), 0);
        assert_eq!(violations(&["reserve"], &["reserve", "pay", "ship"]), 1);
        assert_eq!(violations(&["reserve", "pay"], &["pay", "ship"]), 1);
        assert_eq!(violations(&["reserve", "release"], &["pay", "ship"]), 1);
        assert_eq!(violations(&["reserve", "pay", "ship"], &["release"]), 1);
    }
}
