//! A log with the rejections of a gateway write, and every other event for which `apply` stores a text or a cause.
//!
//! Its digests are pinned, so add new cases only for an unreleased level.
use crate::{
    gateway::{self, ClientWrite, GATEWAY, call, read},
    world::{World, entry, key, run_operation},
};
use ringfence_core::{
    Actor, BreakGlassRequest, Command, GatewayRequest, OperationRequest, Recovery, Request, RequestKind,
    Terms, level, limits,
};
use ringfence_protocol::{
    ApprovalId, LeaseId, Mode, OperationId, RunId,
    gateway::{AttemptOutcome, GatewayFreeze, GatewayWrite, ReadCheck, WriteEffect},
    refusal::{Limit, Refusal, Violation},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

struct Recorder {
    world: World,
    planner: Actor,
    admin: Actor,
    approver: Actor,
    policy_version: u64,
}

/// Returns the log of a cluster at a feature level, which must be at least 9.
pub fn log(level: u32) -> Vec<Command> {
    let mut world = World::recording();
    world.apply(Request::RaiseLevel(level::CONSOLE));
    gateway::create_token(&mut world);
    let [planner, admin, approver] = ["orchestrator", "admin", "approver"].map(|it| world.token("t", it, it));
    let mut recorder = Recorder { world, planner, admin, approver, policy_version: 0 };
    let [a, b] = [(); 2].map(|()| recorder.run(None));
    recorder.reject(a, "files/early", "invalid_transition");
    recorder.world.apply(Request::RaiseLevel(level));
    recorder.invalid_requests(a);
    recorder.credentials(a);
    recorder.stale_reads(a, b);
    recorder.leases(a, b);
    recorder.unknown_outcomes(a, b);
    recorder.explicit_operations(a, b);
    recorder.policies(a);
    recorder.approvals(a);
    recorder.world.log.unwrap()
}

/// Returns the other rejections that a write can store. Most need a full table or a lagging index.
pub fn rare() -> Vec<Refusal> {
    let (operation, lease, run) = (OperationId::from_bits(1), LeaseId::from_bits(2), RunId::from_bits(3));
    let stale = |change| json!({"Write": {"resource": "a/b", "cause": {"StaleRead": [change, null]}}});
    let general: Vec<Refusal> = parse(json!([
        "NotReady", "FingerprintConflict", "RequestRecordsFull", {"NotFound": "Run"}, {"NotFound": "Lease"},
        {"NotFound": "Operation"}, {"OutOfScope": "a/b"}, {"LeaseEnded": {"lease": lease, "reason": "expired"}},
    ]));
    let of_operations: Vec<_> = parse(json!([
        "KeyRetired", "Full", "LookupOutdated", {"OutcomeUnknown": operation}, {"StaleVersion": "a/b"},
        {"InProgress": {"operation": operation, "state": "running", "resource": "a/b"}},
        {"Approval": "Required"}, {"Approval": "Pending"}, {"Approval": "Denied"}, {"Approval": "Expired"},
        {"Approval": "Consumed"}, {"Approval": {"Overtaken": {"operation": operation, "resource": "a/b"}}},
        stale(Value::Null), stale(json!({"operation": operation, "run": run, "at": "2024-01-01T00:00:00.000Z"})),
    ]));
    let limits: Vec<Limit> = parse(json!([
        {"LeasesPerRun": 1}, {"Leases": 1}, {"Entries": 1}, "Fences", {"Waiters": 1}, {"WaitersPerScope": [1, "a/b"]},
        {"LeaseShare": [2, 1]}, {"EntryShare": [2, 1]}, {"WaiterShare": [2, 1]}, {"UndeliveredWrites": 1},
    ]));
    let violations = [
        Refusal::Forbidden(Violation::OtherOwner(operation, "admin:a".parse().unwrap()).into()),
        Refusal::InvalidTransition(Violation::NotGranted(lease).into()),
    ];
    let of_operations = of_operations.into_iter().map(Refusal::Operation);
    general
        .into_iter()
        .chain(of_operations)
        .chain(limits.into_iter().map(Refusal::from))
        .chain(violations)
        .collect()
}

impl Recorder {
    fn run(&mut self, allow: Option<&[&str]>) -> RunId {
        let id = RunId::from_bits(self.world.id());
        self.world.ask(self.planner, None, run_operation(id, allow, HOUR_MS)).reply.unwrap();
        id
    }

    fn write(&mut self, run: RunId, resource: &str) -> ClientWrite {
        let number = self.world.id().try_into().unwrap();
        ClientWrite::new(run, number, resource, number)
    }

    fn start(&mut self, run: RunId, resource: &str, change: impl Fn(&mut GatewayWrite)) -> ClientWrite {
        let mut write = self.write(run, resource);
        change(&mut write.write);
        write.step(&mut self.world).unwrap();
        write
    }

    /// If the write has to wait, the gateway gives up.
    #[track_caller]
    fn expect(&mut self, mut write: ClientWrite, code: &str) {
        let result = write.step(&mut self.world).and_then(|_| {
            write.write.withdrawal = "gave up".parse().ok();
            write.step(&mut self.world)
        });
        assert_eq!(result.unwrap_err().error.as_str(), code);
    }

    #[track_caller]
    fn reject_changed(&mut self, run: RunId, resource: &str, code: &str, change: impl Fn(&mut GatewayWrite)) {
        for has_key in [false, true] {
            let mut write = self.write(run, resource);
            write.write.has_key = has_key;
            change(&mut write.write);
            self.expect(write, code);
        }
    }

    #[track_caller]
    fn reject(&mut self, run: RunId, resource: &str, code: &str) {
        self.reject_changed(run, resource, code, |_| {});
    }

    #[track_caller]
    fn operate(&mut self, actor: Actor, request: OperationRequest) {
        let key = key(&format!("direct-{}", self.world.id()), 0);
        self.world.ask(actor, Some(key), RequestKind::Operation(Box::new(request))).reply.unwrap();
    }

    fn set_policies(&mut self, policies: Value) {
        let (expected, policies) = (self.policy_version, parse(policies));
        self.operate(self.admin, OperationRequest::PutPolicies { expected, policies });
        self.policy_version += 1;
    }

    fn claim(&mut self, run: RunId, spec: Value) -> OperationId {
        let bits = self.world.id();
        let (id, approval) = (OperationId::from_bits(bits), ApprovalId::from_bits(bits));
        let fingerprint = format!("sha256:{bits:064x}").parse().unwrap();
        self.operate(
            Actor::Run(run),
            OperationRequest::Claim { id, approval, fingerprint, spec: parse(spec) },
        );
        id
    }

    fn acquire(&mut self, actor: Actor, scope: &str, terms: Terms, break_glass: Option<BreakGlassRequest>) {
        let (id, write_set) = (LeaseId::from_bits(self.world.id()), vec![entry(scope, Mode::Exclusive)]);
        let attributes = Default::default();
        let request = RequestKind::Acquire { id, run: None, write_set, terms, attributes, break_glass };
        self.world.ask(actor, Some(key(&id.to_string(), 0)), request).reply.unwrap();
    }

    fn invalid_requests(&mut self, run: RunId) {
        let changes: [fn(&mut GatewayWrite); 4] = [
            |write| write.claim.command = parse(json!({})),
            |write| write.claim.action = "*".parse().unwrap(),
            |write| write.timeout_ms = 1,
            |write| write.claim.sources = vec![write.claim.resource.clone(); 1000],
        ];
        for change in changes {
            self.reject_changed(run, "files/a", "invalid_field", change);
        }
        self.reject(run, "files", "scope_too_broad");
        let first = self.start(run, "files/key", |write| write.has_key = true);
        first.report(&mut self.world, AttemptOutcome::Succeeded);
        let reuse = |write: &mut GatewayWrite| write.claim.key.clone_from(&first.write.claim.key);
        self.reject_changed(run, "files/key", "fingerprint_conflict", reuse);
        self.expect(ClientWrite::new(run, first.write.request, "files/id", 0), "internal");
    }

    fn credentials(&mut self, run: RunId) {
        let step = self.write(run, "files/a").next_step();
        self.world.ask(self.admin, None, RequestKind::Gateway(Box::new(step))).reply.unwrap_err();
        self.reject(RunId::from_bits(0), "files/a", "unauthenticated");
        let stranger = self.world.token("other", "orchestrator", "stranger");
        let foreign = self.world.create_run(stranger, 1000);
        self.reject(foreign, "files/a", "forbidden");
        self.world.tick(5000);
        self.reject(foreign, "files/a", "credential_expired");
        for (actor, revoke, code) in
            [(self.planner, false, "run_ended"), (self.admin, true, "credential_revoked")]
        {
            let (run, reason) = (self.run(Some(&["files/b"])), "done".parse().unwrap());
            self.reject(run, "files/a", "outside_allowance");
            self.world.ask(actor, None, RequestKind::EndRun { run, revoke, reason }).reply.unwrap();
            self.reject(run, "files/b", code);
        }
        for frozen in [true, false] {
            let freeze = GatewayRequest::Freeze(GatewayFreeze { frozen, reason: "drill".parse().unwrap() });
            self.world.ask(self.admin, None, RequestKind::Gateway(Box::new(freeze))).reply.unwrap();
            if frozen {
                self.reject(run, "files/a", "forbidden");
            }
        }
    }

    fn stale_reads(&mut self, a: RunId, b: RunId) {
        for (resource, written) in [("stale/a", "stale/a"), ("stale/b/child", "stale/b")] {
            read(&mut self.world, a, resource);
            self.start(b, written, |_| {}).report(&mut self.world, AttemptOutcome::Succeeded);
            self.reject(a, resource, "stale_version");
        }
        let require_read = |write: &mut GatewayWrite| write.rules.read_check = ReadCheck::Required;
        self.reject_changed(a, "stale/unread", "precondition_required", require_read);
    }

    fn leases(&mut self, a: RunId, b: RunId) {
        self.acquire(Actor::Run(b), "held/a/1", Terms { lock_delay_ms: 60_000, ..Terms::ttl(1000) }, None);
        self.reject(a, "held/a/1", "write_set_conflict");
        let (waiter, waiting) = (self.run(None), Terms { wait_ms: 1000, ..Terms::ttl(1000) });
        self.acquire(Actor::Run(waiter), "held/a/**", waiting, None);
        self.reject(a, "held/a/2", "write_set_conflict");
        let busy = self.run(None);
        for number in 0..limits::MAX_WAITERS_PER_RUN {
            self.acquire(Actor::Run(busy), &format!("held/a/w{number}"), waiting, None);
        }
        self.reject(busy, "held/a/1", "limit_exceeded");
        self.start(a, "held/a/1", |_| {});
        self.world.tick(20_000);
        self.reject(a, "held/a/1", "write_set_conflict");
        self.reject(b, "held/a/1", "lease_ended");
        self.world.acquire(a, &[entry("held/shared", Mode::Shared)], HOUR_MS).unwrap();
        self.reject(a, "held/shared", "action_not_permitted");
        let emergency = BreakGlassRequest {
            reason: "outage".parse().unwrap(),
            new_run: RunId::from_bits(self.world.id()),
        };
        self.acquire(self.admin, "held/shared", Terms::ttl(1000), Some(emergency));
    }

    fn unknown_outcomes(&mut self, a: RunId, b: RunId) {
        self.world.exclusive(a, "own/x/**", HOUR_MS).unwrap();
        for (name, settle_ms, code) in
            [("a", Some(5000), "operation_in_progress"), ("b", None, "outcome_unknown")]
        {
            let resource = &format!("own/x/{name}");
            let mut write = self.write(a, resource).with_effect(WriteEffect::Replace);
            write.write.rules.settle_ms = settle_ms;
            let mut identical = write.clone();
            identical.write.request = self.world.id().try_into().unwrap();
            write.step(&mut self.world).unwrap();
            self.expect(identical, "operation_in_progress");
            self.reject(a, resource, "operation_in_progress");
            write.report(&mut self.world, AttemptOutcome::Unknown);
            self.reject(a, resource, code);
            write.step(&mut self.world).unwrap();
            write.report(&mut self.world, AttemptOutcome::Succeeded);
            self.reject(a, resource, code);
        }
        self.start(a, "sent/a", |_| {}).report(&mut self.world, AttemptOutcome::NoEffect);
        let GatewayWrite { operation, attempt, .. } = self.start(a, "sent/b", |_| {}).write;
        let report = json!({
            "operation": operation, "resource": "sent/b", "attempt": attempt, "outcome": "unknown", "result": {"status": 502},
        });
        call(&mut self.world, GatewayRequest::Report(parse(report))).unwrap();
        self.start(a, "sent/c", |write| write.withdrawal = "no connection".parse().ok());
        self.start(a, "own/x/late", |_| {});
        self.world.exclusive(b, "sent/d", 1000).unwrap();
        self.start(b, "sent/d", |_| {});
        self.start(a, "sent/e", |_| {});
        self.reject(b, "sent/e", "write_set_conflict");
        self.world.tick(3000);
        self.world.tick(20_000);
    }

    fn explicit_operations(&mut self, a: RunId, b: RunId) {
        let lease = self.world.exclusive(a, "explicit/a", HOUR_MS).unwrap().id;
        let (write, bits) = (self.write(a, "explicit/a").write, self.world.id());
        let ids = (OperationId::from_bits(bits), ApprovalId::from_bits(bits));
        call(&mut self.world, GatewayRequest::Claim(a, write.claim, write.identity, ids)).unwrap();
        let start = parse(json!({
            "operation": ids.0, "attempt": 1, "starts": 0, "timeout_ms": 1000, "resend_within_ms": 0,
            "expected_version": "7", "checks_version": true, "needs_exclusive": false, "needs_grant": false,
        }));
        let start = RequestKind::Gateway(Box::new(GatewayRequest::Start(a, start)));
        self.world.ask(GATEWAY, None, start).reply.unwrap_err();
        self.operate(self.admin, OperationRequest::Cancel { operation: ids.0 });
        let spec = json!({"resource": "explicit/a", "action": "pay", "command": 1, "business_key": "order"});
        let operation = self.claim(b, spec);
        self.operate(
            Actor::Run(a),
            OperationRequest::Recover { operation, lease, recovery: Recovery::Preempt },
        );
    }

    fn policies(&mut self, run: RunId) {
        for (name, value, code) in [
            ("min_segments", json!(3), "scope_too_broad"),
            ("business_key", json!("required"), "invalid_field"),
            ("show", json!(["/missing"]), "invalid_field"),
            ("actions", json!(["Update"]), "invalid_field"),
            ("immutable", json!(["/value"]), "mutable_reference"),
            ("exact", json!(["/value"]), "inexact_number"),
            ("lease", json!("forbidden"), "lease_forbidden"),
        ] {
            self.set_policies(json!({"rules": [{"scope": "ruled/**", name: value}]}));
            self.reject_changed(run, "ruled/a", code, |write| {
                write.claim.command = parse(json!({"$gateway": 1, "value": 0.1}));
                write.claim.needs_subtree = true;
            });
        }
        self.set_policies(json!({"rules": [], "registered": ["known/**"]}));
        self.reject(run, "ruled/a", "scope_unknown");
    }

    fn approvals(&mut self, run: RunId) {
        self.set_policies(json!({"rules": [
            {"scope": "gated/**", "approval": "per_operation", "show": ["/a", "/b"]},
            {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"},
        ]}));
        let command = json!({"a": 1, "b": 2});
        let step = |resource| {
            json!({
                "resource": resource, "action": "set", "command": command, "expected_version": "1",
                "compensation": {"action": "reset", "command": command},
            })
        };
        let spec =
            json!({"resource": "jobs/a", "action": "run", "steps": [step("gated/a"), step("gated/b")]});
        let approval = ApprovalId::from_bits(self.claim(run, spec).bits());
        self.operate(self.approver, OperationRequest::Deny { approval, reason: "no".parse().unwrap() });
        let held = self.run(None);
        self.reject(held, "files/a", "approval_pending");
        self.world.tick(HOUR_MS / 2);
        self.world.tick(48 * HOUR_MS);
    }
}
