//! Compares the runs of a credential's program in the current directory and in another one.
use super::files::{Files, copy_of, list};
use crate::services::gateway::pinned::{Printed, Program};
use ringfence_platform::opened::{self, Counts};
use std::{
    io,
    path::{Path, PathBuf},
};

pub(super) struct Trial<'a> {
    pub(super) program: &'a Program,
    pub(super) here: &'a Path,
    pub(super) copies: &'a Path,
    pub(super) watched: Vec<PathBuf>,
    pub(super) watch_error: Option<io::Error>,
}

impl Trial<'_> {
    async fn run(&mut self, directory: &Path) -> (Result<Printed, String>, Counts) {
        let (mut printed, counts) = opened::during(&self.watched, self.program.run_in(directory)).await;
        if let Ok(Printed { message, .. }) = &mut printed {
            // A message may name the file that was loaded.
            *message = message.replace(&*self.copies.to_string_lossy(), "");
        }
        (printed, counts.map_err(|error| self.watch_error = Some(error)).unwrap_or_default())
    }

    async fn run_here(&mut self) -> Result<(Printed, Counts), String> {
        let (printed, counts) = self.run(self.here).await;
        Ok((printed.map_err(|cause| format!("in this directory, the credential's program {cause}"))?, counts))
    }

    /// Fails if the program fails in the current directory, where it then has no identity.
    pub(super) async fn compare(&mut self, there: &Path) -> Result<Comparison, String> {
        let (before, opened_here) = self.run_here().await?;
        let (printed, opened_there) = self.run(there).await;
        let has_same_credential = printed.as_ref().is_ok_and(|it| it.credential == before.credential);
        let mut comparison = Comparison { difference: None, has_same_credential, opened_here, opened_there };
        if printed.as_ref() == Ok(&before) && comparison.only_here().is_empty() {
            return Ok(comparison);
        }

        // Most programs issue a new credential each time, a first run can fill a cache, and other processes open files
        // too. A difference is due to the directory only if a second run here repeats it.
        let (after, opened_after) = self.run_here().await?;
        comparison.opened_here.retain(|file, count| {
            *count = opened_after.get(file).copied().unwrap_or(0).min(*count);
            *count > 0
        });
        comparison.difference = match printed {
            Err(cause) => Some(cause),
            Ok(_) if has_same_credential => None,
            Ok(_) if after.credential == before.credential => Some("prints another credential".to_owned()),
            Ok(Printed { message, .. }) if after.message == before.message && message != before.message => {
                Some("prints other messages to standard error".to_owned())
            }
            Ok(_) => None,
        };
        Ok(comparison)
    }
}

pub(super) struct Comparison {
    /// Describes the output in the other directory, if that is not the same.
    pub(super) difference: Option<String>,
    pub(super) has_same_credential: bool,
    pub(super) opened_here: Counts,
    pub(super) opened_there: Counts,
}

impl Comparison {
    pub(super) fn only_here(&self) -> Files {
        self.opened_here.keys().filter(|file| !self.opened_there.contains_key(*file)).cloned().collect()
    }

    /// Describes how the `used` copies fall short of the files that the program `needed`.
    pub(super) fn shortfall(&self, needed: &Files, used: &Files, copies: &Path) -> Option<String> {
        // Git's settings depend on the repository's path, and a worktree's on another repository.
        if used.iter().any(|file| file.iter().any(|part| part == ".git")) {
            return Some("cannot use this git repository".to_owned());
        }

        // A file that is opened through a link is also reported under its own path.
        let mut reads = Counts::new();
        for file in used {
            *reads.entry(file.canonicalize().unwrap_or_default()).or_default() +=
                self.opened_there[&copy_of(file, copies)];
        }
        // A tool that trusts a file only at its own path, as direnv does, checks the copy but does not go on to load it.
        let mut missed = needed & &self.only_here();
        missed.retain(|file| {
            file.canonicalize().is_ok_and(|target| reads.get(&target) < self.opened_here.get(file))
        });
        self.difference
            .clone()
            .or_else(|| (!missed.is_empty()).then(|| format!("does not load {}", list(&missed))))
    }
}
