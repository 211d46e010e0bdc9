//! Git's trust in the CA of the proxy, which must not replace the user's CAs for other hosts.
use super::{
    config::{self, Setting},
    routing::Router,
};
use crate::{
    Error, Proxy,
    environment::{Variable, set},
    workspace::{GIT_CAS, Workspace},
};
use std::{env, fs, path::Path};

const COUNT: &str = "GIT_CONFIG_COUNT";
const CA_FILE: &str = "GIT_SSL_CAINFO";
const CA_DIRECTORY: &str = "GIT_SSL_CAPATH";

/// Replaces the variable for the CA file with settings for the protected hosts, which it returns.
///
/// That variable would override an `sslCAInfo` for any host, also one that git finds only later.
pub(super) fn configure(
    proxy: &Proxy,
    workspace: &Workspace,
    router: &Router<'_>,
    own: &[Setting],
    variables: &mut Vec<Variable>,
) -> Result<Vec<Setting>, Error> {
    if workspace.is_confined() || workspace.inherited(CA_FILE).is_some() || is_outranked(router) {
        return Ok(Vec::new());
    }
    let bundle = variables
        .extract_if(.., |(name, _)| *name == CA_FILE)
        .find_map(|(_, bundle)| bundle)
        .unwrap_or_default();

    // The settings do not apply after a redirect from another host, or in a hook that clears git's variables.
    // A directory of CAs covers those cases, and only adds to the file.
    let has_own_directory = own.iter().any(|(name, _)| name.ends_with(".sslcapath"))
        || workspace.inherited(CA_DIRECTORY).is_some_and(|path| !Path::new(&path).ends_with(GIT_CAS));
    if !has_own_directory {
        let directory = workspace.directory().join(GIT_CAS);
        fs::create_dir(&directory)
            .and_then(|()| fs::copy(&bundle, directory.join(proxy.ca_hashed_name())))
            .map_err(|error| Error::system("failed to create git's directory of CAs", error))?;
        variables.push(set(CA_DIRECTORY, directory));
    }

    let settings = router.overrides("sslcainfo", &bundle.to_string_lossy());
    variables.extend(numbered_include(workspace, &workspace.write("git-trust", config::to_text(&settings))?));
    Ok(settings)
}

/// Whether the command line sets a CA file for a protected host, which only the variable overrides.
fn is_outranked(router: &Router<'_>) -> bool {
    env::args_os().any(|word| {
        let word = word.to_string_lossy().to_ascii_lowercase();
        let setting = word.strip_prefix("http.").and_then(|rest| rest.split_once(".sslcainfo="));
        setting.is_some_and(|(url, _)| router.is_proxied(url))
    })
}

/// Includes a file through the variables that pre-commit keeps when it clears git's others.
fn numbered_include(workspace: &Workspace, file: &Path) -> [Variable; 3] {
    let count: u64 =
        workspace.inherited(COUNT).and_then(|count| count.to_str()?.parse::<u32>().ok()).unwrap_or(0).into();
    [
        set(COUNT, (count + 1).to_string()),
        set(format!("GIT_CONFIG_KEY_{count}").leak(), "include.path"),
        set(format!("GIT_CONFIG_VALUE_{count}").leak(), file),
    ]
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
