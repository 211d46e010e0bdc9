//! Leases, waits and jobs during a freeze.
use super::{support::*, *};
use ringfence_core::{FreezeExtent, FreezeRequest, GatewayRequest, NewJob, UnfreezeRequest, level};
use ringfence_protocol::{
    ErrorCode,
    api::{FreezeStatus, MAX_FREEZES},
    gateway::GatewayFreeze,
};

pub(super) fn freeze_request(frozen: bool, scopes: &[&str]) -> RequestKind {
    freeze_for("incident", frozen, scopes)
}

fn gateway_freeze_for(reason: &str) -> RequestKind {
    let freeze = GatewayFreeze { frozen: true, reason: reason.parse().unwrap() };
    RequestKind::Gateway(Box::new(GatewayRequest::Freeze(freeze)))
}

fn freeze_for(reason: &str, frozen: bool, scopes: &[&str]) -> RequestKind {
    let scopes = scopes.iter().map(|scope| scope.parse().unwrap()).collect();
    RequestKind::Freeze(Box::new(FreezeRequest { frozen, reason: reason.parse().unwrap(), scopes }))
}

impl Stage {
    fn ask_as_admin(&mut self, request: RequestKind) -> Result<Success, Refusal> {
        self.world.ask(self.admin, None, request).reply
    }

    fn freeze_status(&self) -> FreezeStatus {
        let tenant = self.world.state.subject(&self.admin).unwrap().tenant.unwrap();
        self.world.state.freeze_status(&tenant)
    }

    fn unfreeze(&mut self, number: u64, extent: FreezeExtent) -> Result<Success, Refusal> {
        let request = UnfreezeRequest { number, reason: "over".parse().unwrap(), extent };
        self.ask_as_admin(RequestKind::unfreeze_at(self.world.state.level(), request, false))
    }

    pub(super) fn set_freeze(&mut self, frozen: bool, scopes: &[&str]) -> Success {
        let reply = self.world.ask(self.admin, None, freeze_request(frozen, scopes)).reply.unwrap();
        self.world.state.check_invariants().unwrap();
        reply
    }

    /// Renews the first run's lease each second without progress, and keeps the waiters alive. Returns the events.
    fn idle(&mut self, seconds: u64, lease: LeaseId, waiting: &[LeaseId]) -> Vec<Event> {
        let mut events = Vec::new();
        for _ in 0..seconds {
            events.extend(self.pass(1000, waiting).into_iter().map(|(_, event)| event));
            self.renew(0, lease, None).ok();
        }
        self.world.state.check_invariants().unwrap();
        events
    }

    fn is_frozen(&self, lease: LeaseId) -> bool {
        self.read(lease).frozen.is_some()
    }
}

#[test]
fn a_freeze_stops_the_leases_that_can_write_its_scope() {
    let mut stage = current_stage(4);
    let inside = stage.holds(0, &["shop/a/1", "other/x"], Terms::ttl(HOUR)).id;
    let outside = stage.holds(1, &["shop/ab"], Terms::ttl(HOUR)).id;
    let reader = held(stage.ask(2, &[entry("shop/a/2", Mode::Shared)], Terms::ttl(HOUR), None).unwrap()).id;

    stage.set_freeze(true, &["shop/a/**"]);
    let later = stage.holds(3, &["shop/a/3"], Terms::ttl(HOUR));
    assert_eq!(later.frozen.unwrap().as_str(), "incident");
    assert_eq!([inside, outside, reader].map(|lease| stage.is_frozen(lease)), [true, false, false]);

    // Lifting one freeze leaves the other.
    stage.set_freeze(true, &[]);
    stage.set_freeze(false, &["shop/a/**"]);
    assert!(stage.is_frozen(outside));
    stage.set_freeze(false, &[]);
    assert!(!stage.is_frozen(inside) && !stage.is_frozen(outside));
}

