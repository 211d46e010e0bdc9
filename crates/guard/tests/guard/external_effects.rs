//! External effects, which cannot be rolled back: each starts once and is not repeated because of a missing
//! response.
use crate::conformance::{Bench, Stage, key, on_every_store, wait};
use ringfence_guard::{
    Attempt, Claim, Claimed, Command, Done, EffectOutcome, ExternalEffect, GuardError, Outcome, Realm,
    RecordId, VerifiedGrant, WriteResponse,
    protocol::{ErrorCode, Mode, OperationState, Problem},
};

on_every_store!(;
    retry_waits_for_the_first_attempt_and_replays_its_response,
    crash_leaves_an_unknown_outcome_that_is_not_retried,
    only_one_caller_is_asked_to_look_up_an_unknown_outcome,
    effect_is_not_looked_up_while_it_may_be_in_flight,
    late_result_is_accepted_until_another_attempt_starts,
    an_effect_that_did_not_happen_frees_the_key,
    stale_attempt_cannot_settle_a_newer_claim_of_the_key,
    unknown_outcome_can_be_resolved_manually,
    resource_is_blocked_until_the_outcome_is_known,
    unknown_outcome_is_listed_until_resolved,
    blocked_write_is_told_which_key_to_resolve,
);

const DEADLINE_MS: u64 = 60_000;
const BLIND: ExternalEffect = ExternalEffect::within_ms(DEADLINE_MS);

fn pay(grant: &VerifiedGrant, name: &str, amount: u64) -> Attempt {
    Attempt::new(grant.clone(), key(name), Command::new("a/b", "pay", &amount).unwrap())
}

impl<S: Bench> Stage<S> {
    /// Returns a grant that stays valid when the tests advance the clock.
    fn payer(&self, fence: u64) -> VerifiedGrant {
        let mut claims = self.cluster.claims(fence, &[("a/b", Mode::Exclusive)]);
        claims.exp += 1_000_000;
        self.guard.authenticate_cached(&self.cluster.sign(&claims)).unwrap()
    }

    fn claim(&mut self, attempt: &Attempt, outside: ExternalEffect) -> Result<Claimed, ErrorCode> {
        let claimed = wait(async { self.guard.claim(self.store.begin().await, attempt, outside).await });
        claimed.map_err(|error| error.into_problem().error)
    }

    fn begin(&mut self, attempt: &Attempt) -> Claim {
        let Ok(Claimed::Begun(claim)) = self.claim(attempt, BLIND) else {
            panic!("nobody has begun it before");
        };
        claim
    }

    fn settle(&mut self, claim: Claim, ended: EffectOutcome) -> Result<Done, ErrorCode> {
        let done = wait(async { self.guard.settle(self.store.begin().await, claim, ended).await });
        done.map_err(|error| error.into_problem().error)
    }

    fn resolve(&mut self, name: &str, ended: EffectOutcome, evidence: &str) -> Result<Done, ErrorCode> {
        let realm = Realm { cluster: self.cluster.id, tenant: "default".parse().unwrap() };
        let principal = "orchestrator:planner".parse().unwrap();
        let id = RecordId { realm, principal, key: name.into() };
        let done = wait(async { self.guard.resolve(self.store.begin().await, &id, ended, evidence).await });
        done.map_err(GuardError::into_problem).map_err(|problem| problem.error)
    }
}

fn paid() -> EffectOutcome {
    EffectOutcome::Done(WriteResponse::new(201).with_body("text/plain", "ch_1"))
}

fn retry_waits_for_the_first_attempt_and_replays_its_response<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let claim = stage.begin(&pay(&grant, "one", 100));
    // A different amount is rejected immediately. An identical request must wait.
    assert_eq!(stage.claim(&pay(&grant, "one", 900), BLIND).err(), Some(ErrorCode::FingerprintConflict));
    assert_eq!(stage.claim(&pay(&grant, "one", 100), BLIND).err(), Some(ErrorCode::OperationInProgress));
    let first = stage.settle(claim, paid()).unwrap();
    assert_eq!(stage.claim(&pay(&grant, "one", 900), BLIND).err(), Some(ErrorCode::FingerprintConflict));
    let Ok(Claimed::Done(done)) = stage.claim(&pay(&grant, "one", 100), BLIND) else {
        panic!("it was done");
    };
    assert_eq!((done.outcome, done.response), (Outcome::Replayed, first.response));
}

