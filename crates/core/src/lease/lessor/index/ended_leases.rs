//! Retention of ended leases.
//!
//! At capacity, cleanly released leases are evicted first, because they are the least likely to be needed.
//! Unclean ends, whose grants may still be valid, are next. Leases with operations of unknown outcome are
//! last.
use crate::collections::OrdSet;
use ringfence_protocol::LeaseId;
use serde::{Deserialize, Serialize};

/// The eviction priority of an ended lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EvictionClass {
    /// The lease was released.
    Clean,
    /// The lease was lost or revoked. Targets may need to learn of this until its last grant expires.
    Unclean,
    /// The lease has an operation whose outcome is unknown.
    InDoubt,
}

/// Ended leases, ordered by eviction time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndedLeases {
    clean: OrdSet<(u64, LeaseId)>,
    unclean: OrdSet<(u64, LeaseId)>,
    in_doubt: OrdSet<(u64, LeaseId)>,
}

impl EndedLeases {
    pub(crate) fn insert(&mut self, until_ms: u64, lease: LeaseId, ending: EvictionClass) {
        let of = match ending {
            EvictionClass::Clean => &mut self.clean,
            EvictionClass::Unclean => &mut self.unclean,
            EvictionClass::InDoubt => &mut self.in_doubt,
        };
        of.insert((until_ms, lease));
    }

    pub(crate) fn len(&self) -> usize {
        self.clean.len() + self.unclean.len() + self.in_doubt.len()
    }

    /// Returns the earliest eviction time.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        [&self.clean, &self.unclean, &self.in_doubt].iter().filter_map(|of| Some(of.first()?.0)).min()
    }

    /// Removes and returns a lease whose retention has expired.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<LeaseId> {
        [&mut self.clean, &mut self.unclean, &mut self.in_doubt]
            .into_iter()
            .find(|of| of.first().is_some_and(|(at, _)| *at <= now_ms))
            .and_then(|of| of.pop_first())
            .map(|(_, lease)| lease)
    }

    /// Removes and returns the best candidate for early eviction, with its eviction time.
    pub(crate) fn pop_lowest_priority(&mut self) -> Option<(u64, LeaseId)> {
        let spare = self.clean.pop_first().or_else(|| self.unclean.pop_first());
        spare.or_else(|| self.in_doubt.pop_first())
    }
}
