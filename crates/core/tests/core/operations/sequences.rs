//! Random approval sequences. In any order of events, an approval is valid for only one body, principal and
//! version, can be used once, and expires.
use super::{Stage, deploy, with};
use proptest::prelude::*;
use ringfence_core::{Actor, OperationRequest, RequestKind};
use ringfence_protocol::{OperationId, TokenId, api::Ending};
use serde_json::json;

const BODIES: [&str; 2] = ["a", "b"];
const PENDING: u64 = 600_000;

#[derive(Debug, Clone)]
enum Step {
    Claim { principal: usize, key: usize, body: usize, version: usize },
    Approve { which: usize, body: usize, approver: usize, valid_ms: u64 },
    Start { which: usize, own: bool },
    Complete { which: usize },
    Write { version: usize },
    Pass { ms: u64 },
    Revoke { approver: usize },
}

/// State of an approval.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Yes {
    Awaited { until: u64 },
    Given { until: u64, by: usize },
    Void { until: u64 },
    Used,
}

/// Expected state of an operation.
#[derive(Debug, Clone)]
struct Kept {
    id: OperationId,
    principal: usize,
    key: usize,
    body: usize,
    version: usize,
    yes: Yes,
    /// Times of the latest approval request and of the start.
    asked: u64,
    began: u64,
    is_canceled: bool,
    is_over: bool,
}

struct World {
    stage: Stage,
    approvers: Vec<Actor>,
    revoked: [bool; 2],
    kept: Vec<Kept>,
    began: usize,
}

impl World {
    fn new() -> Self {
        let mut stage = Stage::new();
        stage.put(0, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
        let approvers = ["bob", "carol"].map(|name| stage.world.token("default", "approver", name)).to_vec();
        Self { stage, approvers, revoked: [false; 2], kept: Vec::new(), began: 0 }
    }

    fn principal(&self, number: usize) -> Actor {
        if number == 0 { self.stage.planner } else { self.stage.other }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Claim { principal, key, body, version } => self.claim(principal, key, body, version),
            Step::Approve { which, body, approver, valid_ms } => {
                self.approve(which, body, approver, valid_ms);
            }
            Step::Start { which, own } => self.start(which, own),
            Step::Complete { which } => self.complete(which),
            Step::Write { version } => self.write(version),
            Step::Pass { ms } => self.pass(ms),
            Step::Revoke { approver } => {
                let Actor::Token(id) = self.approvers[approver] else { panic!() };
                let id = TokenId::from_bits(id.bits());
                self.stage.world.ask(Actor::Operator, None, RequestKind::RevokeToken { id }).reply.unwrap();
                self.revoked[approver] = true;
                self.overtake(|kept| matches!(kept.yes, Yes::Given { by, .. } if by == approver));
            }
        }
    }

    fn claim(&mut self, principal: usize, key: usize, body: usize, version: usize) {
        let request = with(deploy(BODIES[body]), |spec| {
            spec.expected_version = Some(version.to_string().parse().unwrap());
        });
        let (until, asked) = (self.stage.world.log_ms + PENDING, self.stage.world.wall_ms);
        let claimed = self.stage.claim(self.principal(principal), &format!("k{key}"), request);
        let revoked = self.revoked;
        let known = self.kept.iter_mut().find(|kept| (kept.principal, kept.key) == (principal, key));
        let Some(known) = known else {
            let (id, yes) = (claimed.unwrap().id, Yes::Awaited { until });
            self.kept.push(Kept {
                id,
                principal,
                key,
                body,
                version,
                yes,
                asked,
                began: 0,
                is_canceled: false,
                is_over: false,
            });
            return;
        };
        assert_eq!(claimed.is_ok(), known.body == body, "another body is another meaning");
        let is_good = match known.yes {
            Yes::Awaited { .. } => true,
            Yes::Given { by, .. } => !revoked[by],
            Yes::Void { .. } | Yes::Used => false,
        };
        let waits = known.yes != Yes::Used && !known.is_canceled;
        if known.body == body && waits && (known.version != version || !is_good) {
            (known.version, known.yes, known.asked) = (version, Yes::Awaited { until }, asked);
        }
    }

    fn approve(&mut self, which: usize, body: usize, approver: usize, valid_for_ms: u64) {
        let Some(which) = which.checked_rem(self.kept.len()) else { return };
        let kept = self.kept[which].clone();
        let shown = self.stage.operation(kept.id);
        let other = self.kept.iter().find(|other| other.body == body).map(|other| other.id);
        let fingerprint = self.stage.operation(other.unwrap_or(kept.id)).fingerprint;
        let is_shown = fingerprint == shown.fingerprint;
        let request =
            OperationRequest::Approve { approval: shown.approval.unwrap(), fingerprint, valid_for_ms };
        let approved = self.stage.ask(self.approvers[approver], None, request);
        let until = self.stage.world.log_ms + valid_for_ms;
        let may = is_shown && !self.revoked[approver];
        if may && matches!(kept.yes, Yes::Awaited { .. }) {
            approved.unwrap();
            self.kept[which].yes = Yes::Given { until, by: approver };
        } else if !may || matches!(kept.yes, Yes::Void { .. }) {
            assert!(approved.is_err(), "{approved:?}");
        }
    }

