//! Makes `cargo run` and the tests share one build of the dependencies.
//!
//! Cargo compiles a dependency again, with everything above it, if a command enables other features of it. This empty
//! crate is a default member of the workspace, and its manifest enables the features that only the tests need. No
//! crate depends on it, so `cargo install` and `cargo build -p ringfence` leave them off.
#![no_std]
