//! The credentials and configurations that can lie among the files of a confined command.
use super::{
    Surroundings,
    layout::{Layout, Mount, entries, subdirectories},
};
use crate::Error;
use ringfence_input::{
    file::{read_config, resolve},
    kubeconfig, look_alike,
};
use std::{
    env,
    path::{Path, PathBuf},
};
use toml::Value;

const PACKAGED: [&str; 2] = ["/etc/ringfence", "/var/lib/ringfence"];
/// The endings of the configuration keys that name a secret.
const SECRET_KEYS: [&str; 7] =
    ["key_file", "key_files", "password_file", "secret_file", "secret_files", "token_file", "url_file"];
const KUBECONFIG_SECRETS: [&str; 2] = ["client-key", "tokenFile"];
/// Each of the user's own credentials for an upstream, below the home directory, and the variable that moves it.
const USER_CREDENTIALS: [(&str, Option<&str>); 10] = [
    (".aws/credentials", Some("AWS_SHARED_CREDENTIALS_FILE")),
    (".config/gh/hosts.yml", None),
    (".config/git/credentials", None),
    (".config/stripe/config.toml", None),
    (".git-credentials", None),
    (".kube/config", Some("KUBECONFIG")),
    (".local/state/ringfence/cluster", None),
    (".local/state/ringfence/gateways", None),
    (".netrc", Some("NETRC")),
    (".ssh", None),
];

/// An earlier command may have left a pipe under any name.
pub(super) fn text_of(file: &Path) -> Option<String> {
    file.is_file().then(|| read_config(file).ok())?
}

/// Whether a directory is that of a local cluster, a deployment or a profile.
fn has_tokens(directory: &Path) -> bool {
    [("cluster.json", "\"tokens\""), ("cluster.json", "\"shared_names\""), ("profile.json", "\"urls\"")]
        .iter()
        .any(|(file, member)| {
            text_of(&directory.join(file)).is_some_and(|text| text.contains(member))
                && entries(directory).any(|entry| {
                    entry.file_name() == "ca" || entry.path().extension().is_some_and(|it| it == "token")
                })
        })
}

/// Collects each text of a configuration with its key, which for the members of `secret_files` is that name.
fn texts<'a>(key: &'a str, value: &'a Value, found: &mut Vec<(&'a str, &'a str)>) {
    found.extend(value.as_str().map(|text| (key, text)));
    value.as_array().into_iter().flatten().for_each(|item| texts(key, item, found));
    value
        .as_table()
        .into_iter()
        .flatten()
        .for_each(|(name, member)| texts(if key == "secret_files" { key } else { name }, member, found));
}

/// Returns the paths that the words of a shell script could name.
fn paths_in(code: &str) -> Vec<PathBuf> {
    let words = shlex::split(code).unwrap_or_default();
    let directory = words.iter().skip_while(|word| *word != "cd").nth(1).map_or(Path::new("/"), Path::new);
    words.iter().filter_map(|word| word.rsplit('=').next()).map(|word| directory.join(word)).collect()
}

/// Returns the secrets and programs to which a kubeconfig, or the script of a credential, refers in turn.
fn named_by<'a>(key: &str, file: &Path) -> Vec<(&'a str, PathBuf)> {
    let (mut secrets, mut programs) = (Vec::new(), Vec::new());
    if key == "credential_process" {
        programs = paths_in(&text_of(file).unwrap_or_default());
    } else if key == "secret_file" && file.is_file() {
        for user in kubeconfig::entries(&[kubeconfig::read(file).unwrap_or_default()], "user").values() {
            secrets.extend(
                KUBECONFIG_SECRETS.into_iter().filter_map(|key| Some((key, user[key].as_str()?.into()))),
            );
            let words =
                user["exec"]["args"].as_array().into_iter().flatten().chain([&user["exec"]["command"]]);
            let variables = user["exec"]["env"].as_array().into_iter().flatten();
            let values = shlex::try_join(variables.filter_map(|it| it["value"].as_str())).unwrap_or_default();
            programs.extend(
                words
                    .filter_map(|word| word.as_str())
                    .flat_map(|word| paths_in(&format!("{word} {values}")).into_iter().chain([word.into()])),
            );
        }
    }
    programs.into_iter().map(|path| ("command", path)).chain(secrets).collect()
}

