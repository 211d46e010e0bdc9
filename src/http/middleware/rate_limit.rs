//! Per-credential rate limiting, on each node separately.
//!
//! The key is the credential, not the address: one proxy address can hide many clients. The operator is exempt.
use crate::clock;
use governor::{
    Quota, RateLimiter, clock::Clock, middleware::NoOpMiddleware, state::keyed::HashMapStateStore,
};
use ringfence_core::Actor;
use ringfence_protocol::{RunId, TokenId};
use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Requests between two evictions of idle credentials. Only authenticated credentials get an entry.
const EVICT_EVERY: u64 = 50_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Credential {
    Token(TokenId),
    Run(RunId),
}

#[derive(Default)]
pub(crate) struct NodeClock;

impl Clock for NodeClock {
    type Instant = Instant;

    fn now(&self) -> Instant {
        clock::monotonic()
    }
}

pub(crate) struct RateLimit<C: Clock = NodeClock> {
    limiter: RateLimiter<Credential, HashMapStateStore<Credential>, C, NoOpMiddleware<C::Instant>>,
    requests: AtomicU64,
}

impl<C: Clock + Default> RateLimit<C> {
    pub(crate) fn new(per_second: NonZeroU32, burst: NonZeroU32) -> Self {
        let quota = Quota::per_second(per_second).allow_burst(burst);
        Self { limiter: RateLimiter::hashmap_with_clock(quota, C::default()), requests: AtomicU64::new(0) }
    }

    /// Counts one request, or returns how long to wait.
    pub(crate) fn check(&self, actor: Actor) -> Result<(), Duration> {
        let key = match actor {
            Actor::Operator => return Ok(()),
            Actor::Token(token) => Credential::Token(token),
            Actor::Run(run) => Credential::Run(run),
        };
        if self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(EVICT_EVERY) {
            self.limiter.retain_recent();
        }
        let now = self.limiter.clock().now();
        self.limiter.check_key(&key).map_err(|limited| limited.wait_time_from(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use governor::clock::FakeRelativeClock;

    fn limit(per_second: u32, burst: u32) -> RateLimit<FakeRelativeClock> {
        RateLimit::new(per_second.try_into().unwrap(), burst.try_into().unwrap())
    }

    fn run(bits: u64) -> Actor {
        Actor::Run(RunId::from_bits(bits.into()))
    }

    #[test]
    fn allows_one_burst_and_then_one_request_per_interval() {
        let limit = limit(10, 3);
        for (pause_ms, expected) in [(0, 3), (100, 1), (3_600_000, 3)] {
            limit.limiter.clock().advance(Duration::from_millis(pause_ms));
            assert_eq!((0..10).filter(|_| limit.check(run(1)).is_ok()).count(), expected);
            assert_eq!(limit.check(run(1)), Err(Duration::from_millis(100)));
        }
    }

    #[test]
    fn credentials_are_independent_and_the_operator_is_exempt() {
        let (limit, token) = (limit(1, 1), Actor::Token(TokenId::from_bits(1)));
        for actor in [run(1), run(2), token, Actor::Operator, Actor::Operator] {
            assert_eq!(limit.check(actor), Ok(()), "{actor:?}");
        }
        assert!(limit.check(run(1)).is_err() && limit.check(token).is_err());
    }

    #[test]
    fn idle_credentials_are_evicted() {
        let limit = limit(1, 1);
        (0..EVICT_EVERY).for_each(|bits| limit.check(run(bits)).unwrap());
        limit.limiter.clock().advance(Duration::from_secs(5));
        limit.check(run(0)).unwrap();
        assert_eq!(limit.limiter.len(), 1);
    }
}
