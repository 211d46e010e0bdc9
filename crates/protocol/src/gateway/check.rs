//! Messages of the check for lost updates. The gateway states facts, and the cluster decides.
//!
//! Every digest here has 53 bits, so that JSON represents it exactly.
use crate::{ResourceId, RunId, api::SkippedStep};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of fields of one object. A larger object is compared as a whole.
pub const MAX_FIELDS: usize = 1000;
/// Maximum number of commits in one [`ObjectState`], and in a run's record of one repository.
pub const MAX_COMMITS: usize = 4096;
/// Maximum number of calls of MCP read tools that are repeated for one object of a write. The latest ones count.
pub const MAX_REPEATED_CALLS: usize = 8;
/// Maximum number of calls of MCP read tools that are repeated for all objects of a write.
pub const MAX_TOOL_RESULTS: usize = 64;
/// Maximum size of the name and arguments of a call that is repeated, in bytes.
pub const MAX_TOOL_CALL_BYTES: usize = 4096;

/// The state of an object at an upstream, as far as a response shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ObjectState {
    /// The response has nothing to compare.
    #[default]
    Unknown,
    /// The object does not exist.
    Missing,
    /// The digest of a validator, such as an `ETag` or the commit of a ref.
    Version(u64),
    /// The content of a structured object.
    Fields(ObjectFields),
    /// The digests of commits that were fetched or advertised.
    Commits(Vec<u64>),
    /// The state at this Unix time in seconds, on the upstream's clock.
    AsOf(u64),
}

/// The content of a structured object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ObjectFields {
    /// The digest of the API version. Fields of different versions are not comparable.
    pub schema: u64,
    /// At most 1,000 fields.
    pub fields: Vec<ObjectField>,
}

/// One value of a structured object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ObjectField {
    /// The path, such as `labels[bug]`. The part before the first bracket is its group.
    pub name: String,
    /// The digest of the value. A node replaces it with a keyed one before it enters the log.
    pub digest: u64,
}

/// The result of one call of an MCP read tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ToolResult {
    /// The tool's name, a space, and the arguments as JSON.
    pub call: String,
    /// The digest of the result. A node replaces it with a keyed one before it enters the log.
    pub digest: u64,
}

/// The effect of a response on a run's basis.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReadKind {
    /// Delivers the content, and sets the basis. It advances one past another writer's change only after a rejection.
    Read,
    /// Delivers a later part of the content. It is like `Recheck`, but the object counts as read from then on.
    Range,
    /// A probe that counts as a read after a rejection.
    Recheck,
    /// Sets the basis only if there is none.
    Probe,
    /// A probe of the resources below the named one.
    Listing {
        /// The start of their IDs, after the named resource and a slash.
        prefix: String,
        /// Whether it leaves out the resources that have a slash after the prefix.
        is_shallow: bool,
    },
    /// Leaves the basis as it is, and only ends a replay.
    Unchecked,
    /// The same for a probe, which ends only the replay of a repeatable write.
    UncheckedProbe,
    /// Leaves the basis as it is, and adds to the read positions of the run.
    Positions {
        /// The name of the guarded upstream.
        upstream: String,
        /// The response's `Ringfence-Read-Position`.
        header: String,
    },
    /// A read by a client that drops its earlier read results, so that it advances the basis whatever it shows.
    Reload,
}

/// A response that shows a run an object, and whose end is about to be sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct Observation {
    /// The object.
    pub resource: ResourceId,
    /// The effect on the basis.
    pub kind: ReadKind,
    /// The state that the response shows.
    pub state: ObjectState,
    /// The MCP tool, each of which has its own basis.
    pub tool: Option<String>,
    /// The groups of fields that the client received, or none if it received all.
    pub groups: Vec<String>,
    /// Whether a read is also a probe of the resources below this one.
    pub covers_parts: bool,
    /// Whether a probe shows the user some content, as a listing does.
    pub is_shown: bool,
    /// The call of the MCP tool, if a gateway can repeat it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool_result: Option<ToolResult>,
    /// The ID in the request's `Ringfence-Call`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9a-f]{32}$"))]
    pub invocation: Option<String>,
}

impl Observation {
    /// Creates an observation of one whole object.
    #[must_use]
    pub const fn new(resource: ResourceId, kind: ReadKind, state: ObjectState) -> Self {
        Self {
            resource,
            kind,
            state,
            tool: None,
            groups: Vec::new(),
            covers_parts: false,
            is_shown: false,
            tool_result: None,
            invocation: None,
        }
    }
}

/// Records what one response shows a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayObservations {
    /// The run.
    pub run: RunId,
    /// The `read_version` that was sampled before the request.
    pub version: u64,
    /// At most 256 objects.
    pub items: Vec<Observation>,
}

/// The relation between an object and the resources below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Extent {
    /// They may be its parts, so a change of either is a change of the other.
    #[default]
    Nested,
    /// They are other objects, which the write leaves alone.
    Object,
    /// They are other objects, which the write also changes.
    Container,
}

/// The way in which a write treats the object's current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    /// Replaces it, or some of its fields.
    #[default]
    Overwrite,
    /// Removes the object.
    Delete,
    /// Depends on a condition that the client chose and the upstream enforces.
    Conditional,
    /// Like `Overwrite`, for fields that the client singles out and does not take from a manifest.
    Patch,
    /// Like `Conditional`, where the condition is that the object is missing.
    Create,
}

impl WriteKind {
    /// Whether the upstream decides on the write, so that it needs no check.
    #[must_use]
    pub const fn is_conditional(self) -> bool {
        matches!(self, Self::Conditional | Self::Create)
    }
}

