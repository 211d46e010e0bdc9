//! Operations as observed by their callers.
use std::collections::BTreeMap;

/// An operation as observed by its caller. All times come from one clock, in any unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<C, A> {
    /// The request.
    pub call: C,
    /// Invocation time.
    pub called_at: u64,
    /// The response, or `None` if the outcome is unknown.
    pub completion: Option<Completion<A>>,
}

/// A response and its arrival time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion<A> {
    /// The response.
    pub response: A,
    /// Time at which the caller received it.
    pub at: u64,
}

impl<C, A> Operation<C, A> {
    /// Creates an operation that received a response.
    pub const fn completed(call: C, called_at: u64, response: A, at: u64) -> Self {
        Self { call, called_at, completion: Some(Completion { response, at }) }
    }

    /// Creates an operation with an unknown outcome.
    pub const fn unknown(call: C, called_at: u64) -> Self {
        Self { call, called_at, completion: None }
    }
}

/// Histories of independent objects, by key.
pub type ByKey<K, C, A> = BTreeMap<K, Vec<Operation<C, A>>>;

/// Partitions a history by key. A history of independent objects is linearizable if and only if each
/// partition is, and partitions are much faster to check.
pub fn by_key<K: Ord, C, A>(
    operations: impl IntoIterator<Item = Operation<C, A>>,
    key: impl Fn(&C) -> K,
) -> ByKey<K, C, A> {
    let mut parts = ByKey::new();
    for operation in operations {
        parts.entry(key(&operation.call)).or_insert_with(Vec::new).push(operation);
    }
    parts
}
