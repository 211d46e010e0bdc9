//! A job is reported as stuck after three attempts in a row without an applied write.
use super::*;

impl Job {
    fn idle(&self) -> (Option<u64>, u64) {
        (self.view().idle_attempts, self.world.state.job_counts().stuck)
    }

    /// Ends the attempt in one of the three possible ways, and starts the next.
    fn end_attempt(&mut self, way: u64) {
        match way % 3 {
            0 => self.retry(),
            1 => {
                self.pause().unwrap();
                self.assign(false).unwrap();
                self.retry();
            }
            _ => self.take(Some(3)).unwrap(),
        }
    }
}

#[test]
fn attempts_count_however_they_end_until_the_next_applied_write() {
    let mut job = Job::at_level(level::CONTINUATION);
    job.step("pay", None, Some("done"));
    job.retry();
    for way in 0..3 {
        assert_eq!(job.idle(), (None, 0));
        job.replay("pay").unwrap();
        job.step("ship", None, Some("rejected"));
        job.end_attempt(way);
    }
    assert_eq!((job.idle(), job.cause()), ((Some(3), 1), None));

    job.step("ship", None, Some("done"));
    assert_eq!(job.idle(), (None, 0));
    job.retry();
    assert_eq!(job.idle(), (None, 0));
}

#[test]
fn an_idle_job_can_finish_and_is_not_kept_once_it_is_abandoned() {
    for finishes in [true, false] {
        let mut job = Job::at_level(level::CONTINUATION);
        (0..3).for_each(|_| job.retry());
        assert_eq!(job.idle(), (Some(3), 1));
        if finishes {
            job.finish().unwrap();
            assert_eq!(job.idle(), (None, 0));
        }
        job.archive();
        assert_eq!(job.world.state.job_counts().stuck, 0);
    }
}

#[test]
fn attempts_are_not_counted_at_the_level_of_an_earlier_release() {
    let mut job = Job::taken();
    (0..4).for_each(|_| job.retry());
    assert_eq!(job.idle(), (None, 0));
}
