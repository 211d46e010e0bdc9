//! Termination signals. A signal with a listener does not terminate this process.
use crate::Error;
use ringfence_platform::{job_control, process};
use rustix::process::Signal;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM},
    iterator::{Handle, SignalsInfo, exfiltrator::origin::WithOrigin},
};
use std::{
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};
use tokio::sync::mpsc;

/// A listener for SIGINT, SIGTERM, SIGHUP and SIGQUIT, active until dropped.
pub struct Signals {
    received: mpsc::UnboundedReceiver<ReceivedSignal>,
    listener: Handle,
}

/// A received signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceivedSignal {
    /// The signal.
    pub signal: Signal,
    /// Whether the terminal sent the signal. Keyboard signals go to the whole foreground process group.
    pub was_typed: bool,
}

impl Signals {
    /// Starts listening. Signals inherited as ignored (`nohup`, `&` in a script) stay ignored, also in child
    /// processes.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn listen() -> Result<Self, Error> {
        Self::listen_for(&[], false)
    }

    /// Also listens for the other signals that terminate a process by default.
    pub fn listen_all() -> Result<Self, Error> {
        Self::listen_for(process::other_terminating_signals(), false)
    }

    /// Also listens for the signals that suspend a process. It must be called before any thread starts.
    pub fn listen_as_job() -> Result<Self, Error> {
        Self::listen_for(&[process::other_terminating_signals(), &[Signal::WINCH]].concat(), true)
    }

    fn listen_for(others: &[Signal], has_job_control: bool) -> Result<Self, Error> {
        let failed = |error| Error::system("failed to install signal handlers", error);
        let asked =
            [SIGINT, SIGTERM, SIGHUP, SIGQUIT].into_iter().chain(others.iter().map(|signal| signal.as_raw()));
        let mut signals =
            SignalsInfo::<WithOrigin>::new(process::not_ignored(asked.collect())).map_err(failed)?;
        let listener = signals.handle();
        let (tell, received) = mpsc::unbounded_channel();
        if has_job_control {
            let tell = tell.clone();
            job_control::intercept(move |signal| {
                tell.send(ReceivedSignal { signal, was_typed: false }).unwrap_or(());
            })
            .map_err(failed)?;
        }

        let listen = move || {
            for origin in signals.forever() {
                // The kernel sends this one in the process's own name when its log reaches the limit of a file's size.
                if origin.signal == Signal::XFSZ.as_raw()
                    && origin.process.is_none_or(|it| it.pid.cast_unsigned() == std::process::id())
                {
                    continue;
                }
                if [SIGHUP, SIGINT, SIGTERM].contains(&origin.signal) {
                    WAS_ASKED_TO_END.store(true, Ordering::Relaxed);
                }
                let was_typed = origin.process.is_none();
                let signal = Signal::from_named_raw(origin.signal);
                // Sending fails only if the listener was dropped, which also ends this loop.
                signal.map(|signal| tell.send(ReceivedSignal { signal, was_typed }).ok());
            }
        };
        thread::Builder::new().name("signals".to_owned()).spawn(listen).map_err(failed)?;
        Ok(Self { received, listener })
    }

    /// Waits for the next signal that terminates a process, and lets the others have their usual effect. Cancel safe.
    pub async fn next(&mut self) -> ReceivedSignal {
        loop {
            match self.next_of_any_kind().await {
                ReceivedSignal { signal, .. } if job_control::STOP_SIGNALS.contains(&signal) => {
                    job_control::suspend(signal);
                }
                ReceivedSignal { signal: Signal::WINCH, .. } => {}
                received => return received,
            }
        }
    }

    /// Returns a signal that has arrived already.
    pub fn pending(&mut self) -> Option<ReceivedSignal> {
        self.received.try_recv().ok()
    }

    /// Cancel safe.
    pub async fn next_of_any_kind(&mut self) -> ReceivedSignal {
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
pub fn signal_exit_code(received: ReceivedSignal) -> ExitCode {
    if received.was_typed && received.signal == Signal::INT {
        note_interrupt();
    }
    ExitCode::from(128 + number(received.signal.as_raw()))
}

/// A signal's number, for an exit code.
pub fn number(signal: i32) -> u8 {
    u8::try_from(signal).unwrap_or(0).min(127)
}

static WAS_ASKED_TO_END: AtomicBool = AtomicBool::new(false);

/// Whether a listener has received SIGHUP, SIGINT or SIGTERM.
pub fn was_asked_to_end() -> bool {
    WAS_ASKED_TO_END.load(Ordering::Relaxed)
}

static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Records that the work has ended by a SIGINT which the caller has received too.
pub fn note_interrupt() {
    WAS_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Ends this process by SIGINT after [`note_interrupt`]. A shell takes any exit code to mean that its script goes on.
pub fn repeat_interrupt() {
    // The first process of a container ignores a signal for which it has no handler.
    if WAS_INTERRUPTED.load(Ordering::Relaxed) && !rustix::process::getpid().is_init() {
        signal_hook::low_level::emulate_default_handler(SIGINT).ok();
    }
}
