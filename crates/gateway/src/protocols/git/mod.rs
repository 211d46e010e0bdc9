//! Git's smart HTTP protocol. `exec` also reads pushes, so their wire format is in `ringfence_syntax::git`.
pub(super) mod errors;
mod facts;
mod gzip;
mod lfs;
mod model;
pub(super) mod policy;

use crate::{
    check::{Reader, etag::header},
    preset::{CredentialKind, Description, Dialect, Facts, Framing, Request, Rule},
    protocol::Protocol,
    request::Call,
    response::ClientFormat,
    syntax::git::{serves, split_lfs},
};
use axum::response::Response;
use facts::Fact;
use futures_util::future::BoxFuture;
use http::{HeaderMap, request::Parts};
use ringfence_protocol::{Problem, Scope};

pub(super) struct Git;

const DESCRIPTION: Description = Description {
    default_name: "code",
    usual_url: "https://github.com",
    resources: "OWNER/REPOSITORY/refs/heads/BRANCH",
    routes: include_str!("routes.toml"),
    policy: include_str!("policy.yaml"),
    facts: Fact::IN_ROUTES,
    credential: CredentialKind::Basic,
    // GitHub has served a URL without `.git` only to git.
    user_agent: "git/ringfence-gateway",
    is_added_by_repository: true,
    has_refs: true,
    had_untracked_reads: true,
    ..Description::DEFAULT
};

impl Dialect for Git {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn read_facts(&self, request: Request<'_>) -> Result<Facts, Problem> {
        facts::read(request)
    }

    /// A public repository can be fetched with any credential, so this is the first request of a push.
    fn check_path(&self, _url: &str, repository: Option<&str>) -> String {
        format!("{}/info/refs?service=git-receive-pack", repository.unwrap_or("/ringfence/check.git"))
    }

    fn owns_path(&self, path: &str) -> Option<bool> {
        Some(serves(path))
    }

    fn framing(&self, head: &Parts) -> Option<Box<dyn Framing>> {
        Some(Box::new(gzip::Decoder::of(head)?))
    }

    fn error_format(&self, head: &Parts) -> Option<ClientFormat> {
        Some(if split_lfs(head.uri.path()).is_some() { errors::lfs_format() } else { errors::format() })
    }

    fn client_format(&self, headers: &HeaderMap) -> Option<ClientFormat> {
        header(headers, "user-agent").starts_with("git/").then(errors::format)
    }

    fn explain_forbidden(&self, must_exist: bool) -> Option<&'static str> {
        must_exist
            .then_some("the credential may not push to this repository; check the secret and its permissions")
    }

    fn adapt_policy(&self, policy: String, upstream: &str, repository: Option<&str>) -> String {
        policy::protect_main(&policy, upstream, repository)
    }

    fn is_container(&self, rule: &Rule<'_>) -> bool {
        policy::is_container(rule.path)
    }

    fn misspelling(&self, path: &[&str]) -> Option<&'static str> {
        policy::misspelling(path)
    }
}

/// Uses a repository's other name for a run that is allowed only that one.
fn under_allowed_name<'a>(call: &Call<'a>, allow: Option<&[Scope]>) -> Result<Call<'a>, Problem> {
    let Some(allow) = allow.filter(|_| call.facts.has(Fact::OtherName)) else { return Ok(call.clone()) };
    let is_allowed = |call: &Call<'_>| {
        call.resource().is_ok_and(|own| {
            allow.iter().any(|scope| scope.covers(&own) || scope.resource().starts_with(&format!("{own}/")))
        })
    };

    let renamed = facts::under_other_name(call)?;
    Ok(if !is_allowed(call) && is_allowed(&renamed) { renamed } else { call.clone() })
}

impl Protocol for Git {
    fn needs_resolving(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::OtherName) || lfs::Indirect::of(call).is_some()
    }

    fn resolve<'a, 'c>(
        &'a self,
        reader: Reader<'a>,
        call: &'a Call<'c>,
        allow: Option<&'a [Scope]>,
    ) -> BoxFuture<'a, Result<Call<'c>, Problem>> {
        Box::pin(async move {
            let named = under_allowed_name(call, allow)?;
            match lfs::Indirect::of(call) {
                Some(transfer) => transfer.resolve(reader, named).await,
                None => Ok(named),
            }
        })
    }

    fn serve_read<'a>(
        &'a self,
        reader: Reader<'a>,
        base_url: &'a str,
    ) -> BoxFuture<'a, Result<Option<Response>, Problem>> {
        Box::pin(async move {
            if reader.call().facts.has(Fact::LfsBatch) {
                lfs::batch(reader, base_url).await.map(Some)
            } else {
                // A transfer that is still indirect is for an object that the server already has.
                let upload = lfs::Indirect::of(reader.call()).filter(|_| !reader.call().method.is_safe());
                Ok(upload.map(|_| Response::default()))
            }
        })
    }
}