#[test]
fn a_retried_freeze_changes_nothing_and_needs_its_level() {
    let mut stage = current_stage(0);
    assert_eq!(
        [true, true, false, false].map(|it| stage.set_freeze(it, &[]).replayed),
        [false, true, false, true]
    );

    let mut stage = stage_at(level::QUEUE, 0);
    let refusal = stage.world.ask(stage.admin, None, freeze_request(true, &[])).reply.unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::InvalidTransition);
}

#[test]
fn a_second_freeze_of_a_scope_has_its_own_reason_and_outlasts_the_first() {
    let mut stage = current_stage(1);
    let lease = stage.holds(0, &["shop/a"], Terms::ttl(HOUR)).id;
    for reason in ["refunds", "prices", "refunds"] {
        stage.ask_as_admin(freeze_for(reason, true, &["shop/**", "shop/**"])).unwrap();
    }
    let [first, second] = <[_; 2]>::try_from(stage.freeze_status().freezes).unwrap();
    assert_eq!([first.reason.as_str(), second.reason.as_str()], ["refunds", "prices"]);
    assert_eq!(first.created_by, stage.world.state.subject(&stage.admin).unwrap().principal);

    let extent = FreezeExtent::Scope("shop/**".parse().unwrap());
    assert_eq!(
        [(); 2].map(|()| stage.unfreeze(first.number, extent.clone()).unwrap().replayed),
        [false, true]
    );
    assert_eq!(stage.read(lease).frozen, Some(second.reason));
    stage.unfreeze(second.number, extent).unwrap();
    assert!(!stage.is_frozen(lease));
    stage.world.state.check_invariants().unwrap();
}

#[test]
fn at_the_earlier_level_a_second_freeze_replaces_the_reason_and_can_be_lifted() {
    let mut stage = stage_at(level::HANDOFF, 0);
    for reason in ["refunds", "prices"] {
        stage.ask_as_admin(freeze_for(reason, true, &["shop/**"])).unwrap();
    }
    let [only] = <[_; 1]>::try_from(stage.freeze_status().freezes).unwrap();
    assert_eq!((only.reason.as_str(), only.created_by), ("prices", None));

    stage.unfreeze(only.number, FreezeExtent::Scope(only.scope.unwrap())).unwrap();
    assert_eq!(stage.freeze_status(), FreezeStatus::default());
}

#[test]
fn each_freeze_of_gateway_calls_is_lifted_by_its_number_also_one_from_before_the_upgrade() {
    let mut stage = stage_at(level::HANDOFF, 0);
    stage.ask_as_admin(gateway_freeze_for("maintenance")).unwrap();
    stage.world.apply(Request::RaiseLevel(level::supported()));
    assert_eq!(
        [(); 2].map(|()| stage.ask_as_admin(gateway_freeze_for("leak")).unwrap().replayed),
        [false, true]
    );

    let [old, new] = <[_; 2]>::try_from(stage.freeze_status().gateway_freezes).unwrap();
    assert_eq!((old.reason.as_str(), old.since, old.created_by), ("maintenance", None, None));
    assert!(new.since.is_some() && new.created_by.is_some());

    stage.unfreeze(old.number, FreezeExtent::Gateway).unwrap();
    assert_eq!(stage.freeze_status().gateway, Some(new.reason));
    stage.unfreeze(new.number, FreezeExtent::Gateway).unwrap();
    assert_eq!(stage.freeze_status(), FreezeStatus::default());
}

#[test]
fn the_limit_of_freezes_never_keeps_the_tenant_from_being_frozen() {
    let mut stage = current_stage(0);
    let scopes: Vec<_> = (0..MAX_FREEZES).map(|index| format!("shop/{index}")).collect();
    stage.set_freeze(true, &scopes.iter().map(String::as_str).collect::<Vec<_>>());

    let refusal = stage.ask_as_admin(freeze_for("another", true, &["shop/0"])).unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::LimitExceeded);
    assert!(stage.set_freeze(true, &["shop/0"]).replayed);
    assert!(!stage.set_freeze(true, &[]).replayed);
}

