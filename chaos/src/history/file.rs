//! Reads history files.
use super::Entry;
use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

/// An error reading a history file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error(transparent)]
    File(#[from] io::Error),
    /// A line is not a valid history entry.
    #[error("line {line} is not a valid history entry: {source}")]
    Line {
        /// Line number, starting at 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
}

/// Reads a history file.
///
/// # Errors
/// Returns [`ReadError`] on an I/O error or an invalid line, whose number it includes.
pub fn read(path: &Path) -> Result<Vec<Entry>, ReadError> {
    let lines = BufReader::new(File::open(path)?).lines().enumerate();
    let parse = |(at, line): (usize, io::Result<String>)| {
        serde_json::from_str(&line?).map_err(|source| ReadError::Line { line: at + 1, source })
    };
    lines.map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Event, Invocation, Outcome};

    #[test]
    fn history_round_trips_and_invalid_line_is_reported() {
        let header_json = serde_json::json!({
            "at_us": 7, "event": "told", "revision": "inc_1-9",
            "events": [{"type": "granted", "at": "2026-01-01T00:00:00.000Z", "fence": 3,
                "lease": "lse_00000000000000000000000001", "run": "run_00000000000000000000000002",
                "write_set": [{"scope": "a/b", "mode": "exclusive"}]}],
        });
        let read_a = Invocation::Owner { resource: "a/b".parse().unwrap() };
        let entries = [
            Entry {
                at_us: 1,
                event: Event::Invoked { op: 1, workload: "w".into(), node: None, asked: read_a },
            },
            Entry {
                at_us: 2,
                event: Event::Completed {
                    op: 1,
                    revision: None,
                    outcome: Outcome::Unknown { why: "lost".into() },
                },
            },
            serde_json::from_value(header_json).unwrap(),
        ];
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut text: String =
            entries.iter().map(|entry| serde_json::to_string(entry).unwrap() + "\n").collect();
        std::fs::write(file.path(), &text).unwrap();
        assert_eq!(read(file.path()).unwrap(), entries);
        text.push_str("{\"at_us\": 3, \"event\": \"of_tomorrow\"}\n");
        std::fs::write(file.path(), &text).unwrap();
        assert!(read(file.path()).unwrap_err().to_string().starts_with("line 4 "));
    }
}
