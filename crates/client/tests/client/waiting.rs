//! Queued acquires: the position survives disconnects, cancelling leaves the queue, and the TTL starts at the
//! first renewal.
use crate::support::{
    Act, What, World, assert_honest, hold, hold_of, lease_spec, ms, patient, problem, world,
};
use ringfence_client::{Error, HeldLease, Status};
use ringfence_protocol::{ErrorCode, Problem, api::LeaseState};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;

const SCOPE: &str = "svc/orders";

fn in_background<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    TaskTracker::new().spawn(work)
}

/// Acquires a lease that blocks other requests.
async fn held(world: &World) -> HeldLease {
    world.client.hold(hold(SCOPE, 60_000)).await.unwrap()
}

/// Spawns a waiter and returns once it has joined the queue.
async fn waiter(world: &World, ttl_ms: u64) -> JoinHandle<Result<HeldLease, Error>> {
    let (client, before) = (world.client.clone(), world.cluster.waiting());
    let waiter = in_background(async move { client.hold(hold_of(patient(SCOPE, ttl_ms, 120_000))).await });
    while world.cluster.waiting() == before {
        sleep(ms(1)).await;
    }
    waiter
}

#[tokio::test(start_paused = true)]
async fn queued_lease_deadline_is_neither_already_past_nor_too_late() {
    let world = world();
    let holder = held(&world).await;
    world.cluster.script(|seen| match seen.what {
        What::Renew => Act::Slow { there: ms(0), back: ms(1500) },
        _ => Act::Respond,
    });
    let waiter = waiter(&world, 5000).await;
    sleep(ms(8000)).await;
    holder.release().await.unwrap();
    let lease = waiter.await.unwrap().unwrap();
    let remaining = lease.remaining();
    assert!(remaining >= ms(3450 - 250) && remaining <= ms(3500), "{remaining:?}");
    assert!(world.cluster.is_held(lease.id()));
    assert_eq!(world.cluster.seen(What::Acquire).len(), 2, "one request waits, however long");
}

