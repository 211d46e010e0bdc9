//! The targets of a write: everything that it can change, as scopes for policy. Nothing here does I/O.
use crate::{
    preset::{
        EffectInput, Preset,
        effects::{ANY_SEGMENT, Effect, Values, path_of},
    },
    request::{Call, resource_id},
    syntax::headers::is_listed,
};
use ringfence_protocol::{
    Problem, Scope,
    api::{Actions, RuleCondition},
    gateway::WriteTarget,
};
use serde_json::{Value, json};

/// The targets that a request shows by itself.
#[derive(Default)]
pub(crate) struct Reach {
    pub(crate) targets: Vec<WriteTarget>,
    /// Whether the upstream could narrow them.
    pub(crate) needs_lookup: bool,
}

pub(crate) fn actions(names: &[&str]) -> Actions {
    Actions::new(names.iter().filter_map(|name| name.parse().ok()).collect()).unwrap_or(Actions::ANY)
}

/// Returns the start of the upstream's resources, which edited routes can change.
pub(crate) fn root<'a>(call: &'a Call<'_>) -> &'a str {
    let of_route = |route: &'a crate::config::Route| {
        ["/{object}", "/{bucket}", "/{repository}"].iter().find_map(|end| route.resource.strip_suffix(end))
    };
    call.upstream.routes.iter().find_map(of_route).unwrap_or(call.name)
}

/// Returns the scope of a name below `root`.
pub(crate) fn scope(root: &str, (name, is_subtree): (&str, bool)) -> Result<Scope, Problem> {
    let id = resource_id(&format!("{root}/{name}"))?;
    let segments = id.as_str().split('/').map(|segment| if segment == ANY_SEGMENT { "*" } else { segment });
    Ok(Scope::pattern(&segments.chain(is_subtree.then_some("**")).collect::<Vec<_>>().join("/"))
        .expect("a resource ID with wildcards is a pattern"))
}

/// Returns the members of the body and the query, and the action as a member of `$action`. One that has two values is `true`.
fn input_of(call: &Call<'_>, kind: EffectInput) -> Value {
    let is_parsed = matches!(kind, EffectInput::Body | EffectInput::Form);
    let body = if is_parsed { &call.body.bytes[..] } else { &[] };
    let is_json = body.trim_ascii_start().starts_with(b"{");
    let mut input = if is_json {
        ringfence_protocol::json::value_from_slice(body).unwrap_or_default()
    } else {
        json!({})
    };
    if !input.is_object()
        || (is_parsed
            && (call.body.spooled.is_some()
                || call.headers.contains_key("content-encoding")
                || body.starts_with(b"--")))
    {
        return true.into();
    }
    for (name, value) in form_urlencoded::parse(if is_json { &[] } else { body })
        .chain(form_urlencoded::parse(call.query().as_bytes()))
    {
        // Only the presence of a nested field matters.
        let first = name.split('[').next().unwrap_or_default();
        input[first] = if kind != EffectInput::QueryNames && input[first].is_null() && first == name {
            // A form has no types. In other APIs, these words can be names.
            let is_off = kind == EffectInput::Form && is_listed("0 false null", &value.to_lowercase());
            if is_off { false.into() } else { value.into() }
        } else {
            true.into()
        };
    }
    input["$action"] = json!({call.action().as_str(): true});
    input
}

/// Returns the targets of one row.
pub(crate) fn of_effect(
    call: &Call<'_>,
    effect: &Effect,
    input: &Value,
    values: &Values,
) -> Result<Vec<WriteTarget>, Problem> {
    let target = |(name, is_subtree): (String, bool)| {
        let target = WriteTarget::new(scope(root(call), (&name, is_subtree))?, effect.actions.clone());
        Ok(WriteTarget {
            conditions: effect.conditions.clone(),
            possible: effect.possible.clone(),
            is_unbounded: effect.unbounded,
            min_rule_segments: effect
                .min_rule_segments
                .and_then(|below| (root(call).split('/').count() + below).try_into().ok())
                .unwrap_or(0),
            ..target
        })
    };
    let mut targets =
        effect.names(input, values).into_iter().map(target).collect::<Result<Vec<_>, Problem>>()?;

    for (name, _) in effect.collections(input, values) {
        let collection = scope(root(call), (&name, false))?;
        // Otherwise the rule for the collection's subtree has already been matched.
        let is_elsewhere = targets.iter().all(|target| target.scope != collection);
        targets.extend(unnamed(call, collection.as_str()).map(|member| WriteTarget {
            actions: effect.actions.clone(),
            min_rule_segments: member.min_rule_segments - u8::from(is_elsewhere),
            ..member
        }));
    }
    Ok(targets)
}

