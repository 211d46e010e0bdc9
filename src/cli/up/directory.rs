//! Opens and locks the directory of a local cluster.
use crate::storage::lock::LockError;
use ringfence_cli::shared::failure::Failure;
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

pub(super) fn check_count(nodes: Option<u16>) -> Result<(), Failure> {
    if nodes.is_some_and(|nodes| !(1..=9).contains(&nodes)) {
        return Err(Failure::Usage("--nodes must be from 1 to 9".to_owned()));
    }
    Ok(())
}

pub(super) fn locked(error: &LockError) -> Failure {
    Failure::Local(match error {
        LockError::InUse { directory } => format!(
            "another `ringfence up` is running in {0}; use its cluster (RINGFENCE_DIR={0}), stop \
             it, or choose another --dir",
            directory.display()
        ),
        LockError::Io { .. } => error.to_string(),
    })
}

pub(super) fn open_directory(dir: &Path) -> Result<PathBuf, Failure> {
    let failed = |error| Failure::local(&format!("failed to open directory {}", dir.display()), error);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    fs::canonicalize(dir).map_err(failed)
}
