//! Approvals on every store: each authorizes exactly one operation and is consumed with its effect.
use crate::{
    cluster::NOW_S,
    conformance::{Bench, Stage, key, on_every_store, run_case, wait},
};
use ringfence_guard::{
    Attempt, Claimed, Command, Done, EffectOutcome, Expected, ExternalEffect, GuardError, Outcome,
    Preconditions, VerifiedGrant, WriteResponse,
    protocol::{
        ErrorCode, Mode, OperationId, Problem,
        claims::{APPROVAL_TYPE, ApprovalClaims},
    },
    verify::online::{OutagePolicy, VerifyError},
};

use ringfence_guard::protocol::{
    ApprovalId, RunId,
    api::{Actions, TargetEvent, Verify, Withdrawal},
    claims::{GRANT_TYPE, GrantPayload, GrantRule, StatementPayload},
};

on_every_store!(
    a_statement_is_bound_to_its_run_and_can_be_withdrawn,
    grant_rules_narrow_approval_also_in_a_compact_grant,
    a_statement_overrules_the_denial_in_an_older_grant,
    action_requiring_approval_is_rejected_without_one,
    approval_authorizes_only_the_approved_operation,
    approval_is_consumed_only_once,
    each_step_of_an_approved_operation_executes_once,
    the_statement_of_a_compensation_approves_no_write,
    approval_expires_without_leeway,
    online_verification_finds_a_withdrawn_approval,
    text_excluded_from_the_command_does_not_invalidate_an_approval;
    a_retry_uses_the_approval_of_its_first_attempt,
);

impl<S: Bench> Stage<S> {
    /// Returns a grant under which only `delete` requires approval.
    fn supervised(&self, fence: u64, scope: &str) -> VerifiedGrant {
        let mut claims = self.cluster.claims(fence, &[(scope, Mode::Optimistic)]);
        claims.exp += 100_000;
        claims.scopes[0].apr = vec!["delete".parse().unwrap()];
        self.guard.authenticate_cached(&self.cluster.sign(&claims)).unwrap()
    }

    /// Builds approval claims for exactly this attempt.
    fn yes(&self, to: &Attempt, name: &str) -> ApprovalClaims {
        ApprovalClaims {
            iss: self.cluster.id,
            tenant: "default".parse().unwrap(),
            operation: OperationId::from_bits(7),
            key: name.to_owned(),
            fingerprint: to.fingerprint(),
            expected_version: None,
            resource: to.command().request().resource.clone(),
            action: to.command().request().action.clone(),
            requested_by: to.grant().claims().principal.clone(),
            approved_by: "approver:ana".parse().unwrap(),
            exp: NOW_S + 600,
        }
    }

    fn approved(&self, attempt: Attempt, claims: &impl serde::Serialize) -> Attempt {
        let statement = self.cluster.signer.sign(APPROVAL_TYPE, claims).unwrap();
        attempt.approved(self.guard.authenticate_approval_cached(&statement).unwrap())
    }

    fn outcome(&mut self, attempt: &Attempt) -> Result<Outcome, ErrorCode> {
        self.comes_to(attempt, Ok(WriteResponse::new(200))).map(|done| done.outcome)
    }

    fn comes_to(
        &mut self,
        attempt: &Attempt,
        outcome: Result<WriteResponse, GuardError<S::Error>>,
    ) -> Result<Done, ErrorCode> {
        let done = run_case(&self.guard, &mut self.store, attempt, 1, outcome);
        done.map_err(|error| error.into_problem().error)
    }
}

fn delete(grant: &VerifiedGrant, name: &str, resource: &str, count: u64) -> Attempt {
    Attempt::new(grant.clone(), key(name), Command::new(resource, "delete", &count).unwrap())
}