/// Narrows `all`, the target for the files below `contents`, to one of them.
pub(crate) fn of_file(
    contents: &str,
    path: &str,
    is_deleted: bool,
    all: &WriteTarget,
) -> Option<WriteTarget> {
    Some(WriteTarget {
        scope: scope(contents, (path, false)).ok()?,
        actions: actions(&[if is_deleted { "delete" } else { "update" }]),
        conditions: Vec::from_iter(is_deleted.then_some(RuleCondition::Delete)),
        possible: Vec::new(),
        ..all.clone()
    })
}

/// Returns an object below `parent` whose name the upstream will choose. That is never a name that a rule spells out.
pub(crate) fn unnamed(call: &Call<'_>, parent: &str) -> Option<WriteTarget> {
    let scope = Scope::pattern(&format!("{parent}/~~new")).ok()?;
    // A wider rule has already been matched against the collection.
    let min_rule_segments = scope.segments().try_into().ok()?;
    Some(WriteTarget { min_rule_segments, ..WriteTarget::new(scope, actions(&[call.action().as_str()])) })
}

/// A create is sent to its collection, but the rules for the members apply too.
fn of_new_member(call: &Call<'_>) -> Option<WriteTarget> {
    let is_named = !call.route.creates || call.method == "PUT";
    if is_named { None } else { unnamed(call, call.resource().ok()?.as_str()) }
}

/// Returns the targets that the preset's table lists for a request. `found` has the values that were looked up.
pub(crate) fn of_table(call: &Call<'_>, preset: Preset, found: &Values) -> Result<Vec<WriteTarget>, Problem> {
    let (path, input, mut targets) = (
        path_of(preset, call.path()),
        std::cell::LazyCell::new(|| input_of(call, preset.description().effect_input)),
        Vec::from_iter(of_new_member(call)),
    );
    for effect in preset.effects() {
        let Some(mut values) = effect.lists(call.method.as_str(), &path) else { continue };
        values.extend(
            ["object", "repository"]
                .into_iter()
                .filter_map(|name| Some((name.to_owned(), call.facts.named(name).first()?.clone()))),
        );
        values.extend(found.clone());
        targets.extend(of_effect(call, effect, &input, &values)?);
    }
    Ok(targets)
}

pub(crate) fn of_request(call: &Call<'_>) -> Result<Vec<WriteTarget>, Problem> {
    call.upstream.preset.map_or_else(|| of_children(call), |preset| of_table(call, preset, &Values::new()))
}

/// Returns the children that a `WebDAV` request or a deletion takes along, if its resource has any.
pub(crate) fn of_children(call: &Call<'_>) -> Result<Vec<WriteTarget>, Problem> {
    let (own, mut targets) = (call.resource()?, Vec::from_iter(of_new_member(call)));
    for resource in [&own]
        .into_iter()
        .chain(call.further_resources().0)
        .filter(|_| call.write_rules(false).covers_children)
    {
        let deletes = call.method == "DELETE" || (call.method == "MOVE" && *resource == own);
        let conditions = Vec::from_iter(deletes.then_some(RuleCondition::Delete));
        let target = WriteTarget {
            conditions,
            ..WriteTarget::new(resource.scope(), actions(&[call.action().as_str()]))
        };
        // A trailing slash indicates a collection. Without one, only a rule for a child shows that there can be any.
        let is_unbounded = deletes
            && call.path().ends_with('/')
            && call.upstream.routes.iter().any(|route| route.method == "PROPFIND");
        let min_rule_segments =
            if is_unbounded { 0 } else { u8::try_from(target.scope.segments() + 1).unwrap_or(u8::MAX) };
        targets.extend(format!("{resource}/**").parse().map(|scope| WriteTarget {
            scope,
            is_unbounded,
            min_rule_segments,
            ..target.clone()
        }));
        targets.extend((deletes && call.method == "MOVE").then_some(target));
    }
    Ok(targets)
}
