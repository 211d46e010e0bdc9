//! Calculation of a lease's local deadline.
use crate::clock::BootInstant;
use std::time::Duration;

/// Divisor for the share of the queue wait that is discounted, because the cluster's clock may run faster
/// than the local one.
const WAIT_DRIFT: u32 = 1_000;

/// Returns the instant from which this process must stop using a lease.
///
/// `sent` is the time of the send that got the response, not of an earlier one with the same key.
/// `waited` is that send's time in the queue (`waited_ms`). `expires_in` is the lease's remaining time
/// when the node responded.
///
/// The node cannot have responded before `sent + waited`, so the deadline counts from there. Counting from
/// the call's return would overestimate by the response latency. Ignoring the wait would make a lease expire
/// immediately after a long wait.
///
/// If the clock rates differ by at most 500 ppm and `margin` is at least 0.1% of `expires_in`, the deadline
/// is never later than the expiry on the cluster.
#[must_use]
pub(super) fn local_deadline(
    sent: BootInstant,
    waited: Duration,
    expires_in: Duration,
    margin: Duration,
) -> BootInstant {
    let after_wait = sent.plus(waited.saturating_sub(waited / WAIT_DRIFT));
    after_wait.plus(expires_in).minus(margin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn at(ms: u64) -> BootInstant {
        BootInstant::since_boot(Duration::from_millis(ms))
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn queued_lease_gets_its_ttl_minus_response_latency() {
        let deadline = local_deadline(at(100), ms(8000), ms(5000), ms(250));
        let returned = at(100 + 8000 + 1500);
        let remaining = deadline.since(returned);
        assert!(remaining >= ms(3450 - 250) && remaining <= ms(3500), "{remaining:?}");
    }

    #[test]
    fn immediate_lease_counts_from_the_send_time() {
        assert_eq!(local_deadline(at(7000), ms(0), ms(5000), ms(250)), at(11_750));
    }

    /// A timing scenario in microseconds of real time, with independent cluster and client clock rates.
    #[derive(Debug, Clone)]
    struct Scenario {
        our_ppm: i64,
        cluster_ppm: i64,
        /// Start of the wait.
        began: i64,
        /// Real time spent in the queue, or 0 for an immediate grant.
        waited: i64,
        /// Time from the start of the wait until the successful request is sent. At most the wait plus half
        /// the TTL.
        sent_after: i64,
        /// Request latency.
        there: i64,
        /// Time until the response, from the grant or the request's arrival, whichever is later.
        responded_after: i64,
        /// Response latency.
        back: i64,
        /// TTL on the cluster's clock.
        ttl_ms: i64,
    }

    fn by_clock(ppm: i64, true_us: i64) -> i64 {
        true_us + true_us * ppm / 1_000_000
    }

    fn moment(ppm: i64, true_us: i64) -> BootInstant {
        BootInstant::since_boot(Duration::from_micros(by_clock(ppm, true_us).unsigned_abs()))
    }

    fn whole_ms(us: i64) -> Duration {
        ms((us / 1000).unsigned_abs())
    }

    /// Returns the cluster's expiry, the local deadline and the response's arrival, all on the client's
    /// clock.
    fn simulate(world: &Scenario, margin: Duration) -> (BootInstant, BootInstant, BootInstant) {
        let granted = world.began + world.waited;
        let sent = world.began + world.sent_after.min(world.waited + world.ttl_ms * 500);
        let arrived = sent + world.there.min(world.ttl_ms * 400);
        let kept = (granted - arrived).max(0);
        // An expired lease produces no successful response.
        let responded = arrived.max(granted) + world.responded_after.min(world.ttl_ms * 90);
        let age = by_clock(world.cluster_ppm, responded - granted);
        let expires_in = whole_ms(world.ttl_ms * 1000 - age);
        let end = granted + world.ttl_ms * 1000 * 1_000_000 / (1_000_000 + world.cluster_ppm);
        let waited = whole_ms(by_clock(world.cluster_ppm, kept));
        let deadline = local_deadline(moment(world.our_ppm, sent), waited, expires_in, margin);
        (moment(world.our_ppm, end), deadline, moment(world.our_ppm, responded + world.back))
    }

    prop_compose! {
        fn scenarios()(
            our_ppm in -200_i64..=200,
            cluster_ppm in -200_i64..=200,
            began in 0_i64..1_000_000_000_000,
            waited in prop_oneof![Just(0), 0_i64..300_000_000],
            sent_after in prop_oneof![Just(0), 0_i64..300_000_000],
            there in prop_oneof![Just(0), 0_i64..5_000_000],
            responded_after in prop_oneof![Just(0), 0_i64..20_000_000],
            back in 0_i64..5_000_000,
            ttl_ms in prop_oneof![1_000_i64..10_000, 1_000_i64..3_600_000],
        ) -> Scenario {
            Scenario { our_ppm, cluster_ppm, began, waited, sent_after, there, responded_after, back, ttl_ms }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn local_deadline_is_never_after_cluster_expiry(world in scenarios()) {
            let margin = Duration::from_micros(world.ttl_ms.unsigned_abs());
            let (end, deadline, _) = simulate(&world, margin);
            prop_assert!(deadline <= end, "{deadline:?} after {end:?}");
        }

        #[test]
        fn lease_is_usable_if_ttl_exceeds_response_latency(world in scenarios()) {
            let sent_after = world.sent_after.min(world.waited);
            let world = Scenario { sent_after, responded_after: 0, ..world };
            let margin = ms(50);
            let (_, deadline, returned) = simulate(&world, margin);
            // A request that arrives after the grant counts from its send time, up to one request latency
            // before the grant.
            let way = 2 * world.there + world.back;
            let drift = world.waited / 700 + world.ttl_ms + way / 1000 + 3_000;
            if world.ttl_ms * 1000 > way + drift + 50_000 {
                prop_assert!(deadline > returned);
            }
        }
    }
}
