//! Records stored with a write: a signed receipt per decision, and outbox messages sent after the commit.
use crate::{
    cluster::NOW_S,
    conformance::{Bench, Stage, fresh_key, key, on_every_store, run_case, wait},
};
use ringfence_guard::{
    Admitted, Attempt, Claimed, Command, EffectOutcome, ExternalEffect, Guard, GuardError, Keys,
    RECEIPT_TYPE, Realm, RecordId, Trace, Transaction, Verifier, Version, WriteResponse,
    clock::ManualClock,
    effects::outbox::{PendingMessage, RECEIPTS},
    protocol::{
        ErrorCode, Mode, Problem,
        jws::{Jwks, KeySet, Signer25519},
    },
    receipt_for_cluster,
};
use serde_json::Value;
use std::sync::Arc;

on_every_store!(
    each_decision_has_one_accurate_receipt_without_secrets,
    outbox_message_is_committed_atomically_with_its_write,
    tenants_sharing_a_database_have_separate_outboxes_and_retention,
    receiver_id_of_an_outbox_message_is_linked_to_its_operation,
    final_rejection_records_no_change;
    each_transition_of_an_external_effect_has_a_receipt,
);

/// Returns a guard that signs receipts, and the keys that verify them.
fn signing<S: Bench>() -> (Stage<S>, KeySet) {
    let mut stage = Stage::<S>::new();
    let signer = Signer25519::from_seed(&[3; 32]);
    let keys = KeySet::new(&Jwks { keys: vec![signer.verifier()], cluster: None });
    stage.guard = stage.guard.clone().with_receipts(signer);
    (stage, keys)
}

impl<S: Bench> Stage<S> {
    fn waiting(&mut self, topic: &str) -> Vec<PendingMessage> {
        wait(async { self.guard.outbox(self.store.begin().await, topic, 100).await }).unwrap()
    }

    /// Performs a write with key `one` that adds a mail to the outbox.
    fn write_with_a_message(&mut self) -> Attempt {
        let grant = self.grant(5, &[("a/b", Mode::Exclusive)]);
        let attempt = Attempt::new(grant, key("one"), Command::new("a/b", "update", &1).unwrap());
        wait(async {
            let judged = self.guard.admit(self.store.begin().await, &attempt).await.unwrap();
            let Admitted::Write(mut write) = judged else { panic!("the key is a new one") };
            write.post("mail", "hello");
            write.finish(Ok(WriteResponse::new(200))).await.unwrap();
        });
        attempt
    }
}

fn each_decision_has_one_accurate_receipt_without_secrets<S: Bench>() {
    let (mut stage, keys) = signing::<S>();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let attempt = |grant, name: &str| {
        let command = Command::new("a/b", "update", &"canary-command").unwrap();
        let trace =
            Trace { request_id: Some("req-1".to_owned()), method: Some("PUT".to_owned()), route: None };
        Attempt::new(grant, key(name), command).traced(trace)
    };
    let made = || Ok(WriteResponse::new(200).at(Version::FIRST).with_body("text/plain", "canary-answer"));
    for _ in 0..2 {
        run_case(&stage.guard, &mut stage.store, &attempt(grant.clone(), "canary key"), 1, made()).unwrap();
    }
    let refusal = Problem::new(ErrorCode::InvariantViolated, "at most 2");
    run_case(&stage.guard, &mut stage.store, &attempt(grant.clone(), "two"), 1, Err(refusal.into()))
        .unwrap_err();
    let elsewhere = stage.grant(6, &[("c/d", Mode::Exclusive)]);
    run_case(&stage.guard, &mut stage.store, &attempt(elsewhere, "three"), 1, made()).unwrap_err();

    let waiting = stage.waiting(RECEIPTS);
    let receipts: Vec<Value> =
        waiting.iter().map(|one| keys.verify(RECEIPT_TYPE, &one.letter.body).unwrap()).collect();
    let reported: Vec<_> = receipts.iter().map(|receipt| (&receipt["stage"], &receipt["error"])).collect();
    let (none, invariant, scope) = (Value::Null, "invariant_violated".into(), "out_of_scope".into());
    assert_eq!(
        reported,
        [
            (&"completed".into(), &none),
            (&"replayed".into(), &none),
            (&"rejected".into(), &invariant),
            (&"rejected".into(), &scope),
        ]
    );
    let first = &receipts[0];
    for (member, value) in [
        ("resource", "a/b"),
        ("action", "update"),
        ("principal", "orchestrator:planner"),
        ("request_id", "req-1"),
        ("method", "PUT"),
        ("to_state", "succeeded"),
        ("resulting_etag", "\"1\""),
        ("key_warning", "prose"),
    ] {
        assert_eq!(first[member], value, "{member}");
    }
    assert_eq!((&first["fence"], &first["status"]), (&5.into(), &200.into()));
    assert_eq!(first["fingerprint"], receipts[1]["fingerprint"], "by which they are compared");
    assert!(!receipts.iter().any(|receipt| receipt.to_string().contains("canary")));

    let for_cluster = receipt_for_cluster(&waiting[0].letter.body).unwrap();
    let sent = serde_json::to_value(&for_cluster).unwrap();
    for member in ["stage", "resource", "action", "run", "lease", "fence", "fingerprint", "resulting_etag"] {
        assert_eq!(sent[member], first[member], "{member}");
    }
    assert_eq!(receipt_for_cluster("a.b.c"), None);
}

