//! Watch channels: tokio's in production, and a variant with a deterministic wake order in unit tests.
#[cfg(test)]
pub(crate) use crate::simulated::watch::{Receiver, Sender};
#[cfg(not(test))]
pub(crate) use tokio::sync::watch::{Receiver, Sender};
