//! The starter policy of each preset, and the usual ways in which a rule matches none of its writes.
use super::Preset;
use crate::syntax::headers::is_listed;
use ringfence_protocol::api::{PolicyRule, RuleCondition};
use std::collections::BTreeSet;

/// The kinds of Kubernetes that have no API group.
const CORE_KINDS: &str = "_paths bindings configmaps endpoints events limitranges namespaces nodes persistentvolumeclaims \
    persistentvolumes pods podtemplates replicationcontrollers resourcequotas secrets serviceaccounts services";

impl Preset {
    /// Returns a policy as YAML, under which ordinary work flows and destructive work needs a person.
    #[must_use]
    pub fn starter_policy(self, upstream: &str) -> String {
        let text = match self {
            Self::S3 => include_str!("data/policies/s3.yaml"),
            Self::Git => include_str!("data/policies/git.yaml"),
            Self::Kubernetes => include_str!("data/policies/kubernetes.yaml"),
            Self::Terraform => include_str!("data/policies/terraform.yaml"),
            Self::Github => include_str!("data/policies/github.yaml"),
            Self::Stripe => include_str!("data/policies/stripe.yaml"),
        };
        text.replace("{upstream}", upstream)
    }

    /// Returns the starter policy, led by rules for git repositories that are as deep in the server as `repository`.
    #[must_use]
    pub fn starter_policy_for(self, upstream: &str, repository: Option<&str>) -> String {
        let general = self.starter_policy(upstream);
        if self != Self::Git {
            return general;
        }
        let depth =
            repository.map_or(2, |path| path.split('/').filter(|part| !matches!(*part, "" | ".git")).count());
        let branches = format!("{upstream}/{}refs/heads", "*/".repeat(depth));
        let rules = ["main", "master"]
            .map(|name| format!("  - {{scope: \"{branches}/{name}\", when: [force, delete], deny: true}}\n"));
        general.replace(&format!("{upstream}/*/*/refs/heads"), &branches).replacen(
            "rules:\n",
            &format!("rules:\n  # No agent may rewrite or delete the main branch.\n{}", rules.concat()),
            1,
        )
    }

    /// Explains why a rule for an upstream of this preset holds less than it seems to.
    #[must_use]
    pub fn rule_warnings(self, rule: &PolicyRule) -> Vec<String> {
        let path: Vec<_> = rule.scope.resource().split('/').skip(1).collect();
        let known = self.write_actions();
        let named: Vec<_> =
            rule.actions.list().unwrap_or_default().iter().map(|action| action.as_str()).collect();
        let unknown = named.iter().filter(|action| !known.contains(**action));
        let mut warnings: Vec<_> = unknown
            .map(|action| {
                if is_listed("force conflict", action) {
                    return format!("`{action}` is a condition; write `when: [{action}]`");
                }
                format!(
                    "the preset has no write `{action}`; choose among {}",
                    Vec::from_iter(known.clone()).join(", ")
                )
            })
            .collect();
        let is_narrow = !rule.scope.is_subtree()
            && self.is_container(&path, rule)
            && !matches!(path[..], [_, _, "main" | "master"]);
        warnings.extend(is_narrow.then(|| format!("it covers nothing below it; write `{}/**`", rule.scope)));
        warnings.extend(self.misspelling(&path).map(str::to_owned));
        if rule.when.as_deref() == Some(&[RuleCondition::Force]) && !matches!(self, Self::Git | Self::Github)
        {
            warnings.push("only the update of a git ref can be forced".to_owned());
        }
        if self == Self::Kubernetes && named.contains(&"patch") != named.contains(&"update") {
            warnings.push("`patch` and `update` can make the same change; list both".to_owned());
        }
        warnings
    }

    fn write_actions(self) -> BTreeSet<String> {
        let data: toml::Table = toml::from_str(&self.data("")).expect("a test loads every preset");
        let writes =
            data["routes"].as_array().into_iter().flatten().filter(|route| route.get("kind").is_none());
        writes.filter_map(|route| Some(route.get("action")?.as_str()?.to_owned())).collect()
    }

