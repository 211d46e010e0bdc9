//! Plaintext copies of archived operations, for backup and restore. Reads and writes block.
//!
//! Records are encrypted for one incarnation and position, so a restore cannot reuse the segment files.
use super::{Archive, stored};
use crate::{
    audit::{
        FindError, JournalCheckpoint, JournalConfig, View, journal::Shared, open::OpenJournal,
        segments::SegmentReader, view::SegmentStart,
    },
    storage::journal::{JournalDirectory, JournalPosition, JournalRecord, Reader},
};
use ringfence_audit::{AuditKey, Origin, RecordCipher};
use std::{
    io,
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
    vec,
};

/// An iterator over a range of records that holds one segment in memory. A missing record is an error.
#[derive(Debug)]
pub(crate) struct ArchiveReader {
    reader: SegmentReader,
    cipher: Arc<RecordCipher>,
    /// Also keeps the segments from being deleted.
    segments: Arc<Vec<SegmentStart>>,
    end: Option<JournalPosition>,
    numbers: Range<u64>,
    buffered: vec::IntoIter<JournalRecord>,
}

impl Archive {
    /// Reads a range of records, including those that have expired since the view `earlier` was taken.
    pub(crate) async fn reader(
        &self,
        numbers: Range<u64>,
        earlier: Option<View>,
    ) -> Result<ArchiveReader, FindError> {
        let View { reader, cipher, segments, end, .. } = self.view(numbers.end.saturating_sub(1)).await?;
        let segments =
            Arc::new(earlier.iter().flat_map(|view| &*view.segments).chain(&*segments).cloned().collect());
        Ok(ArchiveReader { reader, cipher, segments, end, numbers, buffered: vec::IntoIter::default() })
    }
}

impl ArchiveReader {
    /// Reads the archive of a stopped node, without modifying it.
    pub(crate) fn open(directory: &Path, key: &AuditKey, numbers: Range<u64>) -> io::Result<Self> {
        let checkpoint = JournalCheckpoint::load(directory)
            .and_then(|found| found.ok_or_else(|| JournalCheckpoint::missing(directory)));
        let JournalCheckpoint { origin, place: end, .. } = checkpoint.map_err(io::Error::other)?;
        let cipher = Arc::new(RecordCipher::new(key, &origin));
        let reader = SegmentReader::new(Reader::new(directory, origin.file_id()), Arc::clone(&cipher));
        let segments = Arc::new(
            View::find_segments(&reader, end.map_or(0, |end| end.segment)).map_err(io::Error::other)?,
        );
        Ok(Self { reader, cipher, segments, end, numbers, buffered: vec::IntoIter::default() })
    }

    fn read(&mut self, number: u64) -> io::Result<Vec<u8>> {
        if self.buffered.as_slice().is_empty()
            && let Some(segment) = self.segments.iter().rfind(|segment| segment.before < number)
        {
            let read = match self.end.filter(|end| end.segment == segment.number) {
                Some(end) => self.reader.read_to(end),
                None => self.reader.read(segment.number),
            };
            self.buffered = read.map_err(io::Error::other)?.records.into_iter();
        }
        let record = self.buffered.find(|record| record.seq == number);
        record
            .and_then(|record| stored::plaintext(&record.payload, &self.cipher))
            .ok_or_else(|| stored::unreadable(number))
    }
}

impl Iterator for ArchiveReader {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.numbers.next().map(|number| self.read(number))
    }
}

/// Creates a durable archive that is complete up to `log_index`. Returns the number of records.
pub(crate) fn write_archive(
    directory: &Path,
    key: AuditKey,
    origin: Origin,
    log_index: u64,
    records: impl Iterator<Item = io::Result<Vec<u8>>>,
) -> io::Result<u64> {
    let shared = Shared::default();
    // Fail on a full disk instead of waiting for space.
    shared.closed.store(true, Ordering::Relaxed);
    let config = JournalConfig { key, keep: None };
    let mut journal =
        OpenJournal::create(&JournalDirectory::new(directory), &config, origin).map_err(io::Error::other)?;
    for record in records {
        journal.append_operation(&shared, log_index, &record?).map_err(io::Error::other)?;
    }
    journal.complete_entry();
    journal.checkpoint(&shared, log_index).map_err(io::Error::other)?;
    Ok(journal.size())
}
