//! The chains of a wait, and what the journal gets to know about it.
use super::{support::*, *};
use ringfence_core::{ScopeQuery, level};
use ringfence_protocol::{
    ErrorCode,
    api::{LeaseDetails, LeaseWait, StuckBecause, WaitCauseKind},
};

impl Stage {
    fn wait_of(&self, lease: LeaseId) -> LeaseWait {
        let reader = self.world.state.subject(&self.planner).unwrap();
        self.world.state.explain_lease(&reader, lease, self.now()).unwrap().waits.remove(0)
    }

    /// Returns each link's lease, its depth, and whether it is a root.
    fn chain(&self, lease: LeaseId) -> Vec<(LeaseId, u64, bool)> {
        self.wait_of(lease).blockers.iter().map(|it| (it.conflict.lease, it.depth, it.is_root)).collect()
    }

    /// Queues a request, and returns the details in its event.
    fn queue(&mut self, run: usize, fixed: &[&str], pool: &[&str]) -> Option<Box<LeaseDetails>> {
        let request = self.pool_request(&exclusive(fixed), &exclusive(pool), HOUR);
        let mut events = self.world.ask(Actor::Run(self.runs[run]), None, request).events;
        let Some(Event::Queued { details, .. }) = events.pop() else { panic!("{events:?}") };
        details
    }
}

#[test]
fn the_root_is_the_holder_whose_run_waits_for_nothing() {
    let mut stage = current_stage(4);
    let database = stage.holds(0, &["db/main"], Terms::ttl(HOUR)).id;
    let service = stage.holds(1, &["svc/api"], Terms::ttl(HOUR)).id;
    stage.waits(1, &["db/main"], HOUR);
    let [first, second] = [2, 3].map(|run| stage.waits(run, &["svc/api"], HOUR));

    assert_eq!(stage.chain(first), [(service, 0, false), (database, 1, true)]);
    assert_eq!(stage.chain(second), [(service, 0, false), (database, 1, true), (first, 0, false)]);

    // A list that is filtered by scope has the same root, although the wait that leads there is not in it.
    let (reader, scope) = (stage.world.state.subject(&stage.planner).unwrap(), "svc/api".parse().unwrap());
    let queue = stage.world.state.read_queue(&reader, Some(&scope), None, stage.now()).unwrap();
    let roots = Vec::from_iter(queue.map(|entry| Vec::from_iter(entry.roots.iter().map(|root| root.lease))));
    assert_eq!(roots, [[database], [database]]);
}

#[test]
fn each_waiter_of_a_page_gets_only_its_own_roots() {
    let mut stage = current_stage(5);
    let [a, b, _] = [(0, "db/a"), (1, "db/b"), (2, "svc/api")]
        .map(|(run, scope)| stage.holds(run, &[scope], Terms::ttl(HOUR)).id);
    stage.waits(3, &["db/b", "svc/api"], HOUR);
    stage.waits(2, &["db/a"], HOUR);
    stage.waits(4, &["db/a"], HOUR);

    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let queue = stage.world.state.read_queue(&reader, None, None, stage.now()).unwrap();
    let roots = Vec::from_iter(queue.map(|entry| Vec::from_iter(entry.roots.iter().map(|root| root.lease))));
    assert_eq!(roots, [vec![b, a], vec![a], vec![a]]);
}

#[test]
fn a_chain_leads_through_an_earlier_waiter_to_the_holder_of_another_scope() {
    let mut stage = current_stage(3);
    let holder = stage.holds(0, &["db/main"], Terms::ttl(HOUR)).id;
    let both = stage.waits(1, &["db/main", "svc/api"], HOUR);
    let last = stage.waits(2, &["svc/api"], HOUR);
    assert_eq!(stage.chain(last), [(both, 0, false), (holder, 1, true)]);

    // Nothing blocks a waiter whose client is away, and it still blocks the others.
    stage.step_away(&[both]);
    stage.release(0, holder);
    assert_eq!(stage.chain(last), [(both, 0, true)]);
}

