//! Git's trust in the CA of the proxy, which must not replace the user's CAs for other hosts.
use super::{config::Setting, routing::Router};
use crate::{
    Error, Proxy,
    environment::{Variable, set},
    workspace::{GIT_CAS, Workspace},
};
use std::{fs, path::Path};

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
    if workspace.is_confined() || workspace.inherited(CA_FILE).is_some() {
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
    Ok(router.overrides("sslcainfo", &bundle.to_string_lossy()))
}
