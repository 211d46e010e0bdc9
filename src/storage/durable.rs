//! File operations that hold after a power cut.
//!
//! A new name, a rename and a removal are durable only once the *folder* was synced; contents only once the file
//! was. Everything here returns after both.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::io::Errno;

/// How a file is named until it is complete. Files with this suffix are leftovers after a crash.
pub(crate) const UNFINISHED_SUFFIX: &str = ".tmp";

/// Makes names created, renamed or removed in `folder` durable.
pub(crate) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Creates `folder` and its missing parents, durably.
pub(crate) fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let parent = parent_of(folder);
    create_folder(parent)?;
    match fs::create_dir(folder) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    sync_folder(parent)
}

/// Replaces `folder/name` by a file with `contents`: a reader sees the old or the new contents, whole.
pub(crate) fn replace_file(folder: &Path, name: &str, contents: &[u8]) -> io::Result<()> {
    let unfinished = folder.join(format!("{name}{UNFINISHED_SUFFIX}"));
    let mut file = File::create(&unfinished)?;
    let written = file.write_all(contents).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&unfinished, folder.join(name))).inspect_err(|_| {
        fs::remove_file(&unfinished).ok();
    })?;
    sync_folder(folder)
}

/// Removes what a crash left unfinished in `folder`. Returns how many files that were.
pub(crate) fn remove_unfinished(folder: &Path) -> io::Result<usize> {
    let mut removed = 0;
    for name in file_names(folder)? {
        if name.ends_with(UNFINISHED_SUFFIX) {
            fs::remove_file(folder.join(name))?;
            removed += 1;
        }
    }
    if removed > 0 {
        sync_folder(folder)?;
    }
    Ok(removed)
}

/// The names in `folder`, sorted. A name that is not UTF-8 is shown with replacement characters: none of ours is.
pub(crate) fn file_names(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for item in fs::read_dir(folder)? {
        names.push(item?.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    Ok(names)
}

/// Whether the disk, or this user's share of it, is full.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// What to do about an error that somebody has to see to, to be put behind it in a message; nothing for others.
pub(crate) fn advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return "; the file system is read-only: look for the disk's errors in the system's log, mount it writable again, \
                then start this node again";
    }
    if Errno::from_io_error(error) == Some(Errno::IO) {
        return "; the disk has failed: look for its errors in the system's log and replace it if need be; a node that is \
                started on it again says what is damaged";
    }
    ""
}

/// Bytes that may still be written to the file system of `folder`. Quotas don't show here.
pub(crate) fn free_bytes(folder: &Path) -> io::Result<u64> {
    let file_system = rustix::fs::statvfs(folder)?;
    Ok(file_system.f_bavail.saturating_mul(file_system.f_frsize))
}

/// Bytes of the files in `folder`, those in folders below not counted.
pub(crate) fn folder_bytes(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for item in fs::read_dir(folder)? {
        match item?.metadata() {
            Ok(file) => bytes += if file.is_file() { file.len() } else { 0 },
            // Removed since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

fn parent_of(folder: &Path) -> &Path {
    match folder.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
