//! Idempotency on every store: one effect per key, regardless of who retries and when.
use crate::conformance::{Bench, Stage, key, on_every_store, run_case, wait};
use ringfence_guard::{
    Attempt, Command, Done, GuardError, Outcome, RetentionConfig, VerifiedGrant, WriteResponse,
    protocol::{ErrorCode, Mode, OperationId, OperationState, Problem},
};

on_every_store!(
    retry_replays_the_first_response_without_changes,
    newer_lease_of_the_same_principal_replays_earlier_results,
    periodic_job_runs_once_across_successive_holders,
    same_key_with_a_different_fingerprint_is_rejected,
    keys_are_scoped_to_the_principal,
    guard_rejection_never_consumes_the_key,
    service_decides_whether_its_rejection_is_final,
    oversized_response_is_neither_replayed_nor_executed_again,
    response_with_a_credential_is_neither_replayed_nor_executed_again,
    key_is_retained_long_after_its_response_is_evicted,
    business_key_deduplicates_differently_worded_commands,
    a_business_key_is_free_again_when_its_operation_failed,
    rejected_replay_does_not_consume_the_key,
    preview_reports_the_outcome_without_persisting,
    a_compensation_is_rejected_but_a_similar_key_is_not,
);

fn write_attempt(grant: &VerifiedGrant, name: &str, value: i64) -> Attempt {
    Attempt::new(grant.clone(), key(name), Command::new("a/b", "update", &value).unwrap())
}

impl<S: Bench> Stage<S> {
    /// Sets the value and returns it in the response.
    fn attempt(&mut self, attempt: &Attempt, value: i64) -> Result<Done, ErrorCode> {
        self.ending(attempt, value, Ok(WriteResponse::json(201, &value).unwrap()))
    }

    fn ending(
        &mut self,
        attempt: &Attempt,
        value: i64,
        outcome: Result<WriteResponse, GuardError<S::Error>>,
    ) -> Result<Done, ErrorCode> {
        let done = run_case(&self.guard, &mut self.store, attempt, value, outcome);
        done.map_err(|error| error.into_problem().error)
    }

    fn holder(&self) -> VerifiedGrant {
        self.grant(5, &[("a/b", Mode::Exclusive)])
    }
}

fn retry_replays_the_first_response_without_changes<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let first = stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap();
    assert_eq!((first.outcome, first.state), (Outcome::Created, OperationState::Succeeded));
    stage.attempt(&write_attempt(&grant, "two", 2), 2).unwrap();
    for _ in 0..3 {
        let again = stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap();
        assert_eq!((again.outcome, &again.response), (Outcome::Replayed, &first.response));
    }
    assert_eq!(stage.store.value(), 2);
    let deliberately = stage.attempt(&write_attempt(&grant, "three", 1), 1).unwrap();
    assert_eq!(deliberately.outcome, Outcome::Created, "the same command under a new key is wanted again");
    assert_eq!(stage.store.value(), 1);
}

/// An agent restarts before its third call returns, then retries all three under a new run and lease.
fn newer_lease_of_the_same_principal_replays_earlier_results<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let before = stage.holder();
    for slot in 0..2 {
        stage.attempt(&write_attempt(&before, &format!("run7/s2/{slot}"), slot), slot).unwrap();
    }
    let after = stage.grant(6, &[("a/**", Mode::Exclusive)]);
    let outcomes = [0, 1, 2].map(|slot| {
        stage.attempt(&write_attempt(&after, &format!("run7/s2/{slot}"), slot), slot).unwrap().outcome
    });
    assert_eq!(outcomes, [Outcome::Replayed, Outcome::Replayed, Outcome::Created]);
    stage.clock.advance_ms(60_000);
    let late = stage.attempt(&write_attempt(&before, "run7/s2/0", 0), 0).unwrap();
    assert_eq!(late.outcome, Outcome::Replayed, "whatever has become of the lease since");
    assert_eq!(stage.attempt(&write_attempt(&before, "run7/s2/3", 0), 0), Err(ErrorCode::StaleFence));
}

