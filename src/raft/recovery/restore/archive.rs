//! The archived operations and permanent keys of a restore source.
use crate::{
    audit::{ArchiveReader, encode_operation, is_permanent_key},
    storage::backup,
};
use ringfence_audit::AuditKey;
use ringfence_core::ArchiveRecord;
use std::{io, ops::Range, path::PathBuf};

type Records<'a> = Box<dyn Iterator<Item = io::Result<Vec<u8>>> + 'a>;

#[derive(Debug)]
pub(super) enum ArchiveSource {
    None,
    Backup(PathBuf),
    Node { archive: NodeRecords, permanent_keys: NodeRecords },
}

/// The records `numbers` of a node's journal, followed by those that replaying its log produced.
#[derive(Debug)]
pub(super) struct NodeRecords {
    pub(super) directory: PathBuf,
    pub(super) numbers: Range<u64>,
    pub(super) replayed: Vec<ArchiveRecord>,
}

impl NodeRecords {
    fn read(&self, key: &AuditKey) -> io::Result<Records<'_>> {
        let stored = (!self.numbers.is_empty())
            .then(|| ArchiveReader::open(&self.directory, key, self.numbers.clone()));
        let replayed = self.replayed.iter().map(encode_operation).map(Ok);
        Ok(Box::new(stored.transpose()?.into_iter().flatten().chain(replayed)))
    }
}

impl ArchiveSource {
    /// Returns the plaintext of each retained operation, oldest first.
    pub(super) fn operations(&self, key: &AuditKey) -> io::Result<Records<'_>> {
        self.records(key, false)
    }

    /// Returns the plaintext of each permanent key, oldest first.
    pub(super) fn permanent_keys(&self, key: &AuditKey) -> io::Result<Records<'_>> {
        self.records(key, true)
    }

    fn records(&self, key: &AuditKey, are_permanent: bool) -> io::Result<Records<'_>> {
        match self {
            Self::None => Ok(Box::new(std::iter::empty())),
            Self::Backup(file) => {
                let is_wanted = move |record: &io::Result<Vec<u8>>| {
                    record.as_ref().map_or(true, |plain| is_permanent_key(plain) == are_permanent)
                };
                Ok(Box::new(backup::archived_operations(file)?.filter(is_wanted)))
            }
            Self::Node { permanent_keys, .. } if are_permanent => permanent_keys.read(key),
            Self::Node { archive, .. } => archive.read(key),
        }
    }

    /// Checks that every record can be restored, before anything is written.
    pub(super) fn check(&self, key: Option<&AuditKey>) -> io::Result<()> {
        match (self, key) {
            (Self::None, _) => {
                Err(io::Error::other("the backup is of an early format that does not contain them"))
            }
            (_, None) => {
                Err(io::Error::other("--node-id needs --audit-key-file or --no-audit-key to encrypt them"))
            }
            // The whole file was verified when its state was read.
            (Self::Backup(_), _) => Ok(()),
            (Self::Node { .. }, Some(key)) => {
                self.operations(key)?.chain(self.permanent_keys(key)?).try_for_each(|record| record.map(drop))
            }
        }
    }
}
