//! An idle process that shows whether a signal was sent to more than this one.
//!
//! The system does not say whether a signal was meant for one process, its group or a whole service. Passing it on
//! regardless would give the command a second copy, on which tools such as Terraform quit without saving.
use ringfence_platform::{job_control::STOP_SIGNALS, process::other_terminating_signals};
use rustix::process::Signal;
use std::{process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

/// Prints each signal, and an empty line for each line of input. In some shells, a trap makes `read` fail.
const SCRIPT: &str =
    r#"for n; do trap "echo $n; t=1" "$n"; done; while t=; { read -r x && echo; } || [ "$t" ]; do :; done"#;
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Witness {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Witness {
    /// Starts one in the group of this process, or in a new group. Returns `None` on a system without a shell.
    pub(super) async fn start(shares_group: bool) -> Option<Self> {
        let signals = [
            &super::forwarding::INTERRUPTS[..],
            &STOP_SIGNALS,
            &[Signal::WINCH],
            other_terminating_signals(),
        ]
        .concat();
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", SCRIPT, "sh"])
            .args(signals.iter().map(|signal| signal.as_raw().to_string()))
            .env_clear()
            .current_dir("/");
        if !shares_group {
            shell.process_group(0);
        }
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut process = ringfence_platform::job_control::unblocked(|| shell.spawn()).ok()?;
        let mut witness = Self { lines: BufReader::new(process.stdout.take()?).lines(), process };
        witness.take().await.map(|_| witness)
    }

    pub(super) fn id(&self) -> Option<i32> {
        self.process.id().map(u32::cast_signed)
    }

    /// Returns the signals that it has received since the last call, or `None` if it does not respond.
    pub(super) async fn take(&mut self) -> Option<Vec<Signal>> {
        let exchange = async {
            self.process.stdin.as_mut()?.write_all(b"\n").await.ok()?;
            let mut signals = Vec::new();
            while let Ok(number) = self.lines.next_line().await.ok()??.parse() {
                signals.extend(Signal::from_named_raw(number));
            }
            Some(signals)
        };
        timeout(REPLY_TIMEOUT, exchange).await.ok()?
    }
}
