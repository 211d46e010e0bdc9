//! The methods that open event streams.
use crate::{client::Client, follow::Follow, query::Query};
use ringfence_protocol::{
    Scope,
    api::{FenceEvent, TargetEvent, WatchEvent},
};
use std::sync::Arc;

impl Client {
    /// Streams the tenant's fences after a revision. With `None`, starts with the currently held leases.
    ///
    /// If every node has compacted the revision, the stream restarts with the held leases and sets
    /// [`EventBatch::began_anew`](crate::EventBatch::began_anew). This is safe for high-water marks, which only increase.
    #[must_use]
    pub fn fences(&self, after: Option<String>) -> Follow<FenceEvent> {
        Follow::new(Arc::clone(&self.link), self.credential.clone(), "/v1/fences".to_owned(), after, true)
    }

    /// Follows fences, withdrawn approvals and changes of policy, as [`Self::fences`] does for fences.
    #[must_use]
    pub fn target_events(&self, after: Option<String>) -> Follow<TargetEvent> {
        Follow::new(
            Arc::clone(&self.link),
            self.credential.clone(),
            "/v1/fences?withdrawals=true&policy=true".to_owned(),
            after,
            true,
        )
    }

    /// Streams events that overlap `scope`, after a revision. With `None`, starts with the next event.
    ///
    /// If every node has compacted the revision, the stream fails with `410 revision_compacted`. Read the
    /// current state to recover.
    #[must_use]
    pub fn watch(&self, scope: Option<&Scope>, after: Option<String>) -> Follow<WatchEvent> {
        let path = Query::new("/v1/watch").with("scope", scope.map(Scope::as_str)).build();
        Follow::new(Arc::clone(&self.link), self.credential.clone(), path, after, false)
    }
}
