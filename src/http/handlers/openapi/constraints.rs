//! The validation rules that the derived schemas lack, and the shapes that client generators need.
use ringfence_core::limits;
use ringfence_protocol::{api, scope};
use serde_json::{Value, json};
use std::ops::RangeInclusive;

const RANGES: &[(&str, &str, RangeInclusive<u64>)] = &[
    ("AcquireLease", "ttl_ms", limits::TTL_MS),
    ("AcquireLease", "wait_ms", 0..=limits::MAX_WAIT_MS),
    ("AcquireLease", "max_hold_ms", limits::MAX_HOLD_MS),
    ("AcquireLease", "stall_ms", limits::STALL_MS),
    ("AcquireLease", "lock_delay_ms", 0..=limits::MAX_LOCK_DELAY_MS),
    ("ApproveOperation", "valid_for_ms", limits::APPROVAL_MS),
    ("ApproveRun", "valid_for_ms", limits::APPROVAL_MS),
    ("ApproveRun", "count", 1..=limits::MAX_OPERATIONS_PER_ALLOWANCE),
    ("AuditReceipt", "status", 0..=u16::MAX as u64),
    ("CreateAssignment", "expires_in_ms", limits::TTL_MS),
    ("CreateAssignment", "wait_ms", 0..=limits::MAX_WAIT_MS),
    ("CreateAssignment", "lifetime_ms", limits::LIFETIME_MS),
    ("ContinueAssignment", "wait_ms", 0..=limits::MAX_WAIT_MS),
    ("CreateRun", "lifetime_ms", limits::LIFETIME_MS),
    ("ExtendRun", "by_ms", limits::EXTENSION_MS),
    ("PollLeases", "wait_ms", 0..=limits::MAX_POLL_MS),
    ("FinishAssignment", "unapplied_count", 0..=u32::MAX as u64),
    ("ForRun_GatewayWrite", "request/properties/timeout_ms", limits::GATEWAY_ATTEMPT_MS),
    ("InspectedObject", "position", 0..=u16::MAX as u64),
    ("WriteTarget", "min_rule_segments", 0..=u8::MAX as u64),
    ("WriteRules", "settle_ms", limits::SETTLE_MS),
    ("ForRun_GatewayStart", "request/properties/timeout_ms", limits::GATEWAY_ATTEMPT_MS),
    ("Policies", "retention_days/additionalProperties", limits::CLASS_DAYS),
    ("PolicyRule", "approve_within_ms", limits::APPROVE_WITHIN_MS),
    ("PolicyRule", "approval_after", 0..=limits::MAX_APPROVAL_AFTER),
    ("PolicyRule", "max_ttl_ms", limits::TTL_MS),
    ("PolicyRule", "min_segments", 1..=scope::MAX_SEGMENTS as u64),
    ("TakeAssignment", "ttl_ms", limits::TTL_MS),
    ("TakeAssignment", "max_hold_ms", limits::MAX_HOLD_MS),
    ("TakeAssignment", "stall_ms", limits::STALL_MS),
    ("AcquireLease", "pool_count", 1..=api::MAX_POOL as u64),
    ("CreateAssignment", "pool_count", 1..=api::MAX_POOL as u64),
];

const COUNTS: &[(&str, &str, RangeInclusive<usize>)] = &[
    ("AcquireLease", "write_set", 0..=api::MAX_WRITE_SET),
    ("AcquireLease", "pool", 0..=api::MAX_POOL),
    ("PollLeases", "leases", 1..=api::MAX_POLLED_LEASES),
    ("ApproveRun", "scopes", 1..=limits::MAX_ALLOW),
    ("AuditReceipt", "changed_fields", 0..=api::MAX_CHANGED_FIELDS),
    ("AuditReceipt", "changes", 0..=api::MAX_LISTED_CHANGES),
    ("AuditReceipt", "change_scopes", 0..=api::MAX_LISTED_CHANGES),
    ("AuditReceipt", "conflicts", 0..=api::MAX_LISTED_CHANGES),
    ("CreateAssignment", "write_set", 0..=api::MAX_WRITE_SET),
    ("CreateAssignment", "pool", 0..=api::MAX_POOL),
    ("BeginStep", "reads/items", 2..=2),
    ("CreateAssignment", "workers", 0..=limits::MAX_WORKERS),
    ("CreateAssignment", "allow", 0..=limits::MAX_ALLOW),
    ("CreateOperation", "steps", 0..=0),
    ("CreateRun", "allow", 0..=limits::MAX_ALLOW),
    ("FinishAssignment", "unapplied_calls", 0..=limits::MAX_UNAPPLIED_CALLS),
    ("JoinRun", "allow", 0..=limits::MAX_ALLOW),
    ("Job", "write_set", 0..=api::MAX_WRITE_SET),
    ("Plan", "jobs", 0..=api::MAX_JOBS),
    ("Policies", "rules", 0..=api::MAX_RULES),
    ("Policies", "registered", 0..=api::MAX_REGISTERED),
    ("PolicyRule", "when", 1..=3),
    ("RenewLeases", "leases", 1..=api::MAX_RENEWALS),
    ("WriteRoute", "headers/items", 2..=2),
    ("WriteRoute", "withheld/items", 2..=2),
];

