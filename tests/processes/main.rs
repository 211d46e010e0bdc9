//! Tests that run the `ringfence` program as real processes.
#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that can't go on has failed, and says why"
)]
mod cli;
mod cluster;
mod harness;
