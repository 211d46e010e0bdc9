//! Rules on the refs of repositories that lie deeper in a git server than the rule's scope spells out.
use alloc::{borrow::Cow, vec::Vec};
use ringfence_protocol::{Action, ResourceId, Scope, api::Policies};

/// Returns the number of segments before `refs`.
fn depth(name: &str) -> Option<usize> {
    name.split('/').position(|segment| segment == "refs")
}

/// Repeats the `*` before `refs` until a pattern fits a repository of this depth.
fn deepen(scope: &Scope, wanted: usize) -> Option<Scope> {
    let own = depth(scope.as_str()).filter(|own| (1..wanted).contains(own))?;
    let mut segments: Vec<_> = scope.as_str().split('/').collect();
    if segments[own - 1] != "*" {
        return None;
    }
    segments.splice(own..own, core::iter::repeat_n("*", wanted - own));
    Scope::pattern(&segments.join("/")).ok()
}

/// Returns the policies as they apply to a write. For a push, a rule that holds or denies writes also covers subgroups.
pub(super) fn for_write<'a>(
    policies: &'a Policies,
    resource: &ResourceId,
    action: &Action,
) -> Cow<'a, Policies> {
    let mut result = Cow::Borrowed(policies);
    let Some(wanted) = depth(resource.as_str()).filter(|_| action.as_str() == "push") else { return result };
    for (index, rule) in policies.rules.iter().enumerate().filter(|(_, rule)| rule.holds_writes()) {
        if let Some(scope) = deepen(&rule.scope, wanted) {
            result.to_mut().rules[index].scope = scope;
        }
    }
    result
}
