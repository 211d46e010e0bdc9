//! Sequential specifications for the linearizability checker.
mod owner;
mod register;
mod versioned;

pub use owner::{Owner, OwnerCall, OwnerResponse, OwnerState, Ownership};
pub use register::{Register, RegisterCall, RegisterResponse};
pub use versioned::{Versioned, VersionedCall, VersionedResponse, VersionedState};

use std::hash::Hash;

/// The sequential specification of an object.
pub trait Model {
    /// The request type.
    type Call;
    /// The response type.
    type Response;
    /// The object's state.
    type State: Clone + Eq + Hash;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Applies `call` to `state` and returns the next state, or `None` if the call cannot produce `response`.
    /// If `response` is `None`, any response is accepted.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        response: Option<&Self::Response>,
    ) -> Option<Self::State>;
}
