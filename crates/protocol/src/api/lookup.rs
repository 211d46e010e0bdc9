//! The request with which a worker asks a guarded service about its earlier writes.
use crate::OperationState;
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The value of `Ringfence-Lookup`, on a GET request to the URL of a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookup {
    /// The method of the write.
    pub method: String,
    /// Idempotency keys of the grant's principal.
    pub keys: Vec<String>,
    /// Whether to return the stored responses.
    #[serde(default)]
    pub responses: bool,
}

impl Lookup {
    /// The request header.
    pub const HEADER: &str = "ringfence-lookup";
    /// The response header with which a guard that answers lookups names its database.
    pub const GUARD_HEADER: &str = "ringfence-guard";
    /// The value of `Ringfence-Outcome` in the response.
    pub const OUTCOME: &str = "lookup";
    /// Maximum number of keys.
    pub const MAX_KEYS: usize = 50;
}

/// The response to a [`Lookup`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupResult {
    /// Whether this route is guarded, and now rejects every earlier grant for the same write set.
    pub fenced: bool,
    /// The keys that have a record.
    pub records: BTreeMap<String, LookupRecord>,
}

/// A guard's record of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupRecord {
    /// The state of the write.
    pub state: OperationState,
    /// The stored status.
    pub status: Option<u16>,
    /// The stored headers, if the response was requested.
    pub headers: Option<Vec<(String, String)>>,
    /// The stored body in base64, if the response was requested.
    pub body: Option<String>,
}
