//! Backups: the complete state in one self-describing file, independent of any data directory.
//!
//! A backup is a [snapshot](super::snapshot) with JSON metadata that identifies its source. This module
//! produces the bytes and verifies all of them when reading. It owns no files and treats the state as opaque.
//!
//! If the metadata has `state_bytes`, archived operations and then permanent keys follow the state, each preceded by its length (u32,
//! little-endian).
use super::snapshot::{BLOCK_BYTES, SnapshotCorruption, SnapshotError, SnapshotParts, SnapshotReader};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{
    io::{self, BufRead, BufReader, Read},
    iter,
    path::{Path, PathBuf},
};

const KIND: &str = "ringfence backup";
const FORMAT: u32 = 1;

/// A backup's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    /// The cluster's id.
    pub cluster: String,
    /// The incarnation that was backed up.
    pub incarnation: String,
    /// The log index of the state.
    pub index: u64,
    /// The term of the leader whose entries had been applied.
    pub term: u64,
    /// Creation time, in Unix milliseconds.
    pub taken_unix_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Description {
    kind: String,
    format: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state_bytes: Option<usize>,
    #[serde(flatten)]
    head: BackupMetadata,
}

/// An error reading or creating a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is corrupt.
    #[error("the backup {} is corrupt at byte {offset}: {reason}; use another backup", file.display())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// Byte offset of the corrupt part.
        offset: u64,
        /// The kind of corruption.
        reason: SnapshotCorruption,
    },
    /// The file is intact but is not a backup.
    #[error("{} is not a cluster backup: {reason}", file.display())]
    NoBackup {
        /// The file.
        file: PathBuf,
        /// The reason it was rejected.
        reason: String,
    },
    /// The format version is not supported.
    #[error("the backup {} has format {found}, but this version supports {FORMAT}; use the version that \
         wrote it", file.display())]
    UnknownFormat {
        /// The file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
    },
    /// A file operation failed.
    #[error(transparent)]
    Io(SnapshotError),
}

impl BackupMetadata {
    /// Returns the chunks of the backup file, in order.
    ///
    /// # Errors
    /// Fails if the metadata exceeds the size limit, which does not happen in practice.
    pub fn file(&self, state: Bytes) -> Result<SnapshotParts, BackupError> {
        self.parts(None, state)
    }

    /// Like [`Self::file`], with archived operations that are read as the chunks are consumed. Stop at the first error.
    pub(crate) fn file_with_archive<R: Iterator<Item = io::Result<Vec<u8>>>>(
        &self,
        state: Bytes,
        records: Option<R>,
    ) -> Result<impl Iterator<Item = io::Result<Bytes>> + use<R>, BackupError> {
        let mut parts = self.parts(records.is_some().then_some(state.len()), state)?;
        let mut records = records.into_iter().flatten();
        let mut next = move || {
            if parts.is_drained() {
                let mut data = Vec::new();
                while data.len() < 16 * BLOCK_BYTES
                    && let Some(record) = records.next().transpose()?
                {
                    data.extend(u32::try_from(record.len()).map_err(io::Error::other)?.to_le_bytes());
                    data.extend(record);
                }
                parts.refill(data.into());
            }
            Ok(parts.next())
        };
        Ok(iter::from_fn(move || next().transpose()))
    }

    fn parts(&self, state_bytes: Option<usize>, state: Bytes) -> Result<SnapshotParts, BackupError> {
        let description =
            Description { kind: KIND.to_owned(), format: FORMAT, state_bytes, head: self.clone() };
        let meta = serde_json::to_vec(&description).expect("strings and numbers are always valid JSON");
        SnapshotParts::new(self.index, &meta, state).map_err(BackupError::Io)
    }
}

/// Reads and verifies a backup, returning its metadata and the encoded state.
///
/// # Errors
/// [`BackupError`]
pub fn read(file: &Path) -> Result<(BackupMetadata, Vec<u8>), BackupError> {
    let mut reader = SnapshotReader::open_unnamed(file).map_err(failed)?;
    let Description { head, state_bytes, .. } = parse_metadata(file, reader.meta())?;
    let mut data = Vec::new();
    while let Some(block) = reader.next_block().map_err(failed)? {
        let wanted = state_bytes.map_or(block.len(), |total| block.len().min(total - data.len()));
        data.extend_from_slice(&block[..wanted]);
    }
    Ok((head, data))
}