fn crash_leaves_an_unknown_outcome_that_is_not_retried<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    stage.begin(&pay(&grant, "one", 100));
    stage.clock.advance_ms(DEADLINE_MS / 2);
    assert_eq!(stage.claim(&pay(&grant, "one", 100), BLIND).err(), Some(ErrorCode::OperationInProgress));
    stage.clock.advance_ms(DEADLINE_MS);
    let successor = stage.payer(6);
    for _ in 0..2 {
        assert_eq!(stage.claim(&pay(&successor, "one", 100), BLIND).err(), Some(ErrorCode::OutcomeUnknown));
        stage.clock.advance_ms(400_000_000);
        wait(async { stage.guard.retire(stage.store.begin().await).await }).unwrap();
    }
}

fn only_one_caller_is_asked_to_look_up_an_unknown_outcome<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let first = stage.begin(&pay(&grant, "one", 100));
    stage.clock.advance_ms(2 * DEADLINE_MS);
    let successor = stage.payer(6);
    let Claimed::InDoubt(again) = stage.claim(&pay(&successor, "one", 100), BLIND.with_lookup()).unwrap()
    else {
        panic!("an earlier attempt may have paid");
    };
    assert_eq!(
        (again.begun(), again.stable_key()),
        (2, first.stable_key()),
        "the provider knows one operation"
    );
    let meanwhile = stage.claim(&pay(&successor, "one", 100), BLIND.with_lookup());
    assert_eq!(meanwhile.err(), Some(ErrorCode::OperationInProgress));
    assert_eq!(stage.settle(again, paid()).unwrap().state, OperationState::Succeeded);
}

/// A provider that times out may still charge. A lookup before the deadline could find nothing and cause a
/// second payment.
fn effect_is_not_looked_up_while_it_may_be_in_flight<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let (grant, outside) = (stage.payer(5), BLIND.with_lookup());
    let claim = stage.begin(&pay(&grant, "one", 100));
    stage.clock.advance_ms(DEADLINE_MS / 4);
    assert_eq!(stage.settle(claim, EffectOutcome::Unknown), Err(ErrorCode::OutcomeUnknown));
    assert_eq!(stage.claim(&pay(&grant, "one", 100), outside).err(), Some(ErrorCode::OperationInProgress));
    assert_eq!(stage.claim(&pay(&grant, "one", 100), BLIND).err(), Some(ErrorCode::OutcomeUnknown));
    let never = || EffectOutcome::NoEffect(Problem::new(ErrorCode::Busy, "the provider knows of none"));
    assert_eq!(stage.resolve("one", never(), "asked today"), Err(ErrorCode::OperationInProgress));
    stage.clock.advance_ms(DEADLINE_MS);
    assert!(matches!(stage.claim(&pay(&grant, "one", 100), outside), Ok(Claimed::InDoubt(_))));
}

fn blocked_write_is_told_which_key_to_resolve<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let claim = stage.begin(&pay(&grant, "one", 100));
    assert_eq!(stage.settle(claim, EffectOutcome::Unknown), Err(ErrorCode::OutcomeUnknown));

    let blocked = pay(&grant, "two", 100);
    let claimed = wait(async { stage.guard.claim(stage.store.begin().await, &blocked, BLIND).await });
    let Err(error) = claimed else { panic!("the resource is not blocked") };
    let detail = error.into_problem().detail;
    assert!(detail.contains("resolve the key `one` of orchestrator:"), "{detail}");
}

fn late_result_is_accepted_until_another_attempt_starts<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let slow = stage.begin(&pay(&grant, "one", 100));
    stage.clock.advance_ms(2 * DEADLINE_MS);
    assert_eq!(stage.settle(slow, paid()).unwrap().state, OperationState::Succeeded, "who did it knows");
    assert!(matches!(stage.claim(&pay(&grant, "one", 100), BLIND), Ok(Claimed::Done(_))));

    let zombie = stage.begin(&pay(&grant, "two", 200));
    stage.clock.advance_ms(2 * DEADLINE_MS);
    let Claimed::InDoubt(second) = stage.claim(&pay(&grant, "two", 200), BLIND.with_lookup()).unwrap() else {
        panic!("an earlier attempt may have paid");
    };
    assert_eq!(stage.settle(zombie, EffectOutcome::Unknown), Err(ErrorCode::OutcomeUnknown));
    assert!(stage.settle(second.clone(), paid()).is_ok());
    assert_eq!(stage.settle(second, paid()), Err(ErrorCode::InvalidTransition), "it is over");
}

