//! Chooses the directory in which a stored program gets the identity that it has in the current one.
//!
//! A file such as `.env` can select an identity. The current directory is still a bad place for the program, because
//! agents can write to it and it may be removed. Trial runs therefore show whether the program behaves the same in `/`.
//! If it does not, it gets private copies of the files that it reads here, and must behave the same with those.
mod files;
mod trial;

use super::pinned::Program;
use crate::shared::output;
use files::{Files, copy_of, list};
use std::{
    env, fs,
    path::{Path, PathBuf},
};
use trial::{Comparison, Trial};

const REMEDY: &str = "select the identity with variables or arguments";

/// Returns the directory. Any copies are put below `copies`, each at the absolute path of its original.
pub(super) async fn choose(program: &Program, copies: &Path, is_offline: bool) -> Result<PathBuf, String> {
    let root = PathBuf::from("/");
    // A directory that was removed has no files.
    let Some(here) = env::current_dir().ok().filter(|here| *here != root) else { return Ok(root) };
    if program.names_relative_path(!is_offline && cfg!(target_os = "linux")) {
        output::note(
            "note: an argument or a variable names a relative path, so the credential's program runs in this directory, and a change here can change its identity",
        );
        return Ok(here);
    }
    if is_offline {
        report_missing_files(&here, "--offline skips its trial runs");
        return Ok(root);
    }

    let mut trial =
        Trial { program, here: &here, copies, watched: files::surroundings(&here), watch_error: None };
    let in_root = trial.compare(&root).await?;
    let candidates = candidates(&in_root, &here);
    if in_root.difference.is_some() || !candidates.is_empty() {
        match try_copies(&mut trial, &candidates, &in_root.only_here()).await {
            Ok(used) if in_root.difference.is_some() || !used.is_empty() => {
                return Ok(copy_of(&here, copies));
            }
            Ok(_) => {}
            // The files select something else, such as the version of a tool.
            Err(_) if in_root.has_same_credential => {
                report_missing_files(&here, "it prints the same credential elsewhere");
            }
            Err(refusal) => return Err(refusal),
        }
        fs::remove_dir_all(copies).ok();
    }

    if let Some(error) = trial.watch_error {
        report_missing_files(&here, &format!("its reads cannot be watched ({error})"));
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

    let only_here = in_root.only_here();
    let mut files: Vec<_> = in_root.opened_here.keys().cloned().collect();
    files.retain(|file| only_here.contains(file) || !is_users_dotfile(file));
    files.sort_by_cached_key(|file| {
        (
            !file.parent().is_some_and(|it| here.starts_with(it)),
            !only_here.contains(file),
            file.iter().count(),
        )
    });
    files
}

/// Copies files, and returns those whose copies the program uses. Fails if the copies are not enough.
async fn try_copies(trial: &mut Trial<'_>, candidates: &[PathBuf], needed: &Files) -> Result<Files, String> {
    let (copies, directory) = (trial.copies, copy_of(trial.here, trial.copies));
    let failed = |error| format!("failed to copy the program's files to {}: {error}", copies.display());
    let copied =
        files::create_private(&directory).and_then(|()| files::copy(candidates, copies)).map_err(failed)?;
    trial.watched.extend(copied.iter().map(|file| copy_of(file, copies)));

    let comparison = trial.compare(&directory).await?;
    let mut used = copied.clone();
    used.retain(|file| comparison.opened_there.contains_key(&copy_of(file, copies)));
    if let Some(shortfall) = comparison.shortfall(needed, &used, copies) {
        return Err(format!(
            "the gateway could get another identity, because outside this directory the credential's program {shortfall}; {REMEDY}, and add it from an empty directory with --global or --config"
        ));
    }
    if let Some(error) = &trial.watch_error {
        return Err(format!(
            "failed to watch which files the credential's program reads ({error}); if none in this directory selects its identity, pass --offline"
        ));
    }
    files::retain(&copied, &used, copies).map_err(failed)?;

    if !used.is_empty() {
        output::note(&format!(
            "note: the credential's program gets a private copy of {}; after a change there, remove the upstream and add it again",
            list(&used)
        ));
        if !comparison.has_same_credential {
            output::note(
                "warning: it prints a new credential each time, so its identity with the copies is not confirmed; check that at the upstream",
            );
        }
    }
    Ok(used)
}

fn report_missing_files(here: &Path, cause: &str) {
    let has_dotenv = here.ancestors().any(|directory| directory.join(".env").is_file());
    let (level, files) = if has_dotenv { ("warning", "the .env file") } else { ("note", "files") };
    output::note(&format!(
        "{level}: the credential's program will not find {files} in this directory, because {cause}; if that changes its identity, remove the upstream, {REMEDY}, and add it again"
    ));
}
