//! The sorted posting lists of an archive segment, stored in a file next to it.
//!
//! ```text
//! magic 8 · number of the journal u64 · segment u64 · operations before it u64 · postings u32 · CRC of the rest u32
//! · list u64, id u128, number u64 … (sorted)                                        (all little-endian)
//! ```
use crate::storage::{
    durable,
    fields::{u32_at, u64_at},
};
use ringfence_protocol::OperationId;
use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

const MAGIC: [u8; 8] = *b"RINGOPS1";
const HEADER: usize = 40;
const POSTING: usize = 32;
/// Number of postings per read.
const POSTINGS_PER_READ: u64 = 128;

/// An entry in a posting list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    pub(super) list: u64,
    pub(super) id: OperationId,
    /// The operation's sequence number in the archive.
    pub(super) number: u64,
}

impl Posting {
    fn encode(self) -> [u8; POSTING] {
        let mut bytes = [0; POSTING];
        bytes[..8].copy_from_slice(&self.list.to_le_bytes());
        bytes[8..24].copy_from_slice(&self.id.bits().to_le_bytes());
        bytes[24..].copy_from_slice(&self.number.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; POSTING]) -> Self {
        let id = u128::from(u64_at(bytes, 8)) | u128::from(u64_at(bytes, 16)) << 64;
        Self { list: u64_at(bytes, 0), id: OperationId::from_bits(id), number: u64_at(bytes, 24) }
    }
}

/// Returns the name of a segment's postings file.
pub(in crate::audit) fn postings_file_name(segment: u64) -> String {
    format!("{segment:016}.ops")
}

/// Identifies the segment that a postings file belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentId {
    /// The journal's file ID.
    pub(super) journal: u64,
    pub(super) segment: u64,
    /// Number of operations before the segment.
    pub(super) before: u64,
}

impl SegmentId {
    pub(super) fn path(&self, directory: &Path) -> PathBuf {
        directory.join(postings_file_name(self.segment))
    }

    fn header(&self, postings: usize) -> Vec<u8> {
        let count = u32::try_from(postings).expect("a segment is smaller than 4 GiB");
        let mut header = MAGIC.to_vec();
        for field in [self.journal, self.segment, self.before] {
            header.extend_from_slice(&field.to_le_bytes());
        }
        header.extend_from_slice(&count.to_le_bytes());
        header
    }

    /// Writes the postings of a full segment.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(super) fn save(&self, directory: &Path, mut postings: Vec<Posting>) -> io::Result<()> {
        postings.sort_unstable();
        let mut bytes = self.header(postings.len());
        let body: Vec<u8> = postings.into_iter().flat_map(Posting::encode).collect();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), &body);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.extend_from_slice(&body);
        durable::replace_file(directory, &postings_file_name(self.segment), &bytes)
    }

    /// Returns whether a valid postings file exists.
    pub(super) fn is_saved(&self, directory: &Path) -> bool {
        let Ok(bytes) = fs::read(self.path(directory)) else { return false };
        let Some((header, body)) = bytes.split_at_checked(HEADER) else { return false };
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER - 4]), body);
        header[..HEADER - 4] == self.header(body.len() / POSTING)
            && body.len().is_multiple_of(POSTING)
            && u32_at(header, HEADER - 4) == crc
    }
}

/// A postings file, read on demand.
#[derive(Debug)]
pub(super) struct PostingsFile {
    file: File,
    count: u64,
}

impl PostingsFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let count = file.metadata()?.len().saturating_sub(HEADER as u64) / POSTING as u64;
        Ok(Self { file, count })
    }

    fn read(&self, at: u64, count: u64) -> io::Result<Vec<Posting>> {
        let count = usize::try_from(count.min(self.count.saturating_sub(at))).unwrap_or(0);
        let mut bytes = vec![0; count * POSTING];
        self.file.read_exact_at(&mut bytes, HEADER as u64 + at * POSTING as u64)?;
        Ok(bytes.as_chunks().0.iter().map(Posting::decode).collect())
    }

    /// Returns the position of the first posting at or after `from`.
    fn seek(&self, from: Posting) -> io::Result<u64> {
        let mut range = 0..self.count;
        while range.start < range.end {
            let middle = range.start.midpoint(range.end);
            if self.read(middle, 1)?.first().is_some_and(|found| *found < from) {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        Ok(range.start)
    }

    /// Returns up to `limit` postings of one list, starting at `from`, whose sequence numbers are in
    /// `numbers`. With `is_reversed`, they are those before `from`, in descending order.
    pub(super) fn next(
        &self,
        from: Posting,
        is_reversed: bool,
        numbers: &Range<u64>,
        limit: usize,
    ) -> io::Result<Vec<Posting>> {
        let (mut at, mut found) = (self.seek(from)?, Vec::new());
        loop {
            let next =
                if is_reversed { at.saturating_sub(POSTINGS_PER_READ) } else { at + POSTINGS_PER_READ };
            let mut postings = self.read(at.min(next), at.abs_diff(next))?;
            if is_reversed {
                postings.reverse();
            }
            at = next;
            let of_list = postings.iter().take_while(|posting| posting.list == from.list);
            let wanted = of_list.clone().filter(|posting| numbers.contains(&posting.number));
            found.extend(wanted.take(limit - found.len()));
            if found.len() == limit || of_list.count() < POSTINGS_PER_READ as usize {
                return Ok(found);
            }
        }
    }
}
