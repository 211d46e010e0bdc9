//! Journal reads, which can run concurrently with writes.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{JournalError, JournalPosition};
use crate::storage::log::record::{Codec, Kind, RECORD_HEADER, encoded_len};
use crate::storage::log::scan::{SegmentImage, Step};
use crate::storage::log::segment::{self, SEGMENT_HEADER};
use crate::storage::log::{CorruptionKind, WalError};

/// A reader for a journal's segments. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Reader {
    directory: PathBuf,
    id: u64,
}

/// The verified contents of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The preamble.
    pub beginning: Vec<u8>,
    /// Its records, in order.
    pub records: Vec<JournalRecord>,
}

/// A record read from a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalRecord {
    /// The byte offset within the segment.
    pub offset: u64,
    /// The Raft log index that produced the record.
    pub log_index: u64,
    /// The sequence number.
    pub seq: u64,
    /// The payload.
    pub payload: Vec<u8>,
}

impl Reader {
    pub(crate) fn new(directory: &Path, id: u64) -> Self {
        Self { directory: directory.to_owned(), id }
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Returns the journal's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the segment numbers in ascending order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn segments(&self) -> Result<Vec<u64>, JournalError> {
        Ok(segment::list(&self.directory)?)
    }

    /// Reads all records of a full segment.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`]
    pub fn read(&self, number: u64) -> Result<Segment, JournalError> {
        self.read_bytes(number, None)
    }

    /// Reads a segment's records up to `place`, which must already be written.
    ///
    /// # Errors
    /// Returns [`JournalError::Corrupt`] if the segment is corrupt or `place` is not a record boundary.
    pub fn read_to(&self, place: JournalPosition) -> Result<Segment, JournalError> {
        let end = usize::try_from(place.offset).unwrap_or(usize::MAX);
        self.read_bytes(place.segment, Some(end))
    }

    fn read_bytes(&self, number: u64, end: Option<usize>) -> Result<Segment, JournalError> {
        let path = segment::path(&self.directory, number);
        let bytes = segment::read(&self.directory, number, self.id).map_err(missing)?;
        let image = SegmentImage { codec: Codec::new(self.id, number), bytes: &bytes };
        let corrupt = |at, reason| JournalError::corrupt(&path, at, reason);
        let mut segment = Segment { beginning: Vec::new(), records: Vec::new() };
        let mut at = SEGMENT_HEADER;
        while end.is_none_or(|end| at < end) {
            let group = match image.step(at) {
                Step::Group(group) => group,
                Step::End if end.is_none() && at > SEGMENT_HEADER => break,
                Step::End => return Err(corrupt(at, CorruptionKind::SegmentEmpty)),
                Step::Bad => return Err(corrupt(at, CorruptionKind::BadRecord)),
            };
            for record in &group.records {
                let payload = image.codec.unmask(record.payload);
                match (record.kind, at) {
                    (Kind::Checkpoint, SEGMENT_HEADER) => segment.beginning = payload,
                    (Kind::Entry, _) if at > SEGMENT_HEADER => segment.records.push(JournalRecord {
                        offset: at as u64,
                        log_index: group.number,
                        seq: record.index,
                        payload,
                    }),
                    _ => return Err(corrupt(at, CorruptionKind::Contradiction("unexpected record kind"))),
                }
            }
            at = group.range.end;
        }
        if end.is_some_and(|end| end != at) {
            return Err(corrupt(
                at,
                CorruptionKind::Contradiction("the expected end is not a record boundary"),
            ));
        }
        Ok(segment)
    }

    /// Checks that a full segment exists, has its size and has records up to its end, without reading all of it.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`]
    pub fn check_full(&self, number: u64) -> Result<(), JournalError> {
        // A segment is full once the first record of the next one does not fit, so less than that is unused.
        let next = self.preamble(number + 1).and_then(|preamble| {
            let offset = (SEGMENT_HEADER + encoded_len(preamble.len())) as u64;
            self.record_at(JournalPosition { segment: number + 1, offset })
        });
        let window = next.ok().map(|record| encoded_len(record.payload.len()) + segment::SECTOR);
        let tail =
            segment::read_tail(&self.directory, number, self.id, window.unwrap_or(0)).map_err(missing)?;
        if window.is_some() && tail.iter().all(|byte| *byte == 0) {
            return Err(JournalError::inconsistent(&self.directory, number, "its last records are missing"));
        }
        Ok(())
    }

    /// Reads a segment's preamble.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`]
    pub fn preamble(&self, number: u64) -> Result<Vec<u8>, JournalError> {
        let place = JournalPosition { segment: number, offset: SEGMENT_HEADER as u64 };
        segment::read_tail(&self.directory, number, self.id, 0).map_err(missing)?;
        self.read_one(place, Kind::Checkpoint).map(|record| record.payload)
    }

    /// Reads the record that starts at `place`.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`]
    pub fn record_at(&self, place: JournalPosition) -> Result<JournalRecord, JournalError> {
        self.read_one(place, Kind::Entry)
    }

    fn read_one(&self, place: JournalPosition, kind: Kind) -> Result<JournalRecord, JournalError> {
        let path = segment::path(&self.directory, place.segment);
        let codec = Codec::new(self.id, place.segment);
        let read = || -> io::Result<Option<JournalRecord>> {
            let file = std::fs::File::open(&path)?;
            let mut bytes = vec![0; RECORD_HEADER];
            file.read_exact_at(&mut bytes, place.offset)?;
            let Some(header) = codec.header(&bytes).filter(|header| header.kind() == Some(kind)) else {
                return Ok(None);
            };
            bytes.resize(RECORD_HEADER + header.payload_len, 0);
            file.read_exact_at(&mut bytes[RECORD_HEADER..], place.offset + RECORD_HEADER as u64)?;
            Ok(codec.stored_payload(&header, &bytes).map(|payload| JournalRecord {
                offset: place.offset,
                log_index: header.group,
                seq: header.index,
                payload: codec.unmask(payload),
            }))
        };
        let offset = usize::try_from(place.offset).unwrap_or(usize::MAX);
        let corrupt = || JournalError::corrupt(&path, offset, CorruptionKind::BadRecord);
        match read() {
            Ok(record) => record.ok_or_else(corrupt),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(corrupt()),
            Err(error) => Err(JournalError::io("read", &path, error)),
        }
    }
}

/// Reports a missing segment as corruption.
fn missing(error: WalError) -> JournalError {
    if let WalError::Io { path, source, .. } = &error
        && source.kind() == ErrorKind::NotFound
    {
        return JournalError::corrupt(path, 0, CorruptionKind::SegmentMissing);
    }
    error.into()
}
