//! Runs long work on a dedicated low-priority thread, so that it does not delay requests.
//!
//! On a machine with few cores, serializing a large state would otherwise compete with the thread that runs
//! Raft and HTTP.
use std::{io, thread};
use tokio::sync::oneshot;

/// Nice increment of the thread. On a contended core, a normal thread gets about ten times as much CPU time.
const NICE_INCREMENT: i32 = 10;

/// Runs `work` on a low-priority thread and returns its result. The work completes even if the future is
/// dropped.
///
/// # Errors
/// Fails if the thread cannot be spawned or `work` panics.
pub(crate) async fn in_background<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    #[cfg(test)]
    if crate::simulated::is_active() {
        return Ok(work());
    }
    let (done, waiting) = oneshot::channel();
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        // On Linux, the nice value is per thread.
        if let Err(error) = ringfence_platform::lower_thread_priority(NICE_INCREMENT) {
            tracing::debug!(%error, "failed to lower the priority of a background thread");
        }
        // The receiver may have been dropped during shutdown.
        done.send(work()).ok();
    })?;
    waiting.await.map_err(|_| io::Error::other("a background thread exited without a result"))
}

/// Runs short, blocking disk I/O on the blocking thread pool.
///
/// # Errors
/// Fails if `work` panics or the runtime shuts down.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    #[cfg(test)]
    if crate::simulated::is_active() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::getpriority_process;

    #[tokio::test]
    async fn only_the_background_thread_gets_lower_priority() {
        let before = getpriority_process(None).unwrap();
        let there = in_background("test", || getpriority_process(None).unwrap()).await.unwrap();
        assert_eq!(there, (before + NICE_INCREMENT).min(19));
        assert_eq!(getpriority_process(None).unwrap(), before);
    }

    #[tokio::test]
    async fn panicking_work_returns_an_error() {
        let panics = || -> u8 { panic!("on purpose") };
        assert!(in_background("test", panics).await.is_err());
    }
}
