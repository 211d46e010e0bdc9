//! A linearizability checker.
//!
//! A history is *linearizable* if each operation can be assigned an instant between its call and its response
//! such that a sequential [`Model`] produces the observed responses. The search is the Wing and Gong
//! algorithm with Lowe's memoization of visited configurations.
//!
//! **Guarantees.** [`Verdict::Linearizable`] and [`Verdict::Violated`] are conclusive. If the search exceeds
//! its time or memory limit, the result is [`Verdict::Undecided`].
//!
//! **An operation without a response** may take effect at any time after its call, or never. Operations known
//! to have had no effect are omitted from the history.
mod history;
pub mod model;
mod search;
#[cfg(test)]
mod tests;

pub use history::{ByKey, Completion, Operation, by_key};
pub use model::Model;
pub use search::{Verdict, Violation, check, check_each};