#[test]
fn the_gateways_command_does_not_lift_a_freeze_of_all_agents() {
    let mut stage = current_stage(0);
    stage.set_freeze(true, &[]);
    let lift = serde_json::from_value(serde_json::json!({"frozen": false, "reason": "over"})).unwrap();
    let request = RequestKind::Gateway(Box::new(GatewayRequest::Freeze(lift)));
    assert_eq!(
        stage.world.ask(stage.admin, None, request).reply.unwrap_err().code(),
        ErrorCode::InvalidTransition
    );
}

#[test]
fn stall_and_hold_limits_continue_where_they_paused() {
    let limits = [
        (Terms { stall_ms: Some(10_000), ..Terms::ttl(5000) }, EndReason::Stalled),
        (Terms { max_hold_ms: Some(10_000), ..Terms::ttl(5000) }, EndReason::MaxHold),
    ];
    for (terms, reason) in limits {
        let mut stage = current_stage(1);
        let lease = stage.holds(0, &["svc/a"], terms).id;
        stage.idle(4, lease, &[]);
        stage.set_freeze(true, &["svc/a"]);
        assert_eq!(stage.idle(30, lease, &[]), []);

        stage.set_freeze(false, &[]);
        assert_eq!(stage.idle(5, lease, &[]), []);
        assert_eq!(ended(&stage.idle(3, lease, &[])), [(lease, reason)]);
    }
}

#[test]
fn a_dead_holders_lease_and_the_limits_of_other_scopes_still_end() {
    let mut stage = current_stage(2);
    let other = stage.holds(0, &["svc/b"], Terms { stall_ms: Some(10_000), ..Terms::ttl(5000) }).id;
    let dead = stage.holds(1, &["svc/a"], Terms::ttl(5000)).id;
    stage.set_freeze(true, &["svc/a"]);
    assert_eq!(ended(&stage.idle(11, other, &[])), [(dead, EndReason::Expired), (other, EndReason::Stalled)]);
}

#[test]
fn waiters_keep_their_positions_also_behind_a_frozen_holder() {
    let mut stage = current_stage(4);
    let holder = stage.holds(0, &["svc/a", "svc/b"], Terms::ttl(5000)).id;
    let early = [stage.waits(1, &["svc/a"], 5000), stage.waits(2, &["svc/b"], 5000)];
    stage.set_freeze(true, &["svc/a"]);
    let waiters = [early[0], early[1], stage.waits(3, &["svc/b"], 5000)];

    assert_eq!(stage.idle(30, holder, &waiters), []);
    assert_eq!(waiters.map(|lease| stage.world.state.queue_position(lease)), [1, 1, 2]);
    assert!(stage.world.state.is_wait_extended(waiters[2]));

    stage.set_freeze(false, &[]);
    assert_eq!(stage.idle(4, holder, &waiters), []);
    stage.idle(3, holder, &waiters);
    assert_eq!(waiters.map(|lease| stage.state(lease)), [LeaseState::Ended; 3]);
}

#[test]
fn a_job_keeps_its_reservation_and_its_lifetime() {
    let mut stage = current_stage(0);
    let job = NewJob { lifetime_ms: HOUR, ..stage.new_job("refund", &["svc/a"], &[], 0) };
    stage.assign_strict(&job).unwrap();
    stage.set_freeze(true, &["svc/**"]);

    assert_eq!(stage.world.tick(2 * DAY).events, []);
    let worker = stage.take_strict(job.id, 5000);
    assert!(worker.frozen.is_some());
    // The worker dies, so the write set is reserved again.
    stage.world.tick(5000);
    assert_eq!(stage.world.tick(2 * DAY).events, []);

    stage.set_freeze(false, &[]);
    assert!((HOUR..=HOUR + 1000).contains(&stage.run_expires_in_ms(job.id)));
    assert_eq!(stage.take_strict(job.id, 5000).frozen, None);
}
