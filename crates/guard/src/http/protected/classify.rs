//! The operation of a request to an endpoint, and the function that finds it.
use http::request::Parts;
use serde_json::Value;
use std::{fmt, sync::Arc};

/// The meaning of an agent's request to an [`Endpoint`](crate::http::Endpoint).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// It needs no lease, gets a read position, and cannot change a protected row.
    Read,
    /// It gets 403 unless the endpoint [declares](crate::http::Endpoint::write) its name.
    Write {
        /// The name of the write, such as a JSON-RPC method.
        name: String,
        /// Everything that decides its effect, and nothing that a retry changes, such as a JSON-RPC ID. Approvers see it.
        arguments: Value,
    },
    /// Agents can use it without any check, as they need for a login.
    Unguarded,
}

type Function = dyn Fn(&Parts, &[u8]) -> Option<Operation> + Send + Sync;

/// The owner's function that finds the operation of a request.
#[derive(Clone)]
pub(in crate::http) struct Classify(pub(in crate::http) Arc<Function>);

impl fmt::Debug for Classify {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Classify")
    }
}
