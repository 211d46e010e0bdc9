//! The sources of the configuration. File, environment and flags are merged first and validated afterwards.
use super::{Config, ConfigError};
use figment::{
    Figment, Metadata, Profile, Provider,
    providers::{Env, Format, Serialized, Toml},
    value::{Dict, Map, Value},
};
use ringfence_input::{
    file::{read_config, resolve},
    look_alike::LookAlike,
};
use std::path::Path;

const SECTIONS: [&str; 15] = [
    "node",
    "api",
    "peer",
    "cluster",
    "auth",
    "signing",
    "audit",
    "operations",
    "raft",
    "metrics",
    "tls",
    "limits",
    "console",
    "oidc",
    "proxy",
];
/// The only top-level key.
pub(super) const INSECURE_PLAINTEXT: &str = "insecure_plaintext";

/// Returns whether an environment variable sets a configuration key.
///
/// Kubernetes injects variables for each Service, such as `RINGFENCE_API_SERVICE_HOST` and
/// `RINGFENCE_NODE_1_PORT_7101_TCP`. No configuration key contains the word `SERVICE` or `PORT`, so these are
/// ignored.
pub(super) fn is_config_variable(variable: &str) -> bool {
    let (section, key) = variable.split_once('_').unwrap_or((variable, ""));
    let is_anothers = |word: &str| ["SERVICE", "PORT"].iter().any(|other| word.eq_ignore_ascii_case(other));
    SECTIONS.iter().any(|known| known.eq_ignore_ascii_case(section)) && !key.split('_').any(is_anothers)
}

/// A source with the name that errors show.
struct Named<P>(String, P);

impl<P: Provider> Provider for Named<P> {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.0.clone()).interpolater(|_, keys| keys.join("."))
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let mut data = self.1.data()?;
        data.values_mut().for_each(normalize);
        Ok(data)
    }
}

/// Accepts a string for a list, and `localhost` as a listen address. An empty `advertise` is unset.
fn normalize(table: &mut Dict) {
    table.retain(|key, value| key != "advertise" || value.as_str() != Some(""));
    for (key, value) in table {
        if let Value::Dict(_, section) = value {
            normalize(section);
        }
        *value = match (key.as_str(), value.as_str()) {
            ("initial" | "key_files" | "scopes" | "exclude" | "trusted_audiences", Some(list)) => list
                .split([',', '\n'])
                .map(str::trim)
                .filter(|item| !item.is_empty())
                .collect::<Vec<_>>()
                .into(),
            ("listen", Some(address)) => address.trim().replace("localhost:", "127.0.0.1:").into(),
            ("advertise", Some(address)) => address.trim().trim_end_matches('/').into(),
            _ => continue,
        };
    }
}

/// Values stay strings until the type of their key is known, so that a cluster can be named `007`.
fn environment() -> Figment {
    let mut figment = Figment::new();
    for (name, text) in Env::prefixed("RINGFENCE_").iter() {
        let (name, text) = (name.as_str(), text.trim());
        if text.is_empty() || !(name == INSECURE_PLAINTEXT || is_config_variable(name)) {
            continue;
        }
        let key = if name == INSECURE_PLAINTEXT { name.to_owned() } else { name.replacen('_', ".", 1) };
        let value: Value = if text.starts_with(['[', '{', '"']) {
            let Ok(value) = text.parse();
            value
        } else {
            text.into()
        };

        figment = figment
            .merge(Named(format!("RINGFENCE_{}", name.to_uppercase()), Serialized::default(&key, value)));
    }
    figment
}

impl Config {
    /// Reads the file and the environment. Relative paths are relative to the file.
    ///
    /// # Errors
    /// [`ConfigError`], with the key to correct.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Self::load_with(file, Vec::new())
    }

    /// [`Self::load`], with keys from the command line that override both. `null` values are ignored.
    pub fn load_with(file: &Path, flags: Vec<(&str, serde_json::Value)>) -> Result<Self, ConfigError> {
        let flags = flags.into_iter().filter(|(_, value)| !value.is_null());
        let flags =
            flags.map(|(key, value)| Named("the command line".to_owned(), Serialized::default(key, value)));
        Self::extract(file, flags.fold(environment(), Figment::merge))
    }

    /// Reads the file and ignores the environment.
    pub fn load_file(file: &Path) -> Result<Self, ConfigError> {
        Self::extract(file, Figment::new())
    }

    fn extract(file: &Path, overrides: Figment) -> Result<Self, ConfigError> {
        let text = read_config(file).map_err(|error| ConfigError::File {
            key: "--config",
            file: file.to_owned(),
            reason: error.to_string(),
        })?;
        let figment = Figment::from(Named(file.display().to_string(), Toml::string(&text))).merge(overrides);
        for section in SECTIONS {
            // An empty `data_dir` means the file's own directory, which stays valid if a node has stored data there.
            let is_path = |key: &str| {
                key.ends_with("_file") || (key == "data_dir" && !file.with_file_name("node.json").exists())
            };
            let table: Dict = figment.extract_inner(section).unwrap_or_default();
            if let Some((key, _)) =
                table.iter().find(|(key, value)| is_path(key) && value.as_str() == Some(""))
            {
                return Err(ConfigError::Invalid(format!(
                    "{section}.{key} is empty; write a path, or remove the key"
                )));
            }
        }
        let mut config: Self =
            figment.extract_lossy().map_err(|error| match LookAlike::in_toml_or_json(&text) {
                Some(found) => {
                    ConfigError::File { key: "--config", file: file.to_owned(), reason: found.to_string() }
                }
                None => ConfigError::Unreadable(Box::new(error)),
            })?;
        config
            .resolve_paths(file.parent().unwrap_or(Path::new("")))
            .map_err(|error| ConfigError::Invalid(error.to_string()))?;
        config.validate()?;
        Ok(config)
    }

    fn resolve_paths(&mut self, directory: &Path) -> std::io::Result<()> {
        for path in self.paths_mut() {
            *path = resolve(directory, path)?;
        }
        Ok(())
    }

    /// Returns the data directory and every file that the configuration names.
    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut std::path::PathBuf> {
        let paths = [&mut self.node.data_dir, &mut self.auth.operator_token_file];
        let keys = self.signing.key_files.iter_mut().chain(&mut self.audit.key_file);
        let oidc = self.oidc.iter_mut().flat_map(|oidc| [&mut oidc.client_secret_file, &mut oidc.ca_file]);
        let outbound = oidc.chain(self.proxy.iter_mut().map(|proxy| &mut proxy.password_file));
        let webhooks =
            self.webhooks.iter_mut().flat_map(|it| [&mut it.url_file, &mut it.secret_file, &mut it.ca_file]);
        paths.into_iter().chain(keys).chain(self.tls.files_mut()).chain(outbound.chain(webhooks).flatten())
    }
}

/// Parses the file that a key refers to, without surrounding whitespace.
pub fn read_file<T, E: ToString>(
    key: &'static str,
    file: &Path,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, ConfigError> {
    let unusable = |reason| ConfigError::File { key, file: file.to_owned(), reason };
    let text = read_config(file).map_err(|error| unusable(error.to_string()))?;
    parse(text.trim()).map_err(|error| unusable(error.to_string()))
}
