//! The timeouts that follow from `raft.election_ms` and a measured round trip.
use crate::{ids, raft::transport::links::MAX_ROUND_TRIP};
use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timers {
    /// The minimum election timeout.
    pub(crate) election: Duration,
    pub(crate) election_max: Duration,
}

impl Timers {
    pub(super) fn draw_election_timeout(self) -> Duration {
        self.election + (self.election_max - self.election).mul_f64(ids::fraction())
    }

    /// Returns the time after a leader's message in which a follower votes for no other node. Heartbeats are at least
    /// a round trip apart, and resending a lost packet takes another.
    pub(super) fn follower_lease(self, round_trip: Duration) -> Duration {
        self.election_max + 2 * round_trip
    }

    /// Returns the age of the last heartbeat that a majority has acknowledged at which a leader rejects requests. That
    /// heartbeat is up to two round trips old without any loss.
    pub(crate) fn silence_limit(self, round_trip: Duration) -> Duration {
        3 * (self.election_max + round_trip)
    }

    /// Returns the time without progress after which a leader yields.
    pub(crate) fn stall_limit(self) -> Duration {
        self.silence_limit(MAX_ROUND_TRIP)
    }

    /// Returns the time in which a majority must grant a pre-vote. A node that takes longer would stall as the leader.
    pub(super) fn pre_vote_limit(self) -> Duration {
        self.stall_limit() * 2 / 5
    }

    /// Returns the round trip to the leader above which a follower prefers another. It allows for one lost packet.
    pub(super) fn ping_limit(self) -> Duration {
        self.stall_limit() / 2
    }

    /// Returns the time that the other nodes may need to notice a silent leader and elect another.
    pub(super) fn yield_time(self) -> Duration {
        self.follower_lease(MAX_ROUND_TRIP) + self.election_max + 5 * MAX_ROUND_TRIP
    }
}
