//! The run that commands share in sequence, and the rules that apply to commands and pushes.
use ringfence_core::{Actor, GatewayRequest, PolicyEvaluator, Refusal, Reply, RequestKind, level, limits};
use ringfence_protocol::{
    RunId,
    api::{ApprovalRule, CreateOperation, JoinRun, Policies, RuleCondition},
    gateway::{WriteReach, WriteTarget},
};
use ringfence_testkit::{gateway::world_at, world::World};
use serde_json::{Value, from_value, json};

/// Returns the agent's run, and whether the command has it.
fn send(
    world: &mut World,
    host: Actor,
    id: &str,
    own: Option<RunId>,
    has_ended: bool,
) -> Option<(RunId, bool)> {
    let request =
        JoinRun { command: id.parse().ok(), has_ended, ..JoinRun::new("ci".parse().unwrap(), None, own) };
    let join = GatewayRequest::Join(RunId::from_bits(world.id()), request);
    let reply = world.ask(host, None, RequestKind::Gateway(Box::new(join))).reply.ok()?.reply;
    let Reply::Run(run) = reply else { panic!("no run") };
    assert_eq!(world.state.check_invariants(), Ok(()));
    Some((run.id, JoinRun::command_in(&run.labels) == Some(id)))
}

fn start(world: &mut World, host: Actor, id: &str) -> (RunId, bool) {
    send(world, host, id, None, false).unwrap()
}

#[test]
fn a_command_keeps_the_run_until_it_ends_or_falls_silent() {
    let (mut world, _) = world_at(level::HANDOFF);
    let host = world.token("t", "orchestrator", "host");
    let (run, _) = start(&mut world, host, "a");

    world.log_ms += limits::COMMAND_SILENCE_MS - 1;
    send(&mut world, host, "a", Some(run), false);
    world.log_ms += limits::COMMAND_SILENCE_MS - 1;
    assert_eq!(start(&mut world, host, "b"), (run, false));
    world.log_ms += 1;
    assert_eq!(start(&mut world, host, "b"), (run, true));

    send(&mut world, host, "a", Some(run), true);
    assert_eq!(start(&mut world, host, "c"), (run, false));
    send(&mut world, host, "b", Some(run), true);
    assert_eq!(start(&mut world, host, "c"), (run, true));
}

#[test]
fn an_old_run_is_replaced_between_commands() {
    let (mut world, _) = world_at(level::HANDOFF);
    let host = world.token("t", "orchestrator", "host");
    let (run, _) = start(&mut world, host, "a");
    let pause_ms = limits::JOINED_RUN_IDLE_MS / 2;
    for _ in 0..limits::MAX_COMMAND_RUN_AGE_MS / pause_ms {
        world.log_ms += pause_ms;
        assert_eq!(send(&mut world, host, "a", Some(run), false), Some((run, true)));
    }
    send(&mut world, host, "a", Some(run), true);
    assert!(matches!(start(&mut world, host, "b"), (new, true) if new != run));
}

#[test]
fn commands_share_no_run_below_their_level() {
    let (mut world, _) = world_at(level::QUEUE);
    let host = world.token("t", "orchestrator", "host");
    assert_eq!(send(&mut world, host, "a", None, false), None);
}

fn policies(rules: &Value) -> Policies {
    from_value(json!({"rules": rules})).unwrap()
}

fn push(rules: &Value, name: &str, conditions: &[RuleCondition]) -> Result<ApprovalRule, Refusal> {
    let request =
        CreateOperation::new(name.parse().unwrap(), "push".parse().unwrap(), Some((&json!({})).into()));
    let target = WriteTarget::new(request.resource.scope(), from_value(json!(["push"])).unwrap());
    let targets = vec![WriteTarget { conditions: conditions.to_vec(), ..target }];
    let reach = WriteReach { targets, ..WriteReach::default() };
    PolicyEvaluator(&policies(rules)).operation_reaching(&request, &reach).map(|it| it.approval)
}

#[test]
fn a_discard_needs_approval_unless_a_rule_decides_that() {
    use ApprovalRule::{None, PerOperation, PerRun};
    let name = "code/a/b/refs/heads/fix";
    assert_eq!(push(&json!([]), name, &[RuleCondition::Force]), Ok(None));
    for (rules, expected) in [
        (json!([]), PerOperation),
        (json!([{"scope": "code/**", "max_ttl_ms": 5000}]), PerOperation),
        (json!([{"scope": "code/**", "approval_after": 5}]), PerOperation),
        (json!([{"scope": "code/a/c/**", "approval": "none"}]), PerOperation),
        (json!([{"scope": "code/**", "approval": "per_run"}]), PerRun),
        (json!([{"scope": "code/**", "when": ["discard"], "approval": "none"}]), None),
    ] {
        assert_eq!(
            push(&rules, name, &[RuleCondition::Force, RuleCondition::Discard]),
            Ok(expected),
            "{rules}"
        );
    }
}

#[test]
fn a_denial_on_any_repository_of_a_group_covers_its_subgroups() {
    let rules = json!([
        {"scope": "code/acme/labs/toy/**", "approval": "none"},
        {"scope": "code/acme/*/refs/heads/fix", "approval": "none"},
        {"scope": "code/acme/*/refs/heads/**", "deny": true},
    ]);
    for (name, is_denied) in [
        ("code/acme/app/refs/heads/main", true),
        ("code/acme/a/b/app/refs/heads/main", true),
        ("code/acme/app/refs/heads/fix", false),
        ("code/acme/a/app/refs/heads/fix", true),
        ("code/acme/a/app/refs/tags/v1", false),
        ("code/acme/labs/toy/refs/heads/main", false),
        ("code/other/a/app/refs/heads/main", false),
    ] {
        assert_eq!(push(&rules, name, &[]).is_err(), is_denied, "{name}");
    }
}

#[test]
fn a_rule_is_unreachable_only_if_earlier_ones_match_all_of_its_requests() {
    let stored = policies(&json!([
        {"scope": "a/*/c", "when": ["force", "delete"]},
        {"scope": "a/b/c", "when": ["force"]},
        {"scope": "a/b/c", "actions": ["put"]},
        {"scope": "a/*/c", "actions": ["post"]},
        {"scope": "a/b/c", "actions": ["post", "put"], "deny": true},
        {"scope": "a/b/c"},
        {"scope": "ringfence/**"},
        {"scope": "ringfence/runs/**", "actions": ["admit"], "deny": true},
    ]));
    let evaluator = PolicyEvaluator(&stored);
    assert_eq!(evaluator.unreachable(), [(1, 0), (4, 3)]);
    assert!(evaluator.check_reachable(&Policies::default()).is_err());
    assert_eq!(evaluator.check_reachable(&stored), Ok(()));
}