const ACTION: &str = r"^([A-Za-z0-9._:-]{1,64}|\*)$";
const NAME: &str = "^[A-Za-z0-9._@+~-]{1,128}$";
const KEY: &str = "^[ -~]{1,255}$";
/// A bare token, or a structured field string.
const KEY_HEADER: &str = r#"^([A-Za-z0-9._:-]+|"([ !#-\[\]-~]|\\["\\])+")$"#;
const LINE: &str = r"^[^\x00-\x1f\x7f-\x9f]{1,256}$";
const POINTER: &str = "^(/([^/~]|~[01])*)+$";
/// A scope in which a segment can be `*`.
const SCOPE_PATTERN: &str =
    r"^([A-Za-z0-9._~:@+-]{1,128}|\*)(/([A-Za-z0-9._~:@+-]{1,128}|\*)){0,15}(/\*\*)?$";
/// A method and an absolute URL, in printable ASCII and without a user, a query or a fragment.
const TARGET: &str = r#"^[ -"$-9;->@-~]*://[ -"$-.0->A-~]*(/[ -"$->@-~]*)?$"#;
const PATTERNS: &[(&str, &str)] = &[
    ("Action", ACTION),
    ("Actions/items", ACTION),
    ("ApprovalId", "^apr_[0-7][0-9A-HJKMNP-TV-Z]{25}$"),
    ("Heartbeat/properties/progress/propertyNames", "^lse_[0-7][0-9A-HJKMNP-TV-Z]{25}$"),
    ("LeaseId", "^lse_[0-7][0-9A-HJKMNP-TV-Z]{25}$"),
    ("OperationId", "^op_[0-7][0-9A-HJKMNP-TV-Z]{25}$"),
    ("RunId", "^run_[0-7][0-9A-HJKMNP-TV-Z]{25}$"),
    ("BusinessKey", LINE),
    ("CancelLease/properties/key", KEY),
    ("CreateAssignment/properties/workers/items", r"^([A-Za-z0-9._@+~-]{1,128}\*?|\*)$"),
    ("CreateRun/properties/labels/propertyNames", "^[A-Za-z0-9._/-]{1,64}$"),
    ("ForRun_GatewayClaim/properties/request/properties/key", KEY),
    ("JobName", r"^[^\x00-\x1f\x7f-\x9f]{1,128}$"),
    ("Name", NAME),
    ("Policies/properties/retention_days/propertyNames", NAME),
    ("PolicyRule/properties/exact/items", POINTER),
    ("PolicyRule/properties/immutable/items", POINTER),
    ("PolicyRule/properties/show/items", POINTER),
    ("ReadPositions", r"^[\t -~]{1,8192}$"),
    ("Reason", r"^[^\x00-\x1f\x7f-\x9f]{0,256}$"),
    ("ResourceId", "^[A-Za-z0-9._~:@+-]{1,128}(/[A-Za-z0-9._~:@+-]{1,128}){0,15}$"),
    ("Scope", r"^[A-Za-z0-9._~:@+-]{1,128}(/[A-Za-z0-9._~:@+-]{1,128}){0,15}(/\*\*)?$"),
    ("SendWrite/properties/target", TARGET),
    ("SummaryContent/properties/seal", "^[ -~]{1,4096}$"),
    ("Tenant", "^[A-Za-z0-9._-]{1,64}$"),
    ("Version", LINE),
];

