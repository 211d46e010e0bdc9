//! Chooses the directory in which a stored program gets the identity that it has in the current one.
//!
//! A file such as `.env` can select an identity. The current directory is still a bad place for the program, because
//! agents can write to it and it may be removed. Trial runs therefore show whether the program behaves the same in `/`.
//! If it does not, it gets private copies of the files that it reads here, and must behave the same with those.
use super::pinned::Program;
use crate::shared::output;
use ringfence_platform::opened;
use std::{
    collections::{BTreeSet, VecDeque},
    env,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// A quarter of the smallest default limit on one user's watches.
const MAX_WATCHED: usize = 2048;
const MAX_COPIES: usize = 1024;
const MAX_COPY_BYTES: u64 = 1 << 20;
const MAX_LISTED: usize = 5;
const REMEDY: &str = "select the identity with variables or arguments";

type Files = BTreeSet<PathBuf>;

/// Returns the directory. Any copies are put below `copies`, each at the absolute path of its original.
pub(super) async fn choose(program: &Program, copies: &Path, is_offline: bool) -> Result<PathBuf, String> {
    let root = PathBuf::from("/");
    // A directory that was removed has no files.
    let Ok(here) = env::current_dir() else { return Ok(root) };
    if here == root || program.names_relative_path() {
        return Ok(here);
    }
    if is_offline {
        report_unobserved(&here, "--offline skips its trial runs");
        return Ok(root);
    }

    let mut trial = Trial { program, watched: surroundings(&here), here, watch_error: None };
    let in_root = trial.compare(&root).await?;
    if !in_root.has_other_result && in_root.only_here.is_empty() {
        if let Some(error) = trial.watch_error {
            report_unobserved(&trial.here, &format!("files cannot be watched ({error})"));
        }
        return Ok(root);
    }

    let used = trial.try_copies(&in_root.only_here, copies).await?;
    if used.is_empty() && !in_root.has_other_result {
        // Another process had opened those files.
        fs::remove_dir_all(copies).ok();
        return Ok(root);
    }
    if !used.is_empty() {
        output::note(&format!(
            "note: the credential's program gets a private copy of {}; after a change there, remove the upstream and add it again",
            list(&used)
        ));
    }
    Ok(copy_of(&trial.here, copies))
}

fn report_unobserved(here: &Path, cause: &str) {
    let has_dotenv = here.ancestors().any(|directory| directory.join(".env").is_file());
    let (level, files) = if has_dotenv { ("warning", "the .env file") } else { ("note", "files") };
    output::note(&format!(
        "{level}: the credential's program will not find {files} in this directory, because {cause}; if that changes its identity, remove the upstream, {REMEDY}, and add it again"
    ));
}

fn list(files: &Files) -> String {
    let names = files.iter().take(MAX_LISTED).map(|file| file.to_string_lossy().escape_debug().to_string());
    let rest = (files.len() > MAX_LISTED).then(|| format!("and {} more", files.len() - MAX_LISTED));
    names.chain(rest).collect::<Vec<_>>().join(", ")
}

/// The behaviour of the program in another directory.
struct Comparison {
    /// It fails there, or prints another credential although it repeats one here.
    has_other_result: bool,
    only_here: Files,
    opened_there: Files,
}

struct Trial<'a> {
    program: &'a Program,
    here: PathBuf,
    watched: Vec<PathBuf>,
    watch_error: Option<io::Error>,
}

