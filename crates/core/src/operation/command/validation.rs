//! Stateless validation of operation, approval and policy requests.
use super::OperationRequest;
use crate::{
    fields::{check_count, check_min_segments, check_range, invalid},
    limits,
    outcome::Refusal,
};
use alloc::{format, string::ToString};
use ringfence_protocol::api::LeaseRule;
use ringfence_protocol::{
    api::{CreateOperation, Json, MAX_POINTERS, MAX_REGISTERED, MAX_RULES, MAX_STEPS, Policies, PolicyRule},
    scope::MAX_SEGMENTS,
};

impl OperationRequest {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Claim { spec, .. } => check_claim(spec),
            Self::Resolve { resolution, .. } => check_evidence(&resolution.evidence),
            Self::PutPolicies { policies, .. } => {
                if let Some(days) = policies.operation_retention_days {
                    let (min, max) = limits::RETENTION_DAYS.into_inner();
                    check_range("operation_retention_days", days.into(), &(min.into()..=max.into()))?;
                }
                check_policies(policies)
            }
            Self::Approve { valid_for_ms, .. } => {
                check_range("valid_for_ms", *valid_for_ms, &limits::APPROVAL_MS)
            }
            Self::Allow { scopes, count: operations, valid_for_ms, .. } => {
                check_range("valid_for_ms", *valid_for_ms, &limits::APPROVAL_MS)?;
                check_range("count", u64::from(*operations), &(1..=limits::MAX_OPERATIONS_PER_ALLOWANCE))?;
                check_count("scopes", scopes.len(), 1..=limits::MAX_ALLOW)?;
                // `allow` checks the subtrees, for which it needs the policy.
                scopes.iter().filter(|scope| !scope.is_subtree()).try_for_each(check_min_segments)
            }
            Self::Start { .. }
            | Self::Complete { .. }
            | Self::Cancel { .. }
            | Self::Replace { .. }
            | Self::Doubt { .. }
            | Self::Recover { .. }
            | Self::Deny { .. } => Ok(()),
        }
    }
}

pub(crate) fn check_claim(request: &CreateOperation) -> Result<(), Refusal> {
    check_count("steps", request.steps.len(), 0..=MAX_STEPS)?;
    if request.command.is_none() && request.steps.is_empty() {
        return Err(invalid("command", "`command` is required unless the operation has `steps`".to_string()));
    }
    if request.command.is_some() && !request.steps.is_empty() {
        return Err(invalid(
            "command",
            "`command` cannot be combined with `steps`; set a command on each step instead".to_string(),
        ));
    }
    let steps = request.steps.iter().flat_map(|step| [&step.action, &step.compensation.action]);
    if steps.chain([&request.action]).any(ringfence_protocol::Action::is_any) {
        return Err(invalid("action", "`*` is only valid in write sets; name a single action".to_string()));
    }
    check_extent(request)
}

fn check_extent(request: &CreateOperation) -> Result<(), Refusal> {
    let CreateOperation { further_actions, covers, steps, summary, .. } = request;
    check_further(further_actions, covers)?;

    if !(steps.is_empty() || (further_actions.is_empty() && covers.is_empty())) {
        return Err(invalid(
            "steps",
            "`steps` cannot be combined with `further_actions` or `covers`; remove those",
        ));
    }
    if !steps.is_empty() && summary.is_some() {
        return Err(invalid("summary", "a summary describes one write; remove it, or remove `steps`"));
    }
    Ok(())
}

pub(crate) fn check_further(
    further_actions: &[ringfence_protocol::Action],
    covers: &[ringfence_protocol::Scope],
) -> Result<(), Refusal> {
    check_count("further_actions", further_actions.len(), 0..=limits::MAX_FURTHER_ACTIONS)?;
    check_count("covers", covers.len(), 0..=limits::MAX_COVERED_SCOPES)?;

    if further_actions.iter().any(|it| it.is_any() || it.as_str().eq_ignore_ascii_case("create")) {
        return Err(invalid("further_actions", "a further action cannot be `*` or `create`; name another"));
    }
    Ok(())
}

fn check_evidence(evidence: &Json) -> Result<(), Refusal> {
    if matches!(evidence.as_str(), "null" | "\"\"" | "{}" | "[]" | "false" | "true") {
        return Err(invalid(
            "evidence",
            "`evidence` cannot be empty or a boolean; describe how the outcome was verified".to_string(),
        ));
    }
    Ok(())
}