#[test]
fn the_waiters_of_a_pool_are_ahead_of_a_later_request_for_a_member() {
    let mut stage = current_stage(7);
    let holders = [0, 1, 2].map(|run| held(stage.any_of(run, &[], STAGING, 0).unwrap()).id);
    let [a, b, c] = [3, 4, 5].map(|run| waiting(stage.any_of(run, &[], STAGING, HOUR).unwrap()).id);
    let last = stage.waits(6, &["staging/b"], HOUR);

    // The holders of the other members do not block it.
    assert_eq!(stage.chain(last), [(holders[1], 0, true), (a, 0, false), (b, 0, false), (c, 0, false)]);
    assert_eq!(stage.read(last).queue_position, Some(4));
    assert_eq!(stage.chain(a), holders.map(|holder| (holder, 0, true)));

    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let list = |prefix| {
        let query = ScopeQuery { prefix, contains: None, from: "", limit: 10 };
        stage.world.state.read_scopes(&reader, query, stage.now()).unwrap().0
    };
    let waiters = Vec::from_iter(list("staging/")[1].waiters.iter().map(|it| (it.lease, it.position)));
    assert_eq!(waiters, [(a, 1), (b, 2), (c, 3), (last, 4)]);
    assert_eq!(list("")[0].waiting, 4, "a group counts the request for a pool once");
}

#[test]
fn a_wait_records_its_pool_its_first_blockers_and_their_count() {
    let mut stage = current_stage(32);
    let holder = stage.holds(0, &["staging/a", "staging/b"], Terms::ttl(HOUR)).id;
    let details = stage.queue(1, &[], &STAGING[..2]).unwrap();
    assert_eq!(Vec::from_iter(details.pool.iter().map(|scope| scope.as_str())), STAGING[..2]);
    let blockers =
        Vec::from_iter(details.blockers.iter().map(|it| (it.lease, it.state, it.run_name.is_some())));
    assert_eq!((blockers, details.blocker_count), (vec![(holder, LeaseState::Held, true)], 1));

    for run in 2..32 {
        let details = stage.queue(run, &["staging/a"], &[]).unwrap();
        assert_eq!((details.blockers.len(), details.blocker_count), (run.min(10), run as u64));
        assert_eq!(details.blockers[0].lease, holder);
    }
}

#[test]
fn a_wait_has_no_details_at_the_level_of_an_earlier_release() {
    let mut stage = stage_at(level::QUEUE, 2);
    stage.holds(0, &["staging/a"], Terms::ttl(HOUR));
    assert_eq!(stage.queue(1, &["staging/a"], &[]), None);
}

#[test]
fn another_tenant_gets_no_explanation() {
    let mut stage = current_stage(2);
    stage.holds(0, &["db/main"], Terms::ttl(HOUR));
    let waiter = stage.waits(1, &["db/main"], HOUR);
    let stranger = stage.world.token("other", "orchestrator", "planner");

    let (state, now) = (&stage.world.state, stage.now());
    let stranger = state.subject(&stranger).unwrap();
    assert_eq!(state.explain_lease(&stranger, waiter, now).unwrap_err().code(), ErrorCode::NotFound);
    assert_eq!(state.explain_run(&stranger, stage.runs[1], now).unwrap_err().code(), ErrorCode::NotFound);
}

#[test]
fn a_job_without_a_worker_is_stuck_once_it_has_been_reserved_for_long_and_blocks_another() {
    let mut stage = current_stage(1);
    let job = stage.new_job("refund", &["invoice/7"], &[], 0);
    stage.assign_strict(&job).unwrap();
    let reason = |stage: &Stage, after_ms| {
        let now = stage.now();
        stage.world.state.stuck_because(job.id, Now { wall: now.wall.plus_ms(after_ms), ..now })
    };
    assert_eq!(reason(&stage, 30_000), None);

    let waiter = stage.waits(0, &["invoice/7"], HOUR);
    assert_eq!((reason(&stage, 29_999), reason(&stage, 30_000)), (None, Some(StuckBecause::NoWorker)));
    let root = stage.wait_of(waiter).blockers.remove(0);
    assert_eq!((root.job, root.causes[0].kind), (Some(job.id), WaitCauseKind::NoWorker));

    stage.take_strict(job.id, HOUR);
    assert_eq!(reason(&stage, 29_999), None);
}
