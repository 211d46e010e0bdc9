//! Request and response bodies for leases.
use crate::{
    Action, Fence, LeaseId, Mode, OperationId, Reason, RunId, Scope, Timestamp,
    problem::{EndReason, ErrorCode},
};
use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Maximum number of entries in a write set.
pub const MAX_WRITE_SET: usize = 256;
/// Maximum number of members in a pool.
pub const MAX_POOL: usize = 256;
/// Maximum time in the wait queue, in milliseconds: 30 days.
pub const MAX_WAIT_MS: u64 = 2_592_000_000;
/// Maximum number of actions in a write set entry.
pub const MAX_ACTIONS: usize = 32;

/// The actions that a grant allows on a scope: any action, or a list.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Actions(ActionList);

/// Every response clones its write set, which must not allocate for each entry.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
enum ActionList {
    #[default]
    Any,
    One(Action),
    Several(Arc<Vec<Action>>),
}

impl Actions {
    /// Any action.
    pub const ANY: Self = Self(ActionList::Any);

    /// Creates a sorted list. Returns `None` if the list is empty, too long, or mixes `*` with other actions.
    #[must_use]
    pub fn new(mut actions: Vec<Action>) -> Option<Self> {
        if actions.is_empty() || actions.len() > MAX_ACTIONS {
            return None;
        }
        if actions.iter().any(Action::is_any) {
            return (actions.len() == 1).then_some(Self::ANY);
        }
        actions.sort();
        actions.dedup();
        Some(Self(match &actions[..] {
            [only] => ActionList::One(only.clone()),
            _ => ActionList::Several(Arc::new(actions)),
        }))
    }

    /// Whether the action is allowed.
    #[must_use]
    pub fn allows(&self, action: &Action) -> bool {
        self.list().is_none_or(|actions| actions.contains(action))
    }

    /// Returns the list, or `None` if any action is allowed.
    #[must_use]
    pub fn list(&self) -> Option<&[Action]> {
        match &self.0 {
            ActionList::Any => None,
            ActionList::One(only) => Some(core::slice::from_ref(only)),
            ActionList::Several(all) => Some(all),
        }
    }
}

impl core::fmt::Debug for Actions {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Actions").field(&self.list()).finish()
    }
}

impl Ord for Actions {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        self.list().cmp(&other.list())
    }
}

impl PartialOrd for Actions {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for Actions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.list() {
            Some(actions) => actions.serialize(serializer),
            None => ["*"].as_slice().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Actions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = Option<Actions>;

            fn expecting(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str("a sequence")
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
                let Some(first) = items.next_element::<Action>()? else { return Ok(None) };
                let Some(second) = items.next_element()? else {
                    return Ok(Some(if first.is_any() {
                        Actions::ANY
                    } else {
                        Actions(ActionList::One(first))
                    }));
                };
                let mut all = alloc::vec![first, second];
                while let Some(next) = items.next_element()? {
                    all.push(next);
                }
                Ok(Actions::new(all))
            }
        }

