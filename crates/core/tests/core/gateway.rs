//! Random interleavings of gateway attempts, reports, duplicate messages and expiring leases.
use proptest::{collection::vec, prelude::*, sample::select, test_runner::TestRunner};
use ringfence_core::{Actor, GatewayRequest, Reply, Request, RequestKind, Restore, State, level};
use ringfence_protocol::{
    ApprovalId, OperationId, RunId, Timestamp, TokenId,
    api::OperationResult,
    gateway::{AttemptOutcome, GatewayBegin, GatewayReport, GatewayStart, GatewayStatus},
    id::Incarnation,
    name::Version,
};
use ringfence_testkit::world::World;
use serde_json::json;
use std::cell::Cell;

const RESOURCES: [&str; 4] = ["a/b", "a/b/c", "a/b/c/d", "a/b/c-d"];
const OUTCOMES: [AttemptOutcome; 4] =
    [AttemptOutcome::Succeeded, AttemptOutcome::Failed, AttemptOutcome::NoEffect, AttemptOutcome::Unknown];

/// One send of a write on its way to the upstream.
struct Sent {
    key: usize,
    start: GatewayStart,
    /// The request that both claimed and started the write, if it was one.
    begin: Option<GatewayBegin>,
    outcome: Option<AttemptOutcome>,
}

struct Model {
    world: World,
    gateway: Actor,
    planner: Actor,
    run: RunId,
    sent: Vec<Sent>,
    /// The version that writes expect.
    version: Option<Version>,
    has_idle_connection: bool,
}

fn resource(key: usize) -> &'static str {
    RESOURCES[key % RESOURCES.len()]
}

impl Model {
    fn new() -> Self {
        Self::at_level(level::FIDELITY)
    }

    fn at_level(level: u32) -> Self {
        let (mut world, token) = (World::new(), TokenId::from_bits(999));
        world.apply(Request::RaiseLevel(level)).reply.unwrap();
        let (tenant, name) = ("t".parse().ok(), "g".parse().unwrap());
        let role = ringfence_protocol::api::TokenRole::Gateway;
        let create = RequestKind::CreateToken { id: token, tenant, role, name, secret_hash: [9; 32] };
        world.ask(Actor::Operator, None, create).reply.unwrap();
        let planner = world.token("t", "orchestrator", "planner");
        Self {
            run: world.create_run(planner, 3_600_000),
            world,
            planner,
            gateway: Actor::Token(token),
            sent: Vec::new(),
            version: None,
            has_idle_connection: false,
        }
    }

    fn call(&mut self, request: GatewayRequest) -> Option<Box<GatewayStatus>> {
        let reply =
            self.world.ask(self.gateway, None, RequestKind::Gateway(Box::new(request))).reply.ok()?.reply;
        let Reply::Gateway(status) = reply else { panic!("{reply:?}") };
        Some(status)
    }

    fn read(&mut self, key: usize) {
        let read = json!({"resource": resource(key), "route": "GET /", "despite_unknown": false});
        let status = self.call(GatewayRequest::Read(self.run, serde_json::from_value(read).unwrap()));
        self.version = Some(status.unwrap().version.unwrap().parse().unwrap());
    }

    /// Like a node, makes new IDs for each send of a request.
    fn claim(&mut self, key: usize, begin: &GatewayBegin, starts: bool) -> Option<Box<GatewayStatus>> {
        let (id, fingerprint) = (self.world.id(), format!("sha256:{key:064}").parse().unwrap());
        let ids = (OperationId::from_bits(id), ApprovalId::from_bits(id));
        self.call(if starts {
            GatewayRequest::Begin(self.run, Box::new(begin.clone()), fingerprint, ids)
        } else {
            GatewayRequest::Claim(self.run, begin.claim.clone(), fingerprint, ids)
        })
    }

