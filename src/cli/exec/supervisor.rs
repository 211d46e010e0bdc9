//! The process between `lease exec` and its command, which stops the command if `lease exec` is killed.
//!
//! It has its own process group and is the subreaper of the command's descendants. Over a socket it reports two
//! integers: the command's PID (or a negated errno), then its wait status. End of file means that `lease exec` is gone.
use super::process_tree::descendants;
use crate::cli::{failure::Failure, signals::Signals};
use clap::Args;
use rustix::{
    io::Errno,
    process::{Signal, WaitOptions, getpid, getppid, kill_process, set_child_subreaper, wait},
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
    /// Abstract socket of `lease exec`.
    socket: String,
    /// Process group for the command, or 0 for a new one.
    group: i32,
    /// Directory of the grant file.
    directory: PathBuf,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(crate) async fn run(args: SuperviseArgs) -> Result<ExitCode, Failure> {
    let mut signals = Signals::listen_all()?;
    let socket = UnixStream::connect(format!("\0{}", args.socket))
        .await
        .map_err(|error| Failure::local("failed to connect to `lease exec`", error))?;
    if supervise(&args, socket, &mut signals).await.is_err() {
        stop_descendants().await;
        for name in ["grant", "progress"] {
            fs::remove_file(args.directory.join(name)).ok();
        }
        fs::remove_dir(&args.directory).ok();
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns `Ok` once no descendant is left.
async fn supervise(args: &SuperviseArgs, mut socket: UnixStream, signals: &mut Signals) -> io::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let (parent, mut exits) = (getppid(), signal(SignalKind::child())?);
    let command =
        match Command::new(&args.command[0]).args(&args.command[1..]).process_group(args.group).spawn() {
            Ok(child) => child.id().cast_signed(),
            Err(error) => {
                return socket.write_i32(-error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())).await;
            }
        };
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
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

async fn stop_descendants() {
    let send = |signal| {
        for pid in descendants() {
            kill_process(pid, signal).ok();
        }
    };
    let started = Instant::now();
    send(Signal::TERM);
    while started.elapsed() < GIVE_UP_AFTER {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => continue,
            Ok(None) => sleep(POLL).await,
            Err(_) => return,
        }
        if started.elapsed() >= GRACE {
            send(Signal::KILL);
        }
    }
}
