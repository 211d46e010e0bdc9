//! The settings of each authentication scheme. Secrets come only from files, which are read on each use.
use super::SecretError;
use serde::Deserialize;
use std::path::{Path, PathBuf};

pub(crate) const MAX_SECRET_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Auth {
    Bearer(Bearer),
    Basic(Basic),
    Header(Header),
    Oauth2(Oauth2),
    AwsSigv4(AwsSigv4),
    SshKey(SshKey),
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Bearer {
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Basic {
    pub(crate) username: String,
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) prefix: String,
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Oauth2 {
    pub(crate) token_url: String,
    pub(crate) client_id: String,
    pub(crate) secret_file: PathBuf,
    #[serde(default)]
    pub(crate) scopes: Vec<String>,
    pub(crate) audience: Option<String>,
    #[serde(default)]
    pub(crate) secret_in_body: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AwsSigv4 {
    pub(crate) region: String,
    pub(crate) service: String,
    pub(crate) access_key_id_file: PathBuf,
    pub(crate) secret_file: PathBuf,
    pub(crate) session_token_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SshKey {
    pub(crate) secret_file: PathBuf,
}

impl Auth {
    /// Returns the files whose content must not reach an agent. An AWS access key ID is public.
    pub(crate) fn secret_files(&self) -> Vec<PathBuf> {
        let is_key_id = |file: &PathBuf| matches!(self, Self::AwsSigv4(aws) if *file == aws.access_key_id_file && *file != aws.secret_file);
        self.clone().files().into_iter().map(|file| file.clone()).filter(|file| !is_key_id(file)).collect()
    }

    pub(crate) fn files(&mut self) -> Vec<&mut PathBuf> {
        match self {
            Self::Bearer(Bearer { secret_file })
            | Self::Basic(Basic { secret_file, .. })
            | Self::Header(Header { secret_file, .. })
            | Self::Oauth2(Oauth2 { secret_file, .. })
            | Self::SshKey(SshKey { secret_file }) => vec![secret_file],
            Self::AwsSigv4(AwsSigv4 { access_key_id_file, secret_file, session_token_file, .. }) => {
                [access_key_id_file, secret_file].into_iter().chain(session_token_file).collect()
            }
        }
    }

    /// Returns the header that carries the secret, if the configuration names one.
    pub(crate) fn custom_header(&self) -> Option<&str> {
        if let Self::Header(header) = self { Some(&header.name) } else { None }
    }
}

pub(crate) fn read_secret(file: &Path) -> Result<String, SecretError> {
    let text = ringfence_input::file::read_config(file)
        .map_err(|error| SecretError::Unreadable(file.into(), error))?;
    let secret = text.trim();
    if secret.is_empty() || secret.len() > MAX_SECRET_BYTES {
        return Err(SecretError::Length(file.into()));
    }
    Ok(secret.to_owned())
}
