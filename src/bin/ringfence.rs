//! The `ringfence` binary: server, local cluster launcher and API client.
use std::process::ExitCode;

/// The allocator. A request makes hundreds of small allocations, many of which are freed on another thread.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ringfence::cli::main()
}
