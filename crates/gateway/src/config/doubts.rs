//! Warnings about transparent routes that may not describe their upstream correctly.
use super::{Parameter, ParameterType, Route, Upstream};
use crate::syntax::{
    template::{parameter_name, placeholders},
    verbs::{names_a_read, names_an_effect},
};
use std::collections::BTreeSet;

pub(crate) const NO_READ_TOOL: &str =
    "there is no read tool, so no lost update is detected; set `kind = \"read\"` on the tools that only read";
const MAX_EXAMPLES: usize = 3;

/// A test for a route, and the warning if it applies.
type Doubt<'a> = (&'a dyn Fn(&Route) -> bool, &'a str);

fn is_lowercase(route: &Route, name: &str) -> bool {
    matches!(route.params.get(name), Some(Parameter::Typed(ParameterType::Lowercase)))
}

/// Returns the resource template without the names of its placeholders.
fn shape(route: &Route) -> Vec<&str> {
    route.resource.split('/').map(|part| if part.contains('{') { "{}" } else { part }).collect()
}

/// Returns the segments of the resource up to each placeholder, and whether it ignores case.
fn case_rules(route: &Route) -> Vec<(Vec<&str>, bool)> {
    let names = route
        .resource
        .split('/')
        .enumerate()
        .filter_map(|(index, part)| Some((index, parameter_name(part)?)));
    let names = names.filter(|(_, name)| {
        !matches!(route.params.get(*name), Some(Parameter::Typed(ParameterType::Integer)))
    });
    names.map(|(index, name)| (shape(route)[..index].to_vec(), is_lowercase(route, name))).collect()
}

/// Returns one sentence for each kind of doubt, with the first routes that it applies to.
pub(super) fn of(upstream: &Upstream) -> Vec<String> {
    let routes = &upstream.routes;
    let shapes: Vec<_> = routes.iter().map(|route| (route, shape(route))).collect();
    let folded: BTreeSet<_> = routes.iter().flat_map(case_rules).filter(|rule| rule.1).collect();
    let is_collection = |route: &Route| {
        let member = [shape(route), vec!["{}"]].concat();
        shapes.iter().any(|(_, other)| *other == member)
    };
    let is_coarse = |route: &Route| {
        let (used, own) = (placeholders(&route.resource), shape(route));
        route.path.split('/').filter_map(parameter_name).any(|name| !used.iter().any(|it| it == name))
            && shapes
                .iter()
                .any(|(other, shape)| !other.is_read() && other.checks_stale_reads() && *shape == own)
    };
    let read: Vec<_> =
        shapes.iter().filter(|(route, _)| route.is_read() && route.checks_stale_reads()).collect();
    let is_unread = |route: &Route| {
        matches!(route.method.as_str(), "PUT" | "PATCH")
            && route.stale_check.is_none()
            && !route.creates
            && !read.is_empty()
            && !read.iter().any(|(_, other)| *other == shape(route))
    };
    let doubts: [Doubt<'_>; 6] = [
        (
            &is_unread,
            "no GET route has this resource, so a stale write passes; give the read of the same object the same `resource`, or set `stale_check`",
        ),
        (
            &|route| !route.is_read() && !route.creates && route.settle_ms.is_none(),
            "one 202, 5xx or timeout blocks the resource until a person resolves it; set `settle_ms`",
        ),
        (
            &|route| route.is_read() && route.kind.is_none() && names_an_effect(&route.path),
            "the path suggests an effect, but the route is a read; set `kind` to \"write\" or \"read\"",
        ),
        (
            &|route| {
                route.method == "POST"
                    && !route.is_read()
                    && !route.creates
                    && route.stale_check.is_none()
                    && is_collection(route)
            },
            "each call blocks its whole collection and makes reads of the members stale; if it makes a new object, set `creates = true`",
        ),
        (
            &|route| {
                case_rules(route)
                    .into_iter()
                    .any(|(before, ignores)| !ignores && folded.contains(&(before, true)))
            },
            "a parameter is \"lowercase\" on other routes but not here, so one object has two resource IDs",
        ),
        (
            &|route| {
                route.is_read()
                    && route.stale_check.is_none()
                    && route.checks_stale_reads()
                    && is_coarse(route)
            },
            "the resource leaves out a path parameter, so reading one object clears a stale read of another; add it, or set `stale_check`",
        ),
    ];
    doubts.into_iter().filter_map(|doubt| describe(routes, doubt)).collect()
}

/// Like [`of`], for the tools of an MCP upstream.
pub(super) fn of_tools(upstream: &Upstream) -> Vec<String> {
    let is_unpinned =
        |route: &Route| route.tool.as_ref().is_some_and(|name| upstream.tools[name].digest.is_none());
    let has_reads = upstream.routes.iter().any(|route| route.is_read() && route.checks_stale_reads());
    let may_read = |name: &String| upstream.tools[name].kind.is_none() && names_a_read(name);
    let doubts: [Doubt<'_>; 4] = [
        (
            &|route| has_reads && route.tool.as_ref().is_some_and(may_read),
            "the name suggests a read, but the tool counts as a write, so an update that is based on its result can be lost; set `kind` to \"read\" or \"write\"",
        ),
        (&|route| !has_reads && route.checks_stale_reads(), NO_READ_TOOL),
        (
            &is_unpinned,
            "without a `digest`, a restart of the gateway accepts a changed description; copy the digest from `ringfence gateway tools`",
        ),
        (
            &|route| !route.is_read() && !route.creates && route.settle_ms.is_none(),
            "one crash or timeout blocks the resource until a person resolves it; set `settle_ms`",
        ),
    ];
    let unused =
        upstream.tools.is_empty().then(|| "no tool is listed, so none is offered; add `tools`".to_owned());
    doubts.into_iter().filter_map(|doubt| describe(&upstream.routes, doubt)).chain(unused).collect()
}

fn describe(routes: &[Route], (applies, text): Doubt<'_>) -> Option<String> {
    let names: Vec<_> = routes.iter().filter(|it| applies(it)).map(Route::label).collect();
    let more = names.len().checked_sub(MAX_EXAMPLES).filter(|more| *more > 0);
    let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
    (!names.is_empty())
        .then(|| format!("{}{more}: {text}", names[..names.len().min(MAX_EXAMPLES)].join(", ")))
}
