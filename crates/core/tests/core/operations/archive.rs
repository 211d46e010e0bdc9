//! Archived operations: requests have the same outcomes as before, and results come from the archive.
use super::{HOUR, Stage, WEEK_MS, deploy, operation, operation_refusal, operation_spec, with};
use crate::{histories::fingerprint, world::key};
use ringfence_core::{
    Actor, Archived, OperationFilter, OperationRefusal, OperationReply, OperationRequest, Refusal, Reply,
    Request, RequestKind, Restore, Retention, State, StoredOperation, fill_operation_details, limits,
};
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, Timestamp,
    api::{
        self, ApprovalState, ClaimOutcome, CompleteOperation, CreateOperation, Ending, Json, ResolveOperation,
    },
    id::Incarnation,
};
use serde_json::json;

/// Ends as many operations as fit in memory and applies one more log entry. Returns the operations archived
/// as a result.
pub(super) fn push_out(stage: &mut Stage) -> Vec<api::Operation> {
    let mut gone = Vec::new();
    for number in 0..limits::MAX_RECENT_OPERATIONS {
        let id = OperationId::from_bits(stage.world.id());
        let spec = Box::new(operation_spec(
            &json!({"resource": "other/thing", "action": "create", "command": number}),
        ));
        let approval = ApprovalId::from_bits(id.bits());
        let claim = OperationRequest::Claim { id, approval, fingerprint: fingerprint(number), spec };
        let name = key(&format!("other-{id}"), 0);
        let cancel = OperationRequest::Cancel { operation: id };
        for (name, request) in [(Some(name), claim), (None, cancel)] {
            let outcome = stage.world.ask(stage.other, name, RequestKind::Operation(Box::new(request)));
            outcome.reply.unwrap();
            gone.extend(outcome.archived);
        }
    }
    gone.extend(stage.world.tick(1).archived);
    stage.world.state.check_invariants().unwrap();
    gone.iter().map(|archived| crate::archived_operation(archived).operation.as_ref().clone()).collect()
}

fn ticket(title: &str) -> CreateOperation {
    operation_spec(
        &json!({"resource": "tickets/ops", "action": "create", "business_key": "alert-1", "command": {"title": title}}),
    )
}

fn complete(operation: OperationId, state: Ending, reference: &str) -> OperationRequest {
    let result = Some(api::OperationResult { reference: reference.parse().ok(), ..Default::default() });
    OperationRequest::Complete { operation, ending: Box::new(CompleteOperation { state, result }) }
}

/// A deployment that has succeeded.
pub(super) fn deployed(stage: &mut Stage, name: &str) -> api::Operation {
    let run = Actor::Run(stage.run);
    let id = stage.claim(run, name, deploy("a")).unwrap().id;
    stage.start(run, id).unwrap();
    stage.ask(run, None, complete(id, Ending::Succeeded, "dep-1")).map(operation).unwrap()
}

/// Retries a claim whose result is in the archive.
fn claim_again(
    stage: &mut Stage,
    actor: Actor,
    name: &str,
    request: CreateOperation,
) -> Result<(OperationId, Option<ClaimOutcome>, bool), Refusal> {
    let claim = stage.claiming(request);
    let done = stage.ask(actor, Some(name), claim)?;
    let replayed = done.replayed;
    let Reply::Operation(reply) = done.reply else { panic!("{replayed}") };
    let OperationReply::Archived(place) = *reply else { panic!("{reply:?}") };
    Ok((place.operation, place.outcome, replayed))
}

