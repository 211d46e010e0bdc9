//! The decision whether an idle connection is safe for a write. Nothing here does I/O.
//!
//! A request that crosses the server's close of an idle connection gets no response, so its outcome is unknown. A write
//! therefore reuses a connection only in the first half of the time for which the server has been seen to keep one.
use std::time::Duration;

/// A connection that stays open for this long shows that the server supports keep-alive.
pub(super) const PROBATION: Duration = Duration::from_millis(100);
/// The idle timeout that is assumed of such a server until it has shown another.
const ASSUMED_TIMEOUT: Duration = Duration::from_secs(1);

/// The cost of sending a request on a connection that has died.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::upstream) enum Purpose {
    /// The request is sent again.
    Read,
    /// The request is sent again, but the outcome is unknown unless that send succeeds.
    ResendableWrite,
    /// A person may have to resolve the outcome.
    Write,
}

impl Purpose {
    /// A host or a NAT entry can vanish without closing the connection, which no check reveals.
    pub(super) const fn max_idle(self) -> Duration {
        Duration::from_secs(match self {
            Self::Read => 90,
            Self::ResendableWrite => 30,
            Self::Write => 2,
        })
    }
}

/// The estimated idle timeout of a server. It is zero until the server has kept a connection open.
#[derive(Debug, Default)]
pub(super) struct IdleTimeout(Duration);

impl IdleTimeout {
    pub(super) fn is_known(&self) -> bool {
        self.0 >= PROBATION
    }

    pub(super) fn saw_open(&mut self, idle: Duration) {
        if idle >= PROBATION {
            self.0 = idle.max(if self.is_known() { self.0 } else { ASSUMED_TIMEOUT });
        }
    }

    pub(super) fn saw_closed(&mut self, idle: Duration) {
        self.0 = self.0.min(idle);
    }

    /// `setup` is the time that connecting took. It stands for the round trip, during which a close is not visible.
    pub(super) fn permits(&self, purpose: Purpose, idle: Duration, setup: Duration) -> bool {
        idle < purpose.max_idle()
            && (purpose == Purpose::Read || self.is_known() && idle + setup < self.0 / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::{Purpose::*, *};

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the longest idle time, in steps of 10 ms, at which a connection is reused.
    fn limit_ms(timeout: &IdleTimeout, purpose: Purpose) -> Option<u64> {
        (0..100_000).step_by(10).take_while(|idle| timeout.permits(purpose, ms(*idle), ms(40))).last()
    }

    #[test]
    fn a_write_reuses_nothing_until_the_server_has_kept_a_connection_open() {
        let mut timeout = IdleTimeout::default();
        timeout.saw_open(ms(99));
        assert_eq!(
            [Read, ResendableWrite, Write].map(|it| limit_ms(&timeout, it)),
            [Some(89_990), None, None]
        );
        timeout.saw_open(PROBATION);
        assert_eq!(limit_ms(&timeout, Write), Some(450));
    }

    #[test]
    fn a_long_timeout_helps_only_a_write_that_can_be_resent() {
        let mut timeout = IdleTimeout::default();
        timeout.saw_open(ms(75_000));
        assert_eq!([ResendableWrite, Write].map(|it| limit_ms(&timeout, it)), [Some(29_990), Some(1990)]);
    }

    #[test]
    fn a_close_lowers_the_estimate_until_a_connection_outlasts_it() {
        let mut timeout = IdleTimeout::default();
        timeout.saw_open(PROBATION);
        timeout.saw_closed(ms(300));
        timeout.saw_open(ms(200));
        assert_eq!(limit_ms(&timeout, Write), Some(100));
        timeout.saw_closed(ms(1));
        assert_eq!(limit_ms(&timeout, Write), None);
        timeout.saw_open(ms(3000));
        assert_eq!(limit_ms(&timeout, Write), Some(1450));
    }
}
