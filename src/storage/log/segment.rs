//! Naming, header format and creation of segment files.
//!
//! A segment has a fixed size. It is zero-filled and synced before being renamed into place, so later writes
//! change neither its size nor its allocation, cannot run out of space, and need only `fdatasync`.
//!
//! ```text
//! header (512)   magic 8 · format u32 · 0 u32 · number u64 · file size u64 · log id u64 · 0… · CRC u32 at 508
//! then           groups of records, zeros to the end
//! ```
//!
//! The offsets of the magic, format and checksum are fixed across all format versions.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::disk::Disk;
use super::error::{CorruptionKind, WalError};
use crate::storage::durable::{self, UNFINISHED_SUFFIX};
use crate::storage::fields::{u32_at, u64_at};

/// Size of a segment header in bytes, and the offset of the first group.
pub(in crate::storage) const SEGMENT_HEADER: usize = 512;
/// The assumed unit of atomic disk writes, in bytes.
pub(in crate::storage) const SECTOR: usize = 512;
/// The number of a log's first segment.
pub(in crate::storage) const FIRST_SEGMENT: u64 = 1;

const MAGIC: [u8; 8] = *b"RINGFWAL";
const FORMAT: u32 = 1;
const SUFFIX: &str = ".wal";
const CRC_AT: usize = SEGMENT_HEADER - 4;
/// Size of each write of zeros. Linux caches a larger write as one large folio, and then walks all of its blocks for
/// every small write and fsync.
const FILL_BYTES: usize = 32 << 10;

/// The path of segment `number`.
pub(in crate::storage) fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(file_name(number))
}

fn file_name(number: u64) -> String {
    format!("{number:016}{SUFFIX}")
}

