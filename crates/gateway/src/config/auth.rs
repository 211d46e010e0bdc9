//! The settings of each authentication scheme. Secrets come only from files, which are read on each use.
use super::SecretError;
use serde::Deserialize;
use std::path::{Path, PathBuf};

pub(crate) const MAX_SECRET_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Auth {
    /// Sends a token as `Authorization: Bearer`.
    Bearer(Bearer),
    /// Uses HTTP Basic authentication.
    Basic(Basic),
    /// Sends the secret in a header of your choice.
    Header(Header),
    /// Uses the client credentials grant, and reuses a token for half of its lifetime, or until a 401.
    Oauth2(Oauth2),
    /// Signs each request with AWS Signature Version 4.
    AwsSigv4(AwsSigv4),
    /// Logs in to an SSH host with a private key.
    SshKey(SshKey),
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Bearer {
    /// File with the token. Required.
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Basic {
    /// The user name. Required.
    pub(crate) username: String,
    /// File with the password. Required.
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    /// The header's name. Required.
    pub(crate) name: String,
    /// Text before the secret, such as `"token "`.
    #[serde(default)]
    pub(crate) prefix: String,
    /// File with the header's value. Required.
    pub(crate) secret_file: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Oauth2 {
    /// The token endpoint. Required.
    pub(crate) token_url: String,
    /// The client ID. Required.
    pub(crate) client_id: String,
    /// File with the client secret. Required.
    pub(crate) secret_file: PathBuf,
    /// The scopes to request.
    #[serde(default)]
    pub(crate) scopes: Vec<String>,
    /// The audience to request.
    pub(crate) audience: Option<String>,
    /// Sends the client secret in the body, instead of with Basic authentication.
    #[serde(default)]
    pub(crate) secret_in_body: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AwsSigv4 {
    /// The region, such as `us-east-1`. Required.
    pub(crate) region: String,
    /// The service's signing name, such as `s3`. Required.
    pub(crate) service: String,
    /// File with the access key ID. Required.
    pub(crate) access_key_id_file: PathBuf,
    /// File with the secret access key. Required.
    pub(crate) secret_file: PathBuf,
    /// File with the session token of a temporary credential.
    pub(crate) session_token_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SshKey {
    /// File with an Ed25519 or ECDSA private key without a passphrase. Required.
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
