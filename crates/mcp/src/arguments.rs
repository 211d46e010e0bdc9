//! What a model says. The comments are what it reads: they are the schema's descriptions.
use ringfence_client::agent::Slot;
use ringfence_protocol::{
    Action, LeaseId, OperationId, OperationState, Reason, ResourceId,
    body::{Job, Json, WriteSetEntry},
    idempotency::IdempotencyKey,
    name::{BusinessKey, Version},
};
use rmcp::schemars::{self, JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de};

/// The key of an action, as an earlier answer gave it.
#[derive(Debug, Clone)]
pub(super) struct Key(pub(super) IdempotencyKey);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        IdempotencyKey::from_text(&text).map(Self).map_err(de::Error::custom)
    }
}

fn write_set(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "minItems": 1,
        "description": "All that will be written or relied on, granted all or none: the narrowest scopes that do.",
        "items": {
            "type": "object", "additionalProperties": false, "required": ["scope", "mode"],
            "properties": {
                "scope": {"type": "string",
                    "description": "A resource such as `release/prod-eu`, or `config/eu/**` for it and all below."},
                "mode": {"enum": ["exclusive", "shared", "optimistic"],
                    "description": "`exclusive` to write; `shared` to rely on it not changing; `optimistic` to write \
                        under version checks alone."},
                "actions": {"type": "array", "items": {"type": "string"},
                    "description": "What will be done there, such as `deploy`; absent: anything."}
            }
        }
    })
}

fn command(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": ["object", "null"], "additionalProperties": true})
}

fn jobs(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "minItems": 1,
        "items": {
            "type": "object", "additionalProperties": false, "required": ["name", "write_set"],
            "properties": {"name": {"type": "string"}, "write_set": write_set(generator)}
        }
    })
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanJobs {
    /// Work that is to be handed out, each with a name of its own.
    #[schemars(schema_with = "jobs")]
    pub(super) jobs: Vec<Job>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Acquire {
    #[schemars(schema_with = "write_set")]
    pub(super) write_set: Vec<WriteSetEntry>,
    /// How long it lives without a renewal, 1,000 to 3,600,000 ms; absent: 300,000. Longer than your next steps take.
    #[serde(default)]
    pub(super) ttl_ms: Option<u64>,
    /// How long to wait in the queue where somebody holds it, at most 50,000 ms; absent: not at all.
    #[serde(default)]
    pub(super) wait_ms: Option<u64>,
    /// For how long it may be held at all, where policy asks for that.
    #[serde(default)]
    pub(super) max_hold_ms: Option<u64>,
    /// How long it lives without a renewal that reports `progress`, where policy asks for that.
    #[serde(default)]
    pub(super) stall_ms: Option<u64>,
    /// What it is for, in a line that others are shown.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) purpose: Option<Reason>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OfLease {
    /// The lease, `lse_…`.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Renew {
    /// The lease, `lse_…`.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
    /// How far the work is: a number that grows. Needed by a lease with `stall_ms`.
    #[serde(default)]
    pub(super) progress: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Claim {
    /// The step of your task that this is, such as `step-2/deploy`: the same one when that step is done again, another
    /// one for another action. Never the id of a tool call.
    #[schemars(with = "String")]
    pub(super) slot: Slot,
    /// What it is about, such as `release/prod-eu`.
    #[schemars(with = "String")]
    pub(super) resource: ResourceId,
    /// What is to be done to it, such as `deploy`.
    #[schemars(with = "String")]
    pub(super) action: Action,
    /// All that changes the effect, as the service will get it. No secrets. Where the service answers to `Ringfence-Preview: true`, which
    /// changes nothing, take the `command` of that answer: an approval is for what the service makes of a command.
    /// Use `null` for a write without a body.
    #[schemars(schema_with = "command")]
    pub(super) command: Json,
    /// The version of the resource that you have seen.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) expected_version: Option<Version>,
    /// What it is one with in the world outside: the id of an alert, an order. Never a title.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) business_key: Option<BusinessKey>,
    /// The operation that this one rolls back, `op_…`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) undoes: Option<OperationId>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OfKey {
    /// The key that an earlier answer gave.
    #[schemars(with = "String")]
    pub(super) key: Key,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AskApproval {
    /// The key that an earlier answer gave.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// The version of the resource that you see now, where it has changed.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) expected_version: Option<Version>,
    /// How long to wait for the decision, in milliseconds; at most 50,000. Absent: not at all.
    #[serde(default)]
    #[schemars(range(max = 50_000))]
    pub(super) wait_ms: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Start {
    /// The key that an earlier answer gave.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// The lease under which it runs, `lse_…`. When that ends, nobody knows what came of the operation.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Find {
    /// Only about this resource.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) resource: Option<ResourceId>,
    /// Only with this business key.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) business_key: Option<BusinessKey>,
    /// Only in this state: `awaiting_approval`, `queued`, `running`, `succeeded`, `failed`, `canceled` or `unknown`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) state: Option<OperationState>,
}

/// How it ended.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum End {
    /// The service did it.
    Succeeded,
    /// The service judged it and didn't do it. Never after a time-out.
    Failed,
    /// There was no answer, and the service can't be asked.
    Unknown,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Finish {
    /// The key that an earlier answer gave.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// How it ended.
    pub(super) end: End,
    /// The HTTP status that the service answered.
    #[serde(default)]
    pub(super) status: Option<u16>,
    /// What the service calls it: the id of a deployment, a payment, a ticket.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) reference: Option<Reason>,
    /// What is known, in a line for whoever finds out the rest.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) detail: Option<Reason>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ResourceName {
    /// Any name with `/` between its segments, such as `file/docs/Release Notes.md`.
    pub(super) name: String,
}
