//! The rule that a command under `exec` gets no token from a cluster's directory or a profile.
//!
//! Many tools clear the environment of their commands, and an agent that lacks a permission looks for a directory that
//! has it. Either would become an admin, and could approve its own write. Only `exec --confine` also keeps a command
//! from reading the files itself.
use super::{failure::Failure, local::write_private};
use ringfence_exec::process::supervisor::enclosing_exec;
use ringfence_input::file::read_config;
use std::{io, path::Path, sync::LazyLock};

/// The file in a cluster's directory that identifies the `exec` whose command has created the cluster.
const CREATOR_FILE: &str = "creator.exec";

static ENCLOSING_EXEC: LazyLock<Option<String>> = LazyLock::new(enclosing_exec);

/// Lets the current command of an `exec` use a cluster that it has just created in `dir`, such as that of a test.
///
/// # Errors
/// Fails if the directory is not writable.
pub fn record_creator(dir: &Path) -> io::Result<()> {
    ENCLOSING_EXEC.as_ref().map_or(Ok(()), |id| write_private(&dir.join(CREATOR_FILE), id.as_bytes()))
}

/// Checks that this process may take a token from `dir`.
///
/// # Errors
/// [`Failure::Usage`] under an `exec` whose command has not created that cluster.
pub fn check(dir: &Path) -> Result<(), Failure> {
    let Some(id) = ENCLOSING_EXEC.as_ref() else { return Ok(()) };
    if read_config(dir.join(CREATOR_FILE)).is_ok_and(|creator| creator == *id) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "a command under `ringfence exec` has only its run's credential, and not the tokens in {}; pass its \
         RINGFENCE_TOKEN and RINGFENCE_URL on, or have a person run it outside `exec`",
        dir.display()
    )))
}