        deserializer.deserialize_seq(Visitor)?.ok_or_else(|| {
            de::Error::custom(
                "expected 1 to 32 actions; to allow any action, use `*` alone or omit the field",
            )
        })
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Actions {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::ArrayBuilder;
        ArrayBuilder::new()
            .items(Action::schema())
            .min_items(Some(1))
            .max_items(Some(MAX_ACTIONS))
            .description(Some("Actions allowed on the scope. Default: `[\"*\"]` (any action)."))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Actions {}

/// One entry of a write set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WriteSetEntry {
    /// The resource or subtree to lease.
    pub scope: Scope,
    /// The lock mode.
    pub mode: Mode,
    /// Actions that the grant allows on the scope. Default: any.
    #[serde(default)]
    pub actions: Actions,
}

const fn grant_by_default() -> bool {
    true
}

const fn is_grant_default(grant: &bool) -> bool {
    *grant
}

/// Request body of `POST /v1/leases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AcquireLease {
    /// The run that will hold the lease. Optional with a run credential.
    #[serde(default)]
    pub run: Option<RunId>,
    /// 1 to 256 non-overlapping entries, granted atomically. With a `pool`, 0 to 256 less `pool_count`.
    pub write_set: Vec<WriteSetEntry>,
    /// Up to 256 further entries, of which the first that is free is granted together with the write set. They must
    /// not overlap each other. An entry that overlaps the write set, is frozen or is forbidden is skipped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool: Vec<WriteSetEntry>,
    /// Number of members of the pool to grant together, from 1 to its size. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_count: Option<u32>,
    /// Time to live without a renewal, in milliseconds (1,000 to 3,600,000). Default: 10,000.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// Maximum time to wait in the queue, in milliseconds, up to 2,592,000,000 (30 days). Default: 0 (do not wait).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Maximum time the lease can be held, including renewals, in milliseconds (at least 1,000). Default:
    /// unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_hold_ms: Option<u64>,
    /// Time after which the lease ends unless a renewal reports progress, in milliseconds (1,000 to
    /// 3,600,000). Default: no progress is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall_ms: Option<u64>,
    /// Time for which other runs cannot acquire a conflicting lease after any end except a release, in
    /// milliseconds (0 to 60,000). Use it for targets that cannot check fences. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_delay_ms: Option<u64>,
    /// Purpose of the lease, shown to clients that conflict with it.
    #[serde(default)]
    pub purpose: Option<Reason>,
    /// Emergency override that ends all conflicting leases. Requires the `admin` role. If `run` is omitted, a
    /// run is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub break_glass: Option<BreakGlass>,
    /// Whether to return a signed grant. Set it to `false` to save the signature if no target checks
    /// grants. Default: `true`.
    #[serde(default = "grant_by_default", skip_serializing_if = "is_grant_default")]
    pub grant: bool,
}

impl AcquireLease {
    /// Creates a request with the default value for every option.
    #[must_use]
    pub const fn new(write_set: Vec<WriteSetEntry>) -> Self {
        Self {
            run: None,
            write_set,
            pool: Vec::new(),
            pool_count: None,
            ttl_ms: None,
            wait_ms: None,
            max_hold_ms: None,
            stall_ms: None,
            lock_delay_ms: None,
            purpose: None,
            break_glass: None,
            grant: true,
        }
    }
}

/// An emergency override that ends conflicting leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BreakGlass {
    /// Reason for the override.
    pub reason: Reason,
}

/// Request body of `POST /v1/leases/{lease}/renew`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RenewLease {
    /// An increasing progress counter. Required for a lease with `stall_ms`, and ignored otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<u64>,
    /// Whether to return a signed grant. Set it to `false` to save the signature if no target checks
    /// grants. Default: `true`.
    #[serde(default = "grant_by_default", skip_serializing_if = "is_grant_default")]
    pub grant: bool,
}

impl RenewLease {
    /// Creates a renewal that returns a grant.
    #[must_use]
    pub const fn new(progress: Option<u64>) -> Self {
        Self { progress, grant: true }
    }
}

/// Request body of `POST /v1/leases/{lease}/revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RevokeLease {
    /// Fencing token of the lease to revoke.
    pub fence: Fence,
    /// Reason for the revocation.
    pub reason: Reason,
}

/// Request body of `POST /v1/leases/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CancelLease {
    /// The `Idempotency-Key` of the acquire request, which need not have arrived yet.
    pub key: String,
    /// The run of the acquire request. Optional with a run credential.
    #[serde(default)]
    pub run: Option<RunId>,
}

/// Outcome of cancelling an acquire request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Cancellation {
    /// No request with this key has arrived. A later one will be rejected.
    Prevented,
    /// The request was removed from the wait queue.
    LeftQueue,
    /// The lease was held and has been released.
    Released,
    /// The lease had already ended.
    Over,
}

/// Response to `POST /v1/leases/cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CancelledLease {
    /// Outcome of the cancellation.
    pub outcome: Cancellation,
    /// The lease, if one existed.
    pub lease: Option<LeaseId>,
}

/// Maximum number of leases in one `POST /v1/leases/renew`.
pub const MAX_RENEWALS: usize = 10_000;

/// Request body of `POST /v1/leases/renew`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RenewLeases {
    /// The leases to renew: at most 10,000, without duplicates.
    pub leases: Vec<Renewal>,
    /// Whether to return a new signed grant for each lease. Default: `false`.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub grants: bool,
}

/// One lease to renew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Renewal {
    /// ID of the lease to renew.
    pub lease: LeaseId,
    /// The progress counter. Required for a lease with `stall_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<u64>,
}

