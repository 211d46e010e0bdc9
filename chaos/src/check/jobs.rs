//! Checks jobs by the rows of their target alone.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_or_repeated_write_is_a_violation() {
        let rows = [(0, "reserve"), (0, "release"), (0, "reserve"), (0, "pay"), (0, "ship"), (1, "reserve")];
        assert!(rows.windows(2).all(|pair| may_follow(Some(pair[0]), pair[1])));
        assert!(rows.windows(3).all(|three| !may_follow(Some(three[0]), three[2])));
        assert!(rows.iter().all(|row| !may_follow(Some(*row), *row)));
    }
}
