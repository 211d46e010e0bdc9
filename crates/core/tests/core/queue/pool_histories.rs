//! Random and exhaustive histories with pools, checked against the reference model.
use super::{freeze::freeze_request, support::*, *};
use crate::model::{self, pools};
use proptest::prelude::*;
use ringfence_core::{Pool, level};

/// Whether the request at a place in the queue counts as deadlocked.
type DeadlockRule = fn(&pools::Queue, usize) -> bool;

const RUNS: usize = 5;
/// No two of these overlap, so any choice is a valid request. Each can also be named by its subtree or a child.
const RESOURCES: [&str; 5] = ["env/a", "env/b", "env/c", "repo/x", "repo/y"];

/// The use of one resource: its suffix, its mode, and whether it is a member of the pool.
type Use = Option<(&'static str, usize, bool)>;

#[derive(Debug, Clone)]
enum Step {
    /// Asks for a run, with this number of members if the pool has as many.
    Ask(usize, [Use; 5], usize),
    /// Begins or lifts the freeze of the resource with this number.
    Freeze(usize),
    /// Releases or cancels the request with this number.
    Release(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let suffix = prop::sample::select(&["", "", "/**", "/db"][..]);
    let mode = prop::sample::select(&[0_usize, 0, 0, 1, 2][..]);
    let uses = prop::array::uniform5(prop::option::weighted(0.45, (suffix, mode, prop::bool::weighted(0.6))));
    let ask = (0..RUNS, uses, 1..4_usize).prop_map(|(run, uses, count)| Step::Ask(run, uses, count));
    let freeze = (0..RESOURCES.len()).prop_map(Step::Freeze);
    prop::collection::vec(
        prop_oneof![9 => ask, 6 => (0..20_usize).prop_map(Step::Release), 1 => freeze],
        1..60,
    )
}

fn entries(uses: &[Use; 5], of_pool: bool) -> (Vec<WriteSetEntry>, Vec<model::Entry>) {
    let modes = [
        (Mode::Exclusive, model::Mode::Exclusive),
        (Mode::Shared, model::Mode::Shared),
        (Mode::Optimistic, model::Mode::Optimistic),
    ];
    let used = RESOURCES.iter().zip(uses).filter_map(|(resource, used)| {
        let (suffix, mode, _) = used.filter(|(.., is_member)| *is_member == of_pool)?;
        let scope = format!("{resource}{suffix}");
        Some((entry(&scope, modes[mode].0), (scope, modes[mode].1)))
    });
    used.unzip()
}

fn ask(stage: &mut Stage, queue: &mut pools::Queue, run: usize, uses: &[Use; 5], count: usize) -> Vec<Event> {
    let ((write_set, fixed), (members, pool)) = (entries(uses, false), entries(uses, true));
    if write_set.is_empty() && members.is_empty() {
        return Vec::new();
    }
    let count = count.min(pool.len());
    let request =
        stage.request_with(&write_set, Pool::of(&[], &members, u32::try_from(count.max(1)).ok()), HOUR);
    let (id, place) = (stage.world.next, queue.0.len());
    let outcome = stage.world.ask(Actor::Run(stage.runs[run]), None, request);
    queue.0.push(pools::Request { id, run, fixed, pool, count, reserved: Vec::new(), is_held: false });

    let reply = outcome.reply.map(|done| done.reply);
    if queue.waits_for_itself(place) {
        assert!(
            reply.as_ref().is_err_and(|refusal| refusal.code() == ringfence_protocol::ErrorCode::AlreadyHeld),
            "{reply:?}"
        );
        queue.0.pop();
    } else if queue.grant(place).is_some() {
        assert!(matches!(reply, Ok(Reply::Lease(_))), "{reply:?}");
        return outcome.events[1..].to_vec();
    } else if matches!(reply, Err(Refusal::Deadlock(_))) {
        // The state machine searches before the request is queued, when it does not yet cost its run any member.
        assert!(stage.world.state.level() == level::QUEUE || queue.is_stuck(place), "{queue:?}");
        let request = queue.0.pop().unwrap();
        assert!(
            queue.0.iter().any(|other| other.run == request.run),
            "a run without requests is in no cycle"
        );
    } else {
        assert!(matches!(reply, Ok(Reply::Waiting(_))), "{reply:?}");
    }
    outcome.events
}

/// Checks the grants and rejections that followed a request. The model accepts any victim that is deadlocked.
fn check_handoffs(queue: &mut pools::Queue, events: &[Event], is_deadlocked: DeadlockRule) {
    let mut expected = queue.grant_all();
    for (victim, _) in left(events).into_iter().filter(|(_, why)| *why == WaitEnd::Deadlock) {
        let place = queue.0.iter().position(|request| request.id == victim.bits()).unwrap();
        assert!(is_deadlocked(queue, place), "{victim} was rejected without a cycle");
        queue.0.remove(place);
        expected.extend(queue.grant_all());
    }
    assert_eq!(Vec::from_iter(granted(events).iter().map(|lease| lease.bits())), expected);
    assert_eq!(
        (0..queue.0.len()).find(|place| is_deadlocked(queue, *place)),
        None,
        "a cycle remains in {queue:?}"
    );
}

/// Makes one step in both the state machine and the model, compares them, and returns the events.
fn check_step(stage: &mut Stage, queue: &mut pools::Queue, step: &Step) -> Vec<Event> {
    let level = stage.world.state.level();
    let is_current = level == level::supported();
    let events = match *step {
        Step::Ask(run, uses, count) => ask(stage, queue, run, &uses, if is_current { count } else { 1 }),
        Step::Release(number) if !queue.0.is_empty() => {
            let request = queue.0.remove(number % queue.0.len());
            stage.release(request.run, LeaseId::from_bits(request.id))
        }
        Step::Freeze(resource) if is_current => {
            let scope = format!("{}/**", RESOURCES[resource]);
            let begins = !queue.1.remove(&scope) && queue.1.insert(scope.clone());
            stage.world.ask(stage.admin, None, freeze_request(begins, &[&scope])).events
        }
        Step::Release(_) | Step::Freeze(_) => Vec::new(),
    };
    check_handoffs(
        queue,
        &events,
        if level == level::QUEUE { pools::Queue::is_deadlocked } else { pools::Queue::is_stuck },
    );
    stage.world.state.check_invariants().unwrap();
    assert_eq!(stage.world.state.search_for_deadlocks().remove(0).victims, []);

    for request in &queue.0 {
        let lease = stage.read(LeaseId::from_bits(request.id));
        let scopes = lease.write_set.iter().map(|entry| entry.scope.as_str());
        assert!(scopes.eq(request.fixed.iter().map(|entry| entry.0.as_str())), "{lease:?} in {queue:?}");
    }
    events
}

/// Lets only the runs that wait for nothing release. Unlike the model's own search, this shows any deadlock that is missed.
fn check_all_finish(stage: &mut Stage, queue: &mut pools::Queue) {
    for (number, resource) in RESOURCES.iter().enumerate() {
        if queue.1.contains(&format!("{resource}/**")) {
            check_step(stage, queue, &Step::Freeze(number));
        }
    }
    while !queue.0.is_empty() {
        let is_working = |run| queue.0.iter().all(|request| request.run != run || request.is_held);
        let place = queue.0.iter().position(|request| is_working(request.run));
        let release = Step::Release(place.unwrap_or_else(|| panic!("every run waits in {queue:?}")));
        check_step(stage, queue, &release);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn grants_match_the_model_and_no_cycle_remains(
        steps in steps(),
        level in prop_oneof![1 => Just(level::QUEUE), 1 => Just(level::HANDOFF), 4 => Just(level::supported())],
    ) {
        let (mut stage, mut queue) = (stage_at(level, RUNS), pools::Queue::default());
        for step in &steps {
            check_step(&mut stage, &mut queue, step);
        }
        check_all_finish(&mut stage, &mut queue);
    }
}

/// Tries every order of requests and releases on three members, with a new run for each request.
fn search_orders(stage: &Stage, queue: &pools::Queue, steps_left: usize) {
    let Some(run) = steps_left.checked_sub(1) else { return };
    let shapes = [(0..3, 1), (0..3, 2), (0..2, 2), (1..3, 2), (2..3, 1)].map(|(members, count)| {
        Step::Ask(run, std::array::from_fn(|at| members.contains(&at).then_some(("", 0, true))), count)
    });

    for step in shapes.into_iter().chain((0..queue.0.len()).map(Step::Release)) {
        let (mut stage, mut queue) =
            (Stage { world: stage.world.clone(), runs: stage.runs.clone(), ..*stage }, queue.clone());
        let count = queue.0.len();
        let events = check_step(&mut stage, &mut queue, &step);
        let is_rejected = matches!(step, Step::Ask(..)) && queue.0.len() == count;
        assert!(!is_rejected && left(&events).iter().all(|(_, why)| *why != WaitEnd::Deadlock), "{queue:?}");

        // No later request takes a member from the first waiter, which therefore waits only for the present holders.
        if let Some(first) = queue.0.iter().position(|request| !request.is_held) {
            let new =
                queue.0[first..].iter().filter(|it| granted(&events).contains(&LeaseId::from_bits(it.id)));
            assert!(
                new.flat_map(|it| &it.fixed).all(|member| !queue.0[first].pool.contains(member)),
                "{queue:?}"
            );
        }
        search_orders(&stage, &queue, run);
    }
}

#[test]
fn requests_for_members_neither_starve_nor_deadlock_each_other_in_any_order() {
    search_orders(&current_stage(5), &pools::Queue::default(), 5);
}