    fn write(&mut self, key: usize) -> Option<()> {
        self.world.exclusive(self.run, "a/b/**", 1000).ok();
        let claim = json!({
            "key": key.to_string(), "resource": resource(key), "action": "update", "command": {"$gateway": key},
            "needs_approval": false, "needs_subtree": false, "expected_version": self.version,
        });
        let (attempt, deduplicates) = (self.world.id() as u64, !key.is_multiple_of(3));
        let begin = GatewayBegin {
            claim: serde_json::from_value(claim).unwrap(),
            attempt,
            timeout_ms: 500,
            resend_within_ms: if deduplicates { 60_000 } else { 0 },
            checks_version: true,
            needs_exclusive: false,
            needs_grant: false,
        };
        let status = self.claim(key, &begin, self.has_idle_connection)?;
        let start = GatewayStart { starts: status.starts, ..begin.start(status.operation?.id) };
        let (start, begin) = if status.fence.is_some() {
            (GatewayStart { starts: 0, ..start }, Some(begin))
        } else {
            self.call(GatewayRequest::Start(self.run, start.clone()))?.fence?;
            (start, None)
        };
        let succeeded = |key| {
            self.sent.iter().any(|sent| sent.key == key && sent.outcome == Some(AttemptOutcome::Succeeded))
        };
        assert!(!succeeded(key), "{key} was sent after it succeeded");
        for other in self.sent.iter().filter(|sent| {
            matches!(sent.outcome, None | Some(AttemptOutcome::Unknown)) && !succeeded(sent.key)
        }) {
            let overlaps = resource(key)
                .split('/')
                .zip(resource(other.key).split('/'))
                .all(|(left, right)| left == right);
            assert!(
                !overlaps || (other.key == key && deduplicates),
                "{key} was sent while {} could land",
                other.key
            );
        }
        self.sent.push(Sent { key, start, begin, outcome: None });
        Some(())
    }

    /// Reports an attempt, possibly again, and then delivers a late send of its start.
    fn report(&mut self, age: usize, outcome: AttemptOutcome) -> Option<()> {
        let sent = self.sent.iter_mut().nth_back(age)?;
        let (start, outcome) = (sent.start.clone(), *sent.outcome.get_or_insert(outcome));
        let (key, begin) = (sent.key, sent.begin.clone());
        let report = GatewayReport {
            operation: start.operation,
            resource: resource(sent.key).parse().unwrap(),
            attempt: Some(start.attempt),
            outcome,
            result: OperationResult::default(),
            effect: None,
            changes: Vec::new(),
            read_positions: None,
            demand: None,
        };
        self.call(GatewayRequest::Report(report));
        assert_eq!(self.call(GatewayRequest::Start(self.run, start)), None);
        assert_eq!(begin.and_then(|begin| self.claim(key, &begin, true)?.fence), None);
        Some(())
    }
}

#[test]
fn no_write_starts_while_an_overlapping_one_may_land() {
    let sends = Cell::new(0);
    let run = |steps: Vec<(u8, usize, AttemptOutcome)>| {
        let mut model = Model::new();
        for (kind, number, outcome) in steps {
            model.has_idle_connection = kind % 2 == 0;
            match kind {
                0..=3 => _ = model.write(number),
                4..=6 => _ = model.report(number % 3, outcome),
                _ => _ = model.world.tick(600),
            }
            model.world.state.check_invariants().unwrap();
        }
        prop_assert!(State::from_bytes(&model.world.state.to_bytes()).unwrap() == model.world.state);
        sends.set(sends.get() + model.sent.len());
        Ok(())
    };
    TestRunner::default().run(&vec((0..8_u8, 0..12_usize, select(&OUTCOMES[..])), 80), run).unwrap();
    assert!(sends.get() > 500, "only {} sends", sends.get());
}

#[test]
fn one_entry_claims_and_starts_a_new_write_and_its_retry_gets_the_same_fence() {
    let mut model = Model { has_idle_connection: true, ..Model::new() };
    model.write(0).unwrap();
    let begin = model.sent[0].begin.clone().unwrap();
    assert!(model.claim(0, &begin, true).unwrap().fence.is_some());
    assert_eq!(model.claim(0, &GatewayBegin { attempt: 1, ..begin }, true).unwrap().fence, None);
    // A blocked write is only claimed.
    assert_eq!(model.write(4), None);
    model.report(0, AttemptOutcome::Succeeded);
    model.write(4).unwrap();
    assert_eq!(model.sent[1].begin, None);
    assert_eq!(Model { has_idle_connection: true, ..Model::at_level(level::CONSOLE) }.write(0), None);
}

