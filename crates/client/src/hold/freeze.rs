//! Waiting for a grant that permits writes. During a freeze, renewals keep a lease, but bring no such grant.
use super::view::{LeaseView, TICK};
use crate::lost::Lost;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// With a long TTL, the next renewal can be minutes away, so a waiting write asks for one at this interval.
pub(crate) const FREEZE_POLL: Duration = Duration::from_secs(1);

impl LeaseView {
    /// Returns whether the lease is held, but a freeze keeps it from writing.
    pub(crate) fn is_frozen(&self) -> bool {
        self.freeze_reason().is_some()
    }

    /// Waits until no freeze stops the lease, which is renewed meanwhile.
    ///
    /// # Errors
    /// [`Lost`] if the lease is lost, as when an admin revokes it during the freeze.
    ///
    /// # Cancel safety
    /// The future can be dropped at any time.
    pub async fn wait_while_frozen(&self) -> Result<(), Lost> {
        if let Some(reason) = self.freeze_reason() {
            tracing::warn!(lease = %self.id(), reason, "agents are frozen, so the work waits for `ringfence unfreeze`");
        }

        let mut renew_at = Instant::now();
        while self.is_frozen() {
            if Instant::now() >= renew_at {
                self.request_renewal();
                renew_at = Instant::now() + FREEZE_POLL;
            }
            sleep(TICK).await;
        }
        self.authority().map(drop)
    }
}
