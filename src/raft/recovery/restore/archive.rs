//! The archived operations of a restore source.
use crate::{
    audit::{ArchiveReader, encode_operation},
    storage::backup,
};
use ringfence_audit::AuditKey;
use ringfence_core::ArchiveRecord;
use std::{io, ops::Range, path::PathBuf};

#[derive(Debug)]
pub(super) enum ArchiveSource {
    None,
    Backup(PathBuf),
    /// The records `numbers` of a node's archive, followed by those that replaying its log produced.
    Node {
        directory: PathBuf,
        numbers: Range<u64>,
        replayed: Vec<ArchiveRecord>,
    },
}

impl ArchiveSource {
    /// Returns the plaintext of each retained operation, oldest first.
    pub(super) fn records(
        &self,
        key: &AuditKey,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<Vec<u8>>> + '_>> {
        Ok(match self {
            Self::None => Box::new(std::iter::empty()),
            Self::Backup(file) => Box::new(backup::archived_operations(file)?),
            Self::Node { directory, numbers, replayed } => {
                let stored =
                    (!numbers.is_empty()).then(|| ArchiveReader::open(directory, key, numbers.clone()));
                Box::new(
                    stored
                        .transpose()?
                        .into_iter()
                        .flatten()
                        .chain(replayed.iter().map(encode_operation).map(Ok)),
                )
            }
        })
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
            (Self::Node { .. }, Some(key)) => self.records(key)?.try_for_each(|record| record.map(drop)),
        }
    }
}
