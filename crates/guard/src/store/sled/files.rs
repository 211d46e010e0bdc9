//! Syncing the files of a sled database. Its `flush` only starts their write-out, which a power loss can undo.
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    path::PathBuf,
    sync::{Mutex, PoisonError},
};

#[derive(Debug)]
pub(super) struct Files {
    log: File,
    /// Holds one file for each value that is too large for the log. Such a file never changes.
    blobs: PathBuf,
    synced_blobs: Mutex<BTreeSet<OsString>>,
}

impl Files {
    pub(super) fn of(db: &sled::Db) -> io::Result<Self> {
        let directory = db.context.get_path();
        let log = File::open(directory.join("db"))?;
        File::open(&directory)?.sync_all()?;
        Ok(Self { log, blobs: directory.join("blobs"), synced_blobs: Mutex::default() })
    }

    /// Makes everything durable that sled has flushed.
    pub(super) fn sync(&self) -> io::Result<()> {
        let mut synced = self.synced_blobs.lock().unwrap_or_else(PoisonError::into_inner);
        let names = fs::read_dir(&self.blobs)?.map(|entry| Ok(entry?.file_name()));
        let names: BTreeSet<_> = names.collect::<io::Result<_>>()?;

        for name in names.difference(&synced) {
            match File::open(self.blobs.join(name)) {
                // A later write has replaced the value.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                blob => blob?.sync_all()?,
            }
        }
        if !names.is_subset(&synced) {
            File::open(&self.blobs)?.sync_all()?;
        }
        *synced = names;
        self.log.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_has_its_own_file_synced() {
        let directory = tempfile::tempdir().unwrap();
        let db = sled::open(directory.path()).unwrap();
        let files = Files::of(&db).unwrap();
        db.insert("large", vec![7; 1 << 20]).unwrap();
        db.flush().unwrap();

        files.sync().unwrap();
        assert!(!files.synced_blobs.lock().unwrap().is_empty());
    }
}
