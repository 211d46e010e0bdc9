//! Watch channels: tokio's in production, and a variant with a deterministic wake order in unit tests.
#[cfg(test)]
pub(super) use crate::simulated::watch::{Receiver, Sender};
#[cfg(not(test))]
pub(super) use tokio::sync::watch::{Receiver, Sender};
