//! The files that a program could find through its directory, and their private copies.
use std::{
    collections::{BTreeSet, VecDeque},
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

pub(super) type Files = BTreeSet<PathBuf>;

pub(super) fn list(files: &Files) -> String {
    let names = files.iter().take(MAX_LISTED).map(|file| file.to_string_lossy().escape_debug().to_string());
    let rest = (files.len() > MAX_LISTED).then(|| format!("and {} more", files.len() - MAX_LISTED));
    names.chain(rest).collect::<Vec<_>>().join(", ")
}

/// Returns the directories in which a program could look for files, nearest first, and the links to files in them.
pub(super) fn surroundings(here: &Path) -> Vec<PathBuf> {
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

pub(super) fn copy_of(original: &Path, copies: &Path) -> PathBuf {
    copies.join(original.strip_prefix("/").unwrap_or(original))
}

pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Copies as many files as the limits allow, and returns those. A trial shows whether the program needs another one.
pub(super) fn copy(files: &[PathBuf], copies: &Path) -> io::Result<Files> {
    let is_small =
        |file: &&PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.len() <= MAX_COPY_BYTES);
    let mut copied = Files::new();
    for file in files.iter().filter(is_small).take(MAX_COPIES) {
        let copy = copy_of(file, copies);
        create_private(copy.parent().unwrap_or(copies))?;
        match fs::copy(file, &copy) {
            // The file can belong to another process.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) =>
            {
                continue;
            }
            result => result?,
        };
        copied.insert(file.clone());
    }
    Ok(copied)
}

/// Deletes the copies that are not used. The others become durable, because an empty one could select a default identity.
pub(super) fn retain(copied: &Files, used: &Files, copies: &Path) -> io::Result<()> {
    copied.difference(used).try_for_each(|file| fs::remove_file(copy_of(file, copies)))?;
    used.iter().try_for_each(|file| ringfence_platform::sync_all(&File::open(copy_of(file, copies))?))
}
