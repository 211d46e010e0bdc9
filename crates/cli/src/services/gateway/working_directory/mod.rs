//! Chooses the directory in which a stored program gets the identity that it has in the current one.
//!
//! A file such as `.env` can select an identity. The current directory is still a bad place for the program, because
//! agents can write to it and it may be removed. Trial runs therefore show whether the program behaves the same in `/`.
//! If it does not, it gets private copies of the files that it reads here. It is refused only if a trial shows
//! that it loses its identity.
mod files;
mod trial;

use super::pinned::Program;
use crate::shared::output;
use files::{Files, copy_of, list};
use std::{
    env, fs,
    path::{Path, PathBuf},
};
use trial::{Comparison, Identity, Trial};

const REMEDY: &str = "select the identity with arguments or stored variables";

/// Returns the directory. Any copies are put below `copies`, each at the absolute path of its original.
pub(super) async fn choose(program: &Program, copies: &Path, is_offline: bool) -> Result<PathBuf, String> {
    let root = PathBuf::from("/");
    // A directory that was removed has no files.
    let Some(here) = env::current_dir().ok().filter(|here| *here != root) else { return Ok(root) };
    if program.names_relative_path() {
        output::note(
            "note: an argument or a stored variable names a relative path, so the credential's program runs in this directory, and a change here can change its identity",
        );
        return Ok(here);
    }
    if is_offline {
        report_missing_files(&here, false, "--offline skips its trial runs");
        return Ok(root);
    }

    let mut trial = Trial { program, here: &here, watched: files::surroundings(&here), watch_error: None };
    let in_root = match trial.compare(&root).await {
        Ok(comparison) => comparison,
        Err(cause) if program.run_in(&root).await.is_ok() => {
            report_missing_files(&here, true, &format!("here it {cause}"));
            return Ok(root);
        }
        Err(cause) => return Err(format!("the credential's program {cause}")),
    };
    let candidates = candidates(&in_root, &here);
    if !candidates.is_empty() && try_copies(&mut trial, &candidates, copies).await? {
        return Ok(copy_of(&here, copies));
    }
    fs::remove_dir_all(copies).ok();

    let reads_files = !in_root.opened_here.is_subset(&in_root.opened_there);
    match (in_root.identity, trial.watch_error) {
        (Identity::Lost(cause), _) => {
            return Err(format!(
                "the gateway could get another identity, because outside this directory the credential's program {cause}; {REMEDY}, and add it from an empty directory with --global or --config"
            ));
        }
        (Identity::Unconfirmed { has_other_message }, _) if has_other_message || reads_files => {
            report_missing_files(&here, true, "it behaves differently elsewhere, even with copies of them");
        }
        (_, Some(error)) => {
            report_missing_files(&here, false, &format!("its reads cannot be watched ({error})"));
        }
        _ => {}
    }
    Ok(root)
}

/// Returns the files that the program may have found through its directory, the most likely first.
///
/// A file that was also opened during the run in `/` is among them, because an editor or a search may have done that.
/// No other process opens a copy. The user's dotfiles are the exception, because tools find those through `HOME`.
fn candidates(in_root: &Comparison, here: &Path) -> Vec<PathBuf> {
    let home = env::home_dir().and_then(|home| home.canonicalize().ok()).unwrap_or_default();
    let is_users_dotfile = |file: &Path| {
        let top = file.strip_prefix(&home).ok().and_then(|rest| rest.iter().next());
        top.is_some_and(|name| name.as_encoded_bytes()[0] == b'.' && !here.starts_with(home.join(name)))
    };

    let only_here = &in_root.opened_here - &in_root.opened_there;
    let mut files: Vec<_> = in_root.opened_here.iter().cloned().collect();
    files.retain(|file| only_here.contains(file) || !is_users_dotfile(file));
    // Copies cannot stand in for a repository.
    files.retain(|file| file.iter().all(|part| part != ".git"));
    files.sort_by_cached_key(|file| {
        (
            !file.parent().is_some_and(|it| here.starts_with(it)),
            !only_here.contains(file),
            file.iter().count(),
        )
    });
    files
}

/// Copies files, and returns whether the program uses any of the copies and works with them.
async fn try_copies(trial: &mut Trial<'_>, candidates: &[PathBuf], copies: &Path) -> Result<bool, String> {
    let directory = copy_of(trial.here, copies);
    let failed = |error| format!("failed to copy the program's files to {}: {error}", copies.display());
    let copied =
        files::create_private(&directory).and_then(|()| files::copy(candidates, copies)).map_err(failed)?;
    trial.watched.extend(copied.iter().map(|file| copy_of(file, copies)));

    let Comparison { identity, opened_there, .. } = trial.compare(&directory).await?;
    let used: Files =
        copied.iter().filter(|file| opened_there.contains(&copy_of(file, copies))).cloned().collect();
    if used.is_empty() || matches!(identity, Identity::Lost(_)) {
        return Ok(false);
    }
    files::retain(&copied, &used, copies).map_err(failed)?;

    output::note(&format!(
        "note: the credential's program gets a private copy of {}; after a change there, add it again with --replace",
        list(&used)
    ));
    if identity != Identity::Same {
        output::note(
            "warning: it prints a new credential each time, so its identity with the copies is not confirmed, and tools such as direnv ignore a copy; check the identity at the upstream",
        );
    }
    Ok(true)
}

fn report_missing_files(here: &Path, has_evidence: bool, cause: &str) {
    let has_dotenv = here.ancestors().any(|directory| directory.join(".env").is_file());
    let level = if has_dotenv || has_evidence { "warning" } else { "note" };
    let files = if has_dotenv { "the .env file" } else { "files" };
    output::note(&format!(
        "{level}: the credential's program will not find {files} in this directory, because {cause}; if that changes its identity, {REMEDY}, and add it again with --replace"
    ));
}
