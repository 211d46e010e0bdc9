//! The per-segment index, built in memory while a segment is active and saved next to it once it is full.
//!
//! The index holds only record positions. If it is missing, corrupt or belongs to another segment, it is
//! rebuilt from the segment.
//! An embedded database such as sled would compete with Raft for CPU time, so each segment has an immutable file.
//!
//! The file is a hash table, so a lookup reads only a few KiB. The header and each bucket have their own
//! checksums.
//!
//! ```text
//! magic 8 · segment u64 · for each bucket: where it begins u32, its bytes u32, their CRC u32 · CRC of all this u32
//! · the buckets (postcard)                                                          (all little-endian)
//! ```
//!
//! A bucket lists its keys, each with the ordinals and offsets of its records as differences from the previous one.
//! Keys are hashes. Each record can also be found by its ordinal, so a hash that equals an ordinal yields a false
//! positive.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::storage::durable;
use crate::storage::fields::{u32_at, u64_at};

const MAGIC: [u8; 8] = *b"RINGIDX4";
const BUCKETS: usize = 256;
/// Offset of the bucket table, followed by the size of each row in bytes.
const TABLE: usize = 16;
const ROW: usize = 12;
const HEADER: usize = TABLE + BUCKETS * ROW + 4;
/// Number of consecutive ordinals that share a key.
const ORDINALS_PER_KEY: u64 = 64;

type Bucket = Vec<([u8; 8], Vec<(u32, u32)>)>;

/// A record matched by an index lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hit {
    /// The zero-based ordinal within the segment.
    pub record: u64,
    /// The byte offset within the segment.
    pub offset: u64,
}

/// An index from keys to record offsets in one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SegmentIndex {
    offsets: Vec<u32>,
    postings: Vec<(u64, u32)>,
}

impl SegmentIndex {
    /// Indexes the next record under `keys`.
    pub fn add(&mut self, offset: u64, keys: impl IntoIterator<Item = u64>) {
        let record = to_u32(self.offsets.len());
        self.offsets.push(u32::try_from(offset).expect("a segment is smaller than 4 GiB"));
        self.postings.extend(keys.into_iter().map(|key| (key, record)));
    }

    /// Returns the number of records.
    pub fn records(&self) -> usize {
        self.offsets.len()
    }

    /// Returns the offset of the record with this zero-based ordinal.
    pub fn offset(&self, record: usize) -> Option<u64> {
        self.offsets.get(record).copied().map(u64::from)
    }

    /// Returns, in order, the records whose ordinal or index key is in `keys`.
    pub fn find(&self, keys: &[u64]) -> Vec<Hit> {
        let keyed = self.postings.iter().filter(|(key, _)| keys.contains(key));
        let records = keyed.map(|(_, record)| u64::from(*record)).chain(keys.iter().copied());
        let hit = |record| Some(Hit { record, offset: self.offset(usize::try_from(record).ok()?)? });
        in_order(records.filter_map(hit).collect())
    }

    /// Saves the index next to its segment.
    ///
    /// # Errors
    /// Fails if the file cannot be written. This is harmless, since the index can be rebuilt.
    pub fn save(&self, directory: &Path, segment: u64) -> io::Result<()> {
        durable::replace_file(directory, &file_name(segment), &self.encode(segment))
    }

    /// Searches a saved index like [`Self::find`]. Returns `None` if the file is missing or invalid.
    pub fn find_saved(directory: &Path, segment: u64, keys: &[u64]) -> Option<Vec<Hit>> {
        let file = File::open(directory.join(file_name(segment))).ok()?;
        let header = read_at(&file, 0, HEADER)?;
        let is_whole = u32_at(&header, HEADER - 4) == crc32c::crc32c(&header[..HEADER - 4]);
        if !is_whole || header[..8] != MAGIC || u64_at(&header, 8) != segment {
            return None;
        }
        let hits = |key: u64| {
            let row = &header[TABLE + bucket_of(key) * ROW..];
            let bucket = read_at(&file, u32_at(row, 0), u32_at(row, 4) as usize)
                .filter(|bucket| crc32c::crc32c(bucket) == u32_at(row, 8))?;
            hits_of(&bucket, key)
        };
        let mut found = Vec::new();
        for &key in keys {
            found.extend(hits(key)?);
            if u32::try_from(key).is_ok() {
                found.extend(hits(key_of_ordinal(key))?.into_iter().filter(|hit| hit.record == key));
            }
        }
        Some(in_order(found))
    }

