//! Elections, black holes and slow nodes: a lease survives outages shorter than its TTL.
use crate::support::{Act, What, assert_honest, hold, hold_renewing, ms, problem, world};
use ringfence_protocol::{ErrorCode, LeaseId};
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn leases_survive_an_election_and_renewals_continue() {
    for _ in 0..50 {
        let world = world();
        let lease = world.client.hold(hold_renewing("svc/orders", 10_000, 3000)).await.unwrap();
        sleep(ms(2600)).await;
        let (killed, elected) = (Instant::now(), Instant::now() + ms(2900));
        world.cluster.script(move |seen| match seen.node {
            0 => Act::Closed,
            _ if seen.at < elected => problem(ErrorCode::NoLeader),
            _ => Act::Respond,
        });
        sleep(ms(20_000)).await;
        assert!(lease.check().is_ok());
        let during = world
            .cluster
            .seen(What::Renew)
            .iter()
            .filter(|seen| seen.at > killed && seen.at < elected)
            .count();
        assert!(during >= 3, "{during} tries in the election");
    }
}

#[tokio::test(start_paused = true)]
async fn leases_survive_ten_minutes_of_black_hole_and_hung_renewals() {
    let world = world();
    world.cluster.script(|seen| match seen.what {
        _ if seen.node == 1 => Act::Hang,
        What::Renew if seen.nth % 5 == 0 => Act::Hang,
        _ => Act::Respond,
    });
    let lease = world.client.hold(hold("svc/orders", 12_000)).await.unwrap();
    for _ in 0..6000 {
        sleep(ms(100)).await;
        assert!(lease.check().is_ok());
        assert_honest(&world.cluster, &lease);
    }
    let renewals = world.cluster.seen(What::Renew);
    assert!(renewals.iter().filter(|seen| seen.node == 1).count() > 5, "the black hole was met");
}

#[tokio::test(start_paused = true)]
async fn renewal_send_waits_at_most_a_quarter_of_the_ttl() {
    let world = world();
    let lease = world.client.hold(hold("svc/orders", 12_000)).await.unwrap();
    world.cluster.script(|_| Act::Hang);
    lease.cancelled().await;
    let tries = world.cluster.seen(What::Renew);
    assert!(tries.len() >= 4);
    for pair in tries.windows(2) {
        assert!(pair[1].at - pair[0].at <= ms((12_000 - 600) / 4 + 1));
        assert_ne!(pair[1].node, pair[0].node, "the next try goes to another node");
    }
}

#[tokio::test(start_paused = true)]
async fn response_after_the_send_timeout_is_still_accepted() {
    let world = world();
    // Every node takes 40% of the TTL to respond, which exceeds the per-send timeout.
    let lease = world.client.hold(hold("svc/orders", 5000)).await.unwrap();
    world.cluster.script(|_| Act::Slow { there: ms(1000), back: ms(1000) });
    sleep(ms(60_000)).await;
    assert!(lease.check().is_ok());
}

#[tokio::test(start_paused = true)]
async fn client_prefers_the_node_that_last_responded() {
    let world = world();
    world.cluster.script(|seen| if seen.node == 2 { Act::Respond } else { Act::Closed });
    let lease = world.client.hold(hold("svc/orders", 3000)).await.unwrap();
    world.cluster.behave();
    sleep(ms(10_000)).await;
    assert!(lease.check().is_ok());
    assert!(world.cluster.log().iter().all(|seen| seen.node == 2));
}

#[tokio::test(start_paused = true)]
async fn hung_node_fails_only_one_call_even_with_a_short_deadline() {
    let world = world();
    world.cluster.script(|seen| if seen.node == 0 { Act::Hang } else { Act::Respond });
    let hasty = world.client_with(ms(2000));
    let poll = async || hasty.api().lease_wait(LeaseId::from_bits(1), ms(1000)).await.unwrap_err().code();
    assert_eq!((poll().await, poll().await), (None, Some(ErrorCode::NotFound)));
}