/// Returns the segment numbers in `directory` in ascending order, ignoring other files.
pub(in crate::storage) fn list(directory: &Path) -> Result<Vec<u64>, WalError> {
    let names = durable::file_names(directory).map_err(|error| WalError::io("list", directory, error))?;
    let mut numbers = Vec::new();
    for name in names {
        let Some(stem) = name.strip_suffix(SUFFIX) else {
            continue;
        };
        match stem.parse() {
            Ok(number) if file_name(number) == name => numbers.push(number),
            _ => {
                return Err(WalError::corrupt(&directory.join(name), 0, CorruptionKind::NotASegment));
            }
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Durably creates an empty segment of `size` bytes, replacing an empty one with the same number.
pub(in crate::storage) fn create(
    disk: &dyn Disk,
    directory: &Path,
    number: u64,
    size: usize,
    log_id: u64,
) -> Result<File, WalError> {
    let path = path(directory, number);
    let unfinished = directory.join(format!("{number:016}{UNFINISHED_SUFFIX}"));
    let fill = || -> io::Result<File> {
        // Check first, so that frequent retries do not use up the space that other writers need.
        if durable::free_bytes(directory)? < size as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&unfinished)?;
        zero(disk, &file, SEGMENT_HEADER, size)?;
        disk.write(&file, &header(FORMAT, number, size, log_id), 0)?;
        disk.sync(&file)?;
        fs::rename(&unfinished, &path)?;
        durable::sync_directory(directory)?;
        Ok(file)
    };
    fill().map_err(|error| {
        // Free the partial segment's space. If this fails, the next try replaces the file.
        fs::remove_file(&unfinished).ok();
        WalError::io("preallocate segment", &path, error)
    })
}

/// Writes zeros over the bytes from `start` to `end`.
pub(in crate::storage) fn zero(disk: &dyn Disk, file: &File, start: usize, end: usize) -> io::Result<()> {
    let zeros = vec![0; FILL_BYTES.min(end.saturating_sub(start))];
    let mut at = start;
    while at < end {
        let length = zeros.len().min(end - at);
        disk.write(file, &zeros[..length], at as u64)?;
        at += length;
    }
    Ok(())
}

/// Reads a file without touching the memory for its blocks of zeros, which are most of a new segment.
fn read_sparse(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
    let (mut buffer, zeros) = (vec![0; FILL_BYTES], vec![0; FILL_BYTES]);
    for (at, block) in (0..).step_by(FILL_BYTES).zip(bytes.chunks_mut(FILL_BYTES)) {
        let buffer = &mut buffer[..block.len()];
        file.read_exact_at(buffer, at)?;
        if *buffer != zeros[..block.len()] {
            block.copy_from_slice(buffer);
        }
    }
    Ok(bytes)
}

/// Durably removes segment `number`, so that removals reach the disk in order.
pub(in crate::storage) fn remove(directory: &Path, number: u64) -> Result<(), WalError> {
    let path = path(directory, number);
    fs::remove_file(&path).map_err(|error| WalError::io("remove segment", &path, error))?;
    durable::sync_directory(directory).map_err(|error| WalError::fatal("sync", directory, error))
}

/// Reads segment `number` and verifies its header.
pub(in crate::storage) fn read(directory: &Path, number: u64, log_id: u64) -> Result<Vec<u8>, WalError> {
    let path = path(directory, number);
    let bytes = read_sparse(&path).map_err(|error| WalError::io("read", &path, error))?;
    check_header(&path, &bytes, FORMAT, bytes.len() as u64, number, log_id)?;
    Ok(bytes)
}

/// Checks a segment's header and size, and returns its last `length` bytes.
pub(in crate::storage) fn read_tail(
    directory: &Path,
    number: u64,
    log_id: u64,
    length: usize,
) -> Result<Vec<u8>, WalError> {
    let path = path(directory, number);
    let read = || -> io::Result<_> {
        let file = File::open(&path)?;
        let size = file.metadata()?.len();
        let at_most = |length: usize| vec![0; length.min(usize::try_from(size).unwrap_or(usize::MAX))];
        let (mut header, mut tail) = (at_most(SEGMENT_HEADER), at_most(length));
        let start = size - tail.len() as u64;
        file.read_exact_at(&mut header, 0)?;
        file.read_exact_at(&mut tail, start)?;
        Ok((header, size, tail))
    };
    let (header, size, tail) = read().map_err(|error| WalError::io("read", &path, error))?;
    check_header(&path, &header, FORMAT, size, number, log_id).map(|()| tail)
}

/// Returns the format version in a header, which may be invalid.
pub(in crate::storage) fn format_of(header: &[u8]) -> u32 {
    u32_at(header, 8)
}

pub(in crate::storage) fn check_header(
    path: &Path,
    bytes: &[u8],
    format: u32,
    size: u64,
    number: u64,
    log_id: u64,
) -> Result<(), WalError> {
    let corrupt = |reason| WalError::corrupt(path, 0, reason);
    let header = bytes.get(..SEGMENT_HEADER).ok_or_else(|| corrupt(CorruptionKind::SegmentHeader))?;
    if header[..8] != MAGIC || crc32c::crc32c(&header[..CRC_AT]) != u32_at(header, CRC_AT) {
        return Err(corrupt(CorruptionKind::SegmentHeader));
    }
    let found = format_of(header);
    if found != format {
        return Err(WalError::UnknownFormat { file: path.to_owned(), found, known: format });
    }
    if u64_at(header, 32) != log_id {
        return Err(corrupt(CorruptionKind::ForeignSegment));
    }
    if u64_at(header, 16) != number {
        return Err(corrupt(CorruptionKind::SegmentName { found: u64_at(header, 16) }));
    }
    let expected = u64_at(header, 24);
    if expected != size {
        return Err(corrupt(CorruptionKind::SegmentSize { expected, found: size }));
    }
    Ok(())
}

pub(in crate::storage) fn header(format: u32, number: u64, size: usize, log_id: u64) -> [u8; SEGMENT_HEADER] {
    let mut bytes = [0; SEGMENT_HEADER];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8..12].copy_from_slice(&format.to_le_bytes());
    bytes[16..24].copy_from_slice(&number.to_le_bytes());
    bytes[24..32].copy_from_slice(&(size as u64).to_le_bytes());
    bytes[32..40].copy_from_slice(&log_id.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..CRC_AT]);
    bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    bytes
}
