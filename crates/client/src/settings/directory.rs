//! The directory that `RINGFENCE_DIR` names: a local cluster of `ringfence up`, or a client profile.
//!
//! A profile has a cluster's addresses, its CA certificate and a token file for each role.
use crate::build_error::SettingsError;
use ringfence_input::file::read_config;
use ringfence_protocol::{Role, Tenant, format::V1, id::ClusterId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The file with the [`ClusterFile`].
pub const CLUSTER_FILE: &str = "cluster.json";
/// The file with the [`Profile`].
pub const PROFILE_FILE: &str = "profile.json";
/// The file with the CA of the nodes' API certificates.
pub const CA_FILE: &str = "ca.pem";

/// One node of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNode {
    /// The node ID.
    pub id: u64,
    /// The URL of its API.
    pub api: String,
    /// The address of its peer listener.
    pub peer: String,
    /// Its process ID.
    pub pid: u32,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its configuration file.
    pub config: PathBuf,
}

/// A local cluster: its nodes and a token for each role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
    /// The version of the file's format.
    #[serde(default, skip_serializing)]
    pub format: V1,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The members.
    pub nodes: Vec<LocalNode>,
    /// The secret of each role.
    pub tokens: BTreeMap<Role, String>,
}

impl ClusterFile {
    /// Reads `cluster.json` from `dir`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn read(dir: &Path) -> Result<Self, SettingsError> {
        let file = dir.join(CLUSTER_FILE);
        read_json(&file).map_err(|reason| SettingsError::ClusterFile { file, reason })
    }

    /// The nodes' API addresses.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.api.clone()).collect()
    }

    /// The token of a role.
    pub fn token(&self, role: Role) -> Option<String> {
        self.tokens.get(&role).cloned()
    }
}

/// The content of `profile.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Profile {
    #[serde(default)]
    format: V1,
    /// The API addresses of the nodes.
    pub urls: Vec<String>,
    /// The tenant of the role tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Tenant>,
}

impl Profile {
    /// Returns a profile in the current format.
    pub const fn new(urls: Vec<String>, tenant: Option<Tenant>) -> Self {
        Self { format: V1, urls, tenant }
    }

    /// Returns whether `dir` is a profile and not the directory of a local cluster.
    pub(super) fn is_in(dir: &Path) -> bool {
        dir.join(PROFILE_FILE).exists() && !dir.join(CLUSTER_FILE).exists()
    }

    /// Reads the profile in `dir`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn read(dir: &Path) -> Result<Self, SettingsError> {
        let file = dir.join(PROFILE_FILE);
        read_json(&file).map_err(|reason| SettingsError::Profile { file, reason })
    }

    /// Returns the content of the file.
    pub fn to_json(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }
}

fn read_json<T: DeserializeOwned>(file: &Path) -> Result<T, String> {
    let text = read_config(file).map_err(|error| error.to_string())?;
    serde_json::from_str(&text).map_err(|error| error.to_string())
}

/// Returns the name of a role's token file in a profile.
pub fn token_file_name(role: &str) -> String {
    format!("{role}.token")
}

/// Reads the token of a role from the profile in `dir`.
///
/// # Errors
/// Fails if the file is unreadable or empty.
pub fn read_token(dir: &Path, role: &str) -> Result<String, SettingsError> {
    let (file, role) = (dir.join(token_file_name(role)), role.to_owned());
    match read_config(&file) {
        Ok(token) if token.trim().is_empty() => Err(SettingsError::EmptyToken { role, file }),
        Ok(token) => Ok(token.trim().to_owned()),
        Err(error) => Err(SettingsError::UnreadableToken { role, file, reason: error.to_string() }),
    }
}
