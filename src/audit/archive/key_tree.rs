//! An LSM tree that maps lookup keys to archive sequence numbers. All methods block.
//!
//! It has no write-ahead log. Its position is a key in the tree, so a crash loses keys and position together, and the
//! missing records are indexed again.
use crate::storage::lock::DirectoryLock;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, SeqNo, SequenceNumberCounter,
    compaction::{
        Leveled,
        filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict},
    },
};
use ringfence_core::LookupKey;
use std::{
    fmt, fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Holds the Bloom filters of about 15 million operations. Beyond that, lookups also read the page cache or the disk.
const CACHE_BYTES: u64 = 96 << 20;
const MEMTABLE_BYTES: u64 = 8 << 20;
const TABLE_BYTES: u64 = 16 << 20;
/// Shorter than any lookup key.
const POSITION: &[u8] = b"position";

pub(super) struct KeyTree {
    tree: AnyTree,
    seqno: SequenceNumberCounter,
    removed: RemovedRecords,
    /// A compaction can outlast the node's lock on the data directory.
    _lock: DirectoryLock,
}

impl fmt::Debug for KeyTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyTree")
    }
}

impl KeyTree {
    /// Opens the tree of the archive with the file ID `archive`. With `discard`, starts an empty one.
    pub(super) fn open(directory: &Path, archive: u64, discard: bool) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let lock = DirectoryLock::acquire(directory).map_err(io::Error::other)?;
        let path = directory.join(format!("{archive:016x}"));
        if path.exists() && (discard || !has_intact_manifest(&path)) {
            tracing::warn!(directory = %directory.display(), "the archive index is corrupt; rebuilding it");
            fs::remove_dir_all(&path)?;
        }
        let (seqno, removed) = (SequenceNumberCounter::default(), RemovedRecords::default());
        let tree = Config::new(path, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
            .with_compaction_filter_factory(Some(Arc::new(removed.clone())))
            .open()
            .map_err(to_io)?;
        seqno.fetch_max(tree.get_highest_seqno().map_or(1, |highest| highest + 1));
        Ok(Self { tree, seqno, removed, _lock: lock })
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<u64>> {
        Ok(self.tree.get(key, SeqNo::MAX).map_err(to_io)?.as_deref().map(decode))
    }

    pub(super) fn insert(&self, key: LookupKey, number: u64) {
        self.tree.insert(key.0, number.to_le_bytes(), self.seqno.next());
    }

    /// Returns the sequence number after which indexing resumes.
    pub(super) fn position(&self) -> io::Result<u64> {
        Ok(self.get(POSITION)?.unwrap_or(0))
    }

    pub(super) fn needs_flush(&self) -> bool {
        self.tree.active_memtable().size() >= MEMTABLE_BYTES
    }

    /// Makes the keys durable, together with `position`.
    pub(super) fn flush(&self, position: u64) -> io::Result<()> {
        self.tree.insert(POSITION, position.to_le_bytes(), self.seqno.next());
        let lock = self.tree.get_flush_lock();
        self.tree.rotate_memtable();
        self.tree.flush(&lock, self.seqno.get()).map(drop).map_err(to_io)
    }

    /// Runs one compaction if one is due, dropping the keys of records up to `removed`.
    pub(super) fn compact(&self, removed: u64) -> io::Result<()> {
        self.removed.0.store(removed, Ordering::Relaxed);
        let strategy = Leveled::default().with_table_target_size(TABLE_BYTES);
        self.tree.compact(Arc::new(strategy), self.seqno.get()).map_err(to_io)
    }
}

/// lsm-tree stores the checksum of its list of tables but does not verify it. A table missing from the list would make
/// used keys look unused.
fn has_intact_manifest(path: &Path) -> bool {
    let check = || {
        let current = fs::read(path.join("current")).ok()?;
        let manifest = fs::read(path.join(format!("v{}", decode(current.get(..8)?)))).ok()?;
        Some(current.get(8..24)? == xxhash_rust::xxh3::xxh3_128(&manifest).to_le_bytes())
    };
    check() == Some(true)
}

fn decode(value: &[u8]) -> u64 {
    crate::storage::fields::u64_at(value, 0)
}

/// Reports everything except a failed system call as [`io::ErrorKind::InvalidData`].
fn to_io(error: lsm_tree::Error) -> io::Error {
    if let lsm_tree::Error::Io(cause) = &error
        && !matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput)
        && let Some(code) = cause.raw_os_error()
    {
        return io::Error::from_raw_os_error(code);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The number of records removed from the start of the archive.
#[derive(Clone, Default)]
struct RemovedRecords(Arc<AtomicU64>);

impl Factory for RemovedRecords {
    fn name(&self) -> &'static str {
        "removed records"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for RemovedRecords {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        // No tombstone is needed, because any older value of the key is lower still.
        Ok(if decode(&item.value()?) <= self.0.load(Ordering::Relaxed) {
            Verdict::Destroy
        } else {
            Verdict::Keep
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> LookupKey {
        LookupKey(xxhash_rust::xxh3::xxh3_128(&number.to_le_bytes()).to_le_bytes())
    }

    /// Writes the keys 1 to 800 in eight tables.
    fn filled(directory: &Path) -> KeyTree {
        let tree = KeyTree::open(directory, 1, false).unwrap();
        for number in 1..=800 {
            tree.insert(key(number), number);
            if number % 100 == 0 {
                tree.flush(number).unwrap();
            }
        }
        tree
    }

    #[test]
    fn a_reopened_tree_has_every_key_up_to_its_position() {
        let directory = tempfile::tempdir().unwrap();
        filled(directory.path()).insert(key(801), 801);
        let tree = KeyTree::open(directory.path(), 1, false).unwrap();
        assert_eq!(tree.position().unwrap(), 800);
        assert!((1..=800).all(|number| tree.get(&key(number).0).unwrap() == Some(number)));
    }

    #[test]
    fn compaction_drops_removed_records_and_keeps_the_newest_use_of_a_key() {
        let directory = tempfile::tempdir().unwrap();
        drop(filled(directory.path()));
        let tree = KeyTree::open(directory.path(), 1, false).unwrap();
        tree.insert(key(299), 801);
        tree.flush(801).unwrap();
        (0..4).for_each(|_| tree.compact(300).unwrap());
        assert_eq!(
            [299, 300, 301].map(|number| tree.get(&key(number).0).unwrap()),
            [Some(801), None, Some(301)]
        );
    }

    #[test]
    fn corruption_never_hides_a_key() {
        for (file, at) in [("current", 0), ("v8", 1), ("v8", 30), ("tables/2", 100), ("tables/2", 2900)] {
            let directory = tempfile::tempdir().unwrap();
            drop(filled(directory.path()));
            let path = directory.path().join("0000000000000001").join(file);
            let mut bytes = fs::read(&path).unwrap();
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            let complete = KeyTree::open(directory.path(), 1, false).and_then(|tree| {
                (1..=tree.position()?)
                    .try_fold(true, |all, number| Ok(all && tree.get(&key(number).0)? == Some(number)))
            });
            assert!(
                complete.unwrap_or_else(|error| error.kind() == io::ErrorKind::InvalidData),
                "{file} {at}"
            );
        }
    }
}
