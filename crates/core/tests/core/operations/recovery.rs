//! Requeueing, resuming and preempting operations.
use super::{HOUR, Stage, deploy, operation, operation_refusal, releases, with};
use crate::world::World;
use ringfence_core::{
    Actor, ApprovalRefusal, GatewayRequest, OperationRefusal, OperationRequest, Recovery, Refusal, Request,
    RequestKind, level,
};
use ringfence_protocol::{
    LeaseId, OperationId,
    OperationState::{AwaitingApproval, Canceled, Queued, Running, Succeeded, Unknown},
    RunId,
    api::{ClaimOutcome, Ending, Operation},
};
use serde_json::json;

fn stage_at(level: u32) -> Stage {
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level)).reply.unwrap();
    Stage::in_world(world)
}

fn stage() -> Stage {
    stage_at(level::FIDELITY)
}

impl Stage {
    fn recover(
        &mut self,
        recovery: Recovery,
        (run, lease): (RunId, LeaseId),
        id: OperationId,
    ) -> Result<Operation, Refusal> {
        let (key, request) =
            (self.world.id().to_string(), OperationRequest::Recover { operation: id, lease, recovery });
        self.ask(Actor::Run(run), Some(&key), request).map(operation)
    }

    const fn executor(&self) -> (RunId, LeaseId) {
        (self.run, self.lease)
    }

    fn new_executor(&mut self, principal: Actor) -> (RunId, LeaseId) {
        let run = self.world.create_run(principal, 24 * HOUR);
        (run, self.world.acquire(run, &releases(), HOUR).unwrap().id)
    }

