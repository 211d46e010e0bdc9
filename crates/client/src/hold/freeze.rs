//! Waiting for a grant that permits writes. During a freeze, renewals keep a lease, but bring no such grant.
use super::LeaseView;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::Deserialize;
use std::time::Duration;

/// With a long TTL, the next renewal can be minutes away, so a waiting write asks for one at this interval.
pub(crate) const FREEZE_POLL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct FreezeClaim {
    frozen: Option<String>,
}

/// Returns the reason for the freeze during which a grant was signed.
fn freeze_of(grant: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(grant.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<FreezeClaim>(&claims).ok()?.frozen
}

impl LeaseView {
    /// Returns whether the lease is held, but a freeze keeps it from writing.
    pub(crate) fn is_frozen(&self) -> bool {
        self.check().is_ok_and(|authority| freeze_of(&authority.grant).is_some())
    }

    /// Waits until the lease can write, or is lost.
    pub(crate) async fn wait_while_frozen(&self) {
        let Some(reason) = self.check().ok().and_then(|authority| freeze_of(&authority.grant)) else {
            return;
        };
        tracing::warn!(lease = %self.id(), reason, "agents are frozen, so a write waits for `ringfence unfreeze`");

        while let Ok(authority) = self.check()
            && freeze_of(&authority.grant).is_some()
        {
            tokio::time::sleep(FREEZE_POLL).await;
            self.renew_grant(&authority.grant).await;
        }
    }
}
