//! Opening, filling and copying logs.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use ringfence::storage::log::{Durability, Record, RecoveredLog, Wal, WalError, WalOptions};
use tempfile::TempDir;

pub(crate) const LOG_ID: u64 = 0x1EA5_E000_0001;
pub(crate) const SEGMENT_BYTES: usize = 4096;

/// Small segments, so that a short log has several.
pub(crate) fn options() -> WalOptions {
    WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::new(LOG_ID) }
}

pub(crate) fn entry(index: u64, length: usize) -> Record {
    // Contents that differ from entry to entry and have runs of zeros in them.
    let bytes =
        (0..length).map(|place| if place % 7 < 3 { (place as u64 * index) as u8 } else { 0 }).collect();
    Record::Entry { index, bytes }
}

pub(crate) fn submit_and_wait(wal: &Wal, records: Vec<Record>) -> Result<(), WalError> {
    let (sender, outcome) = mpsc::channel();
    wal.submit(records, Durability::Sync, Box::new(move |result| sender.send(result).unwrap()));
    outcome.recv().unwrap()
}

/// Opens and closes the log, and returns the recovered contents.
pub(crate) fn recover(directory: &Path) -> Result<RecoveredLog, WalError> {
    let (wal, recovered) = Wal::open(directory, options())?;
    wal.close().unwrap();
    Ok(recovered)
}

pub(crate) fn indexes(recovered: &RecoveredLog) -> Vec<u64> {
    recovered.entries.iter().map(|(index, _)| *index).collect()
}

pub(crate) fn segment(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016}.wal"))
}

/// An in-memory copy of a directory's files.
#[derive(Clone)]
pub(crate) struct Image(pub(crate) Vec<(String, Vec<u8>)>);

impl Image {
    pub(crate) fn of(directory: &Path) -> Self {
        let mut files: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .filter_map(|item| {
                let path = item.unwrap().path();
                let name = path.file_name().unwrap().to_str().unwrap().to_owned();
                match fs::read(&path) {
                    // An open log may rename its next segment at any time.
                    Err(error) if error.kind() == ErrorKind::NotFound => None,
                    read => Some((name, read.unwrap())),
                }
            })
            .collect();
        files.sort_unstable();
        Self(files)
    }

    /// The segments' names and contents, ascending.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &(String, Vec<u8>)> {
        self.0.iter().filter(|(name, _)| name.ends_with(".wal"))
    }

    pub(crate) fn restore(&self) -> TempDir {
        let directory = TempDir::new().unwrap();
        self.restore_to(directory.path());
        directory
    }

    /// Makes `directory` hold exactly this image.
    pub(crate) fn restore_to(&self, directory: &Path) {
        for item in fs::read_dir(directory).unwrap() {
            fs::remove_file(item.unwrap().path()).unwrap();
        }
        for (name, bytes) in &self.0 {
            fs::write(directory.join(name), bytes).unwrap();
        }
    }
}

/// Asserts that the error reports corruption, names the file and gives recovery instructions.
pub(crate) fn assert_names_the_way_out(error: &WalError) {
    let text = error.to_string();
    assert!(matches!(error, WalError::Corrupt { .. }), "{text}");
    assert!(text.contains(".wal"), "{text}");
    assert!(text.contains("keep this data directory, as it may be the only copy"), "{text}");
}
