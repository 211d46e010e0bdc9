//! Locates the `ringfence` binary under test and rebuilds it to avoid testing a stale one.
use anyhow::{Context, Result, ensure};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Returns `named` if given, otherwise the binary next to this executable. The latter is rebuilt first when
/// running under cargo.
pub(crate) fn find(named: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(program) = named {
        ensure!(program.is_file(), "binary {} not found; check the path", program.display());
        return Ok(program.canonicalize()?);
    }
    let here = std::env::current_exe()?;
    let directory = here.parent().context("this executable has no parent directory; pass --program")?;
    if let Some(cargo) = std::env::var_os("CARGO") {
        build(Command::new(cargo), directory)?;
    }
    let program = directory.join("ringfence");
    ensure!(
        program.is_file(),
        "binary {} not found; build it with `cargo build` or pass --program",
        program.display()
    );
    Ok(program)
}

fn build(mut cargo: Command, directory: &Path) -> Result<()> {
    // Use the workspace's unified features to reuse the artifacts built for the tests.
    cargo.args(["build", "--quiet", "--workspace", "--bin", "ringfence"]);
    cargo.args(["--exclude", "ringfence-bench", "--exclude", "example-refunds"]);
    match directory.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => {}
        Some(profile) => drop(cargo.args(["--profile", profile])),
    }
    if cfg!(feature = "planted") {
        cargo.arg("--all-features");
    }
    ensure!(
        cargo.status().context("cargo")?.success(),
        "failed to build ringfence; see the cargo output above"
    );
    Ok(())
}
