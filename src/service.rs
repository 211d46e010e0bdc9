//! The conduct of a node or gateway towards its service manager.
use crate::{clock, stderr};
use sd_notify::NotifyState;
use signal_hook::consts::{SIGHUP, SIGUSR1, SIGUSR2, SIGXFSZ};
use std::{io, sync::Arc};

/// Keeps the log, and the signals of its rotation or its size limit, from ending the process.
pub(crate) fn begin() -> io::Result<()> {
    stderr::never_block(stderr::Timeouts::SERVER);
    // Unlike an ignored signal, a handler is not inherited by child processes.
    [SIGHUP, SIGUSR1, SIGUSR2, SIGXFSZ]
        .into_iter()
        .try_for_each(|signal| signal_hook::flag::register(signal, Arc::default()).map(drop))
}

/// Exports the metrics of the process. It needs the recorder.
pub(crate) fn export_metrics() {
    metrics::describe_gauge!(
        "ringfence_start_timestamp_seconds",
        "Start time of the process, in seconds since the Unix epoch."
    );
    metrics::gauge!("ringfence_start_timestamp_seconds").set(clock::since_epoch());
    stderr::export_metrics();
}

/// Reports that the process listens. A quorum is not awaited, because the first node of a cluster has none.
pub(crate) fn ready() {
    export_metrics();
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "failed to notify the service manager");
    }
}

/// Reports why the start failed. Returns whether there is a service manager.
pub(crate) fn report_failure(cause: &str) -> bool {
    // The log has the cause too.
    sd_notify::notify(&[NotifyState::Status(&crate::text::escape(cause))]).ok();
    std::env::var_os("NOTIFY_SOCKET").is_some()
}
