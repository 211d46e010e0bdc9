//! The quality of one direction between two simulated nodes.
use crate::simulated::below;

/// The worst link that still counts as working.
pub(super) const WORST_WORKING: Link = Link { delay_ms: 150, loss_per_mille: 10, bytes_per_second: 125_000 };

#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) delay_ms: u64,
    pub(super) loss_per_mille: u64,
    /// Shared by all connections.
    pub(super) bytes_per_second: u64,
}

impl Link {
    pub(super) const fn with_delay(delay_ms: u64) -> Self {
        Self { delay_ms, loss_per_mille: 0, bytes_per_second: u64::MAX }
    }

    pub(super) fn draw_working() -> Self {
        if below(4) == 0 {
            return WORST_WORKING;
        }
        Self {
            delay_ms: 1 + below(WORST_WORKING.delay_ms),
            loss_per_mille: below(WORST_WORKING.loss_per_mille + 1),
            bytes_per_second: WORST_WORKING.bytes_per_second << below(8),
        }
    }

    /// Returns the time until a packet arrives. TCP resends a lost one after a timeout, which doubles each time.
    pub(super) fn draw_transit_ms(self, back: Self) -> u64 {
        let (mut transit_ms, mut timeout_ms) = (self.delay_ms, 200 + self.delay_ms + back.delay_ms);
        while below(1000) < self.loss_per_mille && transit_ms < 5000 {
            transit_ms += timeout_ms;
            timeout_ms *= 2;
        }
        transit_ms
    }
}