impl Layout {
    /// Hides the directories with tokens, makes configurations read-only, and rejects a secret that is still visible.
    pub(super) fn protect_secrets(&mut self, known: &Surroundings, home: &Path) -> Result<(), Error> {
        let nearby: Vec<_> =
            self.roots.iter().flat_map(|root| subdirectories(root).chain([root.clone()])).collect();
        let deployment = known
            .cluster_dir
            .iter()
            .filter_map(|profile| Some(profile.canonicalize().ok()?.parent()?.to_owned()));
        let found = deployment.chain(nearby.clone()).filter(|directory| has_tokens(directory));
        let mut configs = Vec::new();
        for directory in found.chain(known.cluster_dir.clone()).chain(PACKAGED.map(PathBuf::from)) {
            configs.extend(
                text_of(&directory.join(super::GATEWAY_PATH_FILE))
                    .map(|path| PathBuf::from(path.trim_end_matches('\n'))),
            );
            self.hide(&directory)?;
        }
        configs.extend(
            nearby
                .iter()
                .map(|directory| directory.join("gateway.toml"))
                .chain([Path::new(PACKAGED[0]).join("gateway/gateway.toml")]),
        );
        let others = self
            .roots
            .iter()
            .flat_map(|root| entries(root))
            .map(|entry| entry.path())
            .filter(|file| file.extension().is_some_and(|it| it == "toml"));
        configs.extend(others);
        configs.iter().try_for_each(|file| self.protect_configuration(file))?;
        known.ca_file.iter().for_each(|file| self.make_read_only(file));
        let moved = USER_CREDENTIALS
            .iter()
            .filter_map(|(_, variable)| env::var_os((*variable)?))
            .flat_map(|list| Vec::from_iter(env::split_paths(&list)));
        for file in USER_CREDENTIALS
            .iter()
            .map(|(file, _)| home.join(file))
            .chain(moved)
            .chain(known.client_key_file.clone())
        {
            if let Some(real) =
                file.canonicalize().ok().filter(|real| self.is_visible(real) && !self.roots.contains(real))
            {
                return Err(Error::Usage(format!(
                    "a confined command could read your credentials in {0}; keep them out of its directories, or pass them on purpose with --read {0}",
                    real.display()
                )));
            }
        }
        Ok(())
    }

    fn hide(&mut self, directory: &Path) -> Result<(), Error> {
        let Ok(real) = directory.canonicalize() else { return Ok(()) };
        if let Some(root) = self.roots.iter().find(|root| root.starts_with(&real)) {
            return Err(Error::Usage(format!(
                "a confined command cannot use {}, because {} has the cluster's tokens; choose a path outside it",
                root.display(),
                real.display()
            )));
        }
        if self.is_visible(&real) {
            self.cover(&real, Mount::Hidden);
        }
        self.check_links(directory)
    }

    /// A gateway reloads its configuration, and runs the programs in it.
    fn protect_configuration(&mut self, file: &Path) -> Result<(), Error> {
        let Some(text) =
            text_of(file).filter(|text| text.contains("upstreams") || text.contains("operator_token_file"))
        else {
            return Ok(());
        };
        let config: Value = toml::from_str(&text).map_err(|_| {
            Error::Usage(format!(
                "{} is not valid TOML, so its secrets cannot be protected; {}",
                file.display(),
                look_alike::explain(&text, "correct it")
            ))
        })?;
        if config.get("upstreams").or(config.get("auth")).is_none() {
            return Ok(());
        }
        self.check_links(file)?;
        self.make_read_only(file);
        let (base, mut named) = (file.parent().unwrap_or(file), Vec::new());
        texts("", &config, &mut named);
        let named =
            named.into_iter().filter_map(|(key, text)| Some((key, resolve(base, text.as_ref()).ok()?)));
        for (key, path) in named.flat_map(|(key, path)| [named_by(key, &path), vec![(key, path)]].concat()) {
            if SECRET_KEYS.iter().chain(&KUBECONFIG_SECRETS).any(|ending| key.ends_with(ending)) {
                if let Some(real) = path.canonicalize().ok().filter(|real| self.is_visible(real)) {
                    return Err(Error::Usage(format!(
                        "a confined command could read the secret {}; move it out of the command's directories, and correct `{key}` in {}{}",
                        real.display(),
                        if KUBECONFIG_SECRETS.contains(&key) { "the kubeconfig of " } else { "" },
                        file.display()
                    )));
                }
                self.check_links(&path)?;
            } else if key == "data_dir" {
                self.hide(&path)?;
            } else if (key.ends_with("_file") || key == "command" || key == "credential_process")
                && path.is_file()
            {
                self.make_read_only(&path);
            }
        }
        Ok(())
    }
}
