//! Tool arguments. The doc comments become the schema descriptions that the model reads.
use ringfence_client::agent::Slot;
use ringfence_protocol::{
    Action, LeaseId, OperationId, OperationState, Reason, ResourceId,
    body::{Job, Json, WriteSetEntry},
    idempotency::IdempotencyKey,
    name::{BusinessKey, Version},
};
use rmcp::schemars::{self, JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de};

/// The idempotency key of an action, from an earlier response.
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
        "description": "Everything you will write or depend on, granted all or nothing. Use the narrowest scopes \
             that suffice.",
        "items": {
            "type": "object", "additionalProperties": false, "required": ["scope", "mode"],
            "properties": {
                "scope": {"type": "string",
                    "description": "A resource such as `release/prod-eu`, or a subtree such as `config/eu/**`, \
                         which includes its root."},
                "mode": {"enum": ["exclusive", "shared", "optimistic"],
                    "description": "`exclusive` to write; `shared` to rely on it not changing; `optimistic` to write \
                        under version checks alone."},
                "actions": {"type": "array", "items": {"type": "string"},
                    "description": "Actions you will perform, such as `deploy`. Default: any action."}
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
    /// Jobs to schedule, each with a unique name.
    #[schemars(schema_with = "jobs")]
    pub(super) jobs: Vec<Job>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Acquire {
    #[schemars(schema_with = "write_set")]
    pub(super) write_set: Vec<WriteSetEntry>,
    /// Time until the lease expires unless renewed, 1,000 to 3,600,000 ms. Allow enough for your next steps.
    /// Default: 300,000.
    #[serde(default)]
    pub(super) ttl_ms: Option<u64>,
    /// Time to wait in the queue on a conflict, at most 50,000 ms. Default: 0 (do not wait).
    #[serde(default)]
    pub(super) wait_ms: Option<u64>,
    /// Maximum hold time including renewals, in milliseconds. Policy may require it. Default: unlimited.
    #[serde(default)]
    pub(super) max_hold_ms: Option<u64>,
    /// Maximum time without a renewal that reports `progress`, in milliseconds. Policy may require it.
    /// Default: unlimited.
    #[serde(default)]
    pub(super) stall_ms: Option<u64>,
    /// One-line purpose of the lease, visible to other runs.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) purpose: Option<Reason>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaseArgs {
    /// Lease ID, `lse_…`.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Renew {
    /// Lease ID, `lse_…`.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
    /// Increasing progress counter. Required for a lease with `stall_ms`.
    #[serde(default)]
    pub(super) progress: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Claim {
    /// Stable name for this step of your task, such as `step-2/deploy`. Reuse it when you retry the step, and
    /// use another for a different action. Never use a tool call ID.
    #[schemars(with = "String")]
    pub(super) slot: Slot,
    /// Resource to change, such as `release/prod-eu`.
    #[schemars(with = "String")]
    pub(super) resource: ResourceId,
    /// Action to perform, such as `deploy`.
    #[schemars(with = "String")]
    pub(super) action: Action,
    /// All arguments that determine the effect, as the service will receive them. Do not include secrets. If
    /// the service supports `Ringfence-Preview: true` (a dry run), use the `command` from that response,
    /// because an approval covers the command as the service interprets it. Use `null` for a write without a
    /// body.
    #[schemars(schema_with = "command")]
    pub(super) command: Json,
    /// Version of the resource that you last read.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) expected_version: Option<Version>,
    /// External ID used to deduplicate operations, such as an alert or order ID. Never use a title.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) business_key: Option<BusinessKey>,
    /// ID of the operation that this one rolls back, `op_…`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) undoes: Option<OperationId>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyArgs {
    /// The `key` from an earlier response.
    #[schemars(with = "String")]
    pub(super) key: Key,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AskApproval {
    /// The `key` from an earlier response.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// Current version of the resource, if it has changed.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) expected_version: Option<Version>,
    /// Time to wait for the decision, at most 50,000 ms. Default: 0 (do not wait).
    #[serde(default)]
    #[schemars(range(max = 50_000))]
    pub(super) wait_ms: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Start {
    /// The `key` from an earlier response.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// ID of the lease to run under, `lse_…`. If the lease ends first, the operation becomes `unknown`.
    #[schemars(with = "String")]
    pub(super) lease: LeaseId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Find {
    /// Filter by resource.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) resource: Option<ResourceId>,
    /// Filter by business key.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) business_key: Option<BusinessKey>,
    /// Filter by state: `awaiting_approval`, `queued`, `running`, `succeeded`, `failed`, `canceled` or
    /// `unknown`.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) state: Option<OperationState>,
}

/// Outcome of an operation.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum End {
    /// The service applied the write.
    Succeeded,
    /// The service definitely rejected the write. Never use this after a timeout.
    Failed,
    /// No response arrived, and the service cannot be queried.
    Unknown,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Finish {
    /// The `key` from an earlier response.
    #[schemars(with = "String")]
    pub(super) key: Key,
    /// Outcome of the operation.
    pub(super) end: End,
    /// HTTP status that the service returned.
    #[serde(default)]
    pub(super) status: Option<u16>,
    /// ID assigned by the service, such as a deployment, payment or ticket ID.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub(super) reference: Option<Reason>,
    /// One line of known facts, to help resolve an unknown outcome.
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
