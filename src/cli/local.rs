//! `cluster.json`: what is known of a local cluster, for whoever wants to talk to it.
use super::failure::Failure;
use ringfence_protocol::{Role, format::V1, id::ClusterId};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The name of the file in the folder of a local cluster.
pub(crate) const CLUSTER_FILE: &str = "cluster.json";

/// One node of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalNode {
    pub(crate) id: u64,
    pub(crate) api: String,
    pub(crate) peer: String,
    pub(crate) pid: u32,
    pub(crate) data_dir: PathBuf,
    pub(crate) config: PathBuf,
}

/// A local cluster: its nodes and a token for each role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    #[serde(default, skip_serializing)]
    pub(crate) format: V1,
    pub(crate) cluster: ClusterId,
    pub(crate) nodes: Vec<LocalNode>,
    pub(crate) tokens: BTreeMap<Role, String>,
}

impl ClusterFile {
    /// Reads the file of a folder.
    ///
    /// # Errors
    /// [`Failure::Local`], saying how to get one.
    pub(crate) fn read(dir: &Path) -> Result<Self, Failure> {
        let file = dir.join(CLUSTER_FILE);
        let hint = format!("{} can't be read; is it the folder of a `ringfence up`?", file.display());
        let text = ringfence_input::file::read_config(&file).map_err(|error| Failure::local(&hint, error))?;
        serde_json::from_str(&text).map_err(|error| Failure::local(&hint, error))
    }

    /// Writes the file, for its owner's eyes only, all of it or nothing.
    ///
    /// # Errors
    /// Where the folder can't be written.
    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(self)?;
        text.push(b'\n');
        write_private(&dir.join(CLUSTER_FILE), &text)
    }

    /// The nodes' API addresses.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.api.clone()).collect()
    }

    /// The token of a role.
    pub(crate) fn token(&self, role: Role) -> Option<String> {
        self.tokens.get(&role).cloned()
    }
}

/// Replaces a file that only its owner may read. It is on the disk then.
///
/// # Errors
/// Where the folder can't be written.
pub(crate) fn write_private(file: &Path, content: &[u8]) -> io::Result<()> {
    replace_private(file, content, File::sync_all)
}

/// The same for what need not outlive this process: nobody waits for a disk that has much to do.
///
/// # Errors
/// As [`write_private`].
pub(crate) fn write_passing(file: &Path, content: &[u8]) -> io::Result<()> {
    replace_private(file, content, |_| Ok(()))
}

/// Refuses what is no file to write to: `-` would be one of that name, and a device would be replaced by a file.
///
/// # Errors
/// [`Failure::Usage`]
pub(crate) fn expect_file(file: &Path) -> Result<(), Failure> {
    let is_other = fs::symlink_metadata(file).is_ok_and(|there| !there.is_file());
    if is_other || file == Path::new("-") {
        let text = format!(
            "{} is no file: name one, as it is written whole and put in place at the end",
            file.display()
        );
        return Err(Failure::Usage(text));
    }
    Ok(())
}

/// Where a file is written before it is put in place.
pub(crate) fn unfinished_name(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".tmp");
    file.with_file_name(name)
}

fn replace_private(
    file: &Path,
    content: &[u8],
    sync: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut new = Unfinished::begin(file)?;
    new.file.write_all(content)?;
    sync(&new.file)?;
    new.put_in_place()
}

/// A file that only its owner can read, and that has its name only once it is whole. Dropped before, nothing is left of it.
pub(crate) struct Unfinished<'a> {
    pub(crate) file: File,
    name: &'a Path,
}

impl<'a> Unfinished<'a> {
    pub(crate) fn begin(name: &'a Path) -> io::Result<Self> {
        let unfinished = unfinished_name(name);
        // One that was left behind may have other permissions.
        match fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&unfinished)?;
        Ok(Self { file, name })
    }

    pub(crate) fn put_in_place(self) -> io::Result<()> {
        fs::rename(unfinished_name(self.name), self.name)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // It is not there any more where it was put in place.
        fs::remove_file(unfinished_name(self.name)).ok();
    }
}