/// Each node holds the exclusive lease in turn, so the lease alone would let the job run twice.
fn periodic_job_runs_once_across_successive_holders<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let quick = stage.holder();
    let first = stage.attempt(&write_attempt(&quick, "nightly:2025-01-01", 1), 1).unwrap();
    stage.clock.advance_ms(3_000);
    let slow = stage.grant(6, &[("a/b", Mode::Exclusive)]);
    let second = stage.attempt(&write_attempt(&slow, "nightly:2025-01-01", 1), 2).unwrap();
    assert_eq!(
        (second.outcome, second.response, stage.store.value()),
        (Outcome::Replayed, first.response, 1)
    );
    let next = stage.attempt(&write_attempt(&slow, "nightly:2025-01-02", 1), 3).unwrap();
    assert_eq!((next.outcome, stage.store.value()), (Outcome::Created, 3));
}

fn same_key_with_a_different_fingerprint_is_rejected<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    stage.attempt(&write_attempt(&grant, "one", 100), 100).unwrap();
    let changed = run_case(
        &stage.guard,
        &mut stage.store,
        &write_attempt(&grant, "one", 900),
        900,
        Ok(WriteResponse::new(201)),
    );
    let problem = changed.unwrap_err().into_problem();
    assert_eq!((problem.error, problem.status), (ErrorCode::FingerprintConflict, 422));
    assert_eq!(problem.state, Some(OperationState::Succeeded), "whether the first one was done is said");
    assert_eq!(stage.store.value(), 100);
}

fn keys_are_scoped_to_the_principal<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let alice = stage.grant(5, &[("a/b", Mode::Optimistic)]);
    let mut claims = stage.cluster.claims(6, &[("a/b", Mode::Optimistic)]);
    claims.principal = "orchestrator:bob".parse().unwrap();
    let bob = stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap();
    assert_eq!(stage.attempt(&write_attempt(&alice, "one", 1), 1).unwrap().outcome, Outcome::Created);
    assert_eq!(stage.attempt(&write_attempt(&bob, "one", 2), 2).unwrap().outcome, Outcome::Created);
    assert_eq!(stage.attempt(&write_attempt(&alice, "one", 1), 1).unwrap().outcome, Outcome::Replayed);
    assert_eq!(stage.store.value(), 2);
}

fn guard_rejection_never_consumes_the_key<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let elsewhere = stage.grant(5, &[("c/d", Mode::Exclusive)]);
    assert_eq!(stage.attempt(&write_attempt(&elsewhere, "one", 1), 1), Err(ErrorCode::OutOfScope));
    let reader = stage.grant(6, &[("a/b", Mode::Shared)]);
    assert_eq!(stage.attempt(&write_attempt(&reader, "one", 1), 1), Err(ErrorCode::ActionNotPermitted));
    let stale = stage.holder();
    assert_eq!(stage.attempt(&write_attempt(&stale, "one", 1), 1), Err(ErrorCode::StaleFence));
    let good = stage.grant(7, &[("a/b", Mode::Exclusive)]);
    let other = stage.attempt(&write_attempt(&good, "one", 2), 2).unwrap();
    assert_eq!(other.outcome, Outcome::Created, "not even the meaning was noted");
}

fn service_decides_whether_its_rejection_is_final<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let refusal = || Problem::new(ErrorCode::InvariantViolated, "out of stock");

    let for_now = stage.ending(&write_attempt(&grant, "one", 1), 1, Err(refusal().into()));
    assert_eq!(for_now, Err(ErrorCode::InvariantViolated));
    assert_eq!(stage.store.value(), 0, "what was written before the refusal is taken back");
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap().outcome, Outcome::Created);

    let for_good =
        stage.ending(&write_attempt(&grant, "two", 2), 2, Err(GuardError::finally(refusal()))).unwrap();
    assert_eq!((for_good.outcome, for_good.state), (Outcome::Created, OperationState::Failed));
    assert_eq!(stage.store.value(), 1);
    let again = stage.attempt(&write_attempt(&grant, "two", 2), 2).unwrap();
    assert_eq!((again.outcome, again.state), (Outcome::Replayed, OperationState::Failed));
    assert_eq!((again.response.status, &again.response), (422, &for_good.response));
    assert_eq!(stage.store.value(), 1);
}