fn online_verification_finds_a_withdrawn_approval<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let attempt = delete(&stage.supervised(5, "a/**"), "one", "a/b", 1);
    let claims = stage.yes(&attempt, "one");
    let statement = stage.cluster.signer.sign(APPROVAL_TYPE, &claims).unwrap();
    let approved = stage.approved(attempt.clone(), &claims);

    let mut write = |attempt: &Attempt, withdrawn: Option<&String>| {
        let cluster = |question: Verify| {
            assert_eq!(
                question.statement.is_some(),
                question.key.is_some() && question.fingerprint.is_some()
            );
            let rejection =
                VerifyError::Refused(Box::new(Problem::new(ErrorCode::ApprovalExpired, "withdrawn")));
            let is_withdrawn = withdrawn.is_some() && question.statement.as_ref() == withdrawn;
            std::future::ready(if is_withdrawn { Err(rejection) } else { Ok(()) })
        };
        let verified = wait(stage.guard.ask(&cluster, OutagePolicy::Refuse, "grant", attempt.clone()));
        stage.outcome(&verified)
    };
    assert_eq!(write(&attempt, None), Err(ErrorCode::ApprovalRequired));
    assert_eq!(write(&approved, Some(&statement)), Err(ErrorCode::ApprovalExpired));
    assert_eq!(write(&approved, None), Ok(Outcome::Created));
    assert_eq!(write(&approved, Some(&statement)), Ok(Outcome::Replayed));
}

