//! Model of a register with read, write and compare-and-swap.
use super::Model;
use std::{hash::Hash, marker::PhantomData};

/// A register that is initially empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register<V>(PhantomData<V>);

/// A request to a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterCall<V> {
    /// Reads the value.
    Read,
    /// Writes a value unconditionally.
    Write(V),
    /// Writes the second value if the current value equals the first.
    Swap(V, V),
}

/// A response from a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterResponse<V> {
    /// The value read, or `None` if the register is empty.
    Value(Option<V>),
    /// The write or swap succeeded.
    Done,
    /// The swap failed because the value did not match.
    Differs,
}

impl<V: Clone + Eq + Hash> Model for Register<V> {
    type Call = RegisterCall<V>;
    type Response = RegisterResponse<V>;
    type State = Option<V>;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(
        &self,
        state: &Option<V>,
        call: &Self::Call,
        response: Option<&Self::Response>,
    ) -> Option<Self::State> {
        let (gives, next) = match call {
            RegisterCall::Read => (RegisterResponse::Value(state.clone()), state.clone()),
            RegisterCall::Write(value) => (RegisterResponse::Done, Some(value.clone())),
            RegisterCall::Swap(from, to) if state.as_ref() == Some(from) => {
                (RegisterResponse::Done, Some(to.clone()))
            }
            RegisterCall::Swap(..) => (RegisterResponse::Differs, state.clone()),
        };
        response.is_none_or(|response| *response == gives).then_some(next)
    }
}
