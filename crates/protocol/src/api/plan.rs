//! Request and response bodies for planning, which detects conflicts between jobs and schedules them.
use crate::{LeaseId, Mode, RunId, Scope, api::Actions, api::WriteSetEntry, name::JobName};
use alloc::{format, string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Maximum number of jobs in a plan.
pub const MAX_JOBS: usize = 1000;
/// Maximum total number of write set entries in a plan.
pub const MAX_PLAN_ENTRIES: usize = 20_000;

/// Request body of `POST /v1/plan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The jobs to schedule: at most 1,000, with unique names and at most 20,000 entries in total.
    pub jobs: Vec<Job>,
    /// Whether to also check for conflicts with live leases. Default: `true`.
    #[serde(default = "default_true")]
    pub against_live: bool,
}

const fn default_true() -> bool {
    true
}

/// A unit of work to schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// Job name, unique within the plan.
    pub name: JobName,
    /// Scopes that the job writes or depends on: at most 256 non-overlapping entries.
    pub write_set: Vec<JobEntry>,
}

const NO_POOLS: &str = "a plan cannot have a pool, because its member is chosen only when the job is granted; name one \
    member in `write_set`, or assign the job with a wait";

/// Differs from the derived implementation only in its error for a pool, which is valid in a job.
impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &["name", "write_set"];
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = Job;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a job")
            }

            fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<Job, A::Error> {
                let (mut name, mut write_set) = (None, None);
                while let Some(field) = fields.next_key::<String>()? {
                    match field.as_str() {
                        "name" if name.is_none() => name = Some(fields.next_value()?),
                        "write_set" if write_set.is_none() => write_set = Some(fields.next_value()?),
                        "name" => return Err(de::Error::duplicate_field("name")),
                        "write_set" => return Err(de::Error::duplicate_field("write_set")),
                        "pool" | "one_of" => return Err(de::Error::custom(NO_POOLS)),
                        other => return Err(de::Error::unknown_field(other, FIELDS)),
                    }
                }
                let missing = <A::Error as de::Error>::missing_field;
                Ok(Job {
                    name: name.ok_or_else(|| missing("name"))?,
                    write_set: write_set.ok_or_else(|| missing("write_set"))?,
                })
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, fields: A) -> Result<Job, A::Error> {
                let (name, write_set) =
                    Deserialize::deserialize(de::value::SeqAccessDeserializer::new(fields))?;
                Ok(Job { name, write_set })
            }
        }

        deserializer.deserialize_struct("Job", FIELDS, Visitor)
    }
}

/// One entry of a job's write set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum JobEntry {
    /// An entry in the same form as in a lease's write set.
    Uses(WriteSetEntry),
    /// Shared defaults that the job reads.
    Reads(DefaultsRead),
}

/// Shared defaults that a job reads. A write to them changes the job's behaviour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DefaultsRead {
    /// Scope of the defaults, treated as `shared`.
    pub reads_default_of: Scope,
}

impl JobEntry {
    /// Returns the entry's scope.
    #[must_use]
    pub const fn scope(&self) -> &Scope {
        match self {
            Self::Uses(entry) => &entry.scope,
            Self::Reads(read) => &read.reads_default_of,
        }
    }

    /// Returns the name of the field that contains the scope.
    #[must_use]
    pub const fn scope_field(&self) -> &'static str {
        match self {
            Self::Uses(_) => "scope",
            Self::Reads(_) => "reads_default_of",
        }
    }

    /// Returns the effective mode. An entry that lists `delete` is always exclusive, because version checks
    /// cannot protect other writers from a deletion.
    #[must_use]
    pub fn mode(&self) -> Mode {
        match self {
            Self::Uses(entry) if deletes(&entry.actions) => Mode::Exclusive,
            Self::Uses(entry) => entry.mode,
            Self::Reads(_) => Mode::Shared,
        }
    }
}

fn deletes(actions: &Actions) -> bool {
    actions.list().unwrap_or_default().iter().any(|action| action.as_str() == "delete")
}

/// All possible fields of an entry. [`JobEntry`] defines the valid combinations.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    scope: Option<Scope>,
    mode: Option<Mode>,
    actions: Option<Actions>,
    reads_default_of: Option<Scope>,
}