fn check_policies(policies: &Policies) -> Result<(), Refusal> {
    check_count("rules", policies.rules.len(), 0..=MAX_RULES)?;
    check_count(
        "registered",
        policies.registered.as_ref().map_or(0, |scopes| scopes.len()),
        0..=MAX_REGISTERED,
    )?;
    check_classes(policies)?;
    policies.rules.iter().enumerate().try_for_each(|(at, rule)| check_rule(rule, &format!("rules[{at}]")))
}

fn check_classes(policies: &Policies) -> Result<(), Refusal> {
    let classes = &policies.retention_days;
    check_count("retention_days", classes.len(), 0..=limits::MAX_CLASSES)?;
    for (name, days) in classes {
        check_range(&format!("retention_days.{name}"), u64::from(*days), &limits::CLASS_DAYS)?;
    }
    for (at, rule) in policies.rules.iter().enumerate() {
        if let Some(name) = rule.retention.as_ref().filter(|name| !classes.contains_key(name)) {
            let detail = format!("retention class `{name}` is not defined; add it to `retention_days`");
            return Err(invalid(&format!("rules[{at}].retention"), detail));
        }
    }
    Ok(())
}

/// Rejects fields of a rule of which one would silently have no effect.
fn check_combination(rule: &PolicyRule, path: &str) -> Result<(), Refusal> {
    // Four conditions were rejected before `discard` existed, and old logs must replay identically.
    let max_conditions = 3 + usize::from(rule.names_discard());
    rule.when
        .iter()
        .try_for_each(|when| check_count(&format!("{path}.when"), when.len(), 1..=max_conditions))?;
    rule.approval_after.iter().try_for_each(|after| {
        check_range(&format!("{path}.approval_after"), (*after).into(), &(0..=limits::MAX_APPROVAL_AFTER))
    })?;
    let is_for_leases =
        rule.lease != LeaseRule::Allowed || rule.max_ttl_ms.is_some() || !rule.require.is_empty();
    let (field, detail) = if rule.deny && rule.required_approval().is_some() {
        ("deny", "a denied write cannot be approved; remove `deny`, or `approval` and `approval_after`")
    } else if rule.approval_after.is_some() && !rule.holds_writes() {
        ("approval_after", "`approval: none` would lift the limit; remove one of the two")
    } else if rule.when.is_some()
        && rule.scope.as_str().starts_with(ringfence_protocol::gateway::ADMISSION_PREFIX)
    {
        ("when", "no condition holds for the admission of a run; remove `when`")
    } else if rule.when.is_some() && (is_for_leases || rule.retention.is_some()) {
        (
            "when",
            "`lease`, `max_ttl_ms`, `require` and `retention` cannot depend on `when`; move them to a later rule",
        )
    } else {
        return Ok(());
    };
    Err(invalid(&format!("{path}.{field}"), detail))
}

fn check_rule(rule: &PolicyRule, path: &str) -> Result<(), Refusal> {
    check_combination(rule, path)?;
    if let Some(max) = rule.max_ttl_ms {
        check_range(&format!("{path}.max_ttl_ms"), max, &limits::TTL_MS)?;
    }
    if let Some(within_ms) = rule.approve_within_ms {
        check_range(&format!("{path}.approve_within_ms"), within_ms, &limits::APPROVE_WITHIN_MS)?;
    }
    if let Some(min) = rule.min_segments {
        check_range(&format!("{path}.min_segments"), u64::from(min), &(1..=MAX_SEGMENTS as u64))?;
    }
    for (name, pointers) in [("immutable", &rule.immutable), ("exact", &rule.exact), ("show", &rule.show)] {
        check_count(&format!("{path}.{name}"), pointers.len(), 0..=MAX_POINTERS)?;
        // RFC 6901 §3: `~` is followed by 0 or 1.
        let is_pointer = |text: &str| {
            text.starts_with('/')
                && text.len() <= 512
                && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']))
        };
        if let Some(at) = pointers.iter().position(|pointer| !is_pointer(pointer)) {
            let field = format!("{path}.{name}[{at}]");
            return Err(invalid(
                &field,
                "invalid JSON pointer; use an RFC 6901 pointer of at most 512 bytes, such as \
                 `/artifact`"
                    .to_string(),
            ));
        }
    }
    Ok(())
}