fn final_rejection_records_no_change<S: Bench>() {
    let (mut stage, keys) = signing::<S>();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let refusal = || GuardError::finally(Problem::new(ErrorCode::InvariantViolated, "no"));
    for (outcome, changed) in [(Ok(WriteResponse::new(200)), 1), (Err(refusal()), 0)] {
        let attempt = Attempt::new(grant.clone(), fresh_key(), Command::new("a/b", "update", &1).unwrap());
        wait(async {
            let judged = stage.guard.admit(stage.store.begin().await, &attempt).await.unwrap();
            let Admitted::Write(mut write) = judged else { panic!("the key is a new one") };
            write.changed(["severity"]);
            write.finish(outcome).await.unwrap();
        });
        let waiting = stage.waiting(RECEIPTS);
        let receipt: Value = keys.verify(RECEIPT_TYPE, &waiting.last().unwrap().letter.body).unwrap();
        assert_eq!(receipt["changed_fields"].as_array().unwrap().len(), changed);
    }
}

fn each_transition_of_an_external_effect_has_a_receipt<S: Bench>() {
    let (mut stage, keys) = signing::<S>();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let attempt = Attempt::new(grant, key("one"), Command::new("a/b", "pay", &1).unwrap());
    let refused = Problem::new(ErrorCode::Busy, "the provider took no connection");
    for ended in [EffectOutcome::NoEffect(refused), EffectOutcome::Unknown] {
        wait(async {
            let outside = ExternalEffect::within_ms(60_000);
            let claimed = stage.guard.claim(stage.store.begin().await, &attempt, outside).await.unwrap();
            let Claimed::Begun(claim) = claimed else { panic!("the key is free") };
            stage.guard.settle(stage.store.begin().await, claim, ended).await.unwrap_err();
        });
    }
    wait(async {
        let unknown = stage.guard.unknown(stage.store.begin().await, 1).await.unwrap();
        let paid = EffectOutcome::Done(WriteResponse::new(201));
        stage.guard.resolve(stage.store.begin().await, &unknown[0].id, paid, "invoice 7").await.unwrap();
    });
    let reported = stage.waiting(RECEIPTS).into_iter().map(|one| {
        let receipt: Value = keys.verify(RECEIPT_TYPE, &one.letter.body).unwrap();
        assert_eq!(receipt["fingerprint"], attempt.fingerprint().to_string());
        let text = |member: &str| receipt[member].as_str().unwrap_or("-").to_owned();
        let states = format!("{}>{}", text("from_state"), text("to_state"));
        format!("{} {} {states} {}", text("event"), text("stage"), text("error"))
    });
    let expected = [
        "target.write accepted ->running -",
        "target.write rejected ->- busy",
        "target.write accepted ->running -",
        "target.write accepted running>unknown outcome_unknown",
        "target.resolve completed unknown>succeeded -",
    ];
    assert_eq!(reported.collect::<Vec<_>>(), expected);
}

