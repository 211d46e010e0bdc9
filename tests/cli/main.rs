//! End-to-end CLI tests with real processes, exit codes, files and signals.
#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]
mod approving;
mod audit;
mod codes;
mod collide;
mod demo;
mod deployment;
mod ends;
mod examples;
mod exec;
mod local;
#[cfg(feature = "mcp")]
mod mcp;
mod operations;
mod plan;
use ringfence_testkit::postgres;
mod queue;
mod restore;
mod service;
mod up;
mod watch;