    /// Checks that the operation starts if and only if it has a valid, matching approval from an authorized
    /// approver.
    fn start(&mut self, which: usize, own: bool) {
        let Some(which) = which.checked_rem(self.kept.len()) else { return };
        let kept = self.kept[which].clone();
        let principal = if own { kept.principal } else { 1 - kept.principal };
        // Both principals have a run and a lease of their own.
        let started = if principal == 0 {
            self.stage.start(self.stage.planner, kept.id)
        } else {
            let run = self.stage.world.create_run(self.stage.other, 100_000);
            let lease = Some(self.stage.world.acquire(run, &super::releases(), 3_600_000).unwrap().id);
            let request = OperationRequest::Start { operation: kept.id, lease };
            self.stage.ask(self.stage.other, None, request).map(super::operation)
        };
        let holds = matches!(kept.yes, Yes::Given { by, .. } if !self.revoked[by]);
        assert_eq!(started.is_ok(), holds && kept.principal == principal, "{kept:?}: {started:?}");
        if started.is_ok() {
            (self.kept[which].yes, self.kept[which].began) = (Yes::Used, self.stage.world.wall_ms);
            self.began += 1;
        }
    }

    fn complete(&mut self, which: usize) {
        let Some(kept) = self.kept.get(which).cloned().filter(|kept| kept.yes == Yes::Used && !kept.is_over)
        else {
            return;
        };
        self.stage.complete(self.principal(kept.principal), kept.id, Ending::Succeeded).unwrap();
        self.kept[which].is_over = true;
        // Approvals requested before this operation started, or for the version it replaced, are stale.
        self.overtake(|other| other.asked <= kept.began || other.version == kept.version);
    }

    /// Replaces a version and submits the target's receipt.
    fn write(&mut self, version: usize) {
        self.stage.tell(&json!({"precondition": version.to_string()}));
        self.overtake(|kept| kept.version == version);
    }

    /// Invalidates approvals whose resource has changed. They must be requested again before the timeout.
    fn overtake(&mut self, has_moved: impl Fn(&Kept) -> bool) {
        let until = self.stage.world.log_ms + PENDING;
        for kept in self.kept.iter_mut().filter(|kept| has_moved(kept)) {
            if matches!(kept.yes, Yes::Awaited { .. } | Yes::Given { .. }) {
                kept.yes = Yes::Void { until };
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        self.stage.world.wall_ms += ms;
        self.stage.world.tick(ms);
        let now = self.stage.world.log_ms;
        for kept in &mut self.kept {
            if let Yes::Awaited { until } | Yes::Given { until, .. } | Yes::Void { until } = kept.yes
                && until <= now
            {
                (kept.yes, kept.is_canceled) = (Yes::Void { until }, true);
            }
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    let two = || 0..2_usize;
    let valid = prop_oneof![Just(1000_u64), Just(60_000), Just(900_000)];
    prop_oneof![
        12 => (two(), two(), prop_oneof![4 => Just(0_usize), 1 => Just(1)], prop_oneof![4 => Just(0_usize), 1 => Just(1)])
            .prop_map(|(principal, key, body, version)| Step::Claim { principal, key, body, version }),
        16 => (0..4_usize, two(), two(), valid)
            .prop_map(|(which, body, approver, valid_ms)| Step::Approve { which, body, approver, valid_ms }),
        16 => (0..4_usize, prop::bool::weighted(0.8)).prop_map(|(which, own)| Step::Start { which, own }),
        4 => (0..4_usize).prop_map(|which| Step::Complete { which }),
        2 => two().prop_map(|version| Step::Write { version }),
        4 => prop_oneof![Just(999_u64), Just(1000), Just(30_000), Just(600_000)].prop_map(|ms| Step::Pass { ms }),
        1 => two().prop_map(|approver| Step::Revoke { approver }),
    ]
}

#[test]
fn operation_starts_only_with_a_matching_valid_unused_approval() {
    let began = std::cell::Cell::new(0);
    let config = ProptestConfig { cases: 600, ..ProptestConfig::default() };
    proptest!(config, |(steps in prop::collection::vec(step(), 10..60))| {
        let mut world = World::new();
        for step in &steps {
            world.step(step);
        }
        began.set(began.get() + world.began);
    });
    assert!(began.get() > 400, "only {} operations began: that shows little", began.get());
}
