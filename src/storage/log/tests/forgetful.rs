//! Tests with a disk that drops writes after a failed sync.
//!
//! After a failed writeback, Linux flags the pages clean but keeps serving them until they are evicted, so a
//! second fsync succeeds without writing. A restarted process can therefore read records that are not on
//! disk. Recovery must rewrite them, or the node could act on records that the next power loss destroys.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use super::*;
use crate::storage::log::segment;

/// A disk for which the real files act as the page cache.
#[derive(Default)]
struct ForgetfulDisk {
    state: Mutex<State>,
    fails_once: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Durable contents, by inode.
    durable: HashMap<u64, Vec<u8>>,
    /// Unsynced writes: inode, offset and bytes.
    dirty: Vec<(u64, usize, Vec<u8>)>,
}

impl ForgetfulDisk {
    /// Returns the directory as it would be after a power loss.
    fn after_power_cut(&self, directory: &Path) -> TempDir {
        let image = TempDir::new().unwrap();
        for (path, inode) in files(directory) {
            let bytes = self.state.lock().unwrap().durable.get(&inode).cloned().unwrap_or_default();
            fs::write(image.path().join(path.file_name().unwrap()), bytes).unwrap();
        }
        image
    }
}

fn files(directory: &Path) -> Vec<(std::path::PathBuf, u64)> {
    let paths = fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    paths.map(|path| (path.clone(), fs::metadata(path).unwrap().ino())).collect()
}

impl Disk for ForgetfulDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let place = (file.metadata()?.ino(), usize::try_from(offset).unwrap(), bytes.to_vec());
        self.state.lock().unwrap().dirty.push(place);
        file.write_all_at(bytes, offset)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        let synced = file.metadata()?.ino();
        let mut state = self.state.lock().unwrap();
        let State { durable, dirty } = &mut *state;
        let fails = self.fails_once.swap(false, Ordering::SeqCst);
        dirty.retain(|(inode, offset, bytes)| {
            if *inode == synced && !fails {
                let contents = durable.entry(synced).or_default();
                contents.resize(contents.len().max(offset + bytes.len()), 0);
                contents[*offset..offset + bytes.len()].copy_from_slice(bytes);
            }
            *inode != synced
        });
        if fails { Err(io::Error::other("planted: the write-back failed")) } else { Ok(()) }
    }
}

#[test]
fn recovery_persists_records_left_in_cache_by_a_failed_fsync() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(ForgetfulDisk::default());
    let wal = create(disk.clone(), directory.path());
    submit_and_wait(&wal, vec![entry(1)]).unwrap();
    while !segment::path(directory.path(), 2).exists() {
        std::thread::yield_now();
    }
    disk.fails_once.store(true, Ordering::SeqCst);
    submit_and_wait(&wal, vec![entry(2)]).unwrap_err();
    drop(wal);
    assert_eq!(indexes(&reopen(disk.after_power_cut(directory.path()).path())), [1]);
    let (wal, reported) = Wal::open_on(disk.clone(), directory.path(), options()).unwrap();
    assert_eq!(indexes(&reported), [1, 2]);
    assert_eq!(reopen(disk.after_power_cut(directory.path()).path()), reported);
    drop(wal);
}

#[test]
fn recovery_durably_truncates_a_torn_tail() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(ForgetfulDisk::default());
    let wal = create(disk.clone(), directory.path());
    submit_and_wait(&wal, vec![entry(1)]).unwrap();
    drop(wal);
    let path = segment::path(directory.path(), 1);
    let clean = fs::read(&path).unwrap();
    let mut torn = clean.clone();
    torn[3000..3100].fill(0x11);
    fs::write(&path, &torn).unwrap();
    let inode = fs::metadata(&path).unwrap().ino();
    disk.state.lock().unwrap().durable.insert(inode, torn);
    let (wal, recovered) = Wal::open_on(disk.clone(), directory.path(), options()).unwrap();
    assert_eq!(indexes(&recovered), [1]);
    assert!(disk.state.lock().unwrap().durable[&inode] == clean);
    drop(wal);
}
