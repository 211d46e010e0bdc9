//! The starter policy of each preset, and the usual ways in which a rule matches none of its writes.
use super::Preset;
use crate::syntax::headers::is_listed;
use ringfence_protocol::api::{PolicyRule, RuleCondition};
use std::collections::BTreeSet;

/// A policy rule, as a protocol reviews it.
pub(crate) struct Rule<'a> {
    /// The segments of its scope below the upstream's name.
    pub(crate) path: &'a [&'a str],
    /// Whether it has neither `actions` nor `when`. A rule for particular writes of a container may mean only that object.
    pub(crate) is_general: bool,
    actions: &'a [&'a str],
}

impl Rule<'_> {
    /// Whether the rule lists one of these actions, which are separated by spaces.
    pub(crate) fn lists(&self, actions: &str) -> bool {
        self.actions.iter().any(|action| is_listed(actions, action))
    }
}

impl Preset {
    /// Returns a policy as YAML, under which ordinary work flows and destructive work needs a person.
    #[must_use]
    pub fn starter_policy(self, upstream: &str) -> String {
        self.description().policy.replace("{upstream}", upstream)
    }

    /// Returns the starter policy, led by rules for the main branches of the server that has `repository`.
    #[must_use]
    pub fn starter_policy_for(self, upstream: &str, repository: Option<&str>) -> String {
        self.dialect().adapt_policy(self.starter_policy(upstream), upstream, repository)
    }

    /// Explains why a rule for an upstream of this preset holds less than it seems to.
    #[must_use]
    pub fn rule_warnings(self, rule: &PolicyRule) -> Vec<String> {
        let path: Vec<_> = rule.scope.resource().split('/').skip(1).collect();
        let actions: Vec<_> =
            rule.actions.list().unwrap_or_default().iter().map(|action| action.as_str()).collect();
        let is_general = rule.actions.list().is_none() && rule.when.is_none();
        let (dialect, reviewed) = (self.dialect(), Rule { path: &path, is_general, actions: &actions });

        let (known, mut warnings) = (self.write_actions(), Vec::new());
        for action in actions.iter().filter(|action| !known.contains(**action)) {
            warnings.push(if is_listed("force conflict discard", action) {
                format!("`{action}` is a condition; write `when: [{action}]`")
            } else {
                format!(
                    "the preset has no write `{action}`; choose among {}",
                    Vec::from_iter(known.clone()).join(", ")
                )
            });
        }

        if !rule.scope.is_subtree() && (path.is_empty() || dialect.is_container(&reviewed)) {
            warnings.push(format!("it covers nothing below it; write `{}/**`", rule.scope));
        }
        warnings.extend(dialect.misspelling(&path).map(str::to_owned));

        if rule.when.as_deref() == Some(&[RuleCondition::Discard]) && !self.description().has_refs {
            warnings.push("only the update of a git ref can discard commits".to_owned());
        }
        if rule.when.as_deref() == Some(&[RuleCondition::Force]) && !self.description().has_refs {
            warnings.push("only the update of a git ref can be forced".to_owned());
        }
        warnings.extend(dialect.missing_action(&reviewed).map(str::to_owned));
        warnings
    }

    fn write_actions(self) -> BTreeSet<String> {
        let data: toml::Table = toml::from_str(&self.data("")).expect("a test loads every preset");
        let writes =
            data["routes"].as_array().into_iter().flatten().filter(|route| route.get("kind").is_none());
        writes.filter_map(|route| Some(route.get("action")?.as_str()?.to_owned())).collect()
    }
}
