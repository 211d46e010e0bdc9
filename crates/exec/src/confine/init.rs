//! The first process inside bubblewrap. It creates sockets for `exec`, starts the command, and reports as the supervisor does.
//!
//! It has no signal handlers, so no signal from inside reaches it. When it ends, the kernel kills every process that is left.
use crate::process::supervisor;
use nix::sys::signal::SigSet;
use rustix::process::{WaitOptions, wait};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    os::{
        fd::AsRawFd,
        unix::{fs::FileTypeExt, net::UnixStream, process::CommandExt},
    },
    path::{Path, PathBuf},
    thread,
};

/// The first argument with which this program acts as that process. The second is the workspace.
pub const COMMAND: &str = "confined-init";

#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(super) command: Vec<OsString>,
    pub(super) environment: BTreeMap<String, OsString>,
    pub(super) shares_group: bool,
}

/// Calls `work` with a short path of the socket, because that of the workspace can be too long for one.
pub(super) fn at_socket<T>(workspace: &Path, work: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let directory = File::open(workspace)?;
    work(format!("/proc/self/fd/{}/init", directory.as_raw_fd()).into())
}

/// An inherited file, directory or socket would lead outside. Pipes stay, for a shell's `<(…)`.
fn close_inherited() -> io::Result<()> {
    let open: Vec<_> =
        fs::read_dir("/proc/self/fd")?.flatten().map(|entry| (entry.file_name(), entry.path())).collect();
    for (name, path) in open {
        if let Ok(number @ 3..) = name.to_string_lossy().parse::<i32>()
            && !path.metadata().is_ok_and(|it| it.file_type().is_fifo())
        {
            nix::unistd::close(number).ok();
        }
    }
    Ok(())
}

/// Runs until no other process is left.
///
/// # Errors
/// If the system rejects a restriction, or `exec` is gone before the start.
pub fn run(workspace: &Path) -> io::Result<()> {
    close_inherited()?;
    SigSet::empty().thread_set_mask()?;
    #[cfg(target_os = "linux")]
    super::linux::restrict()?;
    let (sockets, mut reports) =
        (at_socket(workspace, UnixStream::connect)?, at_socket(workspace, UnixStream::connect)?);
    thread::Builder::new().spawn(move || super::network::serve(&sockets))?;
    let launch: Launch =
        serde_json::from_str(&BufReader::new(&reports).lines().next().ok_or(io::ErrorKind::UnexpectedEof)??)?;
    let started = supervisor::spawn(&launch.command, |command| {
        command.env_clear().envs(&launch.environment);
        if !launch.shares_group {
            command.process_group(0);
        }
    });
    // If `exec` is gone, the supervisor gives the command time to end.
    let mut report = |number: i32| reports.write_all(&number.to_be_bytes()).unwrap_or(());
    report(started);
    while let Ok(Some((pid, status))) = wait(WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
        if pid.as_raw_pid() == started {
            report(status.as_raw());
        }
    }
    Ok(())
}
