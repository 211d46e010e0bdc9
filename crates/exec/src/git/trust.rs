//! Git's trust in the CA of the proxy, which must not replace the user's CAs for other hosts.
use super::{
    config::{self, Setting},
    routing::Router,
    shims,
};
use crate::{
    Error, Proxy,
    environment::{Variable, set},
    workspace::Workspace,
};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

const CA_FILE: &str = "GIT_SSL_CAINFO";
/// This name tells the shims that the user has not chosen the file, so that a setting takes precedence.
const DEFAULT_BUNDLE: &str = "git-default-ca.pem";

/// Installs the shims that choose the CAs for each connection. Returns the settings for a git that runs without them.
pub(super) fn configure(
    proxy: &Proxy,
    workspace: &Workspace,
    router: &Router<'_>,
    own: &[Setting],
    variables: &mut Vec<Variable>,
) -> Result<Vec<Setting>, Error> {
    let bundle = variables.extract_if(.., |(name, _)| *name == CA_FILE).find_map(|(_, bundle)| bundle);
    let mut bundle = PathBuf::from(bundle.unwrap_or_default());
    let is_default =
        workspace.inherited(CA_FILE).is_none_or(|file| Path::new(&file).ends_with(DEFAULT_BUNDLE));
    if is_default {
        let content = fs::read(&bundle).map_err(|error| Error::system("failed to read git's CAs", error))?;
        bundle = workspace.write(DEFAULT_BUNDLE, content)?;
    }

    let settings = with_all_spellings(router.overrides("sslcainfo", &bundle.to_string_lossy()));
    match shims::install(workspace, &bundle, proxy.ca_certificate(), &config::to_text(&settings)) {
        Ok(variable) => variables.push(variable),
        Err(error) => {
            tracing::debug!(%error, "git runs without shims, and keeps only the CAs that are known now");
        }
    }

    // Without a shim, the variable would override the user's setting for every host.
    let has_own_ca = own.iter().any(|(name, _)| name.ends_with(".sslcainfo"));
    if has_own_ca && !workspace.is_confined() && workspace.inherited(CA_FILE).is_none() {
        return Ok(settings);
    }
    variables.push(set(CA_FILE, bundle));
    Ok(Vec::new())
}

/// Git LFS chooses at random among keys that match a host equally well, so each of those must be overridden.
fn with_all_spellings(mut settings: Vec<Setting>) -> Vec<Setting> {
    for (name, value) in settings.clone() {
        let (_, url, key) = config::split(&name);
        let Some(host) = url.strip_prefix("https://").filter(|rest| !rest.contains('/')) else { continue };
        let has_port = ringfence_syntax::hosts::split(host).1.is_some();
        let endings: &[&str] = if has_port { &["/"] } else { &["/", ":443", ":443/"] };
        settings.extend(endings.iter().map(|ending| (format!("http.{url}{ending}.{key}"), value.clone())));
    }
    settings
}

/// Reads the CA file that the user's own git would trust for a URL.
pub(crate) fn users_ca(url: &str) -> Option<Vec<u8>> {
    let configured = || {
        let settings =
            config::read(Path::new("git"), &["--type=path", "--get-urlmatch", "http.sslcainfo", url]);
        // For a single key, git prints only its value.
        settings.into_iter().next().map(|(value, _)| value.into())
    };
    fs::read(env::var_os(CA_FILE).or_else(configured)?).ok()
}