fn oversized_response_is_neither_replayed_nor_executed_again<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let limit = stage.guard.retention().max_answer_bytes;
    for (name, size, again) in
        [("fits", limit, None), ("does-not", limit + 1, Some(ErrorCode::AnswerTooLarge))]
    {
        let response = WriteResponse::new(200).with_body("text/plain", vec![b'x'; size]);
        let first = stage.ending(&write_attempt(&grant, name, 1), 1, Ok(response.clone())).unwrap();
        assert_eq!(first.response.body.len(), size, "the first caller gets all of it");
        let second = stage.ending(&write_attempt(&grant, name, 1), 7, Ok(response.clone()));
        assert_eq!(second.as_ref().err(), again.as_ref(), "{name}");
        assert!(second.is_err() || second.unwrap().response == response);
        assert_eq!(stage.store.value(), 1);
    }
}

fn response_with_a_credential_is_neither_replayed_nor_executed_again<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let attempt = write_attempt(&stage.holder(), "one", 1);
    let response = WriteResponse::new(201).with_body("application/json", r#"{"api_key": "k"}"#);
    assert_eq!(stage.ending(&attempt, 1, Ok(response.clone())).unwrap().response.body, response.body);
    assert_eq!(stage.ending(&attempt, 7, Ok(response)).err(), Some(ErrorCode::AnswerTooLarge));
    assert_eq!(stage.store.value(), 1);
}

fn key_is_retained_long_after_its_response_is_evicted<S: Bench>() {
    const MINUTE_MS: u64 = 60_000;
    const HOUR_MS: u64 = 60 * MINUTE_MS;
    let mut stage = Stage::<S>::new();
    let keeping = RetentionConfig { retention_ms: HOUR_MS, ..RetentionConfig::default() };
    stage.guard = stage.guard.clone().with_retention(keeping);
    let grant = stage.holder();
    stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap();
    stage.clock.advance_ms(HOUR_MS - MINUTE_MS);
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap().outcome, Outcome::Replayed);
    stage.clock.advance_ms(2 * MINUTE_MS);
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 1), 1), Err(ErrorCode::KeyRetired));
    for retired in [1, 0] {
        let swept = wait(async { stage.guard.retire(stage.store.begin().await).await }).unwrap();
        assert_eq!(swept, retired);
    }
    stage.clock.advance_ms(365 * 24 * HOUR_MS);
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 1), 1), Err(ErrorCode::KeyRetired));
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 2), 2), Err(ErrorCode::FingerprintConflict));
    assert_eq!(stage.store.value(), 1);
}

fn business_key_deduplicates_differently_worded_commands<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let ticket = |name: &str, title: &str, event: &[&str]| {
        let command = Command::new("a/b", "create", &title).unwrap().identified_by(event).unwrap();
        Attempt::new(grant.clone(), key(name), command)
    };
    let first = stage.attempt(&ticket("one", "disk full", &["alert", "7c91"]), 1).unwrap();
    assert_eq!(first.outcome, Outcome::Created);
    for _ in 0..2 {
        let second = stage.attempt(&ticket("two", "the disk is full", &["alert", "7c91"]), 2).unwrap();
        assert_ne!(second.outcome, Outcome::Created);
        assert_eq!(second.response, first.response);
        assert_eq!(stage.store.value(), 1, "nothing is added and nothing reopened");
    }
    let other = stage.attempt(&ticket("three", "disk full", &["alert", "8d02"]), 3).unwrap();
    assert_eq!(other.outcome, Outcome::Created, "the same title for another event is another ticket");
}

