//! The processes of a command: their start, their signals and their end.
mod forwarding;
mod job;
pub mod supervisor;
mod tree;
mod witness;

pub use job::{RunningJob, describe};
pub use tree::ProcessTree;
pub(crate) use tree::own_group;
