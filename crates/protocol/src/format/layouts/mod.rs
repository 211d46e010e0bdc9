//! The binary layouts of the API types that commands, states, the archive and peer messages contain.
//!
//! To add a field to one of these types, give it the next tag and the unreleased feature level.
mod audit;
mod jobs;

use crate::{
    api::{Freeze, JoinRun, Lease, Token},
    record_layout,
};
#[cfg(feature = "json")]
use {
    crate::{
        api::{CreateOperation, Operation, Policies, PolicyRule},
        gateway::{
            CheckRules, GatewayClaim, GatewayRead, GatewayReport, GatewayStart, GatewayStatus, GatewayWrite,
            Inspection, Observation, WriteRules, WrittenObjects,
        },
        upgrade::cancel_text::{stored_detail, stored_reason, with_typed_reason},
    },
    alloc::string::String,
};

record_layout!(with_json Lease {
    released {
        id, run, state, reason, fence, end_fence, write_set, ttl_ms, waited_ms, expires_in_ms, expires_at,
        granted_at, queue_position, [purpose], grant, previous
    }
    tagged {
        1 => pool since 16,
        2 => chosen since 16,
        3 => abandoned since 17,
        4 => frozen since 17,
        5 => pool_count since 18,
        6 => skipped since 18,
        7 => members since 18,
    }
});

record_layout!(with_json Freeze {
    released { number, [scope], reason, since }
    tagged { 1 => created_by since 18 }
});

record_layout!(with_json JoinRun {
    released { name, allow, [own] }
    tagged { 1 => command since 17, 2 => agent since 17, 3 => has_ended since 17 }
});

record_layout!(with_json Token {
    released { id, tenant, role, name, principal, created_at, [secret] }
    tagged {}
    omitted { gateway }
});

#[cfg(feature = "json")]
record_layout!(with_json CreateOperation {
    released { resource, action, command, expected_version, business_key, lease, steps, [undoes] }
    tagged { 1 => further_actions since 14, 2 => covers since 14, 3 => read_positions since 14, 4 => summary since 15 }
    omitted { other_resources, sources, aliases }
});

#[cfg(feature = "json")]
record_layout!(with_json Operation {
    released {
        id, outcome, state, fingerprint, approval, key, tenant, resource, action, command, expected_version,
        business_key, steps, step_keys, undoes, created_by, run, lease, executor, result,
        detail as stored_detail, evidence, resolved_by, created_at, started_at, [ended_at]
    }
    tagged {
        1 => cancel_reason since 9 as stored_reason,
        2 => is_resumed since 9,
        3 => other_resources since 9,
        4 => sources since 9,
        5 => settles_at since 9,
        6 => is_settled since 9,
        7 => cause since 10,
        8 => check since 10,
        9 => aliases since 10,
        10 => upstream_key since 10,
        11 => changes since 11,
        12 => further_actions since 14,
        13 => covers since 14,
        14 => read_positions since 14,
        15 => summary since 15,
    }
    after_read { with_typed_reason }
});

#[cfg(feature = "json")]
record_layout!(with_json Policies {
    released { rules, [registered], retention_days }
    tagged {}
    omitted { operation_retention_days }
});

#[cfg(feature = "json")]
record_layout!(with_json PolicyRule {
    released {
        scope as stored_scope, actions, approval, approve_within_ms, lease, one_at_a_time, require, max_ttl_ms, min_segments,
        immutable, exact, business_key, reversible, show, [retention]
    }
    tagged {
        1 => when since 10,
        2 => deny since 10,
        3 => approval_after since 10,
        4 => pattern since 10 as stored_pattern,
    }
    omitted { statement }
    after_read { with_pattern }
});

#[cfg(feature = "json")]
fn stored_scope(rule: &PolicyRule) -> crate::Scope {
    rule.scope.without_wildcards()
}

#[cfg(feature = "json")]
fn stored_pattern(rule: &PolicyRule) -> String {
    if rule.scope.has_wildcard() { rule.scope.as_str() } else { "" }.into()
}

