#![allow(deprecated, reason = "a released program keeps the names of its release")]
//! The whole Rust programs of the manual. Each module also works as the `main.rs` of a crate of its own.
//!
//! They share one binary, because each further one would have to be linked in every build of the tests.
#![expect(clippy::print_stdout, reason = "the guides show what these programs print")]

mod hold;
mod service;
mod tutorial;

use anyhow::{Result, bail};

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("hold") => hold::main(),
        Some("service") => service::main(),
        Some("tutorial") => tutorial::main(),
        _ => bail!("name the program to run: hold, service or tutorial"),
    }
}