#[tokio::test(start_paused = true)]
async fn queue_position_survives_a_disconnect_or_node_shutdown() {
    let stopping = |code| Act::RefuseAfter(ms(2000), Box::new(Problem::new(code, "stopping")));
    let endings = [
        Act::BreakAfter(ms(2000)),
        stopping(ErrorCode::ShuttingDown),
        stopping(ErrorCode::NoLeader),
        stopping(ErrorCode::OutcomeUncertain),
        // The node requests a backoff, but another node may have capacity.
        stopping(ErrorCode::Overloaded),
    ];
    for ending in endings {
        let world = world();
        let holder = held(&world).await;
        let acts = ending.clone();
        world.cluster.script(move |seen| match seen.what {
            What::Poll if seen.nth == 1 => acts.clone(),
            _ => Act::Respond,
        });
        let (first, second) = (waiter(&world, 2000).await, waiter(&world, 2000).await);
        sleep(ms(20_000)).await;
        assert_eq!(world.cluster.waiting(), 2, "{ending:?}");
        holder.release().await.unwrap();
        let first = timeout(ms(1000), first).await.expect("the first to come is the first").unwrap().unwrap();
        assert!(first.remaining() > ms(1500), "{:?}", first.remaining());
        assert_eq!((world.cluster.waiting(), second.is_finished()), (1, false));
        let polls = world.cluster.seen(What::Poll);
        let is_prompt = |at: Instant| (ms(2000)..ms(2500)).contains(&(at - polls[0].at));
        assert!(polls.iter().any(|poll| is_prompt(poll.at)), "{ending:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn queue_position_survives_repeated_disconnects() {
    let world = world();
    let holder = held(&world).await;
    world.cluster.script(|seen| match seen.what {
        What::Poll => Act::BreakAfter(ms(1500)),
        _ => Act::Respond,
    });
    let first = waiter(&world, 2000).await;
    let second = waiter(&world, 2000).await;
    for _ in 0..900 {
        sleep(ms(100)).await;
        assert_eq!(world.cluster.waiting(), 2);
    }
    holder.release().await.unwrap();
    drop(timeout(ms(1000), first).await.expect("still the first").unwrap().unwrap());
    drop(timeout(ms(1000), second).await.expect("and then the second").unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn queue_position_survives_an_election() {
    let world = world();
    let holder = held(&world).await;
    let (breaks, elected) = (Instant::now() + ms(5000), Instant::now() + ms(5900));
    world.cluster.script(move |seen| match seen.what {
        What::Poll if seen.at < breaks => Act::BreakAfter(breaks - seen.at),
        What::Poll if seen.at < elected && seen.node == 1 => Act::Closed,
        What::Poll if seen.at < elected => problem(ErrorCode::NoLeader),
        _ => Act::Respond,
    });
    let first = waiter(&world, 2000).await;
    let second = waiter(&world, 2000).await;
    sleep(ms(15_000)).await;
    assert_eq!(world.cluster.waiting(), 2, "both are back in time");
    holder.release().await.unwrap();
    drop(timeout(ms(1000), first).await.expect("still the first").unwrap().unwrap());
    drop(timeout(ms(1000), second).await.expect("and then the second").unwrap().unwrap());
    let keys: BTreeSet<_> = world.cluster.seen(What::Acquire).into_iter().map(|seen| seen.key).collect();
    assert_eq!(keys.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn queue_position_survives_one_lost_message() {
    for (what, act) in
        [(What::Poll, Act::Hang), (What::Poll, Act::DoThenHang), (What::Acquire, Act::DoThenHang)]
    {
        let world = world();
        let holder = held(&world).await;
        let fault = act.clone();
        world.cluster.script(
            move |seen| if (seen.what, seen.nth) == (what, 2) { fault.clone() } else { Act::Respond },
        );
        let waiter = waiter(&world, 2000).await;
        sleep(ms(20_000)).await;
        holder.release().await.unwrap();

        let lease = waiter.await.unwrap().unwrap();
        assert_eq!(lease.id().bits(), 2, "{what:?}, {act:?}: the first waiter was replaced");
    }
}

#[tokio::test(start_paused = true)]
async fn long_poll_leaves_an_unresponsive_node_well_before_it_times_out() {
    let world = world();
    let holder = held(&world).await;
    world.cluster.script(|seen| if seen.node == 0 { Act::Hang } else { Act::Respond });
    let started = Instant::now();
    world.client.api().lease_wait(holder.id(), ms(120_000)).await.unwrap();
    assert!(started.elapsed() <= ms(7100), "{:?}", started.elapsed());
    assert!(!world.cluster.seen(What::Health).is_empty());
}

#[tokio::test(start_paused = true)]
async fn long_poll_stays_on_a_responsive_node() {
    let world = world();
    let _holder = held(&world).await;
    let api = world.client.api();
    let queued = api.request_lease(&patient(SCOPE, 2000, 120_000), None).await.unwrap().body;
    assert_eq!(api.lease_wait(queued.id, ms(100_000)).await.unwrap().body.state, LeaseState::Waiting);
    assert_eq!(world.cluster.seen(What::Follow).len(), 1);
    let asked = world.cluster.seen(What::Health).len();
    assert!((15..=25).contains(&asked), "asked {asked} times");
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_leaves_the_queue_immediately() {
    let world = world();
    let holder = held(&world).await;
    let (first, second) = (waiter(&world, 2000).await, waiter(&world, 2000).await);
    first.abort();
    sleep(ms(10)).await;
    assert_eq!(world.cluster.waiting(), 1, "it need not be found out");
    assert_eq!(world.cluster.seen(What::Cancel).len(), 1);
    holder.release().await.unwrap();
    second.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn wait_cancelled_at_any_point_leaks_no_waiter_or_lease() {
    let world = world();
    let holder = held(&world).await;
    world.cluster.script(|seen| match (seen.what, rand::random_range(0..6)) {
        (What::Cancel | What::Release, 0..3) => problem(ErrorCode::NoLeader),
        (_, 0) => Act::DoThenDrop,
        (_, 1) => Act::BreakAfter(ms(3)),
        (_, 2) => problem(ErrorCode::OutcomeUncertain),
        _ => Act::Slow { there: ms(rand::random_range(0..3)), back: ms(rand::random_range(0..3)) },
    });
    let mut holder = Some(holder);
    for round in 0..200 {
        let acquire = world.client.hold(hold_of(patient(SCOPE, 2000, 20_000)));
        drop(timeout(ms(rand::random_range(0..20)), acquire).await);
        if round == 100 {
            drop(holder.take());
        }
    }
    world.client.settled().await;
    assert_eq!((world.cluster.waiting(), world.cluster.held()), (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn dropped_acquire_leaves_the_queue_unless_the_caller_supplied_the_key() {
    let world = world();
    let _holder = held(&world).await;
    let body = patient(SCOPE, 2000, 60_000);
    assert!(timeout(ms(2000), world.client.api().acquire(&body, None)).await.is_err());
    sleep(ms(50)).await;
    assert_eq!((world.cluster.waiting(), world.cluster.seen(What::Cancel).len()), (0, 1));

    let key = ringfence_client::fresh_key();
    assert!(timeout(ms(2000), world.client.api().acquire(&body, Some(key.clone()))).await.is_err());
    assert_eq!((world.cluster.waiting(), world.cluster.seen(What::Cancel).len()), (1, 1));
    world.client.cancel(&key, None).await.unwrap();
    assert_eq!(world.cluster.waiting(), 0);
    let refused = world.client.api().acquire(&lease_spec(SCOPE, 2000), Some(key)).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::Canceled));
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_the_server_timeout_or_else_the_client_deadline() {
    let world = world();
    let _holder = held(&world).await;
    let started = Instant::now();
    let refused = world.client.hold(hold_of(patient(SCOPE, 2000, 5000))).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::WriteSetConflict));
    assert!(started.elapsed() >= ms(5000) && started.elapsed() <= ms(5010));

    world.cluster.script(|seen| if seen.what == What::Acquire { Act::Hang } else { Act::Respond });
    let started = Instant::now();
    let error = world.client.hold(hold_of(patient(SCOPE, 2000, 5000))).await.unwrap_err();
    assert!(error.may_have_happened(), "{error:?}");
    assert!(started.elapsed() <= ms(15_001), "its wait and the client's deadline");
    sleep(ms(50)).await;
    assert_eq!(world.cluster.seen(What::Cancel).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn usable_queued_lease_is_always_held_on_the_cluster_under_faults() {
    for _ in 0..100 {
        let world = world();
        let holder = held(&world).await;
        world.cluster.script(|seen| match (seen.what, rand::random_range(0..8)) {
            (What::Health, _) => Act::Respond,
            (_, 0) => Act::DoThenDrop,
            (_, 1) => problem(ErrorCode::OutcomeUncertain),
            (What::Poll, 2..5) => Act::BreakAfter(ms(rand::random_range(0..4000))),
            _ => Act::Slow { there: ms(rand::random_range(0..300)), back: ms(rand::random_range(0..300)) },
        });
        let client = world.client.clone();
        let waiter = in_background(async move { client.hold(hold_of(patient(SCOPE, 1000, 120_000))).await });
        sleep(ms(rand::random_range(0..10_000))).await;
        drop(holder);
        let Ok(lease) = waiter.await.unwrap() else { continue };
        for _ in 0..1000 {
            sleep(ms(5)).await;
            assert_honest(&world.cluster, &lease);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_can_be_requested_asynchronously_and_polled() {
    let world = world();
    let holder = held(&world).await;
    let asked = world.client.api().request_lease(&patient(SCOPE, 2000, 60_000), None).await.unwrap();
    assert_eq!((asked.status, asked.body.state, asked.body.fence), (202, LeaseState::Waiting, None));
    let still = world.client.api().lease_wait(asked.body.id, ms(1000)).await.unwrap();
    assert_eq!(still.body.state, LeaseState::Waiting);
    let (client, id) = (world.client.clone(), asked.body.id);
    let follows = in_background(async move { client.api().lease_wait(id, Duration::from_secs(30)).await });
    sleep(ms(10_000)).await;
    holder.release().await.unwrap();
    let granted = follows.await.unwrap().unwrap().body;
    assert_eq!((granted.id, granted.state), (asked.body.id, LeaseState::Held));
    let prefer: Vec<_> = world.cluster.log().into_iter().filter_map(|seen| seen.prefer).collect();
    assert_eq!(prefer, ["respond-async"]);
}

#[tokio::test(start_paused = true)]
async fn deadlock_is_reported_immediately() {
    let world = world();
    world.cluster.script(|_| problem(ErrorCode::Deadlock));
    let started = Instant::now();
    let error = world.client.hold(hold_of(patient(SCOPE, 2000, 60_000))).await.unwrap_err();
    assert_eq!((error.code(), started.elapsed()), (Some(ErrorCode::Deadlock), ms(0)));
    assert_eq!(world.cluster.log().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn lease_granted_from_the_queue_is_renewed() {
    let world = world();
    let holder = held(&world).await;
    let waiter = waiter(&world, 1000).await;
    sleep(ms(50_000)).await;
    holder.release().await.unwrap();
    let lease = waiter.await.unwrap().unwrap();
    sleep(ms(10_000)).await;
    assert!(lease.check().is_ok());
    assert_eq!(*lease.status().borrow(), Status::Held);
}
