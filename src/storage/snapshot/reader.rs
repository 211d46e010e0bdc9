//! Reading and verifying a snapshot.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::error::{SnapshotCorruption, SnapshotError};
use super::format::{
    BLOCK_BYTES, BLOCK_HEADER_BYTES, FOOTER_BYTES, FORMAT, HEADER_BYTES, Header, MAX_META_BYTES, Totals,
};
use crate::storage::fields::u32_at;

/// Reads a snapshot's data by block or through [`Read`].
///
/// Each block is verified before it is returned, but missing blocks are detected only at the end. Do not
/// trust the data until the end is reached without error.
#[derive(Debug)]
pub struct SnapshotReader {
    path: PathBuf,
    file: BufReader<File>,
    /// File offset of the next block or the footer.
    offset: u64,
    meta: Vec<u8>,
    totals: Totals,
    block: Vec<u8>,
    /// Bytes of the current block already returned through [`Read`].
    given: usize,
    at_end: bool,
}

impl SnapshotReader {
    /// Opens a snapshot without checking its file name.
    pub fn open_unnamed(path: &Path) -> Result<Self, SnapshotError> {
        Self::open_at(path, None)
    }

    /// Opens a snapshot and checks its header against the `index` from its file name.
    pub(super) fn open(path: &Path, index: u64) -> Result<Self, SnapshotError> {
        Self::open_at(path, Some(index))
    }

    fn open_at(path: &Path, index: Option<u64>) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(|error| SnapshotError::io("open", path, error))?;
        let mut reader = Self {
            path: path.to_owned(),
            file: BufReader::with_capacity(BLOCK_BYTES, file),
            offset: 0,
            meta: Vec::new(),
            totals: Totals::default(),
            block: Vec::new(),
            given: 0,
            at_end: false,
        };
        reader.read_header(index)?;
        Ok(reader)
    }

    /// Returns the caller's metadata.
    pub fn meta(&self) -> &[u8] {
        &self.meta
    }

    /// Returns the number of data bytes read so far.
    pub fn position(&self) -> u64 {
        self.totals.data_len
    }

    /// Returns the next verified block, or `None` once the footer has been verified.
    pub fn next_block(&mut self) -> Result<Option<&[u8]>, SnapshotError> {
        if self.at_end {
            return Ok(None);
        }
        let start: [u8; BLOCK_HEADER_BYTES] = self.take()?;
        let length = u32_at(&start, 0) as usize;
        if length == 0 {
            self.read_footer(start)?;
            self.at_end = true;
            self.block.clear();
            self.given = 0;
            return Ok(None);
        }
        let damage = SnapshotCorruption::Block(self.totals.blocks);
        if length > BLOCK_BYTES {
            return Err(self.corrupt(damage));
        }
        self.block.resize(length, 0);
        self.given = 0;
        self.file.read_exact(&mut self.block).map_err(|error| self.unreadable(error))?;
        if self.totals.next_block_crc(&self.block) != u32_at(&start, 4) {
            return Err(self.corrupt(damage));
        }
        self.totals.add(&self.block);
        self.offset += (BLOCK_HEADER_BYTES + length) as u64;
        Ok(Some(&self.block))
    }

    fn read_header(&mut self, named: Option<u64>) -> Result<(), SnapshotError> {
        let header: [u8; HEADER_BYTES] = self.take()?;
        let header = Header::decode(&header).ok_or_else(|| self.corrupt(SnapshotCorruption::Header))?;
        if header.format != FORMAT {
            return Err(SnapshotError::UnknownFormat {
                file: self.path.clone(),
                found: header.format,
                known: FORMAT,
            });
        }
        let meta_len = header.meta_len as usize;
        if meta_len > MAX_META_BYTES {
            return Err(self.corrupt(SnapshotCorruption::Header));
        }
        self.meta.resize(meta_len, 0);
        self.file.read_exact(&mut self.meta).map_err(|error| self.unreadable(error))?;
        if crc32c::crc32c(&self.meta) != header.meta_crc {
            return Err(self.corrupt(SnapshotCorruption::Header));
        }
        if named.is_some_and(|index| header.index != index) {
            return Err(self.corrupt(SnapshotCorruption::Name { found: header.index }));
        }
        self.offset = (HEADER_BYTES + meta_len) as u64;
        Ok(())
    }

    fn read_footer(&mut self, start: [u8; BLOCK_HEADER_BYTES]) -> Result<(), SnapshotError> {
        let rest: [u8; FOOTER_BYTES - BLOCK_HEADER_BYTES] = self.take()?;
        if [start.as_slice(), &rest].concat() != self.totals.encode() {
            return Err(self.corrupt(SnapshotCorruption::Footer));
        }
        let following = self.file.read(&mut [0]).map_err(|error| self.unreadable(error))?;
        if following > 0 {
            return Err(self.corrupt(SnapshotCorruption::Trailing));
        }
        Ok(())
    }

    fn take<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], SnapshotError> {
        let mut bytes = [0; LENGTH];
        self.file.read_exact(&mut bytes).map_err(|error| self.unreadable(error))?;
        Ok(bytes)
    }

    fn corrupt(&self, reason: SnapshotCorruption) -> SnapshotError {
        SnapshotError::Corrupt { file: self.path.clone(), offset: self.offset, reason }
    }

    fn unreadable(&self, error: io::Error) -> SnapshotError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            self.corrupt(SnapshotCorruption::Truncated)
        } else {
            SnapshotError::io("read", &self.path, error)
        }
    }
}

impl Read for SnapshotReader {
    /// Reports corruption as [`io::ErrorKind::InvalidData`] wrapping a [`SnapshotError`].
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.given == self.block.len() {
            self.next_block().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        let taken = out.len().min(self.block.len() - self.given);
        out[..taken].copy_from_slice(&self.block[self.given..self.given + taken]);
        self.given += taken;
        Ok(taken)
    }
}
