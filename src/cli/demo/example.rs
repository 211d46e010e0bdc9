//! Locates the example target, and builds it if necessary.
use super::wire::print_line;
use crate::cli::failure::Failure;
use std::path::{Path, PathBuf};
use tokio::process::Command;

const NAME: &str = "notification-policy";

/// Returns the target executable: the given path, the example next to this executable, or a new build.
///
/// # Errors
/// Fails with build instructions if the executable is missing and cannot be built.
pub(super) async fn target_binary(named: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(file) = named {
        return found(file.to_owned());
    }
    let me = std::env::current_exe()
        .map_err(|error| Failure::local("failed to locate the ringfence executable", error))?;
    let directory = me.parent().unwrap_or_else(|| Path::new("."));
    let beside = directory.join("examples").join(NAME);
    if beside.is_file() {
        return Ok(beside);
    }
    match (source_tree(directory), profile(directory)) {
        (Some(tree), Some(release)) => {
            build(&tree, directory, release).await?;
            found(beside)
        }
        _ => Err(Failure::Local(format!(
            "{} does not exist; run `cargo build --release --example {NAME}` in the ringfence \
             source tree and pass the executable with --target-bin",
            beside.display()
        ))),
    }
}

fn found(file: PathBuf) -> Result<PathBuf, Failure> {
    if file.is_file() {
        Ok(file)
    } else {
        Err(Failure::Local(format!("target executable {} not found; check --target-bin", file.display())))
    }
}

/// Returns `true` for Cargo's release directory, `false` for its debug directory, and `None` otherwise.
fn profile(directory: &Path) -> Option<bool> {
    match directory.file_name()?.to_str()? {
        "release" => Some(true),
        "debug" => Some(false),
        _ => None,
    }
}

/// Finds the source tree among the ancestors of the working directory or of this executable.
fn source_tree(directory: &Path) -> Option<PathBuf> {
    let here = std::env::current_dir().ok();
    let starts = here.iter().map(PathBuf::as_path).chain([directory]);
    let mut folders = starts.flat_map(Path::ancestors);
    folders
        .find(|directory| directory.join("examples").join(NAME).with_extension("rs").is_file())
        .map(Path::to_owned)
}

async fn build(tree: &Path, directory: &Path, release: bool) -> Result<(), Failure> {
    let mut command = Command::new("cargo");
    command.args(["build", "--example", NAME]).current_dir(tree).kill_on_drop(true);
    if release {
        command.arg("--release");
    }
    if let Some(target_dir) = directory.parent() {
        command.arg("--target-dir").arg(target_dir);
    }
    print_line(&format!("Building the target: cargo build --example {NAME} (in {})", tree.display()))?;
    let status = command.status().await.map_err(|error| Failure::local("failed to start cargo", error))?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::Local(format!("building the target failed: {status}")))
    }
}
