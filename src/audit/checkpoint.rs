//! The journal's checkpoint: the durable position from which a node resumes, regardless of what follows it in
//! the files.
//!
//! The checkpoint file is always consistent with the segments. It is written after the data it refers to is
//! durable, and replaced before that data is removed.
//!
//! ```text
//! magic 8 · CRC of the rest u32 (little-endian) · journal origin, log index and journal position (postcard)
//! · first segment (postcard)
//! ```
//!
//! An old checkpoint lacks the first segment.
use crate::storage::{
    durable,
    journal::{JournalError, JournalPosition},
};
use ringfence_audit::Origin;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

const MAGIC: [u8; 8] = *b"RINGPNT1";
const HEADER: usize = MAGIC.len() + 4;
const FILE: &str = "point";

/// The position up to which a journal is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalCheckpoint {
    /// The cluster incarnation that the journal belongs to.
    pub(crate) origin: Origin,
    /// The log index up to which the journal is complete.
    pub(crate) log_index: u64,
    /// The end of the records, or `None` if there are none.
    pub(crate) place: Option<JournalPosition>,
    /// The oldest segment that must exist. Without it, a lost segment would look like an expired one.
    #[serde(skip)]
    pub(crate) first_segment: Option<u64>,
}

impl JournalCheckpoint {
    /// Returns the checkpoint of an empty journal at `log_index`.
    pub(crate) const fn empty(origin: Origin, log_index: u64) -> Self {
        Self { origin, log_index, place: None, first_segment: None }
    }

    /// Loads the checkpoint. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>, JournalError> {
        let path = directory.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|error| JournalError::io("read", &path, error))?,
        };
        Self::decode(&bytes).map(Some).ok_or_else(|| JournalError::unreadable(&path))
    }

    /// Returns the error for a required checkpoint that is missing.
    pub(super) fn missing(directory: &Path) -> JournalError {
        JournalError::unreadable(&directory.join(FILE))
    }

    /// Saves the checkpoint durably. The directory must exist.
    ///
    /// # Errors
    /// Fails if the file cannot be written, leaving the previous checkpoint intact.
    pub(crate) fn save(&self, directory: &Path) -> Result<(), JournalError> {
        let saved = durable::replace_file(directory, FILE, &self.encode());
        saved.map_err(|error| JournalError::io("write", &directory.join(FILE), error))
    }

    fn encode(&self) -> Vec<u8> {
        let body =
            postcard::to_vec(&(self, self.first_segment)).expect("a checkpoint is always serializable");
        [&MAGIC, &crc32c::crc32c(&body).to_le_bytes()[..], &body].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, body) = bytes.split_at_checked(HEADER)?;
        let is_whole = header[..8] == MAGIC && header[8..] == crc32c::crc32c(body).to_le_bytes();
        let (point, rest) = postcard::take_from_bytes::<Self>(body).ok().filter(|_| is_whole)?;
        Some(Self { first_segment: postcard::from_bytes(rest).ok().flatten(), ..point })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::id::{ClusterId, Incarnation};

    #[test]
    fn checkpoint_round_trips_and_any_corrupt_byte_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(JournalCheckpoint::load(directory.path()).unwrap(), None);
        let origin = Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
        let point = JournalCheckpoint {
            log_index: 7,
            first_segment: Some(2),
            place: Some(JournalPosition { segment: 3, offset: 512 }),
            ..JournalCheckpoint::empty(origin, 0)
        };
        point.save(directory.path()).unwrap();
        assert_eq!(JournalCheckpoint::load(directory.path()).unwrap(), Some(point));
        let good = point.encode();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(directory.path().join(FILE), &bad).unwrap();
            assert!(
                matches!(JournalCheckpoint::load(directory.path()), Err(JournalError::Corrupt { .. })),
                "byte {at}"
            );
        }
        assert_eq!(JournalCheckpoint::decode(&good[..5]), None);
    }
}
