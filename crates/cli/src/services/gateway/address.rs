//! The URL of `gateway add`, which for git is that of a repository.
use crate::shared::{failure::Failure, output};
use http::Uri;
use percent_encoding::percent_decode_str;
use ringfence_gateway::Preset;
use std::process::Command;

/// A longer user name in a URL is a token, unless it is an email address, a phrase or the owner of the repository.
const MAX_USER_BYTES: usize = 24;
const URL_ADVICE: &str = "add the repository's URL: ringfence gateway add git https://HOST/OWNER/NAME.git";
const BITBUCKET_USER: &str = "x-bitbucket-api-token-auth";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Address {
    /// The upstream's base URL, if it is not the preset's usual one.
    pub(super) url: Option<String>,
    pub(super) user: Option<String>,
    /// The path of the git repository.
    pub(super) repository: Option<String>,
    has_secret: bool,
    /// Whether the URL was derived from one for SSH.
    is_guess: bool,
}

fn origin() -> Option<String> {
    let output = Command::new("git").args(["remote", "get-url", "--push", "origin"]).output().ok()?;
    String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
}

/// The global cluster is found in any repository, including one on a host that was never added to it.
pub(crate) fn warn_of_other_host(gateway: &ringfence_exec::Gateway) {
    let servers: Vec<_> =
        gateway.upstreams().iter().filter(|it| it.preset.as_deref() == Some(Preset::Git.name())).collect();
    let Some(url) = origin().filter(|_| !servers.is_empty()) else { return };
    let Some(host) = Address::parse(Preset::Git, &url).and_then(|address| address.host()) else { return };

    let is_named = |name: &str| name == host || url.split(['@', ':', '/']).any(|part| part == name);
    if !servers.iter().flat_map(|server| server.names()).any(is_named) {
        output::note(&format!(
            "warning: `origin` is not protected, because no upstream has the host {host}; run `ringfence gateway add git --global` here"
        ));
    }
}

impl Address {
    /// No error quotes the URL, because it may contain a secret.
    pub(super) fn choose(preset: Preset, given: Option<&str>) -> Result<Self, Failure> {
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        let origin =
            preset.is_added_by_repository().then(origin).flatten().map(|url| Self::parse(preset, &url));
        match &origin {
            Some(Some(origin)) if origin.has_secret => output::note(
                "warning: the URL of `origin` contains a credential, with which a command can bypass the gateway; remove it with `git remote set-url`",
            ),
            Some(None) if given.is_some() => {
                output::note(
                    "warning: `origin` is not protected, because it is neither an HTTP nor an SSH URL",
                );
            }
            Some(Some(origin))
                if origin.is_guess
                    && given
                        .and_then(|url| Self::parse(preset, url))
                        .is_some_and(|it| it.host() != origin.host()) =>
            {
                output::note(
                    "warning: this upstream does not protect `origin`, whose SSH URL has another host name; if it is the same server, give `origin` the HTTPS URL",
                );
            }
            Some(_) | None => {}
        }
        match (given.map(|url| Self::parse(preset, url)), origin) {
            (Some(Some(address)), _) if address.has_secret => usage(
                "the URL contains a credential; remove it, and give the secret at the prompt or on standard input",
            ),
            (Some(Some(address)), _) | (None, Some(Some(address))) => Ok(address),
            (Some(None), _) => usage("the URL must be http(s)://host[:port][/path]"),
            (None, Some(None)) => usage(&format!(
                "`origin` cannot be used, because it is neither an HTTP nor an SSH URL; {URL_ADVICE}"
            )),
            (None, None) if preset.is_added_by_repository() => usage(
                "there is no git remote `origin` here; add the repository's URL: ringfence gateway add git https://HOST/OWNER/NAME.git",
            ),
            (None, None) if preset.needs_url() => {
                usage(&format!("add the server's URL: ringfence gateway add {preset} https://HOST"))
            }
            (None, None) => Ok(Self::default()),
        }
    }

    fn host(&self) -> Option<String> {
        Some(self.url.as_ref()?.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned())
    }

    pub(super) fn explain_guess(&self) {
        if let Some(url) = self.url.as_ref().filter(|_| self.is_guess) {
            output::note(&format!(
                "note: {url} was derived from an SSH URL; if the server has another address, {URL_ADVICE}"
            ));
        }
    }

    fn parse(preset: Preset, text: &str) -> Option<Self> {
        if preset.is_added_by_repository()
            && let Some(url) = ringfence_exec::git::https_url(text.trim())
        {
            return Some(Self { is_guess: true, ..Self::parse(preset, &url)? });
        }

        let url: Uri = text.trim().parse().ok().filter(|_| !text.contains(['?', '#']))?;
        let scheme = url.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
        let (authority, path) = (url.authority()?.as_str(), url.path().trim_end_matches('/'));
        let (credential, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let user = percent_decode_str(credential.split(':').next()?).decode_utf8().ok()?;
        let is_phrase =
            user.split('-').all(|word| word.len() < 16 && word.bytes().all(|byte| byte.is_ascii_lowercase()));
        let is_token = user.len() > MAX_USER_BYTES
            && !user.contains('@')
            && !is_phrase
            && path.split('/').nth(1) != Some(&user);
        let (base, repository) = if preset.is_added_by_repository() { ("", path) } else { (path, "") };
        Some(Self {
            url: Some(format!("{scheme}://{}{base}", host.to_ascii_lowercase())),
            user: (!user.is_empty() && !is_token)
                .then(|| user.into_owned())
                .or_else(|| (host == "bitbucket.org").then(|| BITBUCKET_USER.to_owned())),
            is_guess: false,
            repository: (!repository.is_empty()).then(|| repository.to_owned()),
            has_secret: is_token || credential.contains(':'),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_url_names_the_host_the_user_and_the_repository() {
        let Address { url, user, repository, has_secret, .. } =
            Address::parse(Preset::Git, "HTTPS://a%40b@Git.test:8443/Acme/app.git/\n").unwrap();
        assert_eq!(
            [url, user, repository].map(Option::unwrap),
            ["https://git.test:8443", "a@b", "/Acme/app.git"]
        );
        assert!(!has_secret);
    }

    #[test]
    fn a_token_in_a_url_never_becomes_the_user() {
        let address = Address::parse(Preset::Git, &format!("https://{}@git.test/a", "t".repeat(40))).unwrap();
        assert_eq!((address.user, address.has_secret), (None, true));
    }

    #[test]
    fn other_transports_are_rejected() {
        for url in ["ext::run app", "/srv/app.git", "git.test"] {
            assert_eq!(Address::parse(Preset::Git, url), None, "{url}");
        }
    }
}
