//! A job stays one thing across its pauses, its IDs, the archive's retention and a restore.
use super::*;
use ringfence_core::{JobRefresh, Restore, Retention};
use ringfence_protocol::{Timestamp, api::JobState, id::Incarnation};

impl Job {
    fn paused_at(level: u32) -> Self {
        let mut job = Self::at_level(level);
        job.step("pay", None, Some("done"));
        job.pause().unwrap();
        job
    }

    fn cancel(&mut self, run: RunId, revoke: bool) -> Result<Reply, Refusal> {
        self.ask_loaded(
            self.planner,
            None,
            RequestKind::EndRun { run, revoke, reason: "canceled".parse().unwrap() },
        )
    }

    /// Moves the job to the end of the archive, as the leader does.
    fn refresh(&mut self) {
        let id = self.world.state.job_to_refresh().unwrap();
        let lookup = self.lookup(vec![id.into()]);
        let request =
            |part| Request::RefreshArchivedJob(Box::new(JobRefresh { id, lookup: lookup.clone(), part }));
        let reply = self.world.apply(request(None)).reply;
        let Err(Refusal::Job(_, JobRefusal::Archived(_, numbers))) = reply else { panic!("{reply:?}") };
        for number in numbers {
            let bytes = self.disk[usize::try_from(number).unwrap() - 1].bytes.clone();
            self.world.apply(request(Some((number, bytes)))).reply.unwrap();
        }
        self.tick(1);
        assert_eq!(self.world.state.job_to_refresh(), None);
    }

    fn assert_continues(&mut self) {
        self.assign(false).unwrap();
        self.retry();
        assert_eq!(self.replay("pay").unwrap(), "41");
    }
}

#[test]
fn the_first_id_cancels_a_job_that_has_continued() {
    for is_archived in [false, true] {
        let mut job = Job::paused_at(level::JOB_IDENTITY);
        let first = job.id;
        job.assert_continues();
        if is_archived {
            job.pause().unwrap();
            job.archive();
        }
        job.cancel(first, false).unwrap();
        assert_eq!((job.view().state, job.world.state.job_counts().paused), (JobState::Canceled, 0));
        assert!(job.assign(false).is_err());
    }
}

#[test]
fn the_first_id_shows_the_present_state_of_the_job() {
    let mut job = Job::paused_at(level::JOB_IDENTITY);
    let first = job.id;
    job.assert_continues();
    job.finish().unwrap();

    let latest = std::mem::replace(&mut job.id, first);
    let shown = job.view();
    assert_eq!((shown.state, shown.is_paused, shown.history.len()), (JobState::Finished, false, 1));
    assert_eq!((shown.id, shown.continued_by), (first, Some(latest)));
}

#[test]
fn an_id_from_before_a_redo_does_not_cancel_the_new_work() {
    let mut job = Job::paused_at(level::JOB_IDENTITY);
    let first = job.id;
    job.assert_continues();
    job.finish().unwrap();
    job.assign(true).unwrap();
    job.retry();

    job.cancel(first, true).ok();
    job.finish().unwrap();
}

#[test]
fn the_end_of_a_late_delivery_does_not_cancel_the_job_but_a_revocation_does() {
    let mut job = Job::taken();
    let first = job.id;
    job.step("pay", None, Some("done"));
    job.tick(30_000);
    job.assert_continues();

    assert!(matches!(job.cancel(first, false), Err(Refusal::InvalidTransition(_))));
    job.cancel(first, true).unwrap();
    assert_eq!(job.view().state, JobState::Canceled);
}

#[test]
fn a_paused_job_outlives_the_retention_whether_or_not_the_leader_refreshes_it() {
    for (level, refreshes) in
        [level::JOBS, level::JOB_IDENTITY].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut job = Job::paused_at(level);
        job.archive();
        job.world.apply(Request::RaiseLevel(level::JOB_IDENTITY));
        for _ in 0..3 {
            job.tick(8 * DAY_MS);
            if refreshes {
                job.refresh();
            }
            assert_eq!(job.world.state.job_counts().paused, 1);
            assert!(job.world.state.missing_job_key(job.id).is_some(), "it takes no memory");
        }
        job.assert_continues();
    }
}

#[test]
fn a_stuck_job_stays_listed_until_it_is_canceled() {
    let mut job = Job::taken();
    job.step("pay", None, Some("done"));
    job.archive();
    job.world.apply(Request::Retain(Retention::from_days(30).unwrap())).reply.unwrap();
    for days in [8, 30] {
        job.tick(days * DAY_MS);
        assert_eq!(job.world.state.job_counts().stuck, 1);
    }

    job.cancel(job.id, true).unwrap();
    job.archive();
    job.tick(31 * DAY_MS);
    assert_eq!((job.world.state.job_counts().stuck, job.world.state.job_to_refresh()), (0, None));
    assert_eq!(job.assign(false), Err(JobRefusal::Retired));
}

#[test]
fn a_restore_cancels_a_paused_job() {
    for is_archived in [false, true] {
        let mut job = Job::paused_at(level::JOB_IDENTITY);
        if is_archived {
            job.archive();
        }
        let (wall, incarnation) = (Timestamp::from_unix_ms(job.world.wall_ms), Incarnation::from_bits(77));
        let restore = Restore { incarnation, wall, taken: wall, fence_above: 0, keep_tokens: true };
        job.world.state = job.world.state.clone().restored(&restore).unwrap();

        assert!(job.assign(false).is_err());
        job.assign(true).unwrap();
        assert!(job.view().may_be_incomplete);
    }
}

#[test]
fn a_finished_step_counts_as_progress() {
    let mut job = Job::taken();
    job.terms = Terms { stall_ms: Some(1000), ..Terms::ttl(10_000) };
    job.retry();
    for step in ["reserve", "pay", "ship"] {
        job.tick(700);
        job.step(step, None, Some("done"));
    }
    assert_eq!(job.view().state, JobState::Taken);

    job.tick(1001);
    assert_eq!(job.view().state, JobState::Reserved);
}