    fn require_approval(&mut self) {
        self.put(0, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    }

    /// Claims an operation, has it approved if policy requires that, and starts it.
    fn running(&mut self) -> Operation {
        let claimed = self.claim(Actor::Run(self.run), "k", deploy("a")).unwrap();
        if claimed.approval.is_some() {
            self.approve(self.approver, &claimed).unwrap();
        }
        self.start(Actor::Run(self.run), claimed.id).unwrap()
    }

    fn lose_lease(&mut self) {
        self.world.release(Actor::Run(self.run), self.lease).unwrap();
    }

    fn freeze(&mut self) {
        let freeze = serde_json::from_value(json!({"frozen": true, "reason": "incident"})).unwrap();
        let request = RequestKind::Gateway(Box::new(GatewayRequest::Freeze(freeze)));
        self.world.ask(self.admin, None, request).reply.unwrap();
    }
}

fn is_invalid(result: &Result<Operation, Refusal>) -> bool {
    matches!(result, Err(Refusal::InvalidTransition(_)))
}

#[test]
fn requeued_operation_keeps_its_key_and_approval() {
    let mut stage = stage();
    stage.require_approval();
    let first = stage.running();
    assert_eq!(stage.recover(Recovery::Requeue, stage.executor(), first.id).unwrap().state, Queued);
    let again = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    assert_eq!((again.id, again.approval, again.state), (first.id, first.approval, Queued));
    assert_eq!(stage.start(Actor::Run(stage.run), first.id).unwrap().state, Running);
}

#[test]
fn requeue_after_the_approvals_deadline_asks_again_under_the_same_key() {
    let mut stage = stage();
    stage.require_approval();
    let first = stage.running();
    stage.world.tick(HOUR / 2);
    assert_eq!(stage.recover(Recovery::Requeue, stage.executor(), first.id).unwrap().state, AwaitingApproval);
    stage.world.tick(1000);
    assert!(stage.start(Actor::Run(stage.run), first.id).is_err());
    let again = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    assert_eq!((again.id, again.state), (first.id, AwaitingApproval));
    assert_ne!(again.approval, first.approval);
}

#[test]
fn only_the_executor_requeues_and_may_do_so_after_losing_its_lease() {
    let mut stage = stage();
    let id = stage.running().id;
    let (run, lease) = stage.new_executor(stage.planner);
    stage.lose_lease();
    assert!(matches!(stage.recover(Recovery::Requeue, (run, stage.lease), id), Err(Refusal::Forbidden(_))));
    assert!(is_invalid(&stage.recover(Recovery::Requeue, (stage.run, lease), id)));
    let request =
        OperationRequest::Recover { operation: id, lease: stage.lease, recovery: Recovery::Requeue };
    assert!(matches!(stage.ask(stage.planner, Some("creator"), request), Err(Refusal::Forbidden(_))));
    assert_eq!(stage.operation(id).state, Unknown);
    assert_eq!(stage.recover(Recovery::Requeue, stage.executor(), id).unwrap().state, Queued);
    assert_eq!(stage.world.state.unknown_under(stage.lease), []);
}

#[test]
fn delayed_send_of_a_requeue_leaves_the_next_attempt_running() {
    let mut stage = stage();
    let (run, id) = (Actor::Run(stage.run), stage.running().id);
    let request =
        OperationRequest::Recover { operation: id, lease: stage.lease, recovery: Recovery::Requeue };
    assert_eq!(operation_refusal(stage.ask(run, None, request.clone())), OperationRefusal::KeyMissing);
    stage.ask(run, Some("requeue"), request.clone()).unwrap();
    stage.start(run, id).unwrap();
    assert!(stage.ask(run, Some("requeue"), request).unwrap().replayed);
    stage.complete(run, id, Ending::Succeeded).unwrap();
    assert!(is_invalid(&stage.recover(Recovery::Requeue, stage.executor(), id)));
}

#[test]
fn resuming_moves_the_statement_to_the_new_run_and_rules_out_a_requeue() {
    let mut stage = stage();
    stage.require_approval();
    let first = stage.running();
    let (second, foreign) = (stage.new_executor(stage.planner), stage.new_executor(stage.other));
    assert!(is_invalid(&stage.recover(Recovery::Resume, second, first.id)));
    stage.lose_lease();
    let signable = |stage: &Stage| {
        [stage.run, second.0]
            .map(|run| stage.world.state.signable(first.approval.unwrap(), Some(run)).is_some())
    };
    assert_eq!(signable(&stage), [true, false]);
    assert!(matches!(stage.recover(Recovery::Resume, foreign, first.id), Err(Refusal::Forbidden(_))));
    assert_eq!(stage.recover(Recovery::Resume, second, first.id).unwrap().state, Unknown);
    assert_eq!(signable(&stage), [false, true]);
    assert!(stage.recover(Recovery::Requeue, stage.executor(), first.id).is_err());
    assert!(is_invalid(&stage.recover(Recovery::Requeue, second, first.id)));
    assert_eq!(stage.complete(Actor::Run(second.0), first.id, Ending::Succeeded).unwrap().state, Succeeded);
}

#[test]
fn later_holders_still_see_a_resumed_operation_as_unknown() {
    let mut stage = stage();
    let id = stage.leave_in_doubt();
    let (run, lease) = stage.new_executor(stage.planner);
    stage.recover(Recovery::Resume, (run, lease), id).unwrap();
    stage.world.release(Actor::Run(run), lease).unwrap();
    let previous = stage.world.exclusive(run, "release/prod-eu", HOUR).unwrap().previous;
    assert!(previous.iter().any(|holder| holder.unknown_operations == [id]), "{previous:?}");
}

#[test]
fn resuming_must_satisfy_the_current_policy() {
    let mut stage = stage();
    let id = stage.leave_in_doubt();
    stage.require_approval();
    let second = stage.new_executor(stage.planner);
    let refusal = operation_refusal(stage.recover(Recovery::Resume, second, id));
    assert_eq!(refusal, OperationRefusal::Approval(ApprovalRefusal::Required));
}

#[test]
fn freeze_keeps_an_approval_from_being_used_again() {
    let mut stage = stage();
    stage.require_approval();
    let id = stage.running().id;
    stage.lose_lease();
    stage.freeze();
    let second = stage.new_executor(stage.planner);
    assert!(matches!(stage.recover(Recovery::Resume, second, id), Err(Refusal::Forbidden(_))));
    assert_eq!(stage.recover(Recovery::Requeue, stage.executor(), id).unwrap().state, Canceled);
}

#[test]
fn only_an_exclusive_holder_preempts_and_only_a_queued_business_key() {
    let mut stage = stage();
    let spec = |key: &str| with(deploy("a"), |spec| spec.business_key = key.parse().ok());
    let [abandoned, started] = ["1", "2"].map(|key| stage.claim(stage.planner, key, spec(key)).unwrap().id);
    let plain = stage.claim(stage.planner, "plain", deploy("a")).unwrap().id;
    stage.start(Actor::Run(stage.run), started).unwrap();
    let (run, optimistic) = stage.new_executor(stage.other);
    assert!(is_invalid(&stage.recover(Recovery::Preempt, (run, optimistic), abandoned)));
    stage.lose_lease();
    stage.world.release(Actor::Run(run), optimistic).unwrap();
    let [elsewhere, lease] =
        ["release/us", "release/prod-eu"].map(|scope| stage.world.exclusive(run, scope, HOUR).unwrap().id);
    assert!(matches!(
        stage.recover(Recovery::Preempt, (run, elsewhere), abandoned),
        Err(Refusal::OutOfScope(_))
    ));
    assert!(is_invalid(&stage.recover(Recovery::Preempt, (run, lease), started)));
    assert!(is_invalid(&stage.recover(Recovery::Preempt, (run, lease), plain)));
    assert_eq!(stage.recover(Recovery::Preempt, (run, lease), abandoned).unwrap().state, Canceled);
    assert_eq!(stage.claim(stage.other, "mine", spec("1")).unwrap().outcome, Some(ClaimOutcome::Created));
}

#[test]
fn recovery_is_rejected_below_its_feature_level() {
    let mut stage = stage_at(level::CONSOLE);
    let id = stage.running().id;
    assert!(stage.recover(Recovery::Requeue, stage.executor(), id).is_err());
    assert_eq!(stage.operation(id).state, Running);
}
