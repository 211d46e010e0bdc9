//! GitHub's REST and GraphQL APIs.
pub(super) mod errors;
mod facts;
mod links;
mod model;
mod policy;

use crate::{
    check::Reader,
    preset::{Description, Dialect, EffectInput, Facts, Request, Rule},
    protocol::Protocol,
    request::Call,
    response::ClientFormat,
    syntax::git::is_download,
};
use facts::Fact;
use futures_util::future::BoxFuture;
use http::{HeaderMap, request::Parts};
use ringfence_protocol::{Problem, Scope};

pub(super) struct Github;

const DESCRIPTION: Description = Description {
    default_name: "github",
    usual_url: "https://api.github.com",
    resources: "OWNER/REPOSITORY/issues/NUMBER",
    routes: include_str!("routes.toml"),
    policy: include_str!("policy.yaml"),
    facts: Fact::IN_ROUTES,
    effects: include_str!("effects.toml"),
    effect_input: EffectInput::Body,
    has_refs: true,
    parses_every_body: true,
    ..Description::DEFAULT
};

impl Dialect for Github {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn read_facts(&self, request: Request<'_>) -> Result<Facts, Problem> {
        facts::read(request)
    }

    fn check_path(&self, url: &str, _repository: Option<&str>) -> String {
        if url.contains("://api.") { "/rate_limit" } else { "/api/v3/rate_limit" }.to_owned()
    }

    fn disowns_path(&self, path: &str) -> bool {
        is_download(path)
    }

    /// GitHub Enterprise Server has `/api/v3` and `/api/uploads`.
    fn prefix_segments(&self, first_segment: &str) -> usize {
        if first_segment.eq_ignore_ascii_case("api") { 2 } else { 0 }
    }

    fn error_format(&self, _head: &Parts) -> Option<ClientFormat> {
        Some(errors::FORMAT)
    }

    fn url_error(&self, url: &str) -> Option<&'static str> {
        url.ends_with("/api/v3").then_some("GraphQL is outside `/api/v3`; remove that path from `url`")
    }

    fn is_container(&self, rule: &Rule<'_>) -> bool {
        policy::is_container(rule)
    }

    fn misspelling(&self, path: &[&str]) -> Option<&'static str> {
        policy::misspelling(path)
    }
}

impl Protocol for Github {
    fn needs_resolving(&self, call: &Call<'_>) -> bool {
        model::is_graphql(call)
    }

    fn resolve<'a, 'c>(
        &'a self,
        reader: Reader<'a>,
        call: &'a Call<'c>,
        allow: Option<&'a [Scope]>,
    ) -> BoxFuture<'a, Result<Call<'c>, Problem>> {
        Box::pin(model::resolve(reader, call, allow))
    }

    fn adapt_redirect<'a>(&'a self, reader: Reader<'a>, headers: &'a mut HeaderMap) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            links::name_redirect(reader, headers).await;
        })
    }

    fn adapt_links(&self, call: &Call<'_>, headers: &mut HeaderMap) {
        links::name_repository(headers, &call.target);
    }
}
