//! How far the journal is durable: what a node goes on from after a restart, whatever became of the files behind it.
//!
//! A small file of the journal's own. It says what is true of the segments at every moment: it is written behind what it
//! names, and before anything that it names is removed.
//!
//! ```text
//! magic 8 · CRC of the rest u32 (little-endian) · whose journal, up to where in the log, and the place (postcard)
//! ```
use crate::storage::{
    durable,
    journal::{JournalError, Place},
};
use ringfence_audit::Origin;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

const MAGIC: [u8; 8] = *b"RINGPNT1";
const HEADER: usize = MAGIC.len() + 4;
const FILE: &str = "point";

/// How far a journal is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// Whose journal it is.
    pub(crate) origin: Origin,
    /// It has everything up to this position in the log.
    pub(crate) log_index: u64,
    /// Where its records end; `None` where there are none.
    pub(crate) place: Option<Place>,
}

impl Point {
    /// Before the first record, at a position in the log.
    pub(crate) const fn beginning(origin: Origin, log_index: u64) -> Self {
        Self { origin, log_index, place: None }
    }

    /// What was saved last; `None` where there is no journal.
    ///
    /// # Errors
    /// Where it can't be read, or is damaged.
    pub(crate) fn load(folder: &Path) -> Result<Option<Self>, JournalError> {
        let path = folder.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|error| JournalError::io("read", &path, error))?,
        };
        Self::decode(&bytes).map(Some).ok_or_else(|| JournalError::unreadable(&path))
    }

    /// It is not there, and has to be.
    pub(super) fn missing(folder: &Path) -> JournalError {
        JournalError::unreadable(&folder.join(FILE))
    }

    /// Keeps it, durably. The folder must be there.
    ///
    /// # Errors
    /// Where it can't be written: then what was saved before is still there.
    pub(crate) fn save(&self, folder: &Path) -> Result<(), JournalError> {
        let saved = durable::replace_file(folder, FILE, &self.encode());
        saved.map_err(|error| JournalError::io("write", &folder.join(FILE), error))
    }

    fn encode(&self) -> Vec<u8> {
        let body = postcard::to_allocvec(self).expect("a point has nothing that postcard can't write");
        [&MAGIC, &crc32c::crc32c(&body).to_le_bytes()[..], &body].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, body) = bytes.split_at_checked(HEADER)?;
        let is_whole = header[..8] == MAGIC && header[8..] == crc32c::crc32c(body).to_le_bytes();
        postcard::from_bytes(body).ok().filter(|_| is_whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::id::{ClusterId, Incarnation};

    #[test]
    fn a_point_is_read_back_and_every_changed_byte_is_damage() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Point::load(folder.path()).unwrap(), None);
        let origin = Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
        let point = Point {
            log_index: 7,
            place: Some(Place { segment: 3, offset: 512 }),
            ..Point::beginning(origin, 0)
        };
        point.save(folder.path()).unwrap();
        assert_eq!(Point::load(folder.path()).unwrap(), Some(point));
        let good = point.encode();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(folder.path().join(FILE), &bad).unwrap();
            assert!(matches!(Point::load(folder.path()), Err(JournalError::Damaged { .. })), "byte {at}");
        }
        assert_eq!(Point::decode(&good[..5]), None);
    }
}
