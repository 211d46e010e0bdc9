//! The Kubernetes API.
mod errors;
mod facts;
mod model;
mod policy;

use crate::{
    check::{Reader, etag::header},
    preset::{Description, Dialect, Facts, REJECTED_CREDENTIAL, Request, Rule},
    protocol::Protocol,
    request::Call,
    response::ClientFormat,
};
use facts::Fact;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, request::Parts};
use ringfence_protocol::{Problem, Scope};

pub(super) struct Kubernetes;

const DESCRIPTION: Description = Description {
    default_name: "k8s",
    usual_url: "https://kubernetes.default.svc",
    resources: "NAMESPACE/KIND/NAME",
    routes: include_str!("routes.toml"),
    policy: include_str!("policy.yaml"),
    facts: Fact::IN_ROUTES,
    effects: include_str!("effects.toml"),
    needs_url: true,
    has_private_ca: true,
    had_untracked_reads: true,
    ..Description::DEFAULT
};

impl Dialect for Kubernetes {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn read_facts(&self, request: Request<'_>) -> Result<Facts, Problem> {
        facts::read(request)
    }

    fn check_path(&self, _url: &str, _repository: Option<&str>) -> String {
        "/api".to_owned()
    }

    fn negotiate(&self, head: &mut Parts) {
        facts::decline_upgrade(head);
    }

    fn check_head(&self, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
        facts::check_head(path, headers)
    }

    fn error_format(&self, head: &Parts) -> Option<ClientFormat> {
        // Clients decode no `Status` at these paths.
        let path = head.uri.path();
        Some(if path.ends_with("/version") || path.contains("/openapi/") {
            errors::TEXT_FORMAT
        } else {
            errors::FORMAT
        })
    }

    fn client_format(&self, headers: &HeaderMap) -> Option<ClientFormat> {
        // client-go appends this to the name of its program.
        header(headers, "user-agent").contains(") kubernetes/").then_some(errors::FORMAT)
    }

    /// Every authenticated user may read `/api`.
    fn explain_forbidden(&self, _must_exist: bool) -> Option<&'static str> {
        Some(REJECTED_CREDENTIAL)
    }

    fn is_container(&self, rule: &Rule<'_>) -> bool {
        match rule.path {
            [_namespace, _kind] => true,
            [_namespace] => rule.is_general || rule.lists("merge mutate"),
            _ => false,
        }
    }

    fn misspelling(&self, path: &[&str]) -> Option<&'static str> {
        policy::misspelling(path)
    }

    fn missing_action(&self, rule: &Rule<'_>) -> Option<&'static str> {
        (rule.lists("patch") != rule.lists("update"))
            .then_some("`patch` and `update` can make the same change; list both")
    }
}

impl Protocol for Kubernetes {
    fn needs_resolving(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::SelectedObject)
    }

    /// A list that is limited to one name needs the permission for either its collection or that object.
    fn resolve<'a, 'c>(
        &'a self,
        _reader: Reader<'a>,
        call: &'a Call<'c>,
        allow: Option<&'a [Scope]>,
    ) -> BoxFuture<'a, Result<Call<'c>, Problem>> {
        Box::pin(async move {
            let collection = call.resource()?;
            if allow.is_none_or(|allow| allow.iter().any(|scope| scope.covers(&collection))) {
                return Ok(call.clone());
            }

            let mut facts = call.facts.clone();
            facts.replace(Fact::Object, call.facts.get(Fact::SelectedObject));
            call.with_facts(facts)
        })
    }

    /// The response to the write of a Secret is never stored.
    fn repeats_without_response(&self, call: &Call<'_>) -> bool {
        call.route.repeatable && call.method != Method::DELETE
    }
}
