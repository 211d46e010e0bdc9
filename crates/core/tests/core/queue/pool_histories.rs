//! Random histories with pools, checked against the reference model.
use super::{support::*, *};
use crate::model::{self, pools};
use proptest::prelude::*;
use ringfence_core::level;

/// Whether the request at a place in the queue counts as deadlocked.
type DeadlockRule = fn(&pools::Queue, usize) -> bool;

const RUNS: usize = 5;
/// No two of these overlap, so any choice is a valid request. Each can also be named by its subtree or a child.
const RESOURCES: [&str; 5] = ["env/a", "env/b", "env/c", "repo/x", "repo/y"];

/// The use of one resource: its suffix, its mode, and whether it is a member of the pool.
type Use = Option<(&'static str, usize, bool)>;

#[derive(Debug, Clone)]
enum Step {
    Ask(usize, [Use; 5]),
    /// Releases or cancels the request with this number.
    Release(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let suffix = prop::sample::select(&["", "", "/**", "/db"][..]);
    let mode = prop::sample::select(&[0_usize, 0, 0, 1, 2][..]);
    let uses = prop::array::uniform5(prop::option::weighted(0.45, (suffix, mode, prop::bool::weighted(0.6))));
    let ask = (0..RUNS, uses).prop_map(|(run, uses)| Step::Ask(run, uses));
    prop::collection::vec(prop_oneof![3 => ask, 2 => (0..20_usize).prop_map(Step::Release)], 1..60)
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

fn ask(stage: &mut Stage, queue: &mut pools::Queue, run: usize, uses: &[Use; 5]) -> Vec<Event> {
    let ((write_set, fixed), (members, pool)) = (entries(uses, false), entries(uses, true));
    if write_set.is_empty() && members.is_empty() {
        return Vec::new();
    }
    let request = stage.pool_request(&write_set, &members, HOUR);
    let (id, place) = (stage.world.next, queue.0.len());
    let outcome = stage.world.ask(Actor::Run(stage.runs[run]), None, request);
    queue.0.push(pools::Request { id, run, fixed, pool, is_held: false });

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

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn grants_match_the_model_and_no_cycle_remains(steps in steps(), is_current in prop::bool::weighted(0.75)) {
        let (level, is_deadlocked): (_, DeadlockRule) = if is_current {
            (level::supported(), pools::Queue::is_stuck)
        } else {
            (level::QUEUE, pools::Queue::is_deadlocked)
        };
        let (mut stage, mut queue) = (stage_at(level, RUNS), pools::Queue::default());
        for step in steps {
            let events = match step {
                Step::Ask(run, uses) => ask(&mut stage, &mut queue, run, &uses),
                Step::Release(_) if queue.0.is_empty() => continue,
                Step::Release(number) => {
                    let request = queue.0.remove(number % queue.0.len());
                    stage.release(request.run, LeaseId::from_bits(request.id))
                }
            };
            check_handoffs(&mut queue, &events, is_deadlocked);
            stage.world.state.check_invariants().unwrap();
            prop_assert_eq!(stage.world.state.search_for_deadlocks().remove(0).victims, []);

            for request in &queue.0 {
                let lease = stage.read(LeaseId::from_bits(request.id));
                let scopes = lease.write_set.iter().map(|entry| entry.scope.as_str());
                prop_assert!(scopes.eq(request.fixed.iter().map(|entry| entry.0.as_str())), "{lease:?} in {queue:?}");
            }
        }
    }
}
