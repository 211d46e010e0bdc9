//! A mirror of git's directory of programs, in which `shim.sh` runs before those that open a connection.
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
    env, fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const EXEC_PATH: &str = "GIT_EXEC_PATH";
/// The programs of a fetch or a push. They start each other through `git`, and fail if their versions are mixed.
const TRANSPORTS: [&str; 6] =
    ["git", "git-remote-http", "git-remote-https", "git-upload-pack", "git-receive-pack", "git-submodule"];
const SCHEDULERS: [&str; 3] = ["crontab", "launchctl", "systemctl"];

fn is_program(file: &Path) -> bool {
    file.is_file() && access(file, Access::EXEC_OK).is_ok()
}

fn default_directory(workspace: &Workspace) -> io::Result<PathBuf> {
    let git = workspace.git.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let output = Command::new(git).arg("--exec-path").env_remove(EXEC_PATH).stdin(Stdio::null()).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').into())
}

/// Lists the programs of every git in `path`. The command may use one for a subcommand that the first lacks.
fn all_installations(path: &[PathBuf]) -> impl Iterator<Item = fs::DirEntry> {
    let gits = path.iter().filter_map(|directory| directory.join("git").canonicalize().ok());
    gits.flat_map(|git| ["../lib/git-core", "../libexec/git-core"].map(|it| git.with_file_name(it)))
        .flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten())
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

    // Dash would drop the functions that bash has exported. With `-p`, bash passes them on and loads no user's code.
    let shell = if is_program(Path::new("/bin/bash")) { "/bin/bash -p\nset +p" } else { "/bin/sh" };
    let script = shims.join("shim.sh");
    fs::write(&script, format!("#!{shell}\n{}\n{}", lines.join("\n"), include_str!("shim.sh")))?;
    chmod(&script, Mode::RUSR | Mode::XUSR)?;
    access(&script, Access::EXEC_OK)?;

    // A hook that looks for a missing program must not find a shim.
    let path: Vec<_> = env::split_paths(&workspace.inherited("PATH").unwrap_or_default()).collect();
    let ssh = workspace.directory().join(SSH_WRAPPER).exists().then_some("ssh");
    for name in TRANSPORTS.into_iter().chain(["git-lfs"]).chain(ssh).chain(SCHEDULERS) {
        if path.iter().chain([&mirrored]).any(|directory| is_program(&directory.join(name))) {
            fs::hard_link(&script, shims.join(name))?;
        }
    }
    for entry in entries.flatten().chain(all_installations(&path)) {
        let link = shims.join(entry.file_name());
        if link.symlink_metadata().is_err() {
            symlink(entry.path(), link)?;
        }
    }
    Ok(set(EXEC_PATH, shims))
}
