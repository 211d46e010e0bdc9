//! Retention of ended leases and reporting of conflicts.
use crate::world::{World, acquire_operation, entry, lease_of};
use ringfence_core::{Actor, LeaseFilter, Now, Refusal, RequestKind, limits};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Timestamp, TokenId,
    api::{LeaseState, Previous},
};

const HOUR: u64 = 3_600_000;

fn runs(number: usize) -> (World, Actor, Vec<RunId>) {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let runs = (0..number).map(|_| world.create_run(planner, HOUR)).collect();
    (world, planner, runs)
}

fn of(previous: &[Previous]) -> Vec<LeaseId> {
    previous.iter().map(|previous| previous.lease).collect()
}

#[test]
fn unclean_end_is_reported_only_to_the_next_holder() {
    let (mut world, _, runs) = runs(4);
    let optimistic = |world: &mut World, run, ttl| {
        world.acquire(run, &[entry("svc/orders", Mode::Optimistic)], ttl).unwrap()
    };
    let lost = optimistic(&mut world, runs[0], 1000);
    world.tick(1000);
    let second = optimistic(&mut world, runs[1], 50_000);
    assert_eq!(of(&second.previous), [lost.id]);
    let third = optimistic(&mut world, runs[2], 50_000);
    assert_eq!(of(&third.previous), [], "the second one has held it since");
}

#[test]
fn duplicate_secret_does_not_create_a_second_token() {
    let mut world = World::new();
    let make = |world: &mut World, tenant: &str, id: u128| {
        let operation = RequestKind::CreateToken {
            id: TokenId::from_bits(id),
            tenant: Some(tenant.parse().unwrap()),
            role: "admin".parse::<ringfence_protocol::Role>().unwrap().into(),
            name: "root".parse().unwrap(),
            secret_hash: [9; 32],
        };
        world.ask(Actor::Operator, None, operation).reply
    };
    make(&mut world, "t1", 900).unwrap();
    let second = make(&mut world, "t2", 901);
    // The secret still identifies the original token, and every listed token is usable.
    assert_eq!(world.state.token_by_hash(&[9; 32]), Some(TokenId::from_bits(900)));
    assert!(second.is_err());
}

#[test]
fn retried_release_does_not_affect_the_next_holder() {
    let (mut world, _, runs) = runs(2);
    let first = world.exclusive(runs[0], "svc/orders", 5000).unwrap();
    let released = world.release(Actor::Run(runs[0]), first.id).unwrap();
    let next = world.exclusive(runs[1], "svc/orders", 5000).unwrap();
    assert_eq!(next.fence.unwrap().get(), first.fence.unwrap().get() + 1);
    assert_eq!(world.release(Actor::Run(runs[0]), first.id).unwrap().reason, released.reason);
    assert_eq!(world.renew(Actor::Run(runs[1]), next.id).unwrap().state, LeaseState::Held);
}

#[test]
fn duplicate_id_is_rejected_without_changes() {
    let (mut world, _, runs) = runs(2);
    let operation =
        |scope| acquire_operation(LeaseId::from_bits(7777), None, &[entry(scope, Mode::Exclusive)], 5000);
    let first = lease_of(world.ask(Actor::Run(runs[0]), None, operation("svc/a")).reply.unwrap().reply);
    let before = world.state.to_bytes();
    let again = world.ask(Actor::Run(runs[1]), None, operation("svc/b")).reply;
    assert_eq!(again, Err(Refusal::IdTaken));
    assert_eq!(world.state.to_bytes(), before);
    world.release(Actor::Run(runs[0]), first.id).unwrap();
}

#[test]
fn leases_in_any_state_can_be_filtered_by_run_and_scope() {
    let (mut world, planner, runs) = runs(2);
    let ended = world.exclusive(runs[0], "svc/orders", 5000).unwrap();
    world.release(Actor::Run(runs[0]), ended.id).unwrap();
    let held = world.exclusive(runs[1], "svc/orders/eu", 5000).unwrap();
    let other = world.exclusive(runs[0], "svc/other", 5000).unwrap();
    let reader = world.state.subject(&planner).unwrap();
    let now = Now { log_ms: world.log_ms, wall: Timestamp::from_unix_ms(0) };
    let find = |filter: LeaseFilter| {
        let found = world.state.read_leases(&reader, &filter, None, now).unwrap();
        found.map(|lease| lease.id).collect::<Vec<_>>()
    };
    let scope = Some("svc/orders/**".parse().unwrap());
    assert_eq!(find(LeaseFilter { scope: scope.clone(), ..LeaseFilter::default() }), [ended.id, held.id]);
    let over = Some(LeaseState::Ended);
    assert_eq!(find(LeaseFilter { scope, state: over, ..LeaseFilter::default() }), [ended.id]);
    assert_eq!(find(LeaseFilter { run: Some(runs[0]), ..LeaseFilter::default() }), [ended.id, other.id]);
    assert_eq!(find(LeaseFilter { run: Some(RunId::from_bits(5)), ..LeaseFilter::default() }), []);
}

