//! The journal of permanent keys: the slots and names that outlast the archive.
//!
//! It is written, fetched and indexed like the archive, but nothing in it expires.
use super::{Archive, ArchiveReader, stored};
use crate::audit::{FindError, Journal};
use ringfence_core::{LookupKey, PermanentLookup};
use std::path::PathBuf;

/// The permanent keys of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct PermanentKeys(Archive);

impl PermanentKeys {
    pub(crate) fn new(journal: Journal) -> Self {
        Self(Archive::new(journal))
    }

    pub(crate) const fn journal(&self) -> &Journal {
        self.0.journal()
    }

    /// Finds the records for `keys` among the first `count`, and possibly others.
    pub(crate) async fn lookup(
        &self,
        keys: Vec<LookupKey>,
        count: u64,
    ) -> Result<PermanentLookup, FindError> {
        let (numbers, through) = self.0.find_numbers(&keys, count + 1).await?;
        let mut found = Vec::new();
        if let Some(last) = numbers.iter().copied().max() {
            let read = move |search: &crate::audit::Search| {
                numbers.iter().map(|number| stored::read_permanent_key(search, *number)).collect()
            };
            found = self.0.view(last).await?.search(read).await?;
        }
        Ok(PermanentLookup { keys, through, found })
    }

    /// Reads the first `count` records.
    pub(crate) async fn reader(&self, count: u64) -> Result<ArchiveReader, FindError> {
        self.0.reader(1..count + 1, None).await
    }

    /// Maintains the index in `directory` until the future is dropped.
    pub(crate) async fn maintain_index(self, directory: PathBuf) {
        self.0.maintain_index(directory, || 1).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{JournalConfig, StartPosition, write_archive};
    use ringfence_audit::{AuditKey, Origin};
    use ringfence_protocol::{
        OperationState,
        id::{ClusterId, Incarnation},
    };
    use std::{path::Path, time::Instant};

    const ORIGIN: Origin =
        Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };

    /// Returns the keys of a slot: with its principal, and without.
    fn keys(number: u64) -> Vec<LookupKey> {
        let hash = |seed| xxhash_rust::xxh3::xxh3_128_with_seed(&number.to_le_bytes(), seed).to_le_bytes();
        vec![LookupKey(hash(0)), LookupKey(hash(1))]
    }

    /// Encodes a `PermanentKey`, whose fields are private to the state machine.
    fn record(number: u64) -> Vec<u8> {
        let [LookupKey(key), LookupKey(name)] = keys(number)[..] else { unreachable!() };
        let name = Some((name, "orchestrator:planner", None::<()>));
        postcard::serialize_with_flavor(&(key, name, Some((key, OperationState::Succeeded))), vec![4])
            .unwrap()
    }

    /// Writes `count` records, and returns them with the task that indexes them.
    fn filled(directory: &Path, count: u64) -> (PermanentKeys, impl Future<Output = ()>) {
        let (key, files) = (AuditKey::new([5; 32]), directory.join("keys"));
        write_archive(&files, key.clone(), ORIGIN, 1, (1..=count).map(record).map(Ok)).unwrap();
        let start = Some(StartPosition { origin: ORIGIN, applied: 1 });
        let journal =
            PermanentKeys::new(Journal::open(&files, JournalConfig { key, keep: None }, start).unwrap());
        (journal.clone(), journal.maintain_index(directory.join("index")))
    }

    async fn count_found(journal: &PermanentKeys, number: u64, count: u64) -> usize {
        loop {
            match journal.lookup(keys(number), count).await {
                Err(FindError::Rebuilding) => {}
                lookup => return lookup.unwrap().found.len(),
            }
        }
    }

    #[tokio::test]
    async fn a_lookup_finds_exactly_the_written_keys() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, index) = filled(directory.path(), 100);
        let check = async {
            for (number, expected) in [(1, 1), (100, 1), (101, 0)] {
                assert_eq!(count_found(&journal, number, 100).await, expected, "{number}");
            }
        };
        tokio::select! { () = index => unreachable!(), () = check => {} }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "a benchmark; run scripts/bench permanent-keys"]
    async fn time_the_lookup_of_a_claim() {
        const SAMPLES: u64 = 2000;
        for count in [30_000, 10_000_000] {
            let directory = tempfile::tempdir().unwrap();
            let (journal, index) = filled(directory.path(), count);
            let measure = async {
                count_found(&journal, 1, count).await;
                for (kind, first, expected) in [("new", count + 1, 0), ("retired", 1, 1)] {
                    let mut times = Vec::new();
                    for sample in 0..SAMPLES {
                        let begun = Instant::now();
                        assert_eq!(
                            count_found(&journal, first + sample * (count / SAMPLES), count).await,
                            expected
                        );
                        times.push(begun.elapsed());
                    }
                    times.sort_unstable();
                    let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
                    println!("{count} keys, a {kind} slot: p50 {p50:?}, p99 {p99:?}");
                }
                let bytes = crate::storage::durable::directory_bytes(&directory.path().join("keys")).unwrap();
                println!("{} bytes of journal per key, before compression", bytes / count);
            };
            tokio::select! { () = index => unreachable!(), () = measure => {} }
        }
    }
}
