//! The mark on a data folder whose state is not what the cluster's is: the file `diverged.json`.
//!
//! **Guarantees** that a node whose folder has it does not start. **Must not** be removed but with the whole folder, or where
//! there is nothing else left to restore from.
use super::durable;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const FILE: &str = "diverged.json";
const FORMAT: u32 = 1;

/// What was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diverged {
    /// The log index of the states that differ.
    pub index: u64,
    /// The digest of this node's, in hexadecimal.
    pub digest: String,
    /// The digest that a majority has; `None` where none has one.
    pub majority: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    #[serde(flatten)]
    found: Diverged,
}

/// A folder that has the mark.
#[derive(Debug, thiserror::Error)]
pub enum DivergedError {
    /// The mark is there.
    #[error(
        "the state in {} is not the cluster's ({}): {}",
        folder.display(),
        says.as_deref().unwrap_or("see diverged.json there"),
        super::RECOVERY_ADVICE
    )]
    Marked {
        /// The folder.
        folder: PathBuf,
        /// What was found, if the mark can be read.
        says: Option<String>,
    },
    /// It can't be read whether the mark is there.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Diverged {
    /// Marks a folder, durably.
    ///
    /// # Errors
    /// Where the file can't be written.
    pub fn mark(&self, folder: &Path) -> io::Result<()> {
        let document = Document { format: FORMAT, found: self.clone() };
        let bytes = serde_json::to_vec_pretty(&document).expect("strings and numbers are always valid JSON");
        durable::replace_file(folder, FILE, &bytes)
    }

    /// Refuses a folder that has a mark, whatever is in it.
    ///
    /// # Errors
    /// [`DivergedError`]
    pub fn expect_none(folder: &Path) -> Result<(), DivergedError> {
        match fs::read(folder.join(FILE)) {
            Ok(bytes) => {
                let found = serde_json::from_slice::<Document>(&bytes).ok().map(|document| document.found);
                let says = found.map(|found| found.to_string());
                Err(DivergedError::Marked { folder: folder.to_owned(), says })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl std::fmt::Display for Diverged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let majority = self.majority.as_deref().map_or("no majority agrees".to_owned(), |digest| {
            format!("a majority of those that vote has {digest}")
        });
        write!(f, "at entry {} its digest is {}, {majority}", self.index, self.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_folder_is_refused_whatever_the_mark_says() {
        let folder = tempfile::tempdir().unwrap();
        Diverged::expect_none(folder.path()).unwrap();
        let found = Diverged { index: 7, digest: "aa".into(), majority: Some("bb".into()) };
        found.mark(folder.path()).unwrap();
        let refused = Diverged::expect_none(folder.path()).unwrap_err().to_string();
        assert!(
            refused.contains("entry 7") && refused.contains("bb") && refused.contains("only copy"),
            "{refused}"
        );
        fs::write(folder.path().join(FILE), "?").unwrap();
        assert!(matches!(
            Diverged::expect_none(folder.path()),
            Err(DivergedError::Marked { says: None, .. })
        ));
    }
}
