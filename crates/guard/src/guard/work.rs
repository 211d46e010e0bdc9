//! The work that a guard gives to its service's store.
use crate::{
    VerifiedGrant,
    effects::outbox::PendingMessage,
    transaction::calls::{BegunRead, EndedMessages, ReadRequest},
};
use ringfence_protocol::api::{Lookup, LookupResult, TargetEvent};
use std::{
    error::Error,
    sync::{Arc, OnceLock},
};

/// The result of a [`StoreTask`](crate::cluster::StoreTask).
pub type TaskResult = Result<Vec<PendingMessage>, Box<dyn Error + Send + Sync>>;

#[derive(Debug, Clone)]
pub(crate) enum Work {
    Apply(Vec<TargetEvent>),
    /// The last events of the stream's initial snapshot.
    FinishSnapshot(Vec<TargetEvent>),
    ReportClusters,
    ReadInstance(Arc<OnceLock<String>>),
    /// Also counts the undelivered receipts.
    ClaimReceipts(Arc<OnceLock<u32>>),
    EndReceipts(EndedMessages),
    Retire,
    LookUp(Arc<PendingLookup>),
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    Observe(VerifiedGrant),
    ReadId,
    BeginRead(ReadRequest, Arc<OnceLock<BegunRead>>),
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    ReadTemplates(Arc<OnceLock<Option<serde_json::Value>>>),
}

/// A lookup, and the place for its result.
#[derive(Debug)]
pub(crate) struct PendingLookup {
    pub(crate) grant: VerifiedGrant,
    pub(crate) lookup: Lookup,
    /// The caller's account if the service has accounts, or an empty text if the caller has none.
    pub(crate) account: Option<String>,
    pub(crate) result: OnceLock<LookupResult>,
}