#[test]
fn conflict_lists_at_most_100_blockers_and_reports_truncation() {
    let (mut world, _, runs) = runs(2);
    for at in 0..150 {
        world.exclusive(runs[0], &format!("svc/orders/{at}"), 5000).unwrap();
    }
    let refused = world.exclusive(runs[1], "svc/orders/**", 5000);
    let Err(Refusal::Conflict { conflicts, truncated, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!((conflicts.len(), truncated), (100, true));
}

#[test]
fn tenant_is_a_namespace_and_not_a_scope_prefix() {
    let mut world = World::new();
    for (tenant, scope) in [("t1", "a:b/c"), ("t1.a", "b/c"), ("t1-a", "a:b/c")] {
        let planner = world.token(tenant, "orchestrator", "planner");
        let run = world.create_run(planner, HOUR);
        world.exclusive(run, scope, 5000).unwrap();
    }
}

#[test]
fn an_unencrypted_journal_is_exported_only_while_it_has_one_tenant() {
    let (mut world, ..) = runs(1);
    let auditor = world.token("default", "auditor", "reader");
    let export =
        |world: &World, is_open| world.state.export_audit(&world.state.subject(&auditor).unwrap(), is_open);
    assert_eq!(export(&world, true), Ok(None));

    let other = world.token("other", "orchestrator", "planner");
    world.create_run(other, HOUR);
    assert!(matches!(export(&world, true), Err(Refusal::Forbidden(_))));
    assert_eq!(export(&world, false), Ok(Some("default".parse().unwrap())));
}

#[test]
fn leases_of_another_tenants_run_are_never_listed() {
    let (mut world, _, runs) = runs(1);
    world.exclusive(runs[0], "svc/secret-project", 5000).unwrap();
    let stranger = world.token("other", "auditor", "reader");
    // The other tenant must exist.
    let theirs = world.token("other", "orchestrator", "planner");
    world.create_run(theirs, HOUR);
    let reader = world.state.subject(&stranger).unwrap();
    let now = Now { log_ms: world.log_ms, wall: Timestamp::from_unix_ms(0) };
    for state in [None, Some(LeaseState::Held), Some(LeaseState::Ended)] {
        let filter = LeaseFilter { run: Some(runs[0]), state, ..LeaseFilter::default() };
        assert_eq!(world.state.read_leases(&reader, &filter, None, now).unwrap().next(), None, "{state:?}");
    }
}

#[test]
fn ended_leases_over_the_entry_limit_are_evicted_oldest_first() {
    let (mut world, _, runs) = runs(1);
    let mut first = None;
    let mut last = None;
    for _ in 0..=limits::MAX_ENDED_ENTRIES / 256 {
        let entries: Vec<_> = (0..256).map(|at| entry(&format!("svc/{at}"), Mode::Exclusive)).collect();
        let lease = world.acquire(runs[0], &entries, 5000).unwrap();
        world.release(Actor::Run(runs[0]), lease.id).unwrap();
        first = first.or(Some(lease.id));
        last = Some(lease.id);
        world.log_ms += 1;
    }
    world.tick(0);
    let forgotten = world.release(Actor::Run(runs[0]), first.unwrap());
    assert!(matches!(forgotten, Err(Refusal::NotFound(_))), "{forgotten:?}");
    assert!(world.release(Actor::Run(runs[0]), last.unwrap()).is_ok());
}

#[test]
fn unclean_end_is_retained_while_the_grant_may_be_valid() {
    let (mut world, planner, runs) = runs(2);
    let released = world.exclusive(runs[0], "svc/a", HOUR).unwrap();
    world.release(Actor::Run(runs[0]), released.id).unwrap();
    let lost = world.exclusive(runs[1], "svc/b", HOUR / 2).unwrap();
    world.tick(HOUR / 2);
    world.tick(HOUR / 2);
    let reader = world.state.subject(&planner).unwrap();
    let now = Now { log_ms: world.log_ms, wall: Timestamp::from_unix_ms(world.wall_ms) };
    let known = [released, lost].map(|lease| world.state.read_lease(&reader, lease.id, now).is_ok());
    assert_eq!(known, [false, true]);
}
