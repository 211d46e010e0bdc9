//! Reads the files of an intent store.
use crate::shared::failure::Failure;
use serde::de::DeserializeOwned;
use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
};

pub(super) fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(super) fn unreadable(file: &Path, error: &dyn Display) -> Failure {
    Failure::Local(format!(
        "failed to read {}: {error}; restore it, because an import without it can repeat an effect",
        file.display()
    ))
}

pub(super) fn read<T: DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    let bytes = fs::read(file).map_err(|error| unreadable(file, &error))?;
    serde_json::from_slice(&bytes).map_err(|error| unreadable(file, &error))
}

/// Returns the entries of a directory by name, or none if it does not exist.
pub(super) fn files_in(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut files: Vec<PathBuf> = match entries {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Vec::new()
        }
        entries => entries.map_err(|error| unreadable(directory, &error))?,
    };
    files.sort();
    Ok(files)
}