/// Response to `POST /v1/leases/renew`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewedLeases {
    /// One result per lease, in request order.
    pub results: Vec<RenewalResult>,
}

/// Result of one renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewalResult {
    /// The lease.
    pub lease: LeaseId,
    /// The fencing token, if the lease was renewed.
    pub fence: Option<Fence>,
    /// Time until expiry in milliseconds, counted from when the request was sent. `null` if the lease was not
    /// renewed.
    pub expires_in_ms: Option<u64>,
    /// The new signed grant, if requested.
    pub grant: Option<String>,
    /// Error code if the renewal failed: `lease_ended`, `not_found`, `forbidden` or `run_ended`.
    pub error: Option<ErrorCode>,
    /// The end reason, for `lease_ended`.
    pub reason: Option<EndReason>,
    /// The reason for the freeze that keeps the lease from writing, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen: Option<Reason>,
}

/// Request body of `POST /v1/runs/{run}/heartbeat`, which renews all leases of the run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Heartbeat {
    /// Progress counters by lease. Required for leases with `stall_ms`.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub progress: BTreeMap<LeaseId, u64>,
    /// Whether to return a new signed grant for each renewed lease. Default: `false`.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub grants: bool,
}

/// Response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Heartbeats {
    /// Leases that were renewed for their TTL.
    pub renewed: Vec<RenewedLease>,
    /// Leases with `stall_ms` that reported no new progress. Their `expires_in_ms` keeps decreasing.
    pub stalling: Vec<RenewedLease>,
    /// Retained leases of the run that ended other than by release, and unknown leases listed in `progress`
    /// (with a `null` reason). Limited to the latest 1,000.
    pub ended: Vec<EndedLease>,
}

/// A lease that was renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewedLease {
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fencing token.
    pub fence: Fence,
    /// Time until expiry in milliseconds, counted from when the request was sent.
    pub expires_in_ms: u64,
    /// The new signed grant, if requested.
    pub grant: Option<String>,
    /// The reason for the freeze that keeps the lease from writing, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen: Option<Reason>,
}

/// A lease that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EndedLease {
    /// The lease.
    pub lease: LeaseId,
    /// The end reason, or `null` if it is no longer retained.
    pub reason: Option<EndReason>,
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LeaseState {
    /// In the wait queue, holding no scopes.
    Waiting,
    /// Granted and held.
    Held,
    /// Ended, as described by `reason`.
    Ended,
}

impl LeaseState {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Held => "held",
            Self::Ended => "ended",
        }
    }
}

impl core::fmt::Display for LeaseState {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.as_str())
    }
}

impl core::str::FromStr for LeaseState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Waiting, Self::Held, Self::Ended]
            .into_iter()
            .find(|state| state.as_str() == text)
            .ok_or("expected waiting, held or ended")
    }
}

/// An earlier lease on an overlapping scope that may have left work unfinished.
///
/// Either it has operations with unknown outcomes, however many holders followed it, or it was the last
/// holder and ended without a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Previous {
    /// The scope that was held.
    pub scope: Scope,
    /// The ended lease.
    pub lease: LeaseId,
    /// The run that held it.
    pub run: RunId,
    /// The end reason.
    pub ended: EndReason,
    /// Operations started under the lease whose outcomes are unknown. Resolve them before writing.
    #[serde(default, with = "only_in_text")]
    pub unknown_operations: Vec<OperationId>,
}