#[cfg(feature = "json")]
fn with_pattern(mut rule: PolicyRule) -> PolicyRule {
    rule.scope = crate::Scope::pattern(&core::mem::take(&mut rule.pattern)).unwrap_or(rule.scope);
    rule
}

#[cfg(feature = "json")]
record_layout!(with_json GatewayClaim {
    released { key, resource, action, command, expected_version, [business_key], needs_approval, needs_subtree }
    tagged {
        1 => other_resources since 9,
        2 => sources since 9,
        3 => aliases since 10,
        4 => reach since 10,
        5 => undo since 11,
        6 => read_positions since 14,
        7 => guard since 15,
    }
});

#[cfg(feature = "json")]
record_layout!(with_json GatewayStart {
    released {
        operation, attempt, starts, timeout_ms, resend_within_ms, [expected_version], checks_version,
        needs_exclusive,
        needs_grant
    }
    tagged { 1 => upstream_key since 10 }
});

#[cfg(feature = "json")]
record_layout!(with_json GatewayReport {
    released { operation, resource, [attempt], outcome, result }
    tagged { 1 => effect since 10, 2 => changes since 11, 3 => read_positions since 15, 4 => demand since 15 }
});

#[cfg(feature = "json")]
record_layout!(with_json GatewayRead {
    released { [resource], route, despite_unknown }
    tagged {
        1 => is_tracked since 9,
        2 => sources since 9,
        3 => access since 9,
        4 => drops_positions since 15,
    }
});

#[cfg(feature = "json")]
record_layout!(with_json GatewayStatus {
    released { operation, starts, may_resend, fence, version, allow, [token] }
    tagged {
        1 => wait since 9,
        2 => read_version since 9,
        3 => check since 10,
        4 => read_positions since 15,
        5 => guard since 15,
        6 => tool_calls since 18,
        7 => is_conflict_final since 18,
        8 => drafted_resources since 18,
    }
    omitted { run, checks_objects, has_finer_kinds, tracks_positions, warning, session, own_commits, lookup_grant }
});

#[cfg(feature = "json")]
record_layout!(with_json GatewayWrite {
    released {
        claim, has_key, identity, route, rules, request, step, operation, attempt, timeout_ms, resend_within_ms,
        needs_grant, [withdrawal], deliveries
    }
    tagged {
        1 => check since 10,
        2 => inspection since 10,
        3 => upstream_key since 10,
        4 => lock since 10,
        5 => review since 10,
        6 => commits since 11,
        7 => positions_of since 15,
        8 => invocation since 18,
    }
});

#[cfg(feature = "json")]
record_layout!(with_json WriteRules {
    released { effect, read_check, is_resendable, deduplicates, covers_children, [settle_ms] }
    tagged {}
});

#[cfg(feature = "json")]
record_layout!(with_json CheckRules {
    released { objects, extent, kind, max_depth, always_inspects, rejects_unseen, tools, repository, [undone_by] }
    tagged {
        1 => edit since 17,
        2 => repeats_reads since 18,
        3 => may_follow_listing since 18,
        4 => keeps_no_read since 18,
        5 => patch_body since 18,
    }
});

#[cfg(feature = "json")]
record_layout!(with_json Observation {
    released { resource, kind, state, [tool], groups, covers_parts, is_shown }
    tagged { 1 => tool_result since 18, 2 => invocation since 18 }
});

#[cfg(feature = "json")]
record_layout!(with_json Inspection {
    released { [version], depth, objects, pin, skipped }
    tagged { 1 => tool_results since 18, 2 => changed_members since 18 }
});

#[cfg(feature = "json")]
record_layout!(with_json WrittenObjects {
    released { states, [altered], probes, is_final }
    tagged { 1 => is_pending since 17, 2 => tool_results since 18 }
});

#[cfg(test)]
#[cfg(feature = "json")]
mod tests;