fn receiver_id_of_an_outbox_message_is_linked_to_its_operation<S: Bench>() {
    let (mut stage, keys) = signing::<S>();
    let attempt = stage.write_with_a_message();
    let message = stage.waiting("mail").remove(0);
    wait(async { stage.guard.sent_as(stage.store.begin().await, &message, "msg-7").await }).unwrap();
    assert!(stage.waiting("mail").is_empty());

    let claims = attempt.grant().claims().clone();
    let realm = Realm { cluster: claims.iss, tenant: claims.tenant };
    let id = RecordId { realm, principal: claims.principal, key: "one".into() };
    let record = wait(async { stage.store.begin().await.record(&id).await }).unwrap().unwrap();
    assert_eq!(record.reference.as_deref(), Some("msg-7"));
    let receipts = stage.waiting(RECEIPTS);
    let reported: Value = keys.verify(RECEIPT_TYPE, &receipts.last().unwrap().letter.body).unwrap();
    assert_eq!((&reported["stage"], &reported["provider_reference"]), (&"sent".into(), &"msg-7".into()));
    // A receipt's outbox message belongs to no operation and is acknowledged by its number.
    let error = wait(async { stage.guard.sent_as(stage.store.begin().await, &receipts[0], "x").await });
    assert_eq!(error.unwrap_err().code(), ErrorCode::NotFound);
}

#[test]
fn outbox_message_is_claimed_by_one_guard_until_its_claim_expires() {
    fn check<S: Bench>() {
        let mut stage = Stage::<S>::new();
        stage.write_with_a_message();
        let (other, clock) = stage.cluster.guard();
        let claimed = stage.waiting("mail");
        assert_eq!(claimed.len(), 1);

        let mut poll = || wait(async { other.outbox(stage.store.begin().await, "mail", 10).await }).unwrap();
        assert!(poll().is_empty());
        clock.advance_ms(60_000);
        assert_eq!(poll(), claimed);
        assert!(stage.waiting("mail").is_empty());
    }
    check::<rusqlite::Connection>();
    check::<crate::conformance::Postgres>();
    check::<crate::with_sqlx::Sqlx>();
}

fn tenants_sharing_a_database_have_separate_outboxes_and_retention<S: Bench>() {
    let mut stage = Stage::<S>::new();
    stage.write_with_a_message();
    let keys = Keys::pinned(stage.cluster.id, &stage.cluster.jwks()).unwrap();
    let other = Guard::new(Verifier::new(Arc::new(keys), "other".parse().unwrap()));
    let seen = wait(async { other.outbox(stage.store.begin().await, "mail", 10).await }).unwrap();
    assert_eq!((seen.len(), stage.waiting("mail").len()), (0, 1));
    // By this guard's clock, the response is decades past its retention.
    let other = other.with_clock(Arc::new(ManualClock::at_unix_s(2 * NOW_S)));
    assert_eq!(wait(async { other.retire(stage.store.begin().await).await }).unwrap(), 0);
}

fn outbox_message_is_committed_atomically_with_its_write<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let mut write = |name, outcome: Option<GuardError<S::Error>>| {
        let attempt = Attempt::new(grant.clone(), name, Command::new("a/b", "update", &1).unwrap());
        wait(async {
            if let Admitted::Write(mut write) =
                stage.guard.admit(stage.store.begin().await, &attempt).await.unwrap()
            {
                write.post("mail", "first");
                write.post("mail", "second");
                let outcome = outcome.map_or_else(|| Ok(WriteResponse::new(200)), Err);
                write.finish(outcome).await.map(drop).unwrap_or_default();
            }
        });
    };
    let refusal = || Problem::new(ErrorCode::InvariantViolated, "no");
    write(fresh_key(), Some(refusal().into()));
    write(fresh_key(), Some(GuardError::finally(refusal())));
    write(key("one"), None);
    write(key("one"), None);
    let waiting = stage.waiting("mail");
    let bodies: Vec<_> = waiting.iter().map(|one| one.letter.body.as_str()).collect();
    assert_eq!(bodies, ["first", "second"]);
    assert_ne!(waiting[0].letter.key, waiting[1].letter.key);
    // The sender crashes before acknowledging, so the messages are resent with the same keys.
    assert_eq!(stage.waiting("mail"), waiting);
    wait(async { stage.guard.sent(stage.store.begin().await, &[waiting[0].number]).await }).unwrap();
    assert_eq!(stage.waiting("mail"), waiting[1..]);
    assert!(stage.waiting("other").is_empty());
}
