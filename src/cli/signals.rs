//! The signals that ask for an end. One that is listened for does not end this process.
use crate::cli::failure::Failure;
use rustix::process::Signal;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM},
    iterator::{Handle, SignalsInfo, exfiltrator::origin::WithOrigin},
};
use std::{fs, process::ExitCode, thread};
use tokio::sync::mpsc;

/// SIGINT, SIGTERM, SIGHUP and SIGQUIT, until it is dropped.
pub(crate) struct Signals {
    heard: mpsc::UnboundedReceiver<Heard>,
    listener: Handle,
}

/// A signal that this process was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Heard {
    pub(crate) signal: Signal,
    /// Whether it comes from the terminal: what is typed there goes to all in the foreground.
    pub(crate) was_typed: bool,
}

impl Signals {
    /// Begins to listen. Signals that whoever started this process has had ignored (`nohup`, `&` in a script) stay so, also for what is
    /// started from here.
    ///
    /// # Errors
    /// Where no handler can be had.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::listen_for(&[])
    }

    /// Also listens for the other signals that terminate a process by default.
    pub(crate) fn listen_all() -> Result<Self, Failure> {
        Self::listen_for(&[
            Signal::USR1,
            Signal::USR2,
            Signal::ALARM,
            Signal::VTALARM,
            Signal::PROF,
            Signal::XCPU,
            Signal::XFSZ,
            Signal::IO,
            Signal::POWER,
            Signal::ABORT,
        ])
    }

    fn listen_for(others: &[Signal]) -> Result<Self, Failure> {
        let failed = |error| Failure::local("signals can't be handled", error);
        let ignored = ignored();
        let asked = [SIGINT, SIGTERM, SIGHUP, SIGQUIT]
            .into_iter()
            .chain(others.iter().map(|signal| signal.as_raw()))
            .filter(|signal| ignored >> (signal - 1) & 1 == 0);
        let mut signals = SignalsInfo::<WithOrigin>::new(asked).map_err(failed)?;
        let listener = signals.handle();
        let (tell, heard) = mpsc::unbounded_channel();
        let listen = move || {
            for origin in signals.forever() {
                let was_typed = origin.process.is_none();
                let signal = Signal::from_named_raw(origin.signal);
                // Nobody listens any more: the handle is closed in a moment.
                signal.map(|signal| tell.send(Heard { signal, was_typed }).ok());
            }
        };
        thread::Builder::new().name("signals".to_owned()).spawn(listen).map_err(failed)?;
        Ok(Self { heard, listener })
    }

    /// Waits for the next one. Cancel safe.
    pub(crate) async fn next(&mut self) -> Heard {
        match self.heard.recv().await {
            Some(heard) => heard,
            // The thread lives as long as this.
            None => std::future::pending().await,
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.listener.close();
    }
}

/// proc_pid_status(5): a mask of the signals that are ignored, the first in the lowest bit.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// The exit code of a command that a signal ended, as a shell says it.
pub(crate) fn ended_by(heard: Heard) -> ExitCode {
    ExitCode::from(128 + number(heard.signal.as_raw()))
}

/// A signal's number, for an exit code.
pub(crate) fn number(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or(0).min(127)
}