#[test]
fn a_version_is_stale_after_the_log_loses_a_write() {
    let mut model = Model::new();
    model.read(0);
    let before = model.world.state.clone();
    model.write(0).unwrap();
    model.world.state = before;
    model.sent.clear();
    model.world.apply(Request::SkipFences);
    assert_eq!(model.write(4), None);
    model.read(0);
    model.write(8).unwrap();
}

#[test]
fn a_version_that_passed_before_a_restore_is_stale_after_it() {
    let mut model = Model::new();
    model.read(0);
    model.write(0).unwrap();
    model.report(0, AttemptOutcome::NoEffect);
    let wall = Timestamp::from_unix_ms(model.world.wall_ms);
    let restore = Restore {
        incarnation: Incarnation::from_bits(2),
        wall,
        taken: wall,
        fence_above: 0,
        keep_tokens: true,
    };
    model.world.state = model.world.state.restored(&restore).unwrap();
    model.world.tick(120_000);
    model.run = model.world.create_run(model.planner, 3_600_000);
    assert_eq!(model.write(0), None);
    model.read(0);
    model.write(4).unwrap();
}

#[test]
fn a_key_that_reaches_an_operation_by_its_business_key_is_bound_to_it_from_level_9() {
    for (level, is_bound) in [(level::CONSOLE, false), (level::FIDELITY, true)] {
        let mut model = Model::at_level(level);
        model.world.exclusive(model.run, "a/b", 60_000).unwrap();
        let mut claim = |key: &str, order: u8| {
            let claim = json!({
                "key": key, "resource": "a/b", "action": "refund", "command": {"$gateway": order},
                "business_key": order.to_string(), "needs_approval": false, "needs_subtree": false,
            });
            let (id, fingerprint) = (model.world.id(), format!("sha256:{order:064}").parse().unwrap());
            let ids = (OperationId::from_bits(id), ApprovalId::from_bits(id));
            let request =
                GatewayRequest::Claim(model.run, serde_json::from_value(claim).unwrap(), fingerprint, ids);
            let status = model.call(request);
            model.world.state.check_invariants().unwrap();
            status.map(|status| status.operation.unwrap().id)
        };
        let first = claim("k1", 1);
        assert_eq!([claim("k2", 1), claim("k2", 1)], [first; 2]);
        assert_eq!(claim("k2", 2).is_none(), is_bound);
    }
}

#[test]
fn an_unadmitted_run_keeps_the_wording_of_0_1_1_until_all_members_are_upgraded() {
    for (level, reason) in
        [(level::CONSOLE, "its approval ran out"), (level::FIDELITY, "its approval expired or was voided")]
    {
        let Model { mut world, planner, .. } = Model::at_level(level);
        let rule = json!({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"});
        let policies = serde_json::from_value(json!({"rules": [rule]})).unwrap();
        let put = ringfence_core::OperationRequest::PutPolicies { expected: 0, policies };
        let admin = world.token("t", "admin", "root");
        world.ask(admin, None, RequestKind::Operation(Box::new(put))).reply.unwrap();
        world.create_run(planner, 3_600_000);
        assert_eq!(State::from_bytes(&world.state.to_bytes()).as_ref(), Ok(&world.state));

        world.tick(600_000);
        let bytes = world.state.to_bytes();
        let count =
            |text: &str| bytes.windows(text.len()).filter(|window| *window == text.as_bytes()).count();
        // The operation always stores the released sentence, and the run stores `reason`.
        assert_eq!(count(reason), if level == level::CONSOLE { 2 } else { 1 }, "level {level}");
        assert_eq!(State::from_bytes(&bytes).as_ref(), Ok(&world.state));
    }
}