pub(super) fn apply(document: &mut Value) {
    let schemas = &mut document["components"]["schemas"];
    let mut set = |path: &str, keyword: &str, value: Value| {
        schemas.pointer_mut(&format!("/{path}")).expect("the tables name existing schemas")[keyword] = value;
    };
    for (schema, field, range) in RANGES {
        set(&format!("{schema}/properties/{field}"), "minimum", json!(range.start()));
        set(&format!("{schema}/properties/{field}"), "maximum", json!(range.end()));
    }
    for (schema, field, range) in COUNTS {
        set(&format!("{schema}/properties/{field}"), "minItems", json!(range.start()));
        set(&format!("{schema}/properties/{field}"), "maxItems", json!(range.end()));
    }
    for (path, pattern) in PATTERNS {
        set(path, "pattern", json!(pattern));
    }
    // Only a request with a pool can have an empty write set.
    for name in ["AcquireLease", "CreateAssignment"] {
        set(name, "if", json!({"properties": {"write_set": {"maxItems": 0}}}));
        set(name, "then", json!({"required": ["pool"], "properties": {"pool": {"minItems": 1}}}));
    }
    set("SendWrite/properties/target", "maxLength", json!(limits::MAX_HISTORY_TARGET_BYTES));
    set("DefaultsRead", "additionalProperties", json!(false));
    set("CreateAssignment/properties/strict", "const", json!(true));
    // These are parsed as optional, so that the handlers can explain their absence.
    for (name, field) in [("CreateAssignment", "strict"), ("CreateOperation", "command")] {
        schemas[name]["required"].as_array_mut().expect("both have required fields").push(json!(field));
    }
    for name in ["PolicyRule", "WriteTarget"] {
        let scope = &mut schemas[name]["properties"]["scope"];
        *scope = json!({"type": "string", "pattern": SCOPE_PATTERN, "description": scope["description"]});
    }
    flatten_watch_event(schemas);
    for name in [
        "AttemptEffect",
        "CheckStatus",
        "GuardDemand",
        "HistoryEvent",
        "LockChange",
        "ObjectState",
        "ReadKind",
    ] {
        close_variants(schemas, name);
    }
    simplify_optional_json(schemas);
    members(&mut document["paths"]).flat_map(members).for_each(constrain_operation);
}

/// A variant with data is an object with exactly one member. Client generators need a named schema for its fields.
fn close_variants(schemas: &mut Value, name: &str) {
    let mut schema = schemas[name].take();
    for variant in schema["oneOf"].as_array_mut().into_iter().flatten().filter(|it| it["type"] == "object") {
        variant["additionalProperties"] = json!(false);
        for (member, data) in variant["properties"].as_object_mut().into_iter().flatten() {
            if data["type"] == "object" {
                let name = format!("{name}_{member}");
                schemas[&name] =
                    std::mem::replace(data, json!({"$ref": format!("#/components/schemas/{name}")}));
            }
        }
    }
    schemas[name] = schema;
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}

fn constrain_operation(operation: &mut Value) {
    let needs_key = matches!(
        operation["operationId"].as_str(),
        Some(
            "create_operation"
                | "requeue_operation"
                | "resume_operation"
                | "preempt_operation"
                | "resolve_step"
        )
    );
    for parameter in operation["parameters"].as_array_mut().into_iter().flatten() {
        match parameter["name"].as_str() {
            Some("consistency") => parameter["schema"]["enum"] = json!(["stale"]),
            Some("business_key") => parameter["schema"]["pattern"] = json!(LINE),
            Some("Idempotency-Key") => {
                parameter["required"] = json!(needs_key);
                parameter["schema"]["pattern"] = json!(KEY_HEADER);
            }
            Some("If-Match") => parameter["schema"]["pattern"] = json!(r#"^"[!#-~]*"$"#),
            _ => {}
        }
    }
    // An optional body can be omitted, but cannot be `null`.
    if let Some(schema) = operation.pointer_mut("/requestBody/content/application~1json/schema")
        && let Some(object) = schema["oneOf"]
            .as_array()
            .and_then(|options| options.iter().find(|option| option["type"] != "null"))
    {
        *schema = object.clone();
    }
}

/// Any JSON value includes `null`, which would match both branches of `oneOf: [Json, null]` and so be invalid.
fn simplify_optional_json(schema: &mut Value) {
    let is_json = |option: &&Value| option["$ref"] == "#/components/schemas/Json";
    if let Some(any) = schema["oneOf"].as_array().and_then(|options| options.iter().find(is_json)) {
        *schema = any.clone();
    }
    members(schema).for_each(simplify_optional_json);
}

/// Replaces `allOf: [oneOf, {at}]`, which generators cannot represent, with a union of named objects.
fn flatten_watch_event(schemas: &mut Value) {
    let at = schemas["WatchEvent"]["allOf"][1]["properties"]["at"].clone();
    let mut union = Vec::new();
    for mut variant in schemas["Happening"]["oneOf"].as_array().cloned().unwrap_or_default() {
        let name =
            format!("WatchEvent_{}", variant["properties"]["type"]["enum"][0].as_str().unwrap_or_default());
        variant["properties"]["at"] = at.clone();
        if let Some(required) = variant["required"].as_array_mut() {
            required.push(json!("at"));
        }
        union.push(json!({"$ref": format!("#/components/schemas/{name}")}));
        schemas[name] = variant;
    }
    schemas["WatchEvent"] = json!({"description": schemas["WatchEvent"]["description"], "oneOf": union});
}
