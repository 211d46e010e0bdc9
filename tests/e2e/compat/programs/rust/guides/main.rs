//! The whole Rust programs of the manual. Each module also works as the `main.rs` of a crate of its own.
//!
//! They share one binary, because each further one would have to be linked in every build of the tests.

mod discount;
mod hold;
mod service;
mod tutorial;

use anyhow::{Result, bail};

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("discount") => discount::main(),
        Some("hold") => hold::main(),
        Some("service") => service::main(),
        Some("tutorial") => tutorial::main(),
        _ => bail!("name the program to run: discount, hold, service or tutorial"),
    }
}
