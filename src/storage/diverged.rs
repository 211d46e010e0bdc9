//! The `diverged.json` marker for a data directory whose state differs from the cluster's.
//!
//! A node does not start while the marker exists. Remove it only together with the whole directory, or if
//! there is nothing else to restore from.
use super::durable;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const FILE: &str = "diverged.json";
const FORMAT: u32 = 1;

/// The details of a state divergence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergenceMarker {
    /// The log index of the states that differ.
    pub index: u64,
    /// This node's state digest, in hexadecimal.
    pub digest: String,
    /// The majority's digest, or `None` if no majority agrees.
    pub majority: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    #[serde(flatten)]
    found: DivergenceMarker,
}

/// An error from checking for the divergence marker.
#[derive(Debug, thiserror::Error)]
pub enum DivergedError {
    /// The marker exists.
    #[error(
        "the state in {} has diverged from the cluster's ({}); {}",
        directory.display(),
        says.as_deref().unwrap_or("see diverged.json in that directory"),
        super::RECOVERY_ADVICE
    )]
    Flagged {
        /// The data directory.
        directory: PathBuf,
        /// The details, if the marker can be parsed.
        says: Option<String>,
    },
    /// The marker could not be checked.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl DivergenceMarker {
    /// Durably flags a data directory as diverged.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn flag(&self, directory: &Path) -> io::Result<()> {
        let document = Document { format: FORMAT, found: self.clone() };
        let bytes = serde_json::to_vec_pretty(&document).expect("strings and numbers are always valid JSON");
        durable::replace_file(directory, FILE, &bytes)
    }

    /// Checks that a directory has no marker, whether valid or not.
    ///
    /// # Errors
    /// [`DivergedError`]
    pub fn expect_none(directory: &Path) -> Result<(), DivergedError> {
        match fs::read(directory.join(FILE)) {
            Ok(bytes) => {
                let found = serde_json::from_slice::<Document>(&bytes).ok().map(|document| document.found);
                let says = found.map(|found| found.to_string());
                Err(DivergedError::Flagged { directory: directory.to_owned(), says })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl std::fmt::Display for DivergenceMarker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let majority = self
            .majority
            .as_deref()
            .map_or("no majority agrees".to_owned(), |digest| format!("a majority of voters has {digest}"));
        write!(f, "at entry {} the local digest is {} and {majority}", self.index, self.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flagged_directory_is_rejected_regardless_of_marker_contents() {
        let directory = tempfile::tempdir().unwrap();
        DivergenceMarker::expect_none(directory.path()).unwrap();
        let found = DivergenceMarker { index: 7, digest: "aa".into(), majority: Some("bb".into()) };
        found.flag(directory.path()).unwrap();
        let refused = DivergenceMarker::expect_none(directory.path()).unwrap_err().to_string();
        assert!(
            refused.contains("entry 7") && refused.contains("bb") && refused.contains("only copy"),
            "{refused}"
        );
        fs::write(directory.path().join(FILE), "?").unwrap();
        assert!(matches!(
            DivergenceMarker::expect_none(directory.path()),
            Err(DivergedError::Flagged { says: None, .. })
        ));
    }
}