    /// A rule for particular writes of a bucket, a namespace or a repository may mean only that object.
    fn is_container(self, path: &[&str], rule: &PolicyRule) -> bool {
        let is_general = rule.actions.list().is_none() && rule.when.is_none();
        let names =
            |list| rule.actions.list().into_iter().flatten().any(|action| is_listed(list, action.as_str()));
        match (self, path) {
            (Self::Github, ["_graphql", _]) => false,
            (_, [])
            | (Self::Git | Self::Github, [.., "refs"] | [.., "refs", "heads" | "tags"] | [_])
            | (Self::Kubernetes, [_, _]) => true,
            (Self::Git, _) => !path.contains(&"refs"),
            (Self::S3, [_]) => is_general || names("put delete"),
            (Self::Kubernetes, [_]) | (Self::Github, [_, _]) => is_general || names("merge mutate"),
            (Self::Stripe, [_]) => names("update delete"),
            _ => false,
        }
    }

    fn misspelling(self, path: &[&str]) -> Option<&'static str> {
        let has_capitals = |parts: &[&str]| parts.concat().contains(char::is_uppercase);
        let repository = if self == Self::Git {
            path.split(|part| *part == "refs").next()?
        } else {
            &path[..path.len().min(2)]
        };
        Some(match (self, path) {
            (Self::Github, ["_graphql", ..]) => return None,
            (Self::Git | Self::Github, _) if has_capitals(repository) => {
                "the name of a repository is in lowercase here, whatever its real spelling"
            }
            (Self::Git | Self::Github, _) if repository.iter().any(|part| part.ends_with(".git")) => {
                "the name of a repository has no `.git` here; remove it"
            }
            (Self::Git | Self::Github, ["*", "refs", ..])
            | (Self::Github, [_, "refs", "heads" | "tags", ..]) => {
                "`*` is one segment, so write `*/*` for every `OWNER/NAME`"
            }
            (Self::Git, [_, "refs", "heads" | "tags", ..]) => return None,
            (
                Self::Git | Self::Github,
                [_, _, "branches" | "heads" | "main" | "master", ..]
                | [_, _, "git", "refs", ..]
                | [.., "refs", "main" | "master"]
                | [.., "refs", "head", _],
            ) => "a branch is `refs/heads/NAME`",
            (Self::Github, [_, _, "pulls", number, ..])
                if *number == "*" || number.parse::<u64>().is_ok() =>
            {
                "a pull request is `issues/NUMBER`"
            }
            (Self::Github, ["repos", _, _, ..]) => "a repository is `OWNER/NAME`, without `repos`",
            (Self::Kubernetes, ["namespaces", ..] | ["_cluster", "namespaces", _, ..]) => {
                "a namespace is the segment after the upstream's name"
            }
            (Self::Kubernetes, [namespace, "nodes" | "persistentvolumes", ..])
                if !matches!(*namespace, "*" | "_cluster") =>
            {
                "this kind has no namespace; write `_cluster` in its place"
            }
            (
                Self::Stripe,
                [
                    "charge" | "customer" | "invoice" | "payment_intent" | "payout" | "refund"
                    | "subscription" | "transfer",
                    ..,
                ],
            ) => "a resource is its plural, such as `refunds`",
            (Self::Kubernetes, [_, kind, ..])
                if has_capitals(&[kind]) || !(kind.contains(['.', '*']) || is_listed(CORE_KINDS, kind)) =>
            {
                "a kind is its plural in lowercase with its API group, such as `deployments.apps` or `secrets`"
            }
            (Self::Stripe, ["v1", ..]) => "a resource has no `v1`; remove it",
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::Policies;

    #[test]
    fn tables_load_and_starter_policies_get_no_warning() {
        for preset in Preset::ALL {
            assert_eq!(preset.effects().is_empty(), matches!(preset, Preset::Git | Preset::Terraform));
            let policies: Policies =
                serde_json::from_str(&ringfence_input::yaml::to_json(&preset.starter_policy("up")).unwrap())
                    .unwrap();
            assert!(policies.rules.iter().any(PolicyRule::holds_writes), "{preset}");
            for rule in &policies.rules {
                assert_eq!(preset.rule_warnings(rule), [""; 0], "{preset}: {}", rule.scope);
            }
        }
    }
}
