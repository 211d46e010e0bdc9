//! Model of a target's versioned value. Each write states the version it expects.
//!
//! The model detects lost updates: two writes that both expect version 4 cannot both succeed.
use super::Model;
use std::{hash::Hash, marker::PhantomData};

/// A register whose version counts its writes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Versioned<V>(PhantomData<V>);

/// State of a versioned register. Version 0 has no value.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct VersionedState<V> {
    /// Number of successful writes.
    pub version: u64,
    /// The last value.
    pub value: Option<V>,
}

/// A request to a versioned register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionedCall<V> {
    /// Reads the value and its version.
    Read,
    /// Writes a value if the version matches.
    Write {
        /// The expected current version.
        expected: u64,
        /// The new value.
        value: V,
    },
}

/// A response from a versioned register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionedResponse<V> {
    /// The value and version read.
    Read(VersionedState<V>),
    /// The write succeeded and produced this version.
    Written(u64),
    /// The write failed on a version mismatch. Contains the current version if the target reported it.
    Stale(Option<u64>),
}

impl<V: Clone + Eq + Hash> Model for Versioned<V> {
    type Call = VersionedCall<V>;
    type Response = VersionedResponse<V>;
    type State = VersionedState<V>;

    fn initial(&self) -> Self::State {
        VersionedState { version: 0, value: None }
    }

    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        response: Option<&Self::Response>,
    ) -> Option<Self::State> {
        let next = match call {
            VersionedCall::Write { expected, value } if *expected == state.version => {
                VersionedState { version: state.version + 1, value: Some(value.clone()) }
            }
            VersionedCall::Read | VersionedCall::Write { .. } => state.clone(),
        };
        let possible = match (call, response) {
            (_, None) => true,
            (VersionedCall::Read, Some(VersionedResponse::Read(seen))) => seen == state,
            (VersionedCall::Write { expected, .. }, Some(VersionedResponse::Written(version))) => {
                *expected == state.version && *version == next.version
            }
            (VersionedCall::Write { expected, .. }, Some(VersionedResponse::Stale(current))) => {
                *expected != state.version && current.is_none_or(|current| current == state.version)
            }
            (VersionedCall::Read | VersionedCall::Write { .. }, Some(_)) => false,
        };
        possible.then_some(next)
    }
}
