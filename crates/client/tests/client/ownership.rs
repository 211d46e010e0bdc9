//! Cancel safety: no lease is leaked, and no renewal follows a release.
use crate::support::{Act, What, World, hold, ms, problem, world};
use ringfence_client::{Ending, Error, Lost};
use ringfence_protocol::{ErrorCode, api::LeaseState, problem::EndReason};
use std::time::Duration;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until, timeout},
};

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

async fn assert_nothing_is_left(world: &World, tasks_before: usize, ttl_ms: u64) {
    timeout(ms(60_000), world.client.settled()).await.expect("the background work ends");
    sleep(ms(ttl_ms)).await;
    let quiet_since = Instant::now();
    sleep(ms(2 * ttl_ms)).await;
    assert_eq!(world.cluster.held(), []);
    assert!(
        world.cluster.seen(What::Renew).iter().all(|seen| seen.at < quiet_since),
        "a renewal without an owner"
    );
    assert_eq!(tasks(), tasks_before + world.memory.being_served());
}

fn random_ms(max: f64) -> Duration {
    ms(1).mul_f64(rand::random_range(0.0..max))
}

#[tokio::test(start_paused = true)]
async fn acquire_dropped_at_any_point_leaks_no_lease_or_renewal() {
    let before = tasks();
    let world = world();
    world.cluster.script(|_| Act::Slow { there: random_ms(2.0), back: random_ms(2.0) });
    let mut acquired = 0;
    for round in 0..10_000 {
        let acquire = world.client.hold(hold(&format!("svc/{}", round % 50), 1000));
        if let Ok(held) = timeout(random_ms(5.0), acquire).await {
            acquired += usize::from(held.is_ok());
        }
    }
    assert!(
        acquired > 100 && world.cluster.granted() > acquired,
        "{acquired} of {}",
        world.cluster.granted()
    );
    // The timeout is well below the last lease's TTL, so the leases were released and did not expire.
    timeout(ms(500), world.client.settled()).await.expect("leases are given back at once");
    assert_eq!(world.cluster.held(), []);
    assert_nothing_is_left(&world, before, 1000).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_acquires_leak_nothing_when_responses_are_lost() {
    let before = tasks();
    let world = world();
    world.cluster.script(|_| match rand::random_range(0..6) {
        0 => Act::DoThenHang,
        1 => Act::DoThenDrop,
        2 => Act::Hang,
        3 => problem(ErrorCode::NoLeader),
        _ => Act::Slow { there: random_ms(2.0), back: random_ms(2.0) },
    });
    for round in 0..1000 {
        let acquire = world.client.hold(hold(&format!("svc/{}", round % 50), 1000));
        drop(timeout(random_ms(5.0), acquire).await);
    }
    world.cluster.behave();
    assert_nothing_is_left(&world, before, 1000).await;
}

#[tokio::test(start_paused = true)]
async fn acquire_without_response_is_cancelled_by_key() {
    let world = world();
    world.cluster.script(|seen| match seen.what {
        What::Acquire if seen.nth == 1 => Act::DoThenHang,
        _ => Act::Respond,
    });
    let given_up = timeout(ms(1000), world.client.hold(hold("svc/orders", 60_000))).await;
    assert!(given_up.is_err());
    timeout(ms(10_000), world.client.settled()).await.expect("long before the ttl");
    assert_eq!(world.cluster.held(), []);
    assert_eq!(world.cluster.seen(What::Acquire).len(), 1, "it isn't asked for again");
    assert_eq!((world.cluster.granted(), world.cluster.seen(What::Cancel).len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn acquire_with_unknown_outcome_is_cancelled_in_the_background() {
    for act in [Act::DoThenDrop, Act::DoThenHang] {
        let world = world();
        let down_until = Instant::now() + ms(12_000);
        world.cluster.script(move |seen| if seen.at < down_until { act.clone() } else { Act::Respond });
        let error = world.client.hold(hold("svc/orders", 60_000)).await.unwrap_err();
        assert!(matches!(error, Error::Unknown { key: Some(_), .. }), "{error:?}");
        assert_eq!(world.cluster.granted(), 1, "it had happened");
        timeout(ms(20_000), world.client.settled()).await.expect("long before the ttl");
        assert_eq!(world.cluster.held(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn delayed_send_of_a_rejected_acquire_is_not_granted() {
    let world = world();
    let holder = world.client.hold(hold("svc/orders", 20_000)).await.unwrap();
    world.cluster.script(|seen| match seen.nth {
        2 if seen.what == What::Acquire => Act::Slow { there: ms(4900), back: ms(0) },
        _ => Act::Respond,
    });
    let started = Instant::now();
    let error = world.client.hold(hold("svc/orders", 20_000)).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::WriteSetConflict));
    assert!(error.may_have_happened(), "the first try is still on its way");
    sleep_until(started + ms(4000)).await;
    holder.release().await.unwrap();
    sleep_until(started + ms(6000)).await;
    assert_eq!(world.memory.being_served(), 0, "it came");
    assert_eq!(world.cluster.granted(), 1, "and was refused: it had been cancelled");
    assert_eq!(world.cluster.held(), []);
}

#[tokio::test(start_paused = true)]
async fn lease_granted_too_late_is_released_in_the_background() {
    let world = world();
    world.cluster.script(|seen| match seen.what {
        What::Acquire => Act::Slow { there: ms(0), back: ms(990) },
        _ => Act::Slow { there: ms(500), back: ms(0) },
    });
    let started = Instant::now();
    let error = world.client.hold(hold("svc/orders", 1000)).await.unwrap_err();
    assert!(matches!(error, Error::TooLate { .. }), "{error:?}");
    assert!(started.elapsed() < ms(1000));
    world.client.settled().await;
    assert_eq!(world.cluster.seen(What::Release).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn release_invalidates_the_lease_and_stops_renewals_before_sending() {
    for round in 0..200 {
        let world = world();
        world.cluster.script(|seen| match seen.what {
            What::Renew => Act::Slow { there: random_ms(400.0), back: random_ms(400.0) },
            _ => Act::Respond,
        });
        let lease = world.client.hold(hold("svc/orders", 1000)).await.unwrap();
        sleep(ms(250) + ms(round)).await;
        let view = lease.view();
        let released = lease.release().await.unwrap();
        let Ending::GivenBack(response) = released else { panic!("{released:?}") };
        assert_eq!(
            (response.body.state, response.body.reason),
            (LeaseState::Ended, Some(EndReason::Released))
        );
        assert_eq!(view.lost(), Some(Lost::Released));
        sleep(ms(3000)).await;
        let log = world.cluster.log();
        let release = log.iter().position(|seen| seen.what == What::Release).unwrap();
        assert!(log[release..].iter().all(|seen| seen.what != What::Renew), "renewed after the release");
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_lease_is_released_and_its_views_fail_immediately() {
    let world = world();
    let lease = world.client.hold(hold("svc/orders", 60_000)).await.unwrap();
    let (view, token) = (lease.view(), lease.cancellation());
    drop(lease);
    assert_eq!(view.check().unwrap_err(), Lost::Released);
    assert!(token.is_cancelled());
    world.client.settled().await;
    assert_eq!(world.cluster.held(), []);
}

#[tokio::test(start_paused = true)]
async fn dropped_release_continues_in_the_background() {
    let world = world();
    let lease = world.client.hold(hold("svc/orders", 60_000)).await.unwrap();
    world.cluster.script(|_| Act::Slow { there: ms(100), back: ms(100) });
    assert!(timeout(ms(1), lease.release()).await.is_err());
    world.client.settled().await;
    assert_eq!(world.cluster.held(), []);
}

#[tokio::test(start_paused = true)]
async fn releasing_a_lost_lease_reports_the_loss() {
    let world = world();
    let lease = world.client.hold(hold("svc/orders", 3000)).await.unwrap();
    world.cluster.revoke(lease.id());
    lease.cancelled().await;
    let lost = Lost::Ended(Some(EndReason::Revoked));
    assert_eq!(lease.release().await.unwrap(), Ending::WasLost(lost));
}

#[test]
fn lease_is_not_held_after_its_runtime_shuts_down() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let lease = runtime.block_on(async { world().client.hold(hold("svc/orders", 60_000)).await.unwrap() });
    assert!(lease.check().is_ok());
    drop(runtime);
    assert_eq!(lease.check().unwrap_err(), Lost::Unkept);
    assert!(lease.cancellation().is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn release_succeeds_despite_rate_limiting() {
    let world = world();
    let lease = world.client.hold(hold("svc/orders", 60_000)).await.unwrap();
    world.cluster.script(|seen| if seen.nth < 5 { problem(ErrorCode::RateLimited) } else { Act::Respond });
    drop(lease);
    world.client.settled().await;
    assert_eq!(world.cluster.held(), []);
}