impl<'de> Deserialize<'de> for JobEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let missing = <D::Error as de::Error>::missing_field;
        let fields = Fields::deserialize(deserializer)?;
        match fields {
            Fields { scope: None, mode: None, actions: None, reads_default_of: Some(reads_default_of) } => {
                Ok(Self::Reads(DefaultsRead { reads_default_of }))
            }
            Fields { reads_default_of: Some(_), .. } => Err(de::Error::custom(
                "`reads_default_of` cannot be combined with `scope`, `mode` or `actions`; use a \
                     separate entry",
            )),
            Fields { scope, mode, actions, reads_default_of: None } => Ok(Self::Uses(WriteSetEntry {
                scope: scope.ok_or_else(|| missing("scope"))?,
                mode: mode.ok_or_else(|| missing("mode"))?,
                actions: actions.unwrap_or_default(),
            })),
        }
    }
}

/// Result of planning. It is advisory: only leases provide exclusion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Planned {
    /// Conflicts between jobs, one per pair of overlapping entries, ordered by job and then by scope.
    pub conflicts: Vec<JobConflict>,
    /// Whether `conflicts` is truncated. `waves` always accounts for all conflicts.
    pub conflicts_truncated: bool,
    /// Jobs that are blocked by live leases, in request order.
    pub blocked: Vec<BlockedJob>,
    /// Successive groups of jobs that can run concurrently. The first can start now, and is empty if live
    /// leases block every job.
    pub waves: Vec<Vec<JobName>>,
}

/// Two entries of different jobs that overlap and aren't both shared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobConflict {
    /// The jobs, the earlier one first.
    pub between: [JobRef; 2],
    /// The overlap, which is the narrower of the two scopes.
    pub scope: Scope,
    /// The kind of conflict.
    pub kind: ConflictKind,
    /// Whether the conflict prevents the jobs from running concurrently.
    pub blocking: bool,
}

/// Kind of conflict between two overlapping entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConflictKind {
    /// Both write, and at least one is exclusive.
    WriteWrite,
    /// One writes a resource that the other reads.
    WriteRead,
    /// Both write with version checks. They can run concurrently, but one may have to retry.
    Optimistic,
}

impl ConflictKind {
    /// Returns the conflict between two modes, or `None` if both only read.
    #[must_use]
    pub const fn between(a: Mode, b: Mode) -> Option<Self> {
        match (a, b) {
            (Mode::Shared, Mode::Shared) => None,
            (Mode::Shared, _) | (_, Mode::Shared) => Some(Self::WriteRead),
            (Mode::Optimistic, Mode::Optimistic) => Some(Self::Optimistic),
            (Mode::Exclusive, _) | (_, Mode::Exclusive) => Some(Self::WriteWrite),
        }
    }

    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::WriteWrite => "write_write",
            Self::WriteRead => "write_read",
            Self::Optimistic => "optimistic",
        }
    }
}

/// Reference to a job in a conflict, written `job:<name>`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobRef(pub JobName);

impl JobRef {
    const PREFIX: &'static str = "job:";
}

impl fmt::Display for JobRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::PREFIX, self.0)
    }
}

impl fmt::Debug for JobRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for JobRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for JobRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let name = text.strip_prefix(Self::PREFIX).ok_or_else(|| {
            de::Error::custom(format!("a job reference must have the form `{}<name>`", Self::PREFIX))
        })?;
        name.parse().map(Self).map_err(de::Error::custom)
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for JobRef {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        crate::api::schema::string(
            "A job reference: `job:` followed by the job name.",
            "^job:",
            "job:deploy-eu",
        )
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for JobRef {}

/// A job that is blocked by live leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BlockedJob {
    /// The job.
    pub job: JobName,
    /// The blocking lease entries.
    pub by: Vec<Blocker>,
    /// Whether `by` is truncated.
    pub by_truncated: bool,
}

/// An entry of a live lease that blocks a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Blocker {
    /// The lease.
    pub lease: LeaseId,
    /// The run that holds the lease.
    pub run: RunId,
    /// The held scope.
    pub scope: Scope,
    /// The lock mode.
    pub mode: Mode,
    /// Time until the lease expires unless renewed, in milliseconds.
    pub expires_in_ms: u64,
}

