//! `[tls]`: certificates and trusted CAs for the API and peer listeners.
use super::ConfigError;
use super::peer_name::PeerName;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// `[tls]`: certificates and keys in PEM format. The files are reloaded when they change.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsConfig {
    /// Server certificate for the API, followed by its intermediates. Default: none (no TLS).
    pub api_cert_file: Option<PathBuf>,
    /// Private key of the API certificate. Required with `api_cert_file`.
    pub api_key_file: Option<PathBuf>,
    /// CA certificates used to verify clients. Requires `api_cert_file`. Default: none (client certificates
    /// are not requested).
    pub client_ca_file: Option<PathBuf>,
    /// Rejects clients without a certificate. Requires `client_ca_file`. Default: `false`.
    pub require_client_cert: bool,
    /// Certificate that identifies this node to its peers. Default: none (no TLS).
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of the peer certificate. Required with `peer_cert_file`.
    pub peer_key_file: Option<PathBuf>,
    /// CA certificates used to verify peers. Required with `peer_cert_file`.
    pub ca_file: Option<PathBuf>,
}

/// TLS settings for the API listener.
#[derive(Debug, Clone)]
pub struct ApiTlsFiles {
    /// `tls.api_cert_file`
    pub cert: PathBuf,
    /// `tls.api_key_file`
    pub key: PathBuf,
    /// `tls.client_ca_file`
    pub client_ca: Option<PathBuf>,
    /// `tls.require_client_cert`
    pub require_client_cert: bool,
}

/// TLS files for incoming and outgoing peer connections.
#[derive(Debug, Clone)]
pub struct PeerTlsFiles {
    /// `tls.peer_cert_file`
    pub cert: PathBuf,
    /// `tls.peer_key_file`
    pub key: PathBuf,
    /// `tls.ca_file`
    pub ca: PathBuf,
}

impl TlsConfig {
    /// Returns the TLS settings for the API, or `None` if it does not use TLS.
    #[must_use]
    pub fn api(&self) -> Option<ApiTlsFiles> {
        Some(ApiTlsFiles {
            cert: self.api_cert_file.clone()?,
            key: self.api_key_file.clone()?,
            client_ca: self.client_ca_file.clone(),
            require_client_cert: self.require_client_cert,
        })
    }

    /// Returns the TLS files for peer connections, or `None` if they do not use TLS.
    #[must_use]
    pub fn peers(&self) -> Option<PeerTlsFiles> {
        Some(PeerTlsFiles {
            cert: self.peer_cert_file.clone()?,
            key: self.peer_key_file.clone()?,
            ca: self.ca_file.clone()?,
        })
    }

    pub(super) fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        [
            &mut self.api_cert_file,
            &mut self.api_key_file,
            &mut self.client_ca_file,
            &mut self.peer_cert_file,
            &mut self.peer_key_file,
            &mut self.ca_file,
        ]
        .into_iter()
        .flatten()
    }

    /// Checks that dependent keys are set together.
    pub(super) fn validate(&self, cluster: &str, node: u64) -> Result<(), ConfigError> {
        let api = ("tls.api_cert_file", &self.api_cert_file);
        require_all_or_none(&[api, ("tls.api_key_file", &self.api_key_file)])?;
        require_all_or_none(&[
            ("tls.peer_cert_file", &self.peer_cert_file),
            ("tls.peer_key_file", &self.peer_key_file),
            ("tls.ca_file", &self.ca_file),
        ])?;
        if self.client_ca_file.is_some() {
            require_all_or_none(&[("tls.client_ca_file", &self.client_ca_file), api])?;
        }
        if self.require_client_cert && self.client_ca_file.is_none() {
            return Err(ConfigError::Invalid(
                "tls.require_client_cert is true, but tls.client_ca_file is not set; set it to the \
                 CA that signs client certificates"
                    .into(),
            ));
        }
        if self.peer_cert_file.is_some() {
            PeerName::new(cluster, node).map_err(|error| {
                ConfigError::Invalid(format!(
                    "tls.peer_cert_file is set, and cluster.name is `{cluster}`: {error}"
                ))
            })?;
        }
        Ok(())
    }
}

