//! Compressed segments, which replace full ones under the same name.
//!
//! ```text
//! segment header of format 2 · table length u32 · table CRC u32 · table (postcard) · blocks
//! ```
//!
//! The caller encodes the blocks, each of which holds consecutive records. A record keeps the offset that it had before,
//! so the segment's indexes stay valid.
use super::{JournalError, Reader};
use crate::storage::{
    durable::{self, UNFINISHED_SUFFIX},
    fields::u32_at,
    log::{
        CorruptionKind,
        segment::{self, SEGMENT_HEADER},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

const FORMAT: u32 = 2;
const TABLE: usize = SEGMENT_HEADER + 8;

#[derive(Debug, Serialize, Deserialize)]
struct Table {
    preamble: Vec<u8>,
    blocks: Vec<Row>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    /// The offset of the block's first record in the uncompressed segment.
    first_offset: u64,
    /// The block's position after the table.
    start: u64,
    length: usize,
    crc: u32,
}

/// An open compressed segment whose header, size and table are valid.
#[derive(Debug)]
pub struct CompressedSegment {
    path: PathBuf,
    file: File,
    size: u64,
    table: Table,
    blocks_start: u64,
}

impl Reader {
    /// Opens a segment if it is compressed.
    ///
    /// # Errors
    /// Fails if it is compressed and corrupt.
    pub fn compressed(&self, number: u64) -> Result<Option<CompressedSegment>, JournalError> {
        let (path, mut head) = (segment::path(self.directory(), number), [0; TABLE]);
        let file = File::open(&path).and_then(|file| file.read_exact_at(&mut head, 0).map(|()| file));
        let Some(file) = file.ok().filter(|_| segment::format_of(&head) == FORMAT) else { return Ok(None) };
        let size = file.metadata().map_err(|error| JournalError::io("read", &path, error))?.len();
        segment::check_header(&path, &head, FORMAT, size, number, self.id())?;
        let (length, crc) = (u32_at(&head, SEGMENT_HEADER), u32_at(&head, SEGMENT_HEADER + 4));
        let table = read_checked(&file, &path, size, TABLE as u64, length as usize, crc)?;
        let table = postcard::from_bytes(&table).map_err(|_| JournalError::unreadable(&path))?;
        Ok(Some(CompressedSegment {
            path,
            file,
            size,
            table,
            blocks_start: TABLE as u64 + u64::from(length),
        }))
    }

    /// Durably writes the compressed form of a segment beside it. Each block comes with the offset of its first record.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The segment is unchanged.
    pub fn stage_compressed(
        &self,
        number: u64,
        preamble: Vec<u8>,
        blocks: &[(u64, Vec<u8>)],
    ) -> Result<StagedSegment, JournalError> {
        let (mut body, mut rows) = (Vec::new(), Vec::new());
        for (first_offset, block) in blocks {
            let (start, length, crc) = (body.len() as u64, block.len(), crc32c::crc32c(block));
            rows.push(Row { first_offset: *first_offset, start, length, crc });
            body.extend_from_slice(block);
        }
        let table = postcard::to_vec(&Table { preamble, blocks: rows }).expect("a table is serializable");
        let length = u32::try_from(table.len()).expect("a segment is smaller than 4 GiB");
        let header = segment::header(FORMAT, number, TABLE + table.len() + body.len(), self.id());
        let parts: [&[u8]; 5] =
            [&header, &length.to_le_bytes(), &crc32c::crc32c(&table).to_le_bytes(), &table, &body];
        let path = self.directory().join(format!("{number:016}.compressed{UNFINISHED_SUFFIX}"));
        let staged = StagedSegment { path, target: segment::path(self.directory(), number) };
        File::create(&staged.path)
            .and_then(|mut file| {
                file.write_all(&parts.concat()).and_then(|()| ringfence_platform::sync_all(&file))
            })
            .map_err(|error| JournalError::io("write", &staged.path, error))?;
        Ok(staged)
    }
}

fn read_checked(
    file: &File,
    path: &Path,
    size: u64,
    start: u64,
    length: usize,
    crc: u32,
) -> Result<Vec<u8>, JournalError> {
    let corrupt =
        || JournalError::corrupt(path, start.try_into().unwrap_or(usize::MAX), CorruptionKind::BadRecord);
    if start.saturating_add(length as u64) > size {
        return Err(corrupt());
    }
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, start).map_err(|error| JournalError::io("read", path, error))?;
    if crc32c::crc32c(&bytes) == crc { Ok(bytes) } else { Err(corrupt()) }
}

impl CompressedSegment {
    /// Returns the preamble.
    pub fn preamble(&self) -> &[u8] {
        &self.table.preamble
    }

    /// Returns the number of blocks.
    pub const fn blocks(&self) -> usize {
        self.table.blocks.len()
    }

    /// Returns the number of the block that holds the record at an uncompressed offset.
    pub fn block_of(&self, offset: u64) -> usize {
        self.table.blocks.partition_point(|row| row.first_offset <= offset).saturating_sub(1)
    }

    /// Reads a block, and the offset of its first record.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`]
    pub fn block(&self, number: usize) -> Result<(u64, Vec<u8>), JournalError> {
        let row = self.table.blocks.get(number).ok_or_else(|| JournalError::unreadable(&self.path))?;
        let start = self.blocks_start.saturating_add(row.start);
        Ok((row.first_offset, read_checked(&self.file, &self.path, self.size, start, row.length, row.crc)?))
    }
}

/// A compressed segment that has not replaced its original yet. Dropping it deletes it.
#[derive(Debug)]
pub struct StagedSegment {
    path: PathBuf,
    target: PathBuf,
}

impl StagedSegment {
    /// Replaces the original atomically. The caller must ensure that it is still the same segment.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed. One of the two forms is then in place.
    pub fn install(self) -> Result<(), JournalError> {
        let directory = self.target.parent().unwrap_or(Path::new("."));
        fs::rename(&self.path, &self.target)
            .and_then(|()| durable::sync_directory(directory))
            .map_err(|error| JournalError::io("replace", &self.target, error))
    }
}

impl Drop for StagedSegment {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}
