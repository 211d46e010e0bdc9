//! The table in a protocol's `effects.toml`, which states what else a request changes, so that the rules on those objects apply.
use super::Preset;
use crate::syntax::{
    headers::is_listed,
    template::{expand, split_parameter},
};
use ringfence_protocol::api::{Actions, RuleCondition};
use serde::Deserialize;
use serde_json::Value;
use std::{collections::BTreeMap, sync::OnceLock};

/// Stands for `*` until the names around it have been escaped. A name that equals it only widens the effect.
pub(crate) const ANY_SEGMENT: &str = "ringfence-any-segment";
/// Ends a name at a value that is not known and can have slashes.
const ANY_REST: &str = "/ringfence-any-rest";

/// Values by the name of their placeholder.
pub(crate) type Values = BTreeMap<String, String>;

/// One row of a table.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Effect {
    /// Each is `METHODS PATH`, or `mutation NAMES`. In a path, `*` and `{name}` match one segment, and `{*name}` one or more.
    requests: Vec<String>,
    /// Pointers into the body or the query, of which one must be set.
    #[serde(default)]
    if_set: Vec<String>,
    /// Equations `A=B` of templates. The row does not apply if one is known to hold.
    #[serde(default)]
    unless: Vec<String>,
    /// The number of segments below the upstream that a rule needs to apply. A wider one was not meant for this effect.
    pub(crate) min_rule_segments: Option<usize>,
    /// Templates of scopes below the upstream. `{a|b}` is the first of several values, each a name or a pointer.
    #[serde(default)]
    scopes: Vec<String>,
    /// Templates of the collections that gain a member whose name the server chooses.
    #[serde(default)]
    adds_to: Vec<String>,
    #[serde(default)]
    pub(crate) actions: Actions,
    #[serde(default)]
    pub(crate) conditions: Vec<RuleCondition>,
    #[serde(default)]
    pub(crate) possible: Vec<RuleCondition>,
    #[serde(default)]
    pub(crate) unbounded: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    #[serde(default)]
    effects: Vec<Effect>,
}

impl Preset {
    pub(crate) fn effects(self) -> &'static [Effect] {
        static TABLES: [OnceLock<Table>; Preset::ALL.len()] = [const { OnceLock::new() }; _];
        &TABLES[self.position()]
            .get_or_init(|| toml::from_str(self.description().effects).expect("a test loads every table"))
            .effects
    }
}

/// Returns the segments of a path as the tables write them.
pub(crate) fn path_of(preset: Preset, path: &str) -> Vec<String> {
    let mut segments = super::segments(path);
    let prefix = segments.first().map_or(0, |first| preset.dialect().prefix_segments(first));
    segments.split_off(prefix.min(segments.len()))
}

fn capture(pattern: &[&str], path: &[String]) -> Option<Values> {
    let Some((first, rest)) = pattern.split_first() else { return path.is_empty().then(Values::new) };
    let name = split_parameter(first).map(|(name, _)| name);
    path.first().filter(|segment| name.is_some() || *first == "*" || first.eq_ignore_ascii_case(segment))?;
    (1..=if first.starts_with("{*") { path.len() } else { 1 }).find_map(|length| {
        let mut values = capture(rest, &path[length..])?;
        values.extend(name.map(|name| (name.to_owned(), path[..length].join("/"))));
        Some(values)
    })
}

/// `true` stands for a value that the gateway cannot read, and so for everything in it.
fn member<'a>(input: &'a Value, pointer: &str) -> &'a Value {
    pointer.split('/').skip(1).fold(input, |value, name| if *value == true { value } else { &value[name] })
}

fn value_of(names: &str, input: &Value, values: &Values) -> Option<String> {
    for name in names.split('|') {
        let text = match name.starts_with('/').then(|| member(input, name)) {
            None => values.get(name).map_or("", String::as_str),
            Some(Value::Null) => "",
            Some(Value::Bool(false)) => "false",
            Some(value) => value.as_str()?,
        };
        if !text.is_empty() {
            return Some(text.to_owned());
        }
    }
    None
}

impl Effect {
    /// Returns the values in the path, if the row lists the request.
    pub(crate) fn lists(&self, method: &str, path: &[String]) -> Option<Values> {
        self.requests
            .iter()
            .filter_map(|request| request.split_once(' '))
            .filter(|(methods, _)| methods.split('|').any(|it| it == method))
            .find_map(|(_, pattern)| {
                if method == "mutation" {
                    is_listed(pattern, path.first()?).then(Values::new)
                } else {
                    capture(&pattern.split('/').collect::<Vec<_>>(), path)
                }
            })
    }

    /// Whether a looked-up value could exempt a request.
    pub(crate) const fn has_exceptions(&self) -> bool {
        !self.unless.is_empty()
    }

    /// Returns the name of each scope, and whether it is a subtree. A value that is not known could be any.
    pub(crate) fn names(&self, input: &Value, values: &Values) -> Vec<(String, bool)> {
        self.fill(&self.scopes, input, values)
    }

    /// Like [`Self::names`], for `adds_to`.
    pub(crate) fn collections(&self, input: &Value, values: &Values) -> Vec<(String, bool)> {
        self.fill(&self.adds_to, input, values)
    }

    fn fill(&self, templates: &[String], input: &Value, values: &Values) -> Vec<(String, bool)> {
        let is_set = |pointer: &String| {
            let value = member(input, pointer);
            !(value.is_null() || *value == false || *value == 0 || *value == "")
        };
        let name = |template: &String| {
            let plain = template.trim_end_matches("**").replace('*', ANY_SEGMENT);
            let Ok(name) = expand(&plain, |names| {
                let (value, is_repository) = (value_of(names, input, values), names.ends_with("repository"));
                let before = plain.split(&format!("{{{names}}}")).next().unwrap_or_default();
                // A request can name a ref with or without its prefix.
                let prefix = before.rfind("refs/").map_or("", |start| &before[start..]);
                Ok::<_, !>(match value {
                    Some(value) if is_repository => value.to_lowercase(),
                    Some(value) if names == "number" => value.trim_start_matches('0').to_owned(),
                    Some(value) => value.strip_prefix(prefix).unwrap_or(&value).to_owned(),
                    None if is_repository => format!("{ANY_SEGMENT}/{ANY_SEGMENT}"),
                    None => ANY_REST.to_owned(),
                })
            });
            name.split_once(ANY_REST).map_or_else(
                || (name.clone(), template.ends_with("**")),
                |(start, _)| (start.to_owned(), true),
            )
        };
        let known = |template| expand(template, |names| value_of(names, input, values).ok_or(())).ok();
        let is_exempt = self
            .unless
            .iter()
            .filter_map(|it| it.split_once('='))
            .any(|(left, right)| known(left).is_some() && known(left) == known(right));
        let applies = !is_exempt && (self.if_set.is_empty() || self.if_set.iter().any(is_set));
        templates.iter().filter(|_| applies).map(name).collect()
    }
}