/// The amount that a gateway finds out at the upstream. Each level includes those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum InspectionDepth {
    /// Nothing.
    #[default]
    None,
    /// The object's current state.
    State,
    /// The parts of that state which the write would alter.
    Effect,
}

/// The facts about a write that its check needs. The default describes a request that states none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct CheckRules {
    /// The objects that change, if they are not the resources of the claim.
    pub objects: Option<Vec<ResourceId>>,
    /// Their relation to the resources below them.
    pub extent: Extent,
    /// The kind of write.
    pub kind: WriteKind,
    /// The most that the gateway can find out.
    pub max_depth: InspectionDepth,
    /// Whether the objects are inspected even without a basis.
    pub always_inspects: bool,
    /// False if the upstream has `unseen_changes = "warn"`.
    pub rejects_unseen: bool,
    /// The MCP tools whose bases count. Default: all.
    pub tools: Option<Vec<String>>,
    /// The repository, if the objects are git refs.
    pub repository: Option<ResourceId>,
    /// Set for an update: the resource whose later change can undo it. Default: its own, if the write is checked.
    pub undone_by: Option<ResourceId>,
    /// The relation between the request and a read of its object.
    #[serde(default, skip_serializing_if = "EditFacts::is_empty")]
    pub edit: EditFacts,
    /// Whether the gateway can repeat the run's calls of MCP read tools.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub repeats_reads: bool,
    /// Whether the body can come from a listing, which shows the content of objects but has no state to compare.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub may_follow_listing: bool,
    /// Whether the client reads the object by itself for each write, and keeps no read result for a later one.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub keeps_no_read: bool,
    /// The digest of the body, if the request is a PATCH of a hand-written route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch_body: Option<u64>,
}

impl CheckRules {
    /// Returns the digest by which the body of a rejected PUT or PATCH is recognized.
    #[must_use]
    pub fn body(&self) -> Option<u64> {
        self.edit.body.or(self.patch_body)
    }
}

/// The relation between a write and the version of its object that a client has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct EditFacts {
    /// The digest of the body, if the request is a PUT of content.
    pub body: Option<u64>,
    /// Whether a route reads the object, and no guard checks the write's reads.
    pub is_readable: bool,
    /// Whether the request goes to a URL below that of the object.
    pub is_action: bool,
    /// Whether it may add to the object, so that a later change never makes its retry a new write.
    pub may_append: bool,
    /// Whether the inspected state may omit a change, so that it cannot dismiss that of another run.
    pub is_partial_view: bool,
}

impl EditFacts {
    /// Whether this is the default.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The cluster's request to look at the upstream before the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct InspectionRequest {
    /// The version to send with the result.
    pub version: u64,
    /// The amount to find out.
    pub depth: InspectionDepth,
    /// The positions of the objects among those of the write.
    pub objects: Vec<u16>,
}

/// The findings of a gateway at the upstream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct Inspection {
    /// The version of the cluster's request, or `null` if the write itself names the state that it replaces.
    pub version: Option<u64>,
    /// The amount that the gateway tried to find out.
    pub depth: InspectionDepth,
    /// The objects, in ascending order of position.
    pub objects: Vec<InspectedObject>,
    /// The validator before the write, or an empty text if the object is missing. Every send is bound to it.
    pub pin: Option<String>,
    /// The steps that the upstream did not allow.
    pub skipped: Vec<SkippedStep>,
    /// The results of the calls that the cluster has asked to repeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tool_results: Vec<ToolResult>,
    /// The JSON members of the first object to which the body gives another value, or `null` for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_members: Option<Vec<String>>,
}

/// One object of an [`Inspection`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct InspectedObject {
    /// Its position among the objects of the write.
    pub position: u16,
    /// Its current state.
    pub state: ObjectState,
    /// The Unix time of its last change in seconds, on the upstream's clock.
    pub modified_s: Option<u64>,
    /// The fields that the write would alter, or `null` for any. It is empty for a push that drops no commit.
    pub altered: Option<Vec<String>>,
}

/// The part of a status that concerns the check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CheckStatus {
    /// A read is authorized, and its result must be reported as observations.
    Sampled {
        /// The state whose observation would add nothing, because the run's basis is current.
        known: Option<ObjectState>,
        /// Whether a read would end the replay of an earlier write.
        ends_replay: bool,
    },
    /// The write cannot start without an inspection.
    Inspect(InspectionRequest),
    /// The write has started, now or earlier.
    Started {
        /// The `pin` of its first send.
        pin: Option<String>,
        /// The state that the latest recorded change left the first object in.
        previous: Option<ObjectState>,
    },
    /// Policy cannot decide on the write until the gateway has found out this much.
    Review(super::ReviewDepth),
}

/// The effect of an attempt on its objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptEffect {
    /// The write succeeded.
    Written(WrittenObjects),
    /// The write failed, but may have changed the objects first.
    Possible,
    /// The gateway's own condition failed, and the same request will try again.
    Deferred,
    /// The upstream deduplicates, and its rejection of this send is the result of all.
    Rejected,
    /// The outcome stays unknown, but no send can take effect any more.
    Ended,
}

/// The result of a successful write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct WrittenObjects {
    /// The new state of each object. Those that are left out are unknown.
    pub states: Vec<ObjectState>,
    /// The fields that the write altered, or `null` for any.
    pub altered: Option<Vec<String>>,
    /// Probes of other objects: the source of a copy, or an object that got its name from the upstream.
    /// An unchecked one with a version names a source whose content the copy has preserved.
    pub probes: Vec<Observation>,
    /// Whether no earlier send can take effect any more, so that nothing has to settle.
    pub is_final: bool,
    /// Whether the upstream has only accepted the write, so that it has to settle.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_pending: bool,
    /// The results, after the write, of the calls that were repeated before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tool_results: Vec<ToolResult>,
}