fn a_business_key_is_free_again_when_its_operation_failed<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let order = |name: &str| {
        let command = Command::new("a/b", "create", &1).unwrap().identified_by(&["order-7"]).unwrap();
        Attempt::new(grant.clone(), key(name), command)
    };
    let refused = GuardError::finally(Problem::new(ErrorCode::InvariantViolated, "no credit"));
    assert_eq!(stage.ending(&order("one"), 1, Err(refused)).unwrap().state, OperationState::Failed);
    assert_eq!(stage.attempt(&order("two"), 2).unwrap().outcome, Outcome::Created);
    assert_eq!(stage.attempt(&order("three"), 3).unwrap().outcome, Outcome::Reused);
    assert_eq!(stage.store.value(), 2);
}

fn rejected_replay_does_not_consume_the_key<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let order = |name: &str, number: u64| {
        let command = Command::new("a/b", "create", &number).unwrap().identified_by(&["order-7"]).unwrap();
        Attempt::new(grant.clone(), key(name), command)
    };
    let large = WriteResponse::new(200)
        .with_body("text/plain", vec![b'x'; stage.guard.retention().max_answer_bytes + 1]);
    stage.ending(&order("one", 1), 1, Ok(large)).unwrap();
    for number in [2, 3] {
        assert_eq!(stage.attempt(&order("two", number), 2).err(), Some(ErrorCode::AnswerTooLarge));
    }
}

fn preview_reports_the_outcome_without_persisting<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.holder();
    let reported = |done: Done| {
        assert_eq!(done.outcome, Outcome::Previewed);
        serde_json::from_slice::<serde_json::Value>(&done.response.body).unwrap()
    };
    let attempt = write_attempt(&grant, "one", 1).as_preview();
    let would = reported(stage.attempt(&attempt, 1).unwrap());
    assert_eq!(would["refused"], serde_json::Value::Null);
    assert_eq!(
        (&would["command"], &would["resource"], &would["action"]),
        (&1.into(), &"a/b".into(), &"update".into())
    );
    assert_eq!(would["fingerprint"], attempt.fingerprint().to_string());
    assert_eq!((stage.store.value(), stage.fences("a/b").exclusive), (0, None));

    let elsewhere = stage.grant(6, &[("c/d", Mode::Exclusive)]);
    let would = reported(stage.attempt(&write_attempt(&elsewhere, "one", 1).as_preview(), 1).unwrap());
    assert_eq!(would["refused"]["error"], "out_of_scope");
    let refusal = Problem::new(ErrorCode::InvariantViolated, "at most 2");
    let would = reported(stage.ending(&attempt, 1, Err(refusal.into())).unwrap());
    assert_eq!(
        (&would["refused"]["error"], &would["refused"]["resource"]),
        (&"invariant_violated".into(), &"a/b".into())
    );
    assert_eq!(stage.attempt(&write_attempt(&grant, "one", 1), 1).unwrap().outcome, Outcome::Created);
}

fn a_compensation_is_rejected_but_a_similar_key_is_not<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let (grant, operation) = (stage.holder(), OperationId::from_bits(7));
    for name in [format!("{operation}.1"), format!("{operation}.undo"), "order-7.1.undo".to_owned()] {
        assert_eq!(stage.attempt(&write_attempt(&grant, &name, 1), 1).unwrap().outcome, Outcome::Created);
    }

    let compensation = write_attempt(&grant, &format!("{operation}.1.undo"), 2);
    let result = run_case(&stage.guard, &mut stage.store, &compensation, 2, Ok(WriteResponse::new(200)));
    let problem = result.unwrap_err().into_problem();
    assert_eq!((problem.error, stage.store.value()), (ErrorCode::ActionNotPermitted, 1));
    assert!(problem.detail.contains("under a new key"), "{}", problem.detail);
}