impl Trial<'_> {
    async fn run(&mut self, directory: &Path) -> (Result<String, String>, Files) {
        let (credential, files) = opened::during(&self.watched, self.program.credential_in(directory)).await;
        (credential, files.map_err(|error| self.watch_error = Some(error)).unwrap_or_default())
    }

    async fn run_here(&mut self) -> Result<(String, Files), String> {
        let (credential, files) = self.run(&self.here.clone()).await;
        Ok((
            credential.map_err(|cause| format!("in this directory, the credential's program {cause}"))?,
            files,
        ))
    }

    async fn compare(&mut self, there: &Path) -> Result<Comparison, String> {
        let (before, opened_before) = self.run_here().await?;
        let (credential, opened_there) = self.run(there).await;
        let only_here = &opened_before - &opened_there;
        if credential.as_ref() == Ok(&before) && only_here.is_empty() {
            return Ok(Comparison { has_other_result: false, only_here, opened_there });
        }

        // Most programs issue a new credential each time, a first run can fill a cache, and other processes open files
        // too. A difference is due to the directory only if a second run here repeats it.
        let (after, opened_after) = self.run_here().await?;
        let has_other_result = !credential.is_ok_and(|there| there == before || after != before);
        Ok(Comparison { has_other_result, only_here: &only_here & &opened_after, opened_there })
    }

    /// Copies files, and returns those whose copies the program uses. Fails if the copies are not enough.
    async fn try_copies(&mut self, files: &Files, copies: &Path) -> Result<Files, String> {
        let failed = |error| format!("failed to copy the program's files to {}: {error}", copies.display());
        let directory = copy_of(&self.here, copies);
        let copied = create_private(&directory).and_then(|()| copy(files, copies)).map_err(failed)?;
        self.watched.extend(copied.iter().map(|file| copy_of(file, copies)));

        let comparison = self.compare(&directory).await?;
        let (used, unused): (Files, Files) =
            copied.into_iter().partition(|file| comparison.opened_there.contains(&copy_of(file, copies)));
        // A file that is opened through a link is also reported under its own path.
        let targets: Files = used.iter().filter_map(|file| file.canonicalize().ok()).collect();
        let mut missed = files & &comparison.only_here;
        missed.retain(|file| file.canonicalize().is_ok_and(|target| !targets.contains(&target)));

        let evidence = match &self.watch_error {
            _ if comparison.has_other_result => "fails or prints another credential elsewhere".to_owned(),
            _ if !missed.is_empty() => format!("reads {} only here", list(&missed)),
            Some(error) => format!("its files cannot be watched ({error})"),
            None => {
                unused.iter().try_for_each(|file| fs::remove_file(copy_of(file, copies))).map_err(failed)?;
                return Ok(used);
            }
        };
        Err(format!(
            "the gateway could get another identity, because the credential's program depends on this directory and {evidence}; {REMEDY}, or run `gateway add` in another directory"
        ))
    }
}

/// Returns the directories in which a program could look for files, nearest first, and the links to files in them.
fn surroundings(here: &Path) -> Vec<PathBuf> {
    // A link's target can be anywhere, so it needs a watch of its own.
    let children = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let others = entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_file()));
        others.map(|entry| entry.path()).take(MAX_WATCHED / 4)
    };
    let is_hidden = |path: &PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');

    // Tools search upwards for a file, or for a directory such as `.git`.
    let mut found = Files::new();
    for above in here.ancestors().filter(|above| above.parent().is_some()) {
        found.extend(children(above).filter(|path| is_hidden(path) || path.is_file()));
        found.insert(above.to_owned());
    }

    let tops = [Some(here), ringfence_exec::git::working_tree(here)];
    let mut queue: VecDeque<_> = tops.into_iter().flatten().map(Path::to_owned).collect();
    let mut visited = Files::new();
    while found.len() < MAX_WATCHED
        && let Some(path) = queue.pop_front()
    {
        if path.canonicalize().is_ok_and(|target| visited.insert(target)) {
            queue.extend(children(&path));
        }
        found.insert(path);
    }
    found.into_iter().collect()
}

fn copy_of(original: &Path, copies: &Path) -> PathBuf {
    copies.join(original.strip_prefix("/").unwrap_or(original))
}

fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Returns the files that were copied. The next trial shows whether the program needs one of the others.
fn copy(files: &Files, copies: &Path) -> io::Result<Files> {
    let is_small =
        |file: &&PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.len() <= MAX_COPY_BYTES);
    let chosen: Files = files.iter().filter(is_small).take(MAX_COPIES).cloned().collect();
    for file in &chosen {
        let copy = copy_of(file, copies);
        create_private(copy.parent().unwrap_or(copies))?;
        fs::copy(file, &copy)?;
        // A copy that is empty after a crash would select the default identity.
        ringfence_platform::sync_all(&File::open(&copy)?)?;

        // Git reads a repository's settings only if these directories exist.
        if file.ends_with(".git/HEAD") {
            ["objects", "refs"].iter().try_for_each(|name| create_private(&copy.with_file_name(name)))?;
        }
    }
    Ok(chosen)
}
