//! The process between `lease exec` and its command, which stops the command if `lease exec` is killed.
//!
//! It has its own process group and, on Linux, is the subreaper of the command's descendants. Over a socket it reports
//! integers: the command's PID (or a negated errno), then each of its wait statuses. It receives orders, and end of
//! file means that `lease exec` is gone.
use crate::{Error, signals::Signals, withdraw_approvals, workspace::PREFIX};
use clap::Args;
use nix::sys::signal::{SigSet, SigmaskHow};
use ringfence_client::Client;
use ringfence_platform::process::{Descendants, adopt_orphans, ancestor_commands, socket_address};
use ringfence_protocol::{Reason, RunId};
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
    time::{Instant, sleep, sleep_until, timeout},
};

/// Time between SIGTERM and SIGKILL when a successor may already hold the lease.
pub const GRACE: Duration = Duration::from_millis(500);
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// A message to the supervisor.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    /// Its parent is about to suspend itself, and must be continued with the command or after this time.
    Suspended(Duration),
    Resumed,
    /// The remaining processes may go on.
    Detach,
}

impl Order {
    pub(super) fn encode(self) -> i32 {
        match self {
            Self::Suspended(limit) => limit.as_millis().try_into().unwrap_or(i32::MAX),
            Self::Resumed => -1,
            Self::Detach => -2,
        }
    }

    /// Cancel safe.
    async fn read(socket: &mut UnixStream, buffer: &mut Vec<u8>) -> io::Result<Self> {
        loop {
            if let Some(&bytes) = buffer.first_chunk() {
                buffer.drain(..bytes.len());
                return Ok(match i32::from_be_bytes(bytes) {
                    limit_ms @ 0.. => Self::Suspended(Duration::from_millis(limit_ms.unsigned_abs().into())),
                    -1 => Self::Resumed,
                    _ => Self::Detach,
                });
            }
            buffer.push(socket.read_u8().await?);
        }
    }
}

/// A run that no other command uses at the same time.
#[derive(Debug, Clone, Copy)]
pub struct OwnRun {
    /// Its ID.
    pub id: RunId,
    /// Whether it passes to the next command. Otherwise it ends with this one.
    pub is_shared: bool,
}

/// Identifies the nearest `exec` or `lease exec` from whose command this process descends, whatever its environment.
#[must_use]
pub fn enclosing_exec() -> Option<String> {
    ancestor_commands().iter().find_map(|command| supervisor_id(command)).map(str::to_owned)
}

/// The program can have any name, but its directory's name is random.
fn supervisor_id(command: &str) -> Option<&str> {
    let (_, arguments) = command.split(" -- ").next()?.split_once(" supervise ")?;
    let mut names = arguments.split(['/', ' ']).filter_map(|word| word.strip_prefix(PREFIX));
    // The directory of an outer `exec` can be an earlier part of the path.
    names.rfind(|name| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The arguments of the hidden command `supervise`.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// Process group for the command, or 0 for a new one. Default: the one in which this process has started.
    #[arg(long)]
    group: Option<i32>,
    /// Directory of the files that are shared with the command.
    directory: PathBuf,
    /// Run that was created for the command.
    #[arg(long)]
    own_run: Option<RunId>,
    /// That run passes to the next command.
    #[arg(long)]
    shared: bool,
    /// The command is bubblewrap.
    #[arg(long)]
    confined: bool,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Supervises a command. `connect` returns a client with the run's credential.
pub async fn run(args: SuperviseArgs, connect: impl FnOnce() -> Option<Client>) -> Result<ExitCode, Error> {
    let mut signals = Signals::listen_all()?;
    let socket = UnixStream::connect(socket_address(&args.directory))
        .await
        .map_err(|error| Error::system("failed to connect to `lease exec`", error))?;
    let (adopts, mut descendants) = (adopt_orphans().unwrap_or(false), Descendants::default());
    if supervise(&args, socket, &mut signals, adopts, &mut descendants).await.is_err() {
        stop_descendants(adopts, &mut descendants).await;
        // The end of the run frees its lease, which a surviving process must keep until it expires.
        if let Some((run, client)) = args.own_run.filter(|_| descendants.scan().is_empty()).zip(connect()) {
            let end = async {
                withdraw_approvals(&client, run, &args.directory).await;
                if !args.shared {
                    client.api().end_run(run, Reason::shortened("its process was killed"), None).await.ok();
                }
            };
            timeout(GIVE_UP_AFTER, end).await.ok();
        }
        if args.directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX)) {
            fs::remove_dir_all(&args.directory).ok();
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts a command, and returns its PID or a negated errno. As in a shell, `/bin/sh` runs an executable text without `#!`.
pub(crate) fn spawn(words: &[OsString], configure: impl Fn(&mut Command)) -> i32 {
    let start = |command: &mut Command| {
        configure(command);
        command.spawn()
    };
    let started = match start(Command::new(&words[0]).args(&words[1..])) {
        // The shell repeats the search of `PATH`, and refuses a binary file.
        Err(error) if error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => {
            start(Command::new("/bin/sh").args(["-c", r#"exec "$0" "$@""#]).args(words))
        }
        started => started,
    };
    started.map_or_else(
        |error| -error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error()),
        |child| child.id().cast_signed(),
    )
}

fn start(args: &SuperviseArgs) -> io::Result<i32> {
    // Bubblewrap is in the job's process group, and would otherwise end at a signal that the command handles.
    let mask = if args.confined { SigSet::all() } else { SigSet::empty() }
        .thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let started = spawn(&args.command, |command| {
        if let Some(group) = args.group {
            command.process_group(group);
        }
        if args.confined {
            command.env_clear();
        }
    });
    mask.thread_set_mask()?;
    rustix::process::setpgid(None, None)?;
    Ok(started)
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
    let command = start(args)?;
    if command < 0 {
        return socket.write_i32(command).await;
    }
    *descendants = Descendants::new((args.group == Some(0)).then_some(command));
    socket.write_i32(command).await?;
    let tell_parent =
        |signal| parent.filter(|_| parent == getppid()).map(|parent| kill_process(parent, signal));
    let (mut buffer, mut wake_at) = (Vec::new(), None);
    loop {
        let has_children = match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
            Ok(Some((pid, status))) => {
                if pid.as_raw_pid() == command {
                    wake_at = wake_at.map(|at| if status.stopped() { at } else { Instant::now() });
                    socket.write_i32(status.as_raw()).await?;
                }
                continue;
            }
            Ok(None) => true,
            Err(Errno::CHILD) if wake_at.is_none() && (adopts || descendants.scan().is_empty()) => {
                return Ok(());
            }
            Err(Errno::CHILD) => false,
            Err(error) => return Err(error.into()),
        };
        tokio::select! {
            _ = exits.recv() => {}
            // Orphans are not this process's children, so their exit must be polled.
            () = sleep(POLL), if !has_children => {}
            // This repeats, because the parent may not have suspended itself yet.
            () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {
                wake_at = tell_parent(Signal::CONT).map(|_| Instant::now() + POLL);
            }
            order = Order::read(&mut socket, &mut buffer) => match order? {
                Order::Suspended(limit) => wake_at = Some(Instant::now() + limit),
                Order::Resumed => wake_at = None,
                Order::Detach => return Ok(()),
            },
            // `kill $PPID` in the command is meant for `lease exec`.
            received = signals.next() => {
                tell_parent(received.signal);
            }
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
    send(Signal::CONT, descendants);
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
