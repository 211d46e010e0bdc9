//! The files that are shared with the command: its grant, its progress, and the settings of its tools.
use tempfile::NamedTempFile;

use crate::{Error, confine::Confinement};
use rustix::fs::{Mode, OFlags};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, DirBuilder},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

/// The start of the directory's name.
pub(super) const PREFIX: &str = "ringfence-";
/// The file with the latest grant.
pub const GRANT: &str = "grant";
/// The file with the command's progress counter.
pub const PROGRESS: &str = "writable/progress";
/// The only directory that a confined command can change. Nothing is written there once it runs.
pub(super) const WRITABLE: &str = "writable";
pub(super) const GIT_SHIMS: &str = "ringfence-git-shims";
pub(super) const NODE_HOOK: &str = "node.cjs";
pub(super) const SSH_WRAPPER: &str = "ssh.sh";
pub(super) const WGETRC: &str = "wgetrc";

/// A private temporary directory. Removed on drop, except for what a daemon needs.
pub struct Workspace {
    directory: PathBuf,
    has_daemons: AtomicBool,
    pub(crate) notify: fn(&str),
    /// The git that reads the user's settings. A confined command cannot have replaced it.
    pub(crate) git: Option<PathBuf>,
    /// The variables that a confined command keeps.
    kept: Option<BTreeMap<String, OsString>>,
}

impl Workspace {
    /// Creates the directory. `notify` prints a line for the person who started the command.
    pub fn create(
        notify: fn(&str),
        confinement: Option<&Confinement>,
        has_proxy: bool,
    ) -> Result<Self, Error> {
        // A command may empty its temporary directory, and its tools fail without the proxy's CA and hooks.
        let temporary = std::env::temp_dir();
        let other =
            ["/var/tmp", "/tmp"].map(Path::new).into_iter().find(|other| has_proxy && *other != temporary);
        let created = other.and_then(|other| Self::create_in(other, notify, confinement).ok());
        created.map_or_else(|| Self::create_in(&temporary, notify, confinement), Ok)
    }

    fn create_in(parent: &Path, notify: fn(&str), confinement: Option<&Confinement>) -> Result<Self, Error> {
        let directory = parent.join(format!("{PREFIX}{:032x}", rand::random::<u128>()));
        let created = std::path::absolute(&directory).and_then(|directory| {
            DirBuilder::new().mode(0o700).create(&directory)?;
            fs::create_dir(directory.join(WRITABLE))?;
            let directory = if confinement.is_some() { directory.canonicalize()? } else { directory };
            Ok(Self {
                directory,
                has_daemons: AtomicBool::new(false),
                notify,
                git: confinement.map_or_else(|| Some("git".into()), |it| it.git.program.clone()),
                kept: confinement.map(|it| it.environment.clone()),
            })
        });
        created.map_err(|error| {
            Error::system(
                &format!("failed to create {} for the grant file and others", directory.display()),
                error,
            )
        })
    }

    pub(crate) const fn is_confined(&self) -> bool {
        self.kept.is_some()
    }

    /// Returns a variable that the command would get from its caller, unless it is empty.
    pub(crate) fn inherited(&self, name: &str) -> Option<OsString> {
        self.kept
            .as_ref()
            .map_or_else(|| std::env::var_os(name), |kept| kept.get(name).cloned())
            .filter(|value| !value.is_empty())
    }

    /// Returns its path.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Keeps the files that processes need which outlive the command.
    pub fn keep_for_daemons(&self) {
        self.has_daemons.store(true, Ordering::Relaxed);
    }

    /// A daemon's variables still name the files, and git, Node.js, wget and some TLS libraries fail if theirs is missing.
    fn remove_all_but_required(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()? {
            let path = entry.path();
            if path.ends_with(GIT_SHIMS) {
                continue;
            }
            if path.ends_with(NODE_HOOK) || path.ends_with(WGETRC) {
                fs::write(path, "")?;
            } else if entry.file_type()?.is_dir() {
                fs::remove_dir_all(path)?;
            } else if !path.ends_with(SSH_WRAPPER)
                && path.extension().is_none_or(|it| it != "pem" && it != "jks")
            {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Reads the command's progress counter. Returns `None` if it is missing or invalid.
    pub fn progress(&self) -> Option<u64> {
        // A pipe would block this process, and a link could lead out of a confinement.
        let links = if self.is_confined() { OFlags::NOFOLLOW } else { OFlags::empty() };
        let file = rustix::fs::open(
            self.directory.join(PROGRESS),
            OFlags::NONBLOCK | OFlags::CLOEXEC | links,
            Mode::empty(),
        )
        .ok()?;
        ringfence_input::file::read_text(fs::File::from(file), ringfence_input::file::MAX_CONFIG_BYTES)
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// Replaces a file atomically, and returns its path.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<PathBuf, Error> {
        let file = self.directory.join(name);
        let replace = |mut new: NamedTempFile| {
            new.write_all(content.as_ref())?;
            Ok(new.persist(&file)?)
        };
        NamedTempFile::new_in(&self.directory)
            .and_then(replace)
            .map_err(|error| Error::system(&format!("failed to write the {name} file"), error))?;
        Ok(file)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let is_needed = *self.has_daemons.get_mut() && self.directory.join(WGETRC).exists();
        let removed =
            if is_needed { self.remove_all_but_required() } else { fs::remove_dir_all(&self.directory) };
        if let Err(error) = removed {
            tracing::warn!(directory = %self.directory.display(), %error, "failed to remove a temporary directory");
        }
    }
}