    fn encode(&self, segment: u64) -> Vec<u8> {
        let numbers = (0..to_u32(self.records())).map(|record| (key_of_ordinal(record.into()), record));
        let mut postings: Vec<_> = numbers.chain(self.postings.iter().copied()).collect();
        postings.sort_unstable();
        let mut buckets = vec![Bucket::new(); BUCKETS];
        for list in postings.chunk_by(|one, next| one.0 == next.0) {
            let steps = list.iter().scan((0, 0), |last, &(_, record)| {
                let offset = self.offsets[record as usize];
                let (last_record, last_offset) = std::mem::replace(last, (record, offset));
                Some((record - last_record, offset - last_offset))
            });
            buckets[bucket_of(list[0].0)].push((list[0].0.to_le_bytes(), steps.collect()));
        }
        let encode = |bucket| postcard::to_vec(bucket).expect("a bucket is serializable");
        let buckets: Vec<_> = buckets
            .iter()
            .map(|bucket| if bucket.is_empty() { Vec::new() } else { encode(bucket) })
            .collect();
        let (mut out, mut start) = ([MAGIC, segment.to_le_bytes()].concat(), HEADER);
        for bucket in &buckets {
            let row = [to_u32(start), to_u32(bucket.len()), crc32c::crc32c(bucket)];
            out.extend(row.into_iter().flat_map(u32::to_le_bytes));
            start += bucket.len();
        }
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        out.extend(buckets.concat());
        out
    }
}

const fn key_of_ordinal(record: u64) -> u64 {
    !(record / ORDINALS_PER_KEY)
}

fn hits_of(bucket: &[u8], key: u64) -> Option<Vec<Hit>> {
    if bucket.is_empty() {
        return Some(Vec::new());
    }
    let lists = postcard::from_bytes::<Bucket>(bucket).ok()?.into_iter();
    let steps = lists.filter(|(own, _)| *own == key.to_le_bytes()).flat_map(|(_, steps)| steps);
    let hits = steps.scan(Hit { record: 0, offset: 0 }, |last, (records, bytes)| {
        *last = Hit { record: last.record + u64::from(records), offset: last.offset + u64::from(bytes) };
        Some(*last)
    });
    Some(hits.collect())
}

fn bucket_of(key: u64) -> usize {
    key.to_le_bytes()[0].into()
}

fn read_at(file: &File, start: u32, length: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, start.into()).ok().map(|()| bytes)
}

fn in_order(mut hits: Vec<Hit>) -> Vec<Hit> {
    hits.sort_unstable();
    hits.dedup();
    hits
}

/// Removes a segment's index file, if it exists.
pub(super) fn remove(directory: &Path, segment: u64) -> io::Result<()> {
    match fs::remove_file(directory.join(file_name(segment))) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn file_name(segment: u64) -> String {
    format!("{segment:016}.idx")
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).expect("a segment is smaller than 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup() -> SegmentIndex {
        let mut lookup = SegmentIndex::default();
        lookup.add(560, [7, 9]);
        lookup.add(700, [9 + 256]);
        lookup.add(900, [9, 5]);
        lookup
    }

    #[test]
    fn lookup_by_ordinal_or_key_is_sorted_and_deduplicated() {
        let directory = tempfile::tempdir().unwrap();
        lookup().save(directory.path(), 3).unwrap();
        let [first, second, third] =
            [(0, 560), (1, 700), (2, 900)].map(|(record, offset)| Hit { record, offset });
        for (keys, wanted) in
            [(&[9][..], &[first, third][..]), (&[5, 7, 9], &[first, third]), (&[8], &[]), (&[1], &[second])]
        {
            assert_eq!(lookup().find(keys), wanted);
            assert_eq!(SegmentIndex::find_saved(directory.path(), 3, keys).unwrap(), wanted);
        }
    }

    #[test]
    fn index_of_another_format_is_treated_as_missing() {
        let mut bytes = lookup().encode(3);
        bytes[..8].copy_from_slice(b"RINGIDX3");
        let checksum = crc32c::crc32c(&bytes[..HEADER - 4]);
        bytes[HEADER - 4..HEADER].copy_from_slice(&checksum.to_le_bytes());
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(file_name(3)), bytes).unwrap();
        assert_eq!(SegmentIndex::find_saved(directory.path(), 3, &[9]), None);
    }

    #[test]
    fn corrupt_index_file_is_treated_as_missing() {
        let directory = tempfile::tempdir().unwrap();
        let find_in = |bytes: &[u8]| {
            remove(directory.path(), 3).unwrap();
            fs::write(directory.path().join(file_name(3)), bytes).unwrap();
            SegmentIndex::find_saved(directory.path(), 3, &[0, 1, 2, 5, 7, 9])
        };
        let bytes = lookup().encode(3);
        assert!(find_in(&bytes).is_some());
        assert_eq!(find_in(&lookup().encode(4)), None);
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            assert_eq!(find_in(&bad), None, "byte {at}");
            assert_eq!(find_in(&bytes[..at]), None, "cut at {at}");
        }
    }
}