#[test]
fn operations_are_archived_in_end_order_and_the_latest_stay_in_memory() {
    let mut stage = Stage::new();
    let first = deployed(&mut stage, "k1");
    let second = deployed(&mut stage, "k2");
    let open = stage.claim(stage.planner, "open", deploy("a")).unwrap();
    let gone = push_out(&mut stage);
    assert_eq!(gone, [first.clone(), second.clone()]);
    assert_eq!(stage.operation(open.id).state, OperationState::Queued, "what isn't over never leaves");

    let subject = stage.world.state.subject(&stage.planner).unwrap();
    let place =
        |id, number| Archived { operation: id, number, state: OperationState::Succeeded, outcome: None };
    for (number, operation) in (1..).zip([&first, &second]) {
        let found = stage.world.state.read_operation(&subject, operation.id).unwrap();
        assert_eq!(found, StoredOperation::Archived(place(operation.id, number)));
    }
    let stranger = stage.world.token("elsewhere", "orchestrator", "a");
    let stranger = stage.world.state.subject(&stranger).unwrap();
    assert!(stage.world.state.read_operation(&stranger, first.id).is_err(), "another tenant's");
    let all = stage.world.state.read_operations(&subject, &OperationFilter::default(), None, 10).unwrap();
    assert_eq!(all.archived, 1..3);
    let by_key = |key: &str| OperationFilter { key: Some(key.to_owned()), ..OperationFilter::default() };
    let numbers = |key| stage.world.state.read_operations(&subject, &by_key(key), None, 10).unwrap().archived;
    assert_eq!([numbers("k2"), numbers("open"), numbers("unknown")], [2..3, 0..0, 0..0]);
    let bytes = stage.world.state.to_bytes();
    assert_eq!(State::from_bytes(&bytes).unwrap().to_bytes(), bytes);
}

#[test]
fn key_of_an_archived_operation_replays_its_result() {
    let mut stage = Stage::new();
    let first = deployed(&mut stage, "k");
    push_out(&mut stage);
    let planner = stage.planner;
    let again = claim_again(&mut stage, planner, "k", deploy("a"));
    assert_eq!(again, Ok((first.id, Some(ClaimOutcome::Replayed), true)));
    let changed = operation_refusal(stage.claim(stage.planner, "k", deploy("b")));
    let state = OperationState::Succeeded;
    assert_eq!(changed, OperationRefusal::OtherMeaning { operation: first.id, state });
    let stranger = stage.claim(stage.other, "k", deploy("b")).unwrap();
    assert_eq!(stranger.outcome, Some(ClaimOutcome::Created), "a key belongs to its principal");
    // The key cannot be used for a different request either.
    let run = RequestKind::Operation(Box::new(complete(first.id, Ending::Succeeded, "dep-1")));
    let used = stage.world.ask(stage.planner, Some(key("k", 0)), run).reply;
    assert_eq!(used, Err(Refusal::FingerprintConflict));
}

#[test]
fn business_key_matches_successes_and_is_freed_if_there_was_no_effect() {
    let mut stage = Stage::new();
    let canceled = stage.claim(stage.planner, "k1", ticket("one")).unwrap();
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: canceled.id }).unwrap();
    push_out(&mut stage);
    let second = stage.claim(stage.planner, "k2", ticket("two")).unwrap();
    assert_eq!(second.outcome, Some(ClaimOutcome::Created));

    let run = stage.run;
    let lease = stage.world.exclusive(run, "tickets/ops", 3_600_000).unwrap().id;
    stage
        .ask(Actor::Run(run), None, OperationRequest::Start { operation: second.id, lease: Some(lease) })
        .unwrap();
    stage.ask(Actor::Run(run), None, complete(second.id, Ending::Succeeded, "T-1")).unwrap();
    push_out(&mut stage);
    let other = stage.other;
    let reused = claim_again(&mut stage, other, "k3", ticket("three"));
    assert_eq!(reused, Ok((second.id, Some(ClaimOutcome::Reused), false)));
}