fn an_effect_that_did_not_happen_frees_the_key<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let claim = stage.begin(&pay(&grant, "one", 100));
    let unreachable = || Problem::new(ErrorCode::Busy, "the provider took no connection");
    assert_eq!(stage.settle(claim.clone(), EffectOutcome::NoEffect(unreachable())), Err(ErrorCode::Busy));
    assert_eq!(
        stage.settle(claim, paid()),
        Err(ErrorCode::InvalidTransition),
        "it has said that it will not"
    );
    let claim = stage.begin(&pay(&grant, "one", 100));
    let refused =
        stage.settle(claim, EffectOutcome::Refused(Problem::new(ErrorCode::InvariantViolated, "no credit")));
    assert_eq!(refused.unwrap().state, OperationState::Failed);
    let Ok(Claimed::Done(done)) = stage.claim(&pay(&grant, "one", 100), BLIND) else {
        panic!("it was refused for good");
    };
    assert_eq!((done.state, done.response.status), (OperationState::Failed, 422));
}

fn stale_attempt_cannot_settle_a_newer_claim_of_the_key<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let nothing =
        || EffectOutcome::NoEffect(Problem::new(ErrorCode::Busy, "the provider took no connection"));
    let zombie = stage.begin(&pay(&grant, "one", 100));
    stage.clock.advance_ms(2 * DEADLINE_MS);
    let Claimed::InDoubt(second) = stage.claim(&pay(&grant, "one", 100), BLIND.with_lookup()).unwrap() else {
        panic!("an earlier attempt may have paid");
    };
    assert_eq!(stage.settle(second, nothing()), Err(ErrorCode::Busy));
    let third = stage.begin(&pay(&grant, "one", 100));
    for late in [nothing(), paid()] {
        assert_eq!(stage.settle(zombie.clone(), late), Err(ErrorCode::InvalidTransition));
    }
    assert_eq!(stage.claim(&pay(&grant, "one", 100), BLIND).err(), Some(ErrorCode::OperationInProgress));
    assert!(stage.settle(third, paid()).is_ok());
}

fn unknown_outcome_can_be_resolved_manually<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let claim = stage.begin(&pay(&grant, "one", 100));
    assert_eq!(
        stage.resolve("one", paid(), "invoice 7"),
        Err(ErrorCode::InvalidTransition),
        "the operation is in progress"
    );
    assert_eq!(stage.settle(claim, EffectOutcome::Unknown), Err(ErrorCode::OutcomeUnknown));
    assert_eq!(stage.resolve("two", paid(), "invoice 7"), Err(ErrorCode::NotFound));
    assert_eq!(stage.resolve("one", paid(), " "), Err(ErrorCode::InvalidField));
    assert_eq!(stage.resolve("one", paid(), "invoice 7 is paid").unwrap().state, OperationState::Succeeded);
    assert!(matches!(stage.claim(&pay(&grant, "one", 100), BLIND), Ok(Claimed::Done(_))));
    assert_eq!(stage.resolve("one", paid(), "invoice 7"), Err(ErrorCode::InvalidTransition));
}

fn resource_is_blocked_until_the_outcome_is_known<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let claim = stage.begin(&pay(&grant, "one", 100));
    let newer = stage.payer(6);
    assert_eq!(stage.write(&newer, "a/b", 1), Err(ErrorCode::OperationInProgress));
    assert_eq!(stage.claim(&pay(&newer, "two", 100), BLIND).err(), Some(ErrorCode::OperationInProgress));
    stage.clock.advance_ms(2 * DEADLINE_MS);
    assert_eq!(stage.write(&newer, "a/b", 1), Err(ErrorCode::OutcomeUnknown));
    assert!(stage.settle(claim, paid()).is_ok(), "though its lease was overtaken");
    assert_eq!(stage.write(&newer, "a/b", 1), Ok(()));
}

fn unknown_outcome_is_listed_until_resolved<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.payer(5);
    let unknown = |stage: &mut Stage<S>| {
        let listed = wait(async { stage.guard.unknown(stage.store.begin().await, 10).await }).unwrap();
        listed.into_iter().map(|record| (record.id.key.to_string(), record.begun)).collect::<Vec<_>>()
    };
    stage.begin(&pay(&grant, "one", 100));
    assert_eq!(unknown(&mut stage), [], "the operation is in progress");
    stage.clock.advance_ms(2 * DEADLINE_MS);
    assert_eq!(unknown(&mut stage), [("one".to_owned(), 1)]);
    stage.resolve("one", paid(), "invoice 7 is paid").unwrap();
    assert_eq!(unknown(&mut stage), []);
}