fn action_requiring_approval_is_rejected_without_one<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/**");
    assert_eq!(stage.outcome(&delete(&grant, "one", "a/b", 1)), Err(ErrorCode::ApprovalRequired));
    assert_eq!(stage.write(&grant, "a/b", 1), Ok(()), "an update wants none");
    let attempt = delete(&grant, "one", "a/b", 1);
    let yes = stage.yes(&attempt, "one");
    assert_eq!(stage.outcome(&stage.approved(attempt, &yes)), Ok(Outcome::Created));
}

fn approval_authorizes_only_the_approved_operation<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/**");
    let meant = delete(&grant, "one", "a/b", 1);
    let yes = stage.yes(&meant, "one");
    let other_action = Command::new("a/b", "update", &1).unwrap();
    for (what, other) in [
        ("command", delete(&grant, "one", "a/b", 2)),
        ("key", delete(&grant, "two", "a/b", 1)),
        ("resource", delete(&grant, "one", "a/c", 1)),
    ] {
        assert_eq!(stage.outcome(&stage.approved(other, &yes)), Err(ErrorCode::ApprovalMismatch), "{what}");
    }
    let of_another_action = ApprovalClaims {
        action: other_action.request().action.clone(),
        fingerprint: other_action.fingerprint(&yes.tenant),
        ..yes.clone()
    };
    let misused = stage.approved(meant.clone(), &of_another_action);
    assert_eq!(stage.outcome(&misused), Err(ErrorCode::ApprovalMismatch));

    let saw_41 = ApprovalClaims { expected_version: Some("41".to_owned()), ..yes.clone() };
    let expecting = |tag: &str| -> Expected {
        Preconditions::parse(Some(tag.as_bytes()), None).unwrap().for_write().unwrap()
    };
    for (attempt, passes) in [
        (meant.clone(), false),
        (meant.clone().expecting(expecting("\"42\"")), false),
        (meant.clone().expecting(expecting("\"41\", \"42\"")), false),
        (meant.clone().expecting(expecting("\"41\"")), true),
    ] {
        let outcome = stage.outcome(&stage.approved(attempt, &saw_41));
        assert_eq!(outcome.is_ok(), passes, "{outcome:?}");
    }

    let mut foreign = yes.clone();
    foreign.tenant = "other".parse().unwrap();
    let stranger = ringfence_guard::protocol::jws::Signer25519::from_seed(&[9; 32]);
    for statement in [
        stage.cluster.signer.sign(APPROVAL_TYPE, &foreign).unwrap(),
        stage.cluster.signer.sign("ringfence-grant+jwt", &yes).unwrap(),
        stranger.sign(APPROVAL_TYPE, &yes).unwrap(),
    ] {
        assert!(stage.guard.authenticate_approval_cached(&statement).is_err());
    }
}

fn approval_is_consumed_only_once<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    let first = delete(&grant, "one", "a/b", 1);
    let yes = stage.yes(&first, "one");
    // The same key from another principal is a different operation, even while the approval is unused.
    let mut claims = stage.cluster.claims(6, &[("a/b", Mode::Optimistic)]);
    claims.principal = "orchestrator:bob".parse().unwrap();
    claims.scopes[0].apr = vec!["delete".parse().unwrap()];
    let bob = stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap();
    let stolen = stage.approved(delete(&bob, "one", "a/b", 1), &yes);
    assert_eq!(stage.outcome(&stolen), Err(ErrorCode::ApprovalMismatch));
    assert_eq!(stage.outcome(&stage.approved(first, &yes)), Ok(Outcome::Created));
    for name in ["two", "three"] {
        let other = stage.approved(delete(&grant, name, "a/b", 1), &yes);
        assert_eq!(stage.outcome(&other), Err(ErrorCode::ApprovalConsumed), "{name}");
    }
    assert_eq!(stage.outcome(&stolen), Err(ErrorCode::ApprovalConsumed));
}

fn a_retry_uses_the_approval_of_its_first_attempt<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    let attempt = delete(&grant, "one", "a/b", 1);
    let yes = stage.yes(&attempt, "one");
    let attempt = stage.approved(attempt, &yes);
    // An attempt without effect does not consume the approval.
    let busy = Problem::new(ErrorCode::Busy, "not now");
    assert_eq!(stage.comes_to(&attempt, Err(busy.into())), Err(ErrorCode::Busy));
    assert_eq!(stage.outcome(&attempt), Ok(Outcome::Created));
    assert_eq!(stage.outcome(&attempt), Ok(Outcome::Replayed), "whose answer was lost");

    // With an unknown outcome, the approval stays bound to the operation.
    let attempt = delete(&grant, "two", "a/b", 2);
    let yes = ApprovalClaims { operation: OperationId::from_bits(8), ..stage.yes(&attempt, "two") };
    let attempt = stage.approved(attempt, &yes);
    let outside = ExternalEffect::within_ms(60_000).with_lookup();
    wait(async {
        let Claimed::Begun(claim) =
            stage.guard.claim(stage.store.begin().await, &attempt, outside).await.unwrap()
        else {
            panic!("nobody has begun it");
        };
        stage.guard.settle(stage.store.begin().await, claim, EffectOutcome::Unknown).await.unwrap_err();
        stage.clock.advance_ms(61_000);
        let again = stage.guard.claim(stage.store.begin().await, &attempt, outside).await.unwrap();
        assert!(matches!(again, Claimed::InDoubt(_)));
    });
}

fn each_step_of_an_approved_operation_executes_once<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/**");
    let steps = [("op.1", "a/b"), ("op.2", "a/c")].map(|(name, resource)| {
        let step = delete(&grant, name, resource, 1);
        let yes = stage.yes(&step, name);
        (stage.approved(step, &yes), yes)
    });
    for outcome in [Outcome::Created, Outcome::Replayed] {
        for (step, _) in &steps {
            assert_eq!(stage.outcome(step), Ok(outcome));
        }
    }
    let again = stage.approved(delete(&grant, "other", "a/b", 1), &steps[0].1);
    assert_eq!(stage.outcome(&again), Err(ErrorCode::ApprovalConsumed));
}

fn the_statement_of_a_compensation_approves_no_write<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    let name = format!("{}.1.undo", OperationId::from_bits(7));
    let statement = stage.yes(&delete(&grant, &name, "a/b", 1), &name);
    for (key, code) in [(&*name, ErrorCode::ActionNotPermitted), ("other", ErrorCode::ApprovalMismatch)] {
        let attempt = stage.approved(delete(&grant, key, "a/b", 1), &statement);
        assert_eq!(stage.outcome(&attempt), Err(code));
    }
}

fn approval_expires_without_leeway<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    for (name, operation, later_ms, outcome) in
        [("one", 1, 500_000, Ok(Outcome::Created)), ("two", 2, 100_000, Err(ErrorCode::ApprovalExpired))]
    {
        let attempt = delete(&grant, name, "a/b", 1);
        let yes =
            ApprovalClaims { operation: OperationId::from_bits(operation), ..stage.yes(&attempt, name) };
        stage.clock.advance_ms(later_ms);
        assert_eq!(stage.outcome(&stage.approved(attempt, &yes)), outcome);
    }
}

/// An agent may rephrase its reason on each attempt.
fn text_excluded_from_the_command_does_not_invalidate_an_approval<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    let attempt = |reason: &str, dry_run: bool| {
        let validated = serde_json::json!({"reason": reason, "dry_run": dry_run});
        let command = Command::new("a/b", "delete", &validated).unwrap().leaving_out(&["/reason"]);
        Attempt::new(grant.clone(), key("one"), command)
    };
    let yes = stage.yes(&attempt("it is old", true), "one");
    let for_real = stage.approved(attempt("it is old", false), &yes);
    assert_eq!(stage.outcome(&for_real), Err(ErrorCode::ApprovalMismatch));
    let reworded = stage.approved(attempt("nobody needs it", true), &yes);
    assert_eq!(stage.outcome(&reworded), Ok(Outcome::Created));
}

fn a_statement_is_bound_to_its_run_and_can_be_withdrawn<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.supervised(5, "a/b");
    let attempt = delete(&grant, "one", "a/b", 1);
    let withdrawn = ApprovalId::from_bits(1);
    let events = [TargetEvent::Withdrawal(Withdrawal::new(withdrawn, (NOW_S + 900) * 1000))];
    wait(async { stage.guard.apply_events_in(stage.store.begin().await, &events).await.unwrap() });
    for (approval, run, expected) in [
        (withdrawn, grant.claims().sub, Err(ErrorCode::ApprovalExpired)),
        (ApprovalId::from_bits(2), RunId::from_bits(999), Err(ErrorCode::ApprovalMismatch)),
        (ApprovalId::from_bits(2), grant.claims().sub, Ok(Outcome::Created)),
    ] {
        let mut claims = StatementPayload::from(stage.yes(&attempt, "one"));
        (claims.approval, claims.run) = (Some(approval), Some(run));
        assert_eq!(stage.outcome(&stage.approved(attempt.clone(), &claims)), expected);
    }
}

fn grant_rules_narrow_approval_also_in_a_compact_grant<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let mut claims = GrantPayload::from(stage.supervised(5, "a/site/**").claims().clone());
    claims.rules = vec![GrantRule::new("a/site/prod/**".parse().unwrap(), Actions::ANY, true)];
    claims.compact();
    let grant =
        stage.guard.authenticate_cached(&stage.cluster.signer.sign(GRANT_TYPE, &claims).unwrap()).unwrap();
    for (resource, expected) in [
        ("a/site/prod/b", Err(ErrorCode::ApprovalRequired)),
        ("a/other", Err(ErrorCode::OutOfScope)),
        ("a/site/dev/b", Ok(Outcome::Created)),
    ] {
        assert_eq!(stage.outcome(&delete(&grant, "one", resource, 1)), expected, "{resource}");
    }
}

fn a_statement_overrules_the_denial_in_an_older_grant<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let mut claims = GrantPayload::from(stage.supervised(5, "a/site/**").claims().clone());
    claims.rules = ["a/site/prod/**", "a/site/**"]
        .map(|it| GrantRule::new(it.parse().unwrap(), Actions::ANY, true))
        .into();
    claims.rules[0].deny = true;
    let grant =
        stage.guard.authenticate_cached(&stage.cluster.signer.sign(GRANT_TYPE, &claims).unwrap()).unwrap();
    let attempt = delete(&grant, "one", "a/site/prod/b", 1);
    // The cluster reports a denial that still holds, instead of issuing a statement.
    assert_eq!(stage.outcome(&attempt), Err(ErrorCode::ApprovalRequired));
    let statement = StatementPayload::from(stage.yes(&attempt, "one"));
    assert_eq!(stage.outcome(&stage.approved(attempt, &statement)), Ok(Outcome::Created));
}
