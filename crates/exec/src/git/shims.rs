//! A mirror of git's directory of programs, in which `shim.sh` runs before each one.
//!
//! Git's settings depend on its arguments, its repository and the URL, so `exec` cannot know them at its start. A
//! program that git starts has all three, and can ask `git config`. Git finds those programs through `GIT_EXEC_PATH`,
//! which survives in hooks and in tools that reset `PATH`.
use super::quoted;
use crate::{
    environment::{Variable, set},
    workspace::{GIT_SHIMS, SSH_WRAPPER, Workspace},
};
use rustix::fs::{Access, Mode, access, chmod};
use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const EXEC_PATH: &str = "GIT_EXEC_PATH";
/// Git is often built without these, but an environment that the command activates later can have them.
const OPTIONAL: [&str; 4] = ["git-p4", "git-send-email", "git-subtree", "git-svn"];

fn is_program(file: &Path) -> bool {
    file.is_file() && access(file, Access::EXEC_OK).is_ok()
}

fn default_directory(workspace: &Workspace) -> io::Result<PathBuf> {
    let git = workspace.git.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let output = Command::new(git).arg("--exec-path").env_remove(EXEC_PATH).stdin(Stdio::null()).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').into())
}

/// Returns the programs that git finds in `PATH`. A hook that looks for a missing one must not find a shim.
fn external_programs(workspace: &Workspace) -> BTreeSet<OsString> {
    let path = workspace.inherited("PATH").unwrap_or_default();
    let ssh = workspace.directory().join(SSH_WRAPPER).exists().then_some("ssh");
    let is_installed =
        |name: &&str| env::split_paths(&path).any(|directory| is_program(&directory.join(name)));
    ssh.into_iter().chain(["git-lfs"]).filter(is_installed).map(Into::into).collect()
}

/// Returns the subcommands of the other installations that the command could use. Git finds only those with a shim.
fn other_subcommands(workspace: &Workspace, mirrored: &Path) -> BTreeSet<OsString> {
    let path = workspace.inherited("PATH").unwrap_or_default();
    let gits = env::split_paths(&path).filter_map(|directory| directory.join("git").canonicalize().ok());
    let prefixes: BTreeSet<_> = gits.filter_map(|git| Some(git.parent()?.parent()?.to_owned())).collect();

    let mut names = BTreeSet::from(OPTIONAL.map(OsString::from));
    for directory in
        prefixes.iter().flat_map(|prefix| ["lib/git-core", "libexec/git-core"].map(|it| prefix.join(it)))
    {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b"git-")
                && !mirrored.join(&name).exists()
                && is_program(&entry.path())
            {
                names.insert(name);
            }
        }
    }
    names
}

/// Creates the mirror. `trust` has the settings that give `bundle` to the protected hosts.
///
/// Fails if git is missing, or if the workspace is on a file system that forbids programs.
pub(super) fn install(workspace: &Workspace, bundle: &Path, ca: &str, trust: &str) -> io::Result<Variable> {
    let inherited = workspace.inherited(EXEC_PATH).map(PathBuf::from);
    let (outer_shims, chosen) = match inherited {
        Some(path) if path.ends_with(GIT_SHIMS) => (Some(path), None),
        other => (None, other),
    };
    let mirrored = chosen.as_ref().map_or_else(|| default_directory(workspace), std::path::absolute)?;
    let entries = fs::read_dir(&mirrored)?;

    // An outer `exec` may protect other hosts.
    let outer_ca = outer_shims.and_then(|shims| fs::read_to_string(shims.join("proxy-ca.pem")).ok());
    let shims = workspace.directory().join(GIT_SHIMS);
    fs::create_dir(&shims)?;
    fs::write(shims.join("proxy-ca.pem"), outer_ca.unwrap_or_default() + ca)?;
    fs::write(shims.join("trust"), trust)?;

    let mut values = vec![
        ("shims", shims.display().to_string()),
        ("mirrored", mirrored.display().to_string()),
        ("bundle", bundle.display().to_string()),
        ("include", quoted(&format!("include.path={}", shims.join("trust").display()))),
        ("confined", workspace.is_confined().to_string()),
    ];
    // The user's own directory applies to every installation of git.
    values.extend(chosen.map(|_| ("programs", mirrored.display().to_string())));
    let lines: Vec<_> = values.iter().map(|(name, value)| format!("_rf_{name}={}", quoted(value))).collect();

    let script = shims.join("shim.sh");
    fs::write(&script, format!("#!/bin/sh\n{}\n{}", lines.join("\n"), include_str!("shim.sh")))?;
    chmod(&script, Mode::RUSR | Mode::XUSR)?;
    access(&script, Access::EXEC_OK)?;

    let mut programs = &external_programs(workspace) | &other_subcommands(workspace, &mirrored);
    for entry in entries {
        let entry = entry?;
        if is_program(&entry.path()) {
            programs.insert(entry.file_name());
        } else {
            // Git's scripts load their libraries from this directory.
            programs.remove(&entry.file_name());
            symlink(entry.path(), shims.join(entry.file_name()))?;
        }
    }
    programs.iter().try_for_each(|name| fs::hard_link(&script, shims.join(name)))?;
    Ok(set(EXEC_PATH, shims))
}
