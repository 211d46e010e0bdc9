//! Canonical resource IDs for file paths.
//!
//! Agents that refer to the same file must contend for the same lease, so the ID is derived from the resolved
//! path. Spellings that are equivalent on some file systems (`A.ts` and `a.ts`, or two Unicode forms of `é`)
//! share an ID. One ID for two files only causes waiting, whereas two IDs for one file can lose data.
use ringfence_guard::protocol::{ErrorCode, Problem, ResourceId};
use std::{
    fs,
    path::{Path, PathBuf},
};
use unicode_normalization::UnicodeNormalization;

/// The shared directory and its aliases.
#[derive(Debug, Clone)]
pub(super) struct Root {
    real: PathBuf,
    names: Vec<String>,
}

/// A file under the root, which may not exist yet.
#[derive(Debug, Clone)]
pub(super) struct File {
    pub(super) resource: String,
    pub(super) path: PathBuf,
}

impl Root {
    /// Resolves the root directory. `alias` is its path on other machines, such as `C:\repo`.
    pub(super) fn new(directory: &Path, alias: Option<String>) -> std::io::Result<Self> {
        let real = directory.canonicalize()?;
        let names = alias.into_iter().chain([real.display().to_string()]);
        let names = names.map(|name| format!("{}/", folded(&name.replace('\\', "/")))).collect();
        Ok(Self { real, names })
    }

    /// Resolves a client's path to a file under the root.
    ///
    /// # Errors
    /// Returns `invalid_resource` if the path is outside the root.
    pub(super) fn file(&self, given: &str) -> Result<File, Problem> {
        let slashed = given.replace('\\', "/").nfc().collect::<String>();
        let outside = || {
            Problem::new(ErrorCode::InvalidResource, format!("path {given} is outside the shared directory"))
        };
        // Case folding can change a string's length, so strip the prefix by segment count.
        let below = self.names.iter().find(|name| folded(&slashed).starts_with(*name));
        let mut segments = slashed.split('/').skip(below.map_or(0, |name| name.matches('/').count()));
        let is_absolute = slashed.starts_with('/') || slashed.get(1..3) == Some(":/");
        if below.is_none() && is_absolute {
            return Err(outside());
        }
        let path = segments.try_fold(self.real.clone(), |directory, segment| match segment {
            "" | "." => Some(directory),
            ".." => directory.parent().filter(|above| above.starts_with(&self.real)).map(PathBuf::from),
            name => self.entry(&directory, name),
        });
        let path = path.filter(|path| *path != self.real).ok_or_else(outside)?;
        let inside = path.strip_prefix(&self.real).map_err(|_| outside())?;
        let name = format!("file/{}", folded(&inside.to_string_lossy()));
        let id = ResourceId::from_name(&name)
            .map_err(|error| Problem::new(ErrorCode::InvalidResource, error.to_string()))?;
        Ok(File { resource: id.to_string(), path })
    }

    /// Resolves a directory entry, matching equivalent spellings and following symlinks. Returns `None` if it
    /// is outside the root.
    fn entry(&self, directory: &Path, name: &str) -> Option<PathBuf> {
        // Prefer an exact match: if both spellings exist, they are separate files.
        let exact = directory.join(name);
        if fs::symlink_metadata(&exact).is_ok() {
            return exact.canonicalize().ok().filter(|real| real.starts_with(&self.real));
        }
        let there = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let same = |path: &PathBuf| {
            path.file_name().is_some_and(|other| folded(&other.to_string_lossy()) == folded(name))
        };
        match there.into_iter().find(same) {
            Some(path) => path.canonicalize().ok().filter(|real| real.starts_with(&self.real)),
            None => Some(exact),
        }
    }
}

fn folded(name: &str) -> String {
    name.nfc().collect::<String>().to_lowercase().nfc().collect()
}
