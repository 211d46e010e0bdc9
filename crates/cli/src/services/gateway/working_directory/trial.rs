//! Compares the runs of a credential's program in the current directory and in another one.
use super::files::Files;
use crate::services::gateway::pinned::{Printed, Program};
use ringfence_platform::opened;
use std::{
    io,
    path::{Path, PathBuf},
};

pub(super) struct Trial<'a> {
    pub(super) program: &'a Program,
    pub(super) here: &'a Path,
    pub(super) watched: Vec<PathBuf>,
    pub(super) watch_error: Option<io::Error>,
}

impl Trial<'_> {
    async fn run(&mut self, directory: &Path) -> (Result<Printed, String>, Files) {
        let (printed, opened) = opened::during(&self.watched, self.program.run_in(directory)).await;
        let opened = opened.map_err(|error| self.watch_error = Some(error)).unwrap_or_default();
        (printed, opened.into_keys().collect())
    }

    /// Fails if the program fails in the current directory.
    pub(super) async fn compare(&mut self, there: &Path) -> Result<Comparison, String> {
        let (before, mut opened_here) = self.run(self.here).await;
        let before = before?;
        let (printed, opened_there) = self.run(there).await;
        if printed.as_ref() == Ok(&before) && opened_here.is_subset(&opened_there) {
            return Ok(Comparison { identity: Identity::Same, opened_here, opened_there });
        }

        // Most programs issue a new credential each time, a first run can fill a cache, and other processes open files
        // too. A difference is due to the directory only if a second run here repeats it.
        let (after, opened_after) = self.run(self.here).await;
        opened_here.retain(|file| opened_after.contains(file));
        let identity = match (printed, after?) {
            (Err(cause), _) => Identity::Lost(cause),
            (Ok(printed), _) if printed.credential == before.credential => Identity::Same,
            (_, after) if after.credential == before.credential => {
                Identity::Lost("prints another credential".to_owned())
            }
            (Ok(printed), after) => Identity::Unconfirmed {
                has_other_message: after.message == before.message && printed.message != before.message,
            },
        };
        Ok(Comparison { identity, opened_here, opened_there })
    }
}

/// What becomes of the program's identity in the other directory.
#[derive(PartialEq)]
pub(super) enum Identity {
    Same,
    /// Each run prints a new credential.
    Unconfirmed {
        has_other_message: bool,
    },
    /// With a description of what the program does there.
    Lost(String),
}

pub(super) struct Comparison {
    pub(super) identity: Identity,
    pub(super) opened_here: Files,
    pub(super) opened_there: Files,
}
