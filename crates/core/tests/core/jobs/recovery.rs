//! The ways in which a job gets past a stale write or a stuck step.
use super::*;

impl Job {
    fn draft(&mut self, step: &str, is_rerunnable: bool) {
        let mut call = begin(step, 0, None);
        call["begin"]["rerunnable"] = is_rerunnable.into();
        assert_eq!(self.event(&call).unwrap().result, None);
        self.event(&json!({"end": {"step": step, "result": "1"}})).unwrap();
    }

    /// Returns the steps that are reset, and those that prevent that.
    fn save_stale(&mut self, version: &str) -> Value {
        self.event(&begin("save", 0, None)).unwrap();
        let entry = self.send("save", "shop").unwrap();
        self.report(&entry, "rejected");
        let update = self.record(&json!({"end": {"step": "save", "stale": version}})).unwrap();
        json!([update.reset, update.blocked_by])
    }
}

#[test]
fn drafts_before_a_done_write_are_reset_only_if_the_later_ones_do_not_change_the_version() {
    let mut job = Job::taken();
    job.draft("choose-id", false);
    job.draft("first", true);
    job.step("pay", None, Some("done"));

    for (version, reset) in
        [("1", json!(["second"])), ("2", json!(["second"])), ("2", json!(["first", "second"]))]
    {
        job.draft("second", true);
        assert_eq!(job.save_stale(version), json!([reset, []]));
    }
}

#[test]
fn nothing_is_reset_if_an_undeclared_draft_follows() {
    let mut job = Job::taken();
    job.draft("read", true);
    job.draft("reword", false);
    for cause in [None, Some(AttentionCause::StaleStep)] {
        assert_eq!((job.save_stale("1"), job.cause()), (json!([[], ["reword"]]), cause));
    }
}

#[test]
fn an_unknown_write_runs_again_only_once_its_grant_has_expired_everywhere() {
    let mut job = Job::taken();
    let first = job.step("pay", None, None);
    assert_refused!(job.pause(), Unsettled);
    assert_refused!(job.resolve("pay", "again"), InUse);

    job.tick(1000);
    job.tick(limits::GRANT_SLACK_MS);
    assert_refused!(job.resolve("pay", "again"), MayStillLand);
    assert_refused!(job.resolve("other", "again"), NoStep);
    job.tick(1000);
    job.resolve("pay", "again").unwrap();

    job.assign(false).unwrap();
    job.retry();
    job.event(&begin("pay", 1, None)).unwrap();
    assert_eq!(job.send("pay", "moved").unwrap().key, first.key);
}

#[test]
fn a_done_write_runs_again_under_a_new_key_and_only_once() {
    let mut job = Job::taken();
    let first = job.step("pay", None, Some("done"));
    job.tick(1000);
    job.resolve("pay", "again").unwrap();

    job.retry();
    assert_ne!(job.step("pay", None, Some("done")).key, first.key);
    job.retry();
    assert!(job.event(&begin("pay", 0, None)).unwrap().result.is_some());
}

#[test]
fn a_write_needs_a_person_only_if_a_further_attempt_leaves_it_unknown() {
    let mut job = Job::taken();
    let entry = job.step("pay", None, None);
    for cause in [None, Some(AttentionCause::UnknownWrite)] {
        job.retry();
        assert_eq!(job.cause(), cause);
    }

    job.report(&entry, "done");
    assert_eq!(job.cause(), None);
}

#[test]
fn a_step_without_a_request_is_unknown_until_it_is_declared_rerunnable() {
    for (level, is_rerun) in [(level::HANDOFF, false), (level::SAFEGUARDS, true)] {
        let mut job = Job::at_level(level);
        let mut call = begin("mail", 0, None);
        call["begin"]["unguarded"] = true.into();
        job.event(&call).unwrap();
        job.event(&json!({"end": {"step": "mail"}})).unwrap();

        job.retry();
        let mut call = begin("mail", 0, None);
        assert_refused!(job.event(&call), Unsettled);
        assert_eq!(job.cause(), Some(AttentionCause::UnknownWrite));

        call["begin"]["rerunnable"] = true.into();
        assert_eq!((job.event(&call).is_ok(), job.cause().is_none()), (is_rerun, is_rerun));
    }
}

#[test]
fn only_a_job_that_expires_with_a_write_in_effect_needs_a_person() {
    for (is_undone, cause) in [(false, Some(AttentionCause::Expired)), (true, None)] {
        let mut job = Job::taken();
        job.step("reserve", None, Some("done"));
        if is_undone {
            job.step("release", Some("reserve"), Some("done"));
        }
        job.tick(30_000);
        assert_eq!(job.cause(), cause);
    }
}
