//! Batch renewal: one request per tick, with loss tracked per lease.
use crate::support::{Act, What, World, ms, problem, world};
use ringfence_client::{Lost, RunHandle, RunLease, Status};
use ringfence_protocol::{ErrorCode, problem::EndReason};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

async fn lease(run: &RunHandle, scope: &str, ttl_ms: u64) -> RunLease {
    run.lease(scope).ttl(ms(ttl_ms)).await.unwrap()
}

async fn many(run: &RunHandle, count: usize, ttl_ms: u64) -> Vec<RunLease> {
    let mut holds = JoinSet::new();
    for number in 0..count {
        let run = run.clone();
        holds.spawn(async move { lease(&run, &format!("svc/{number}"), ttl_ms).await });
    }
    holds.join_all().await
}

fn renewals(world: &World) -> usize {
    [What::Renew, What::RenewMany].map(|what| world.cluster.seen(what).len()).iter().sum()
}

#[tokio::test(start_paused = true)]
async fn thousand_leases_need_one_request_per_tick() {
    let world = world();
    let leases = many(&world.run().await, 1000, 9000).await;
    sleep(ms(30_000)).await;
    let sent = renewals(&world);
    assert!((9..=12).contains(&sent), "{sent} requests in 10 ticks");
    assert_eq!(world.cluster.seen(What::RenewMany).len(), sent);
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
    assert_eq!(world.cluster.held().len(), 1000);
}

#[tokio::test(start_paused = true)]
async fn staggered_leases_converge_on_one_renewal_batch() {
    let world = world();
    let run = world.run().await;
    let mut leases = Vec::new();
    for number in 0..30 {
        leases.push(lease(&run, &format!("svc/{number}"), 9000).await);
        sleep(ms(97)).await;
    }
    sleep(ms(9000)).await;
    let before = renewals(&world);
    sleep(ms(30_000)).await;
    let sent = renewals(&world) - before;
    assert!((10..=13).contains(&sent), "{sent} requests in 10 ticks");
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
}

#[tokio::test(start_paused = true)]
async fn shortest_ttl_sets_the_interval_and_long_leases_join_only_if_useful() {
    let world = world();
    let run = world.run().await;
    let short = lease(&run, "svc/short", 3000).await;
    let long = lease(&run, "svc/long", 60_000).await;
    sleep(ms(60_000)).await;
    assert!(short.check().is_ok() && long.check().is_ok());
    let (alone, together) =
        (world.cluster.seen(What::Renew).len(), world.cluster.seen(What::RenewMany).len());
    assert!((55..=70).contains(&(alone + together)), "{alone} and {together}");
    assert!((3..=7).contains(&together), "{together}");
}

#[tokio::test(start_paused = true)]
async fn each_lease_receives_its_own_end_reason() {
    let world = world();
    let leases = many(&world.run().await, 10, 9000).await;
    let started = Instant::now();
    world.cluster.revoke(leases[3].id());
    leases[3].cancelled().await;
    assert!(started.elapsed() <= ms(3001));
    assert_eq!(leases[3].lost(), Some(Lost::Ended(Some(EndReason::Revoked))));
    sleep(ms(30_000)).await;
    assert_eq!(leases.iter().filter(|lease| lease.check().is_ok()).count(), 9);
}

#[tokio::test(start_paused = true)]
async fn lost_renewal_responses_do_not_extend_deadlines() {
    let world = world();
    let leases = many(&world.run().await, 20, 9000).await;
    sleep(ms(5000)).await;
    let acknowledged = world.cluster.seen(What::RenewMany).last().unwrap().at;
    world.cluster.script(|_| Act::DoThenHang);
    let held_on = Instant::now();
    leases[7].cancelled().await;
    let lived = Instant::now() - acknowledged;
    assert!(lived <= ms(9000) && lived >= ms(8400), "{lived:?}");
    assert!(Instant::now() > held_on);
    assert!(leases.iter().all(|lease| lease.lost() == Some(Lost::DeadlinePassed)));
    assert_eq!(world.cluster.held().len(), 20, "the cluster gave them longer");
}

#[tokio::test(start_paused = true)]
async fn outage_shorter_than_the_ttl_loses_no_lease() {
    let world = world();
    let leases = many(&world.run().await, 20, 9000).await;
    sleep(ms(2500)).await;
    world.cluster.script(|_| problem(ErrorCode::NoLeader));
    sleep(ms(5000)).await;
    assert!(leases.iter().all(|lease| *lease.status().borrow() == Status::Unreachable));
    world.cluster.behave();
    sleep(ms(20_000)).await;
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
}

#[tokio::test(start_paused = true)]
async fn all_leases_are_lost_after_a_suspend_before_any_request() {
    // Vary which timer fires first after the suspend.
    for moment in (0..200).step_by(7) {
        let world = world();
        let run = world.run().await;
        let mut leases = many(&run, 4, 60_000).await;
        sleep(ms(moment)).await;
        leases.push(lease(&run, "svc/last", 60_000).await);
        sleep(ms(1000)).await;
        world.clock.suspend(ms(3_600_000));
        assert_eq!(leases[4].check().unwrap_err(), Lost::DeadlinePassed);
        for lease in &leases {
            lease.cancelled().await;
        }
        sleep(ms(60_000)).await;
        assert_eq!(renewals(&world), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn hung_renewal_does_not_starve_other_leases() {
    let world = world();
    let run = world.run().await;
    let long = lease(&run, "svc/long", 60_000).await;
    // No node responds to the first renewal of the long lease.
    world.cluster.script(|seen| if seen.what == What::Renew { Act::Hang } else { Act::Respond });
    while world.cluster.seen(What::Renew).is_empty() {
        sleep(ms(50)).await;
    }
    let id = long.id();
    world.cluster.script(move |seen| if seen.lease == Some(id) { Act::Hang } else { Act::Respond });
    let short = lease(&run, "svc/short", 1000).await;
    sleep(ms(20_000)).await;
    assert!(short.check().is_ok() && long.check().is_ok());
}

#[tokio::test(start_paused = true)]
async fn releasing_leases_does_not_affect_the_others() {
    let world = world();
    let mut leases = many(&world.run().await, 40, 1000).await;
    world.cluster.script(|_| Act::Slow { there: ms(100), back: ms(100) });
    while leases.len() > 10 {
        drop(leases.remove(0));
        sleep(ms(53)).await;
    }
    sleep(ms(3000)).await;
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
    assert_eq!(world.cluster.held().len(), 10);
    drop(leases);
    world.client.settled().await;
    assert_eq!(world.cluster.held(), []);
}

#[tokio::test(start_paused = true)]
async fn rejected_credential_loses_all_leases_and_busy_response_loses_none() {
    let world = world();
    let leases = many(&world.run().await, 50, 3000).await;
    world.cluster.script(|seen| match seen.what {
        What::RenewMany if seen.nth == 1 => problem(ErrorCode::RateLimited),
        What::RenewMany => problem(ErrorCode::CredentialRevoked),
        _ => Act::Respond,
    });
    sleep(ms(1100)).await;
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
    leases[0].cancelled().await;
    assert!(leases.iter().all(|lease| matches!(lease.lost(), Some(Lost::Denied(_)))));
    assert_eq!(world.cluster.seen(What::RenewMany).len(), 2);
}
