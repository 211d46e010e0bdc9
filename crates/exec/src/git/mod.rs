//! The settings that send git to the gateway, whatever the spelling of a remote and the user's configuration.
pub(crate) mod config;
mod remote;
mod routing;
mod shims;
mod ssh;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod trust;

pub use tree::{linked_worktree, tree_identity, working_tree};

use crate::{
    Error, Proxy,
    environment::{Variable, set},
    workspace::Workspace,
};
use remote::SshRemote;
use routing::Router;
use std::{collections::BTreeMap, ffi::OsString, path::Path};

const PARAMETERS: &str = "GIT_CONFIG_PARAMETERS";

/// Returns the usual HTTPS URL of a repository that is given by its SSH URL.
#[must_use]
pub fn https_url(url: &str) -> Option<String> {
    let remote = SshRemote::parse(url)?;
    let host = ssh::resolve(remote.host, &config::read(Path::new("git"), &["--list"]));
    Some(format!("https://{}/{}", remote::web_host(&host), remote.web_path(&host)?))
}

/// Writes git's settings, and adds the variables that select them. Warns of each remote that stays unprotected.
pub(crate) fn configure(
    proxy: &Proxy,
    workspace: &Workspace,
    variables: &mut Vec<Variable>,
) -> Result<(), Error> {
    let own = workspace.git.as_ref().map(|git| config::read(git, &["--list"])).unwrap_or_default();
    let mut router = Router::new(
        proxy.gateway().upstreams(),
        &own,
        std::env::args_os().filter_map(|word| word.into_string().ok()),
    );
    router.keeps_ssh = proxy.keeps_ssh();

    if router.servers().next().is_some() {
        router.aliases = ssh::aliases();
        // An earlier confined command may have chosen the program, which must not run outside.
        if !workspace.is_confined() {
            let resolved: BTreeMap<_, _> = router
                .ssh_hosts()
                .into_iter()
                .map(|host| (host.clone(), ssh::resolve(&host, &own)))
                .collect();
            router.aliases.extend(resolved);
        }
        variables.extend(ssh::wrapper(router.servers().flat_map(|server| server.names()), &own, workspace)?);
    }

    let mut settings = router.rewrites();
    for url in router.unprotected(&settings) {
        let remedy = if router.keeps_ssh {
            "remove --keep-ssh to protect it"
        } else {
            "give the remote its HTTPS URL, and remove any `insteadOf` for that"
        };
        (workspace.notify)(&format!(
            "ringfence: warning: {url} is not protected, because git reaches it without the gateway; {remedy}"
        ));
    }
    if router.maps_ssh() {
        proxy.note_ssh_remotes();
    }
    if !workspace.is_confined() {
        report_limits(&router, workspace);
    }

    // Git would otherwise store the proxy's password with those of its user.
    settings.push((format!("credential.http://127.0.0.1:{}.helper", proxy.port()), String::new()));
    settings.extend(router.overrides("proxy", proxy.url()));
    settings.extend(router.other_overrides(proxy.url()));

    settings.extend(trust::configure(proxy, workspace, &router, &own, variables)?);

    let file = workspace.write("git-routes", config::to_text(&settings))?;
    let mut parameters = workspace.inherited(PARAMETERS).unwrap_or_default();
    let separator = if parameters.is_empty() { "" } else { " " };
    parameters
        .push(OsString::from(format!("{separator}{}", quoted(&format!("include.path={}", file.display())))));
    variables.push(set(PARAMETERS, parameters));
    Ok(())
}

/// Names what these settings cannot reach. A confined command has no other way to the server.
fn report_limits(router: &Router<'_>, workspace: &Workspace) {
    if router.maps_ssh() {
        (workspace.notify)(
            "note: only git itself takes an SSH remote to the gateway; to protect libraries such as libgit2 too, give the remote its HTTPS URL",
        );
    }

    let Some(git) = workspace.git.as_ref().filter(|_| router.servers().next().is_some()) else { return };
    for file in tree::proxy_settings_below() {
        if router.is_overridden_by(&config::read(git, &["--list", "--file", &file.to_string_lossy()])) {
            (workspace.notify)(&format!(
                "ringfence: warning: a clone is not protected, because {} gives it its own proxy; start `exec` inside that clone",
                file.to_string_lossy().escape_debug()
            ));
        }
    }
}

/// Quotes a word for a shell, in the only form that git's own parser takes.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
