//! The `ringfence` program: one node, a local cluster, and the command line of the API.
use std::process::ExitCode;

/// A request takes some hundred small allocations, many of which another thread frees: `docs/performance.md`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ringfence::cli::main()
}