/// Checks that either all of the keys are set or none is.
fn require_all_or_none(keys: &[(&str, &Option<PathBuf>)]) -> Result<(), ConfigError> {
    let set = keys.iter().find_map(|(key, file)| Some((key, file.as_deref()?)));
    let unset = keys.iter().find(|(_, file)| file.is_none());
    if let (Some((set, file)), Some((unset, _))) = (set, unset) {
        return Err(missing_key_error(set, file, unset));
    }
    Ok(())
}

fn missing_key_error(set: &str, file: &Path, unset: &str) -> ConfigError {
    ConfigError::Invalid(format!("{set} is {}, but {unset} is not set; set both or neither", file.display()))
}

#[cfg(test)]
mod tests {
    use crate::tests::{GOOD, parse, refused};

    #[test]
    fn incomplete_tls_settings_name_both_keys() {
        let peers = "peer_cert_file = \"p.pem\"\npeer_key_file = \"p.key\"\n";
        let api = "api_cert_file = \"a.pem\"\napi_key_file = \"a.key\"\n";
        for (section, keys, named) in [
            ("tls", "api_cert_file = \"a.pem\"", ["tls.api_cert_file is ", "tls.api_key_file is not set"]),
            ("tls", "api_key_file = \"a.key\"", ["tls.api_key_file is ", "tls.api_cert_file is not set"]),
            ("tls", peers, ["tls.peer_cert_file is ", "tls.ca_file is not set"]),
            ("tls", "ca_file = \"ca.pem\"", ["tls.ca_file is ", "tls.peer_cert_file is not set"]),
            ("tls", "client_ca_file = \"c\"", ["tls.client_ca_file is ", "tls.api_cert_file is not set"]),
            (
                "tls",
                &format!("{api}require_client_cert = true"),
                ["tls.require_client_cert is true", "tls.client_ca_file is not set"],
            ),
            ("limits", "burst = 5", ["limits.burst is 5", "limits.requests_per_second is 0"]),
            (
                "limits",
                "head_timeout_ms = 80000",
                ["limits.head_timeout_ms is 80000", "limits.idle_timeout_ms is 75000"],
            ),
            ("limits", "connections = 3", ["limits.connections is 3", "16"]),
            ("limits", "body_bytes = 1000000", ["limits.body_bytes is 1000000", "262144"]),
            ("limits", "head_timeout_ms = 0", ["limits.head_timeout_ms is 0", "100"]),
        ] {
            refused(&format!("{GOOD}\n[{section}]\n{keys}\n"), &named);
        }
        let named = "[cluster]\nname = \"Prod\"";
        let text = format!("{}\n[tls]\n{peers}ca_file = \"ca.pem\"\n", GOOD.replacen("[cluster]", named, 1));
        refused(&text, &["tls.peer_cert_file is set", "cluster.name is `Prod`"]);
    }

    #[test]
    fn non_loopback_listener_requires_a_certificate_or_insecure_plaintext() {
        let open = GOOD.replacen("127.0.0.1:7101", "10.0.0.1:7101", 1);
        let peers = "[tls]\npeer_cert_file = \"p.pem\"\npeer_key_file = \"p.key\"\nca_file = \"ca.pem\"\n";
        let api = "[tls]\napi_cert_file = \"a.pem\"\napi_key_file = \"a.key\"\n";
        refused(
            &format!("{open}\n{peers}"),
            &["api.listen is 10.0.0.1:7101", "tls.api_cert_file is not set"],
        );
        let config = parse(&format!("{open}\n{api}")).unwrap();
        assert!(config.tls.api().unwrap().cert.is_absolute(), "paths lie beside the configuration");
        assert!(parse(&format!("insecure_plaintext = true\n{open}")).is_ok());
        let nowhere = GOOD.replacen("127.0.0.1:7101", "0.0.0.0:7101", 1);
        refused(&format!("{nowhere}\n{api}"), &["api.listen is 0.0.0.0:7101", "set api.advertise"]);
        let found = nowhere.replacen("[peer]", "advertise = \"a.example:7101\"\n[peer]", 1);
        assert!(parse(&format!("{found}\n{api}")).is_ok());
    }
}