#[cfg(all(test, feature = "json"))]
mod tests {
    use super::*;
    use crate::{ErrorCode, json};

    fn entry(text: &str) -> Result<JobEntry, (ErrorCode, Option<String>)> {
        let body = format!(r#"{{"jobs":[{{"name":"a","write_set":[{text}]}}]}}"#);
        let plan = json::from_slice::<Plan>(body.as_bytes());
        plan.map(|mut plan| plan.jobs.remove(0).write_set.remove(0))
            .map_err(|problem| (problem.error, problem.field))
    }

    #[test]
    fn an_entry_is_a_use_or_a_read_of_defaults_and_nothing_between() {
        let mode = |text: &str| entry(text).unwrap().mode();
        assert_eq!(mode(r#"{"scope":"a/b","mode":"optimistic"}"#), Mode::Optimistic);
        assert_eq!(mode(r#"{"reads_default_of":"a/**"}"#), Mode::Shared);
        for (bad, code, field) in [
            ("{}", ErrorCode::InvalidField, "jobs[0].write_set[0].scope"),
            (r#"{"scope":"a/b"}"#, ErrorCode::InvalidField, "jobs[0].write_set[0].mode"),
            (
                r#"{"reads_default_of":"a/b","mode":"shared"}"#,
                ErrorCode::InvalidField,
                "jobs[0].write_set[0]",
            ),
            (
                r#"{"reads_defaults_of":"a/b"}"#,
                ErrorCode::UnknownField,
                "jobs[0].write_set[0].reads_defaults_of",
            ),
            (
                r#"{"reads_default_of":"a//b"}"#,
                ErrorCode::InvalidResource,
                "jobs[0].write_set[0].reads_default_of",
            ),
        ] {
            assert_eq!(entry(bad), Err((code, Some(field.into()))), "{bad}");
        }
    }

    #[test]
    fn a_pool_is_refused_with_the_reason() {
        let refusal =
            |job: &str| json::from_slice::<Plan>(format!(r#"{{"jobs":[{job}]}}"#).as_bytes()).unwrap_err();
        let pool = refusal(r#"{"name":"a","pool":[{"scope":"a/b","mode":"exclusive"}]}"#);
        assert_eq!((pool.error, pool.field.as_deref()), (ErrorCode::InvalidField, Some("jobs[0]")));
        assert!(pool.detail.contains("cannot have a pool"), "{}", pool.detail);

        let other = refusal(r#"{"name":"a","write_set":[],"poll":[]}"#);
        assert_eq!((other.error, other.field.as_deref()), (ErrorCode::UnknownField, Some("jobs[0].poll")));
        assert_eq!(refusal(r#"{"name":"a"}"#).field.as_deref(), Some("jobs[0].write_set"));
    }

    #[test]
    fn what_deletes_is_exclusive_whatever_it_says() {
        for (actions, mode) in [
            (r#"["delete"]"#, Mode::Exclusive),
            (r#"["delete","update"]"#, Mode::Exclusive),
            (r#"["update"]"#, Mode::Optimistic),
            (r#"["*"]"#, Mode::Optimistic),
        ] {
            let text = format!(r#"{{"scope":"a/b","mode":"optimistic","actions":{actions}}}"#);
            assert_eq!(entry(&text).unwrap().mode(), mode, "{actions}");
        }
    }

    #[test]
    fn bodies_keep_their_form_and_live_leases_count_unless_said_otherwise() {
        let text = r#"{"jobs":[{"name":"rotate","write_set":[{"scope":"a/b","mode":"exclusive","actions":["*"]},{"reads_default_of":"a/c"}]}],"against_live":true}"#;
        let plan: Plan = json::from_slice(text.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&plan).unwrap(), text);
        assert!(json::from_slice::<Plan>(br#"{"jobs":[]}"#).unwrap().against_live);
        let job = JobRef("deploy eu".parse().unwrap());
        let json = serde_json::to_string(&job).unwrap();
        assert_eq!(json, r#""job:deploy eu""#);
        assert_eq!(serde_json::from_str::<JobRef>(&json).unwrap(), job);
        assert!(serde_json::from_str::<JobRef>(r#""deploy""#).is_err());
    }
}