/// Omits a list from binary encodings, so that peer messages stay compatible with builds that lack the field.
/// The responding node fills it in.
mod only_in_text {
    use crate::OperationId;
    use alloc::vec::Vec;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(list: &[OperationId], serializer: S) -> Result<S::Ok, S::Error> {
        // A unit is encoded as zero bytes.
        if serializer.is_human_readable() { list.serialize(serializer) } else { serializer.serialize_unit() }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<OperationId>, D::Error> {
        if deserializer.is_human_readable() { Vec::deserialize(deserializer) } else { Ok(Vec::new()) }
    }
}

/// A lease and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct Lease {
    /// Lease ID.
    pub id: LeaseId,
    /// The run that holds the lease.
    pub run: RunId,
    /// Current state.
    pub state: LeaseState,
    /// The end reason, if the lease has ended.
    pub reason: Option<EndReason>,
    /// The fencing token for the whole write set, or `null` if the lease has not been granted.
    pub fence: Option<Fence>,
    /// The fence allocated when the lease ended, unless it was released.
    pub end_fence: Option<Fence>,
    /// The lease's scopes, modes and actions.
    pub write_set: Vec<WriteSetEntry>,
    /// Time to live without a renewal, in milliseconds.
    pub ttl_ms: u64,
    /// Time this request spent in the queue, in milliseconds of log time. For a waiting lease, the time so
    /// far.
    pub waited_ms: u64,
    /// Time until expiry as of the response, in milliseconds. Count it from when the request was *sent*, plus
    /// `waited_ms`. For a waiting lease, the maximum remaining wait.
    pub expires_in_ms: u64,
    /// Approximate wall-clock expiry time.
    pub expires_at: Timestamp,
    /// Time of the grant, or `null` while waiting.
    pub granted_at: Option<Timestamp>,
    /// Queue position of a waiting lease, starting at 1.
    pub queue_position: Option<u64>,
    /// Purpose of the lease.
    pub purpose: Option<Reason>,
    /// The signed grant. Returned only to the holder.
    pub grant: Option<String>,
    /// Earlier leases on overlapping scopes that may have left work unfinished. Returned when the lease is
    /// granted.
    pub previous: Vec<Previous>,
    /// The pool of a lease that has not been granted. `write_set` then has only its fixed scopes, and can be empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool: Vec<WriteSetEntry>,
    /// The number of members that a lease with a `pool` needs. Absent if it is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_count: Option<u32>,
    /// The members of the `pool` that are skipped, because they are frozen or forbidden.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Scope>,
    /// The member of its pool that the lease was granted, or the first of several. It is also in `write_set`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<Scope>,
    /// All members that the lease was granted, in the order of its pool. Absent unless there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Scope>,
    /// Whether the wait has ended because its client had stopped polling.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub abandoned: bool,
    /// The reason for the freeze that keeps a held lease from writing, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen: Option<Reason>,
}

impl Lease {
    /// Creates a lease whose other fields are unset or zero.
    #[doc(hidden)]
    #[must_use]
    pub const fn new(id: LeaseId, run: RunId, state: LeaseState, expires_at: Timestamp) -> Self {
        Self {
            id,
            run,
            state,
            reason: None,
            fence: None,
            end_fence: None,
            write_set: Vec::new(),
            ttl_ms: 0,
            waited_ms: 0,
            expires_in_ms: 0,
            expires_at,
            granted_at: None,
            queue_position: None,
            purpose: None,
            grant: None,
            previous: Vec::new(),
            pool: Vec::new(),
            pool_count: None,
            skipped: Vec::new(),
            chosen: None,
            members: Vec::new(),
            abandoned: false,
            frozen: None,
        }
    }

    /// Returns the members of its pool that the lease was granted, whether that is one or several.
    #[must_use]
    pub fn chosen_members(&self) -> &[Scope] {
        if self.members.is_empty() { self.chosen.as_slice() } else { &self.members }
    }

    /// Returns whether the lease waits for the end of a freeze, because its pool has too few other members.
    #[must_use]
    pub fn lacks_members(&self) -> bool {
        !self.skipped.is_empty()
            && self.skipped.len() + self.pool_count.unwrap_or(1) as usize > self.pool.len()
    }
}

/// A conflict that prevents a write set from being granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Conflict {
    /// The requested scope.
    pub scope: Scope,
    /// The requested mode.
    pub mode: Mode,
    /// The conflicting scope.
    pub held_scope: Scope,
    /// The mode in which the conflicting scope is held or requested.
    pub held_mode: Mode,
    /// The blocking lease.
    pub lease: LeaseId,
    /// State of the blocking lease: `held`, `waiting` if it is ahead in the queue, or `ended` during its lock
    /// delay.
    pub state: LeaseState,
    /// The lease's run.
    pub run: RunId,
    /// Fencing token of the blocking lease, or `null` while it waits.
    pub fence: Option<Fence>,
    /// Purpose of the blocking lease.
    pub purpose: Option<Reason>,
    /// Time at which the blocking lease was granted or queued.
    pub held_since: Timestamp,
    /// Remaining TTL, wait time or lock delay, depending on `state`, in milliseconds.
    pub expires_in_ms: u64,
}
