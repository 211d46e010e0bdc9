//! The errors of the connection to the cluster.
use crate::verify::keys::KeysError;
use std::error::Error;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// An error from [`Guard::connect`](crate::Guard::connect).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The cluster's public keys could not be fetched.
    #[error("failed to fetch the cluster's keys; check the node URLs and the CA certificate")]
    Keys(#[from] KeysError),
    /// The cluster rejected the request for the fences stream.
    #[error(
        "failed to follow the fences stream ({0}); use a token with the `target` role, and a new one after a cluster restore"
    )]
    Stream(ringfence_client::Error),
    /// The store failed.
    #[error("failed to record the fences stream; check that the database is reachable and migrated")]
    Store(#[source] BoxError),
    /// The function that was passed to [`Guard::connect_with`](crate::Guard::connect_with) failed.
    #[error("failed to create the client for the cluster")]
    Client(#[source] BoxError),
}
