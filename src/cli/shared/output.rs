//! The only writer to standard output and standard error.
pub(crate) use crate::text::escape;
use std::io::{self, Write};

/// Writes a line to standard output and flushes it, so that a pipe's reader receives it immediately.
///
/// # Errors
/// Fails if standard output is closed.
pub(crate) fn line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", escape_lines(text))?;
    out.flush()
}

/// Writes a line to standard error. Errors are ignored, because they cannot be reported.
pub(crate) fn note(text: &str) {
    super::progress::suspend(|| writeln!(io::stderr().lock(), "{}", escape_lines(text)).ok());
}

fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// Standard error for the log, with the same escaping. `tracing` writes each event in one call.
pub(crate) struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = escape_lines(&String::from_utf8_lossy(bytes));
        super::progress::suspend(|| io::stderr().write_all(text.as_bytes())).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
