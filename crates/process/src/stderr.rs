//! Standard error, which must never stop a long-running process, whether it is closed, full or not being read.
//!
//! A thread writes the lines. The caller waits briefly for its own, so that a healthy log is complete after a crash and in
//! order with the output of child processes.
//!
//! `tracing-appender` does not fit: it counts no failed write, waits at most a second for the last lines, and prints to
//! standard output if its queue is full at exit, which can block as well.
use rustix::io::Errno;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

const MAX_QUEUED_BYTES: usize = 1 << 20;

/// How long a process waits for its standard error.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    line: Duration,
    exit: Duration,
}

impl Timeouts {
    /// Well below a heartbeat interval.
    pub const SERVER: Self = Self { line: Duration::from_millis(10), exit: Duration::from_secs(1) };
    /// The last lines are the result, and a person may be reading them in a pager.
    pub const COMMAND: Self = Self { line: Duration::from_millis(100), exit: Duration::from_hours(24) };
}

struct Queue {
    /// Set once the thread runs.
    timeouts: Option<Timeouts>,
    lines: VecDeque<String>,
    /// Includes the line that is being written.
    bytes: usize,
    dropped: u64,
}

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { timeouts: None, lines: VecDeque::new(), bytes: 0, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Queue {
    fn count_dropped(&mut self, lines: u64) {
        self.dropped += lines;
        metrics::counter!("ringfence_log_lines_dropped_total").absolute(self.dropped);
    }
}

/// Exports the counter, with the lines that were dropped before there was a recorder.
pub fn export_metrics() {
    metrics::describe_counter!(
        "ringfence_log_lines_dropped_total",
        "Log lines that could not be written to standard error."
    );
    queue().count_dropped(0);
}

/// Starts the thread. Until then, writes block.
pub fn never_block(timeouts: Timeouts) {
    let mut queue = queue();
    if queue.timeouts.is_none() && thread::Builder::new().name("stderr".to_owned()).spawn(drain).is_ok() {
        queue.timeouts = Some(timeouts);
        // A log at the limit of a file's size then fails like a full one.
        signal_hook::flag::register(SIGXFSZ, Arc::default()).ok();
    }
}

/// Writes whole lines, or drops them.
pub fn write(text: String) {
    let mut queue = queue();
    match queue.timeouts {
        None if write_all(&text) => {}
        Some(timeouts) if queue.bytes < MAX_QUEUED_BYTES => {
            let limit = if queue.bytes == 0 { timeouts.line } else { Duration::ZERO };
            queue.bytes += text.len();
            queue.lines.push_back(text);
            CHANGED.notify_all();
            wait_until_written(queue, limit);
        }
        None | Some(_) => queue.count_dropped(1),
    }
}

/// Limits [`flush`] to a moment, because the process has been asked to end.
pub fn shorten_exit() {
    queue().timeouts.iter_mut().for_each(|timeouts| timeouts.exit = Timeouts::SERVER.exit);
}

/// Waits for the last lines before the process exits, or until a signal asks it to.
pub fn flush() {
    let Some(timeouts) = queue().timeouts else { return };
    let (step, is_signaled) = (Timeouts::SERVER.exit, Arc::<AtomicBool>::default());
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_signaled)).ok();
    }
    for _ in 0..timeouts.exit.as_secs() / step.as_secs() {
        wait_until_written(queue(), step);
        if queue().bytes == 0 || is_signaled.load(Ordering::Relaxed) {
            break;
        }
    }
}

fn wait_until_written(queue: MutexGuard<'_, Queue>, limit: Duration) {
    if !limit.is_zero() {
        drop(CHANGED.wait_timeout_while(queue, limit, |queue| queue.bytes > 0));
    }
}

fn drain() {
    let mut reported = 0;
    loop {
        let mut waiting = CHANGED
            .wait_while(queue(), |queue| queue.lines.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        let (text, dropped) = (waiting.lines.pop_front().unwrap_or_default(), waiting.dropped);
        drop(waiting);
        // A full disk may have cut the last line short.
        if dropped > reported
            && write_all(&format!(
                "\nwarning: dropped {} log lines that could not be written\n",
                dropped - reported
            ))
        {
            reported = dropped;
        }
        let is_written = write_all(&text);
        let mut queue = queue();
        queue.bytes -= text.len();
        if !is_written {
            queue.count_dropped(1);
        }
        CHANGED.notify_all();
    }
}

fn write_all(text: &str) -> bool {
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        match rustix::io::write(io::stderr(), rest) {
            Ok(count @ 1..) => rest = &rest[count..],
            // A child process can make a shared pipe non-blocking.
            Err(Errno::AGAIN | Errno::INTR) => thread::sleep(Duration::from_millis(5)),
            Ok(_) | Err(_) => return false,
        }
    }
    true
}
