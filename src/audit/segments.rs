//! Reads of a journal's segments, whether they are compressed or not. All of them block.
//!
//! A segment can be compressed at any time, but never changes back. Each read therefore tries the plain form first.
use super::block;
use crate::storage::journal::{
    CompressedSegment, JournalError, JournalPosition, JournalRecord, Reader, Segment, StagedSegment,
};
use ringfence_audit::RecordCipher;
use std::{path::Path, sync::Arc};

/// The block that was decoded last, with its segment's number. Scans read many records of one block.
#[derive(Debug, Default)]
pub(super) struct BlockCache(u64, Vec<JournalRecord>);

impl BlockCache {
    fn get(&self, place: JournalPosition) -> Option<JournalRecord> {
        let at = self.1.binary_search_by_key(&place.offset, |record| record.offset).ok();
        at.filter(|_| self.0 == place.segment).map(|at| self.1[at].clone())
    }
}

/// A reader for one journal. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct SegmentReader {
    files: Reader,
    cipher: Arc<RecordCipher>,
}

impl SegmentReader {
    pub(super) const fn new(files: Reader, cipher: Arc<RecordCipher>) -> Self {
        Self { files, cipher }
    }

    pub(super) fn directory(&self) -> &Path {
        self.files.directory()
    }

    /// Returns the segment numbers in ascending order.
    pub(super) fn segments(&self) -> Result<Vec<u64>, JournalError> {
        self.files.segments()
    }

    fn or_compressed<T>(
        &self,
        number: u64,
        plain: Result<T, JournalError>,
        read: impl FnOnce(&CompressedSegment) -> Result<T, JournalError>,
    ) -> Result<T, JournalError> {
        plain.or_else(|error| read(&self.files.compressed(number)?.ok_or(error)?))
    }

    fn decode(
        &self,
        number: u64,
        segment: &CompressedSegment,
        at: usize,
    ) -> Result<Vec<JournalRecord>, JournalError> {
        let (offset, bytes) = segment.block(at)?;
        block::decode(&bytes, offset, &self.cipher).ok_or_else(|| {
            JournalError::inconsistent(self.directory(), number, "it was encrypted with another audit key")
        })
    }

    pub(super) fn preamble(&self, number: u64) -> Result<Vec<u8>, JournalError> {
        self.or_compressed(number, self.files.preamble(number), |segment| Ok(segment.preamble().to_vec()))
    }

    /// See [`Reader::check_full`]. Opening a compressed segment checks its size, and its last block is read.
    pub(super) fn check_full(&self, number: u64) -> Result<(), JournalError> {
        self.or_compressed(number, self.files.check_full(number), |segment| {
            segment.block(segment.blocks().saturating_sub(1)).map(drop)
        })
    }

    /// Reads all records of a full segment.
    pub(super) fn read(&self, number: u64) -> Result<Segment, JournalError> {
        self.or_compressed(number, self.files.read(number), |segment| self.read_compressed(number, segment))
    }

    /// Reads a segment's records up to `place`. The segment may have become full since then.
    pub(super) fn read_to(&self, place: JournalPosition) -> Result<Segment, JournalError> {
        self.or_compressed(place.segment, self.files.read_to(place), |segment| {
            let mut whole = self.read_compressed(place.segment, segment)?;
            whole.records.retain(|record| record.offset < place.offset);
            Ok(whole)
        })
    }

    fn read_compressed(&self, number: u64, segment: &CompressedSegment) -> Result<Segment, JournalError> {
        let mut records = Vec::new();
        for at in 0..segment.blocks() {
            records.append(&mut self.decode(number, segment, at)?);
        }
        Ok(Segment { beginning: segment.preamble().to_vec(), records })
    }

    /// Reads the record that starts at `place`.
    pub(super) fn record_at(
        &self,
        place: JournalPosition,
        cache: &mut BlockCache,
    ) -> Result<JournalRecord, JournalError> {
        if let Some(record) = cache.get(place) {
            return Ok(record);
        }
        self.or_compressed(place.segment, self.files.record_at(place), |segment| {
            *cache = BlockCache(
                place.segment,
                self.decode(place.segment, segment, segment.block_of(place.offset))?,
            );
            cache.get(place).ok_or_else(|| {
                JournalError::inconsistent(
                    self.directory(),
                    place.segment,
                    "its index names a record that it lacks",
                )
            })
        })
    }

    pub(super) fn is_compressed(&self, number: u64) -> Result<bool, JournalError> {
        Ok(self.files.compressed(number)?.is_some())
    }

    /// Writes the compressed form of a full segment beside it, after checking that it restores every record.
    pub(super) fn compress(&self, number: u64, segment: Segment) -> Result<StagedSegment, JournalError> {
        let encode = |records: &[JournalRecord]| {
            let (offset, bytes) = (records[0].offset, block::encode(records, &self.cipher)?);
            (block::decode(&bytes, offset, &self.cipher)? == records).then_some((offset, bytes))
        };
        let blocks: Option<Vec<_>> = block::split(&segment.records).map(encode).collect();
        let blocks = blocks.filter(|blocks| !blocks.is_empty()).ok_or_else(|| {
            JournalError::inconsistent(
                self.directory(),
                number,
                "its records do not form a chain under this audit key",
            )
        })?;
        self.files.stage_compressed(number, segment.beginning, &blocks)
    }
}