#[test]
fn archived_operation_accepts_only_a_retry_of_its_final_report() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let done = deployed(&mut stage, "done").id;
    let canceled = stage.claim(stage.planner, "canceled", deploy("a")).unwrap().id;
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: canceled }).unwrap();
    let resolved = stage.claim(run, "resolved", deploy("a")).unwrap().id;
    stage.start(run, resolved).unwrap();
    stage
        .ask(
            run,
            None,
            OperationRequest::Doubt { operation: resolved, doubt: api::DoubtOperation::default() },
        )
        .unwrap();
    let resolve = |evidence: &str| {
        let evidence = Json::from(&json!(evidence));
        let resolution = ResolveOperation { state: Ending::Failed, result: None, evidence };
        OperationRequest::Resolve { operation: resolved, resolution: Box::new(resolution) }
    };
    stage.ask(stage.approver, None, resolve("seen")).unwrap();
    // The responses are the same before and after archiving.
    let said = |stage: &mut Stage| {
        let (planner, other, approver) = (stage.planner, stage.other, stage.approver);
        let cancel = |operation| OperationRequest::Cancel { operation };
        let doubt = OperationRequest::Doubt { operation: done, doubt: api::DoubtOperation::default() };
        [
            (run, complete(done, Ending::Succeeded, "dep-1")),
            (run, complete(done, Ending::Succeeded, "dep-2")),
            (run, complete(done, Ending::Failed, "dep-1")),
            (other, complete(done, Ending::Succeeded, "dep-1")),
            (planner, cancel(canceled)),
            (other, cancel(canceled)),
            (planner, cancel(done)),
            (approver, resolve("seen")),
            (approver, resolve("unseen")),
            (run, OperationRequest::Start { operation: done, lease: None }),
            (run, doubt),
        ]
        .map(|(actor, request)| stage.ask(actor, None, request).is_ok())
    };
    let before = said(&mut stage);
    assert_eq!(push_out(&mut stage).len(), 3);
    assert_eq!(said(&mut stage), before);
    assert_eq!(before.into_iter().filter(|taken| *taken).count(), 3);
}

#[test]
fn archived_operation_can_be_rolled_back_if_it_had_an_effect() {
    let mut stage = Stage::new();
    let done = deployed(&mut stage, "done").id;
    let canceled = stage.claim(stage.planner, "canceled", deploy("a")).unwrap().id;
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: canceled }).unwrap();
    push_out(&mut stage);
    let undo = |undoes| with(deploy("before"), |spec| spec.undoes = Some(undoes));
    assert_eq!(stage.claim(stage.planner, "undo", undo(done)).unwrap().undoes, Some(done));
    let refused = stage.claim(stage.planner, "undo-nothing", undo(canceled));
    assert!(matches!(refused, Err(Refusal::InvalidTransition(_))), "{refused:?}");
}

#[test]
fn archived_operation_expires_and_its_key_never_runs_again() {
    let mut stage = Stage::new();
    let id = deployed(&mut stage, "k").id;
    push_out(&mut stage);
    assert_eq!(stage.world.state.evicted_operations(), 0);
    stage.world.tick(WEEK_MS);
    assert_eq!(stage.world.state.evicted_operations(), 1);
    let subject = stage.world.state.subject(&stage.admin).unwrap();
    assert!(stage.world.state.read_operation(&subject, id).is_err());
    assert_eq!(operation_refusal(stage.claim(stage.planner, "k", deploy("a"))), OperationRefusal::KeyRetired);
    stage.world.tick(limits::RETIRED_KEY_RETENTION_MS + 1);
    stage.claim(stage.planner, "k", deploy("a")).unwrap();
}

/// Sets the operation retention period in days.
fn keep(stage: &mut Stage, days: u16) {
    stage.world.apply(Request::Retain(Retention::from_days(days).unwrap())).reply.unwrap();
    stage.world.state.check_invariants().unwrap();
}

#[test]
fn retention_change_applies_to_ended_operations_in_memory_and_archive() {
    let mut stage = Stage::new();
    let left = deployed(&mut stage, "left").id;
    push_out(&mut stage);
    let here = deployed(&mut stage, "here").id;
    let is_known = |stage: &Stage, id| {
        let subject = stage.world.state.subject(&stage.admin).unwrap();
        stage.world.state.read_operation(&subject, id).is_ok()
    };
    keep(&mut stage, 30);
    stage.world.tick(WEEK_MS * 4);
    assert!(is_known(&stage, left) && is_known(&stage, here), "they are kept for longer");
    keep(&mut stage, 28);
    stage.world.tick(HOUR);
    assert!(!is_known(&stage, left) && !is_known(&stage, here), "and for less");
}

#[test]
fn eviction_after_shortening_retention_is_spread_over_log_entries() {
    let mut stage = Stage::new();
    for _ in 0..4 {
        push_out(&mut stage);
    }
    stage.world.tick(48 * HOUR);
    keep(&mut stage, 1);
    stage.world.tick(0);
    let max = limits::MAX_EXPIRATIONS_PER_ENTRY as u64;
    assert_eq!(stage.world.state.evicted_operations(), max);
    assert!(stage.world.state.next_deadline_ms().unwrap() <= stage.world.state.log_ms(), "the rest is due");
    stage.world.tick(0);
    assert!(stage.world.state.evicted_operations() > max);
}