/// Reads only the metadata.
pub(crate) fn read_head(file: &Path) -> Result<BackupMetadata, BackupError> {
    Ok(parse_metadata(file, SnapshotReader::open_unnamed(file).map_err(failed)?.meta())?.head)
}

/// Returns the archived operations of a backup that [`read`] has verified.
pub(crate) fn archived_operations(
    file: &Path,
) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>> + use<>> {
    let reader = SnapshotReader::open_unnamed(file).map_err(io::Error::other)?;
    let state_bytes = parse_metadata(file, reader.meta()).map_err(io::Error::other)?.state_bytes;
    let mut reader = BufReader::new(reader);
    io::copy(&mut reader.by_ref().take(state_bytes.map_or(u64::MAX, |bytes| bytes as u64)), &mut io::sink())?;
    let mut next = move || {
        if reader.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut length = [0; 4];
        reader.read_exact(&mut length)?;
        let mut record = vec![0; u32::from_le_bytes(length) as usize];
        reader.read_exact(&mut record).map(|()| Some(record))
    };
    Ok(iter::from_fn(move || next().transpose()))
}

fn parse_metadata(file: &Path, meta: &[u8]) -> Result<Description, BackupError> {
    let no_backup = |reason: String| BackupError::NoBackup { file: file.to_owned(), reason };
    let value: serde_json::Value = serde_json::from_slice(meta)
        .map_err(|_| no_backup("the file is a node's internal snapshot".to_owned()))?;
    if value["kind"] != KIND {
        return Err(no_backup("the metadata does not identify a backup".to_owned()));
    }
    let found = value["format"].as_u64().and_then(|format| u32::try_from(format).ok()).unwrap_or(0);
    if found != FORMAT {
        return Err(BackupError::UnknownFormat { file: file.to_owned(), found });
    }
    serde_json::from_value(value).map_err(|error| no_backup(error.to_string()))
}

fn failed(error: SnapshotError) -> BackupError {
    match error {
        SnapshotError::Corrupt { file, offset, reason } => BackupError::Corrupt { file, offset, reason },
        SnapshotError::UnknownFormat { file, found, .. } => BackupError::UnknownFormat { file, found },
        other @ (SnapshotError::DiskFull { .. }
        | SnapshotError::MetaTooLarge { .. }
        | SnapshotError::Io { .. }) => BackupError::Io(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn head() -> BackupMetadata {
        BackupMetadata {
            cluster: "clu_x".into(),
            incarnation: "inc_y".into(),
            index: 42,
            term: 3,
            taken_unix_ms: 1_700_000_000_000,
        }
    }

    fn bytes(state: &[u8]) -> Vec<u8> {
        head().file(Bytes::copy_from_slice(state)).unwrap().flatten().collect()
    }

    fn read_bytes(bytes: &[u8]) -> Result<(BackupMetadata, Vec<u8>), BackupError> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        fs::write(&file, bytes).unwrap();
        read(&file)
    }

    #[test]
    fn backup_of_any_size_round_trips() {
        for size in [0, 1, 65_535, 65_536, 65_537, 200_000] {
            let state: Vec<u8> = (0..size).map(|at| u8::try_from(at % 251).unwrap()).collect();
            assert_eq!(read_bytes(&bytes(&state)).unwrap(), (head(), state));
        }
    }

    #[test]
    fn changed_missing_or_extra_byte_is_corruption() {
        let good = bytes(&[7; 300]);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x40;
            assert!(read_bytes(&bad).is_err(), "byte {at}");
            assert!(read_bytes(&good[..at]).is_err(), "cut at {at}");
        }
        assert!(read_bytes(&[good.as_slice(), b"x"].concat()).is_err());
    }

    #[test]
    fn non_backup_or_unknown_format_is_rejected() {
        let meta = |text: &str| -> Vec<u8> {
            SnapshotParts::new(1, text.as_bytes(), Bytes::new()).unwrap().flatten().collect()
        };
        for text in ["", "{}", r#"{"kind":"ringfence backup","format":1}"#] {
            assert!(matches!(read_bytes(&meta(text)), Err(BackupError::NoBackup { .. })), "{text}");
        }
        let newer = read_bytes(&meta(r#"{"kind":"ringfence backup","format":2,"more":true}"#)).unwrap_err();
        assert!(newer.to_string().contains("format 2"), "{newer}");
    }
}
