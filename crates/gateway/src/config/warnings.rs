//! Settings that are valid, but probably not what the operator wants.
use super::{
    Auth, Config, GUESS, Route, Upstream, VersionSource,
    auth::{Basic, Oauth2},
    doubts, read_secret,
};
use crate::mask::MIN_SECRET_BYTES;
use std::collections::BTreeSet;

const MIN_RANDOM_BYTES: usize = 12;
/// A word or a number needs more characters than mixed text.
const MIN_UNIFORM_BYTES: usize = 20;
const MIN_DISTINCT_BYTES: usize = 6;

fn is_guessable(secret: &str, auth: Option<&Auth>) -> bool {
    let stem = secret.trim_end_matches(|character: char| !character.is_ascii_alphabetic());
    let is_word = stem.bytes().skip(1).all(|byte| byte.is_ascii_lowercase() || b"-_ ".contains(&byte));
    secret.len() < MIN_RANDOM_BYTES
        || (is_word && secret.len() < MIN_UNIFORM_BYTES)
        || BTreeSet::from_iter(secret.bytes()).len() < MIN_DISTINCT_BYTES
        || matches!(auth, Some(Auth::Basic(Basic { username: name, .. }) | Auth::Oauth2(Oauth2 { client_id: name, .. })) if name == secret)
}

/// HTTP's grammar allows punctuation in a method, but no registered method has any except `-`.
fn misspelled_method(route: &Route) -> Option<String> {
    let Route { method, path, .. } = route;
    let is_word =
        method.split('-').all(|part| !part.is_empty() && part.bytes().all(|it| it.is_ascii_alphabetic()));
    (!is_word && route.exec.is_none() && route.tool.is_none()).then(|| {
        format!("`{method}` is not a known HTTP method, so the route for {path} matches no ordinary request; correct its `method`")
    })
}

/// Finds the settings under which a lost update passes.
fn unprotected(upstream: &Upstream) -> Option<&'static str> {
    let is_hidden = |route: &Route| {
        route.is_read()
            && route.stale_check == Some(false)
            && ["{repository}", "{object}", "{folder}"].iter().any(|end| route.resource.ends_with(end))
    };
    (upstream.description().had_untracked_reads && upstream.routes.iter().any(is_hidden)).then_some(
        "routes with `stale_check = false` hide reads that the preset tracks, so lost updates can pass; remove that key, \
         or print the routes again with `ringfence gateway init`",
    )
}

impl Config {
    /// Returns one sentence for each doubtful setting. None of them quotes a secret.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(first) = self.guesses.first() {
            warnings.push(format!(
                "{} of the draft's guesses are not reviewed, starting at line {first}; check the setting below each \
                 `{GUESS}` comment, and delete the comment",
                self.guesses.len()
            ));
        }
        for (name, upstream) in &self.upstreams {
            for file in upstream.secret_files() {
                let problem = match read_secret(&file) {
                    Ok(secret) if secret.len() < MIN_SECRET_BYTES => {
                        "guessable, and too short to be masked in responses"
                    }
                    Ok(secret) if is_guessable(&secret, upstream.auth.as_ref()) => {
                        "guessable: ordinary data that contains it is masked, which also reveals it"
                    }
                    Ok(_) | Err(_) => continue,
                };
                warnings.push(format!(
                    "upstreams.{name}: the secret in {} is {problem}; replace it with a long random one",
                    file.display()
                ));
            }
            warnings.extend(unprotected(upstream).map(|gap| format!("upstreams.{name}: {gap}")));
            warnings.extend(
                upstream
                    .routes
                    .iter()
                    .filter_map(misspelled_method)
                    .map(|it| format!("upstreams.{name}: {it}")),
            );
            // The doubts are about routes that were written without knowledge of the protocol.
            if upstream.preset.is_some() {
                continue;
            }
            if upstream.is_transparent() {
                let doubts =
                    if upstream.mcp.is_some() { doubts::of_tools(upstream) } else { doubts::of(upstream) };
                warnings.extend(doubts.into_iter().map(|doubt| format!("upstreams.{name}: {doubt}")));
                continue;
            }
            if upstream.object_store().is_some()
                && upstream.routes.iter().any(|route| route.version_source() == VersionSource::Gateway)
            {
                warnings.push(format!(
                    "upstreams.{name}: the gateway replaces the ETags of S3, which breaks multipart uploads; set \
                     `version.source = \"header\"`"
                ));
            }
            if upstream.routes.iter().any(|route| route.headers.iter().any(|header| header == "*")) {
                warnings.push(format!(
                    "upstreams.{name}: `*` alone in `headers` forwards nothing; list names, or prefixes such as `x-amz-*`"
                ));
            }
        }
        warnings
    }
}
