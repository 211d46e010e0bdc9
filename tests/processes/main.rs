//! Tests that run the `ringfence` program as real processes.
mod cli;
mod cluster;
mod harness;