#[test]
fn restore_without_the_archive_drops_results_but_never_reruns_them() {
    let mut stage = Stage::new();
    let id = deployed(&mut stage, "k").id;
    push_out(&mut stage);
    let wall = Timestamp::from_unix_ms(stage.world.wall_ms + 1000);
    let incarnation = Incarnation::from_bits(2);
    let restore = Restore { incarnation, wall, taken: wall, fence_above: 0, keep_tokens: true };
    stage.world.state.discard_archive();
    stage.world.state = stage.world.state.clone().restored(&restore).unwrap();
    stage.world.state.check_invariants().unwrap();
    let subject = stage.world.state.subject(&stage.planner).unwrap();
    assert!(stage.world.state.read_operation(&subject, id).is_err());
    let all = stage.world.state.read_operations(&subject, &OperationFilter::default(), None, 10).unwrap();
    assert!(all.archived.is_empty(), "{:?}", all.archived);
    assert_eq!(operation_refusal(stage.claim(stage.planner, "k", deploy("a"))), OperationRefusal::KeyRetired);
    // The new incarnation's archive restarts its numbering.
    let gone = push_out(&mut stage);
    let found = stage.world.state.read_operation(&subject, gone[0].id).unwrap();
    assert!(matches!(found, StoredOperation::Archived(Archived { number: 1, .. })), "{found:?}");
}

#[test]
fn approval_survives_archiving_and_stays_final() {
    let mut stage = Stage::new();
    stage.put(0, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    let run = Actor::Run(stage.run);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    let approver = stage.approver;
    stage.approve(approver, &claimed).unwrap();
    stage.start(run, claimed.id).unwrap();
    let done = stage.ask(run, None, complete(claimed.id, Ending::Succeeded, "dep-1")).map(operation).unwrap();
    assert_eq!(push_out(&mut stage), std::slice::from_ref(&done));

    let again = stage.approve(approver, &claimed).unwrap();
    assert_eq!(
        (again.operation_id, again.fingerprint),
        (Some(claimed.id), None),
        "the archive says the rest"
    );
    assert_eq!(again.state, ApprovalState::Consumed);
    let mut reported = again;
    fill_operation_details(&mut reported, &done);
    assert_eq!((reported.fingerprint, reported.command), (Some(done.fingerprint), done.command.clone()));
    let mut other = claimed.clone();
    other.fingerprint = fingerprint(12_345);
    assert!(stage.approve(approver, &other).is_err(), "this is not what was approved");
    let reason = "too late".parse().unwrap();
    assert!(
        stage
            .ask(approver, None, OperationRequest::Deny { approval: claimed.approval.unwrap(), reason })
            .is_err()
    );
    stage.world.tick(WEEK_MS);
    assert!(stage.approve(approver, &claimed).is_err(), "it is forgotten with its operation");
}

#[test]
fn evicting_an_operation_keeps_approvals_of_other_operations() {
    let mut stage = Stage::new();
    let old = stage.claim(stage.planner, "old", deploy("a")).unwrap();
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: old.id }).unwrap();
    stage.put(0, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    stage.world.tick(WEEK_MS - 1000);
    let waiting = stage.claim(stage.planner, "new", deploy("a")).unwrap();
    stage.world.tick(2000);
    assert_eq!(stage.operation(waiting.id).state, OperationState::AwaitingApproval);
}

#[test]
fn business_key_deduplicates_after_its_operation_is_evicted() {
    let mut stage = Stage::new();
    let pay = || with(deploy("a"), |spec| spec.business_key = "invoice-7".parse().ok());
    let run = Actor::Run(stage.run);
    let done = stage.claim(run, "k1", pay()).unwrap();
    stage.start(run, done.id).unwrap();
    stage.complete(run, done.id, Ending::Succeeded).unwrap();
    stage.world.tick(WEEK_MS + 1);
    let again = operation_refusal(stage.claim(stage.other, "k2", pay()));
    assert_eq!(again, OperationRefusal::KeyRetired);
    stage.world.tick(limits::RETIRED_KEY_RETENTION_MS + 1);
    assert_eq!(stage.claim(stage.other, "k2", pay()).unwrap().outcome, Some(ClaimOutcome::Created));
}
