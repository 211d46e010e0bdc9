//! Lets another client make the write of a step.
use super::held::HeldJob;
use crate::job_error::JobError;
use ringfence_protocol::api::{HistoryEvent, Nothing};
use std::sync::atomic::Ordering;

impl HeldJob {
    /// Returns `RINGFENCE_URL` and `RINGFENCE_TOKEN`, with which `ringfence exec` and `ringfence mcp` act for this attempt.
    ///
    /// From now on, any client's gateway write with that token is the write of the running step. It is rejected unless
    /// exactly one step is running.
    ///
    /// # Errors
    /// Returns [`JobError::Lost`] after a loss. See also [`Client::send`](crate::Client::send).
    pub async fn env(&self) -> Result<Vec<(&'static str, String)>, JobError> {
        self.taken.authority()?;
        if !(self.is_adopting.load(Ordering::Relaxed) || self.is_resumed.load(Ordering::Relaxed)) {
            // The cluster must know the running steps before another client writes for one.
            let mut deferred = self.begins.disable().into_iter();
            self.record_with_begin(HistoryEvent::Adopt(Nothing {}), deferred.next()).await?;
            for further in deferred {
                self.record_with_begin(HistoryEvent::Adopt(Nothing {}), Some(further)).await?;
            }
            self.is_adopting.store(true, Ordering::Relaxed);
        }

        let ring = &self.taken.client().link.ring;
        let urls: Vec<_> = (0..ring.len()).map(|node| ring.url(node).to_string()).collect();
        let token = self.taken.run().token.clone().unwrap_or_default();
        Ok(vec![("RINGFENCE_URL", urls.join(",")), ("RINGFENCE_TOKEN", token)])
    }
}
