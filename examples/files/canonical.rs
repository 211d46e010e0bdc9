//! One id for one file, however its path is written.
//!
//! Two agents that mean one file must meet at one lease. So ids are taken from where a path leads, not from how it is
//! spelled; and spellings that are one file on some systems (`A.ts` and `a.ts`, two Unicode forms of `é`) are one file
//! here. Taking two for one costs a wait; taking one for two costs a file.
use ringfence_guard::protocol::{ErrorCode, Problem, ResourceId};
use std::{
    fs,
    path::{Path, PathBuf},
};
use unicode_normalization::UnicodeNormalization;

/// A folder, and what else it is called.
#[derive(Debug, Clone)]
pub(super) struct Root {
    real: PathBuf,
    names: Vec<String>,
}

/// A file below it, whether it is there or not.
#[derive(Debug, Clone)]
pub(super) struct File {
    pub(super) resource: String,
    pub(super) path: PathBuf,
}

impl Root {
    /// `alias` is how agents elsewhere call the folder: `C:\repo`.
    pub(super) fn new(folder: &Path, alias: Option<String>) -> std::io::Result<Self> {
        let real = folder.canonicalize()?;
        let names = alias.into_iter().chain([real.display().to_string()]);
        let names = names.map(|name| format!("{}/", folded(&name.replace('\\', "/")))).collect();
        Ok(Self { real, names })
    }

    /// # Errors
    /// `invalid_resource` where the path leads out of the folder.
    pub(super) fn file(&self, given: &str) -> Result<File, Problem> {
        let slashed = given.replace('\\', "/").nfc().collect::<String>();
        let outside = || Problem::new(ErrorCode::InvalidResource, format!("{given} is not in this folder"));
        // Folding may change a text's length, so the name is counted in segments.
        let below = self.names.iter().find(|name| folded(&slashed).starts_with(*name));
        let mut segments = slashed.split('/').skip(below.map_or(0, |name| name.matches('/').count()));
        let is_absolute = slashed.starts_with('/') || slashed.get(1..3) == Some(":/");
        if below.is_none() && is_absolute {
            return Err(outside());
        }
        let path = segments.try_fold(self.real.clone(), |folder, segment| match segment {
            "" | "." => Some(folder),
            ".." => folder.parent().filter(|above| above.starts_with(&self.real)).map(PathBuf::from),
            name => self.entry(&folder, name),
        });
        let path = path.filter(|path| *path != self.real).ok_or_else(outside)?;
        let inside = path.strip_prefix(&self.real).map_err(|_| outside())?;
        let name = format!("file/{}", folded(&inside.to_string_lossy()));
        let id = ResourceId::from_name(&name)
            .map_err(|error| Problem::new(ErrorCode::InvalidResource, error.to_string()))?;
        Ok(File { resource: id.to_string(), path })
    }

    /// Where a name in a folder leads: to what is there under any spelling, and through links. Nothing out of the root.
    fn entry(&self, folder: &Path, name: &str) -> Option<PathBuf> {
        // Where there are two spellings, each is a file of its own.
        let exact = folder.join(name);
        if fs::symlink_metadata(&exact).is_ok() {
            return exact.canonicalize().ok().filter(|real| real.starts_with(&self.real));
        }
        let there = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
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
