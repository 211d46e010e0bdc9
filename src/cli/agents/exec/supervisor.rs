//! The process between `lease exec` and its command, which stops the command if `lease exec` is killed.
//!
//! It has its own process group and, on Linux, is the subreaper of the command's descendants. Over a socket it reports two
//! integers: the command's PID (or a negated errno), then its wait status. End of file means that `lease exec` is gone.
use super::workspace::PREFIX;
use crate::cli::shared::{failure::Failure, signals::Signals};
use clap::Args;
use ringfence_platform::process::{Descendants, adopt_orphans, socket_address};
use rustix::{
    io::Errno,
    process::{Signal, WaitOptions, getppid, kill_process, wait},
};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

/// Time between SIGTERM and SIGKILL when a successor may already hold the lease.
pub(super) const GRACE: Duration = Duration::from_millis(500);
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

#[derive(Debug, Args)]
pub(crate) struct SuperviseArgs {
    /// Process group for the command, or 0 for a new one.
    group: i32,
    /// Directory of the files that are shared with the command.
    directory: PathBuf,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(crate) async fn run(args: SuperviseArgs) -> Result<ExitCode, Failure> {
    let mut signals = Signals::listen_all()?;
    let socket = UnixStream::connect(socket_address(&args.directory))
        .await
        .map_err(|error| Failure::local("failed to connect to `lease exec`", error))?;
    let (adopts, mut descendants) = (adopt_orphans().unwrap_or(false), Descendants::default());
    if supervise(&args, socket, &mut signals, adopts, &mut descendants).await.is_err() {
        stop_descendants(adopts, &mut descendants).await;
        if args.directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX)) {
            fs::remove_dir_all(&args.directory).ok();
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts the command. As in a shell, an executable text file without `#!` is run by `/bin/sh`.
fn spawn(args: &SuperviseArgs) -> io::Result<std::process::Child> {
    let (program, arguments) = (&args.command[0], &args.command[1..]);
    match Command::new(program).args(arguments).process_group(args.group).spawn() {
        // The shell repeats the search of `PATH`, and refuses a binary file.
        Err(error) if error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => Command::new("/bin/sh")
            .args(["-c", r#"exec "$0" "$@""#])
            .args(&args.command)
            .process_group(args.group)
            .spawn(),
        started => started,
    }
}

/// Returns `Ok` once no descendant is left.
async fn supervise(
    args: &SuperviseArgs,
    mut socket: UnixStream,
    signals: &mut Signals,
    adopts: bool,
    descendants: &mut Descendants,
) -> io::Result<()> {
    let (parent, mut exits) = (getppid(), signal(SignalKind::child())?);
    let command = match spawn(args) {
        Ok(child) => child.id().cast_signed(),
        Err(error) => {
            return socket.write_i32(-error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())).await;
        }
    };
    *descendants = Descendants::new((args.group == 0).then_some(command));
    socket.write_i32(command).await?;
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid.as_raw_pid() == command => {
                socket.write_i32(status.as_raw()).await?;
            }
            Ok(Some(_)) => {}
            Ok(None) => tokio::select! {
                _ = exits.recv() => {}
                closed = socket.read_u8() => closed.map(drop)?,
                // `kill $PPID` in the command is meant for `lease exec`.
                received = signals.next() => {
                    if let Some(parent) = parent.filter(|_| parent == getppid()) {
                        kill_process(parent, received.signal).ok();
                    }
                }
            },
            Err(Errno::CHILD) if adopts || descendants.scan().is_empty() => return Ok(()),
            // Orphans are not this process's children, so their exit must be polled.
            Err(Errno::CHILD) => tokio::select! {
                () = sleep(POLL) => {}
                closed = socket.read_u8() => closed.map(drop)?,
            },
            Err(error) => return Err(error.into()),
        }
    }
}

async fn stop_descendants(adopts: bool, descendants: &mut Descendants) {
    let send = |signal, descendants: &mut Descendants| {
        for pid in descendants.scan() {
            kill_process(pid, signal).ok();
        }
    };
    let started = Instant::now();
    send(Signal::TERM, descendants);
    while started.elapsed() < GIVE_UP_AFTER {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => continue,
            Err(_) if adopts || descendants.scan().is_empty() => return,
            Ok(None) | Err(_) => sleep(POLL).await,
        }
        if started.elapsed() >= GRACE {
            send(Signal::KILL, descendants);
        }
    }
}
