//! Termination signals. A signal with a listener does not terminate this process.
use crate::cli::shared::failure::Failure;
use ringfence_platform::process;
use rustix::process::Signal;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM},
    iterator::{Handle, SignalsInfo, exfiltrator::origin::WithOrigin},
};
use std::{process::ExitCode, thread};
use tokio::sync::mpsc;

/// A listener for SIGINT, SIGTERM, SIGHUP and SIGQUIT, active until dropped.
pub(crate) struct Signals {
    received: mpsc::UnboundedReceiver<ReceivedSignal>,
    listener: Handle,
}

/// A received signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: Signal,
    /// Whether the terminal sent the signal. Keyboard signals go to the whole foreground process group.
    pub(crate) was_typed: bool,
}

impl Signals {
    /// Starts listening. Signals inherited as ignored (`nohup`, `&` in a script) stay ignored, also in child
    /// processes.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::listen_for(&[])
    }

    /// Also listens for the other signals that terminate a process by default.
    pub(crate) fn listen_all() -> Result<Self, Failure> {
        Self::listen_for(process::other_terminating_signals())
    }

    fn listen_for(others: &[Signal]) -> Result<Self, Failure> {
        let failed = |error| Failure::local("failed to install signal handlers", error);
        let asked =
            [SIGINT, SIGTERM, SIGHUP, SIGQUIT].into_iter().chain(others.iter().map(|signal| signal.as_raw()));
        let mut signals =
            SignalsInfo::<WithOrigin>::new(process::not_ignored(asked.collect())).map_err(failed)?;
        let listener = signals.handle();
        let (tell, received) = mpsc::unbounded_channel();
        let listen = move || {
            for origin in signals.forever() {
                let was_typed = origin.process.is_none();
                let signal = Signal::from_named_raw(origin.signal);
                // Sending fails only if the listener was dropped, which also ends this loop.
                signal.map(|signal| tell.send(ReceivedSignal { signal, was_typed }).ok());
            }
        };
        thread::Builder::new().name("signals".to_owned()).spawn(listen).map_err(failed)?;
        Ok(Self { received, listener })
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> ReceivedSignal {
        match self.received.recv().await {
            Some(received) => received,
            // The sending thread lives as long as `self`.
            None => std::future::pending().await,
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.listener.close();
    }
}

/// Returns 128 plus the signal number, as a shell does.
pub(crate) fn signal_exit_code(received: ReceivedSignal) -> ExitCode {
    ExitCode::from(128 + number(received.signal.as_raw()))
}

/// A signal's number, for an exit code.
pub(crate) fn number(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or(0).min(127)
}
