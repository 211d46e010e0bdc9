//! Leases with a progress requirement or a maximum hold time.
use crate::support::{Act, What, hold_of, lease_spec, ms, world};
use ringfence_client::{Lost, Status};
use ringfence_protocol::{api::AcquireLease, problem::EndReason};
use tokio::time::{Instant, sleep, timeout};

fn needing_progress(scope: &str, ttl_ms: u64, stall_ms: u64) -> AcquireLease {
    let mut request = lease_spec(scope, ttl_ms);
    request.stall_ms = Some(stall_ms);
    request
}

#[tokio::test(start_paused = true)]
async fn lease_stalls_when_progress_reports_stop() {
    let world = world();
    let run = world.run().await;
    let lease = run.lease("svc/orders").ttl(ms(3000)).stall(ms(6000)).await.unwrap();
    let other = run.lease("svc/bills").ttl(ms(3000)).await.unwrap();
    let mut status = lease.status();
    for progress in 1..=10 {
        lease.report_progress(progress);
        sleep(ms(4000)).await;
    }
    let stopped = Instant::now();
    assert!(lease.check().is_ok());
    timeout(ms(6000), status.wait_for(|status| *status == Status::Stalling)).await.unwrap().unwrap();
    let left = lease.remaining();
    assert!(!left.is_zero() && left < ms(3000), "{left:?}");
    sleep(ms(200)).await;
    assert!(lease.remaining() <= left - ms(199), "the deadline comes nearer");
    lease.cancelled().await;
    assert!(stopped.elapsed() <= ms(6000), "{:?}", stopped.elapsed());
    assert_eq!(lease.lost(), Some(Lost::NoProgress));
    assert!(world.cluster.is_held(lease.id()), "lost here before it is over there");
    sleep(ms(2000)).await;
    assert_eq!(world.cluster.lease(lease.id()).unwrap().reason, Some(EndReason::Stalled));
    assert!(other.check().is_ok());
}

#[tokio::test(start_paused = true)]
async fn late_progress_report_still_keeps_the_lease() {
    let world = world();
    let lease = world.client.hold(hold_of(needing_progress("svc/orders", 10_000, 3000))).await.unwrap();
    let mut status = lease.status();
    timeout(ms(3000), status.wait_for(|status| *status == Status::Stalling)).await.unwrap().unwrap();
    while lease.remaining() > ms(400) {
        sleep(ms(10)).await;
    }
    lease.report_progress(0);
    timeout(ms(400), status.wait_for(|status| *status == Status::Held)).await.unwrap().unwrap();
    assert!(lease.remaining() > ms(2500));
    lease.report_progress(0);
    lease.cancelled().await;
    assert_eq!(lease.lost(), Some(Lost::NoProgress), "the same progress is none");
}

#[tokio::test(start_paused = true)]
async fn progress_is_resent_after_a_lost_response() {
    let world = world();
    let lease = world.client.hold(hold_of(needing_progress("svc/orders", 3000, 4000))).await.unwrap();
    lease.report_progress(1);
    world.cluster.script(|seen| if seen.nth == 1 { Act::DoThenDrop } else { Act::Respond });
    sleep(ms(3500)).await;
    assert!(lease.check().is_ok());
    assert!(world.cluster.seen(What::Renew).len() > 2);
}

#[tokio::test(start_paused = true)]
async fn progress_has_no_effect_without_a_stall_timeout() {
    let world = world();
    let lease = world.client.hold(hold_of(lease_spec("svc/orders", 3000))).await.unwrap();
    lease.report_progress(7);
    sleep(ms(20_000)).await;
    assert!(lease.check().is_ok());
    assert_eq!(*lease.status().borrow(), Status::Held);
}

#[tokio::test(start_paused = true)]
async fn renewals_do_not_extend_a_lease_beyond_max_hold() {
    for max_hold_ms in [1500, 10_000] {
        let world = world();
        let mut request = lease_spec("svc/orders", 3000);
        request.max_hold_ms = Some(max_hold_ms);
        let lease = world.client.hold(hold_of(request)).await.unwrap();
        let granted = Instant::now();
        lease.cancelled().await;
        let lived = granted.elapsed();
        assert!(lived <= ms(max_hold_ms) && lived > ms(max_hold_ms - 160), "{lived:?}");
        assert_eq!(lease.lost(), Some(Lost::LimitReached));
        assert!(world.cluster.is_held(lease.id()));
        sleep(ms(1000)).await;
        assert_eq!(world.cluster.lease(lease.id()).unwrap().reason, Some(EndReason::MaxHold));
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_not_reported_as_a_stall() {
    let world = world();
    let lease = world.client.hold(hold_of(needing_progress("svc/orders", 3000, 60_000))).await.unwrap();
    sleep(ms(10_000)).await;
    world.cluster.script(|_| Act::Closed);
    lease.cancelled().await;
    assert_eq!(lease.lost(), Some(Lost::DeadlinePassed));
}

#[tokio::test(start_paused = true)]
async fn limit_long_before_the_stall_timeout_is_not_reported_as_a_stall() {
    for (max_hold_ms, expected) in [(20_000, Lost::LimitReached), (90_000, Lost::NoProgress)] {
        let mut request = needing_progress("svc/orders", 3000, 60_000);
        request.max_hold_ms = Some(max_hold_ms);
        let lease = world().client.hold(hold_of(request)).await.unwrap();
        lease.cancelled().await;
        assert_eq!(lease.lost(), Some(expected));
    }
}
