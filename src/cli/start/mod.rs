//! Commands for a first look: the demo, a local cluster and the console.
pub(crate) mod demo;
pub(crate) mod ui;
pub(crate) mod up;
