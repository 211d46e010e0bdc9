//! End-to-end CLI tests with real processes, exit codes, files and signals.
mod approving;
mod audit;
mod codes;
mod collide;
mod demo;
mod deployment;
mod ends;
mod examples;
mod exec;
mod long_waits;
mod operations;
mod plan;
mod queue;
mod restore;
mod tokens;
mod up;
mod watch;
