//! The keys of `gateway.toml`. Paths are relative to the file.
pub(crate) mod auth;
mod doubts;
mod error;
mod load;
mod mcp;
mod preset;
mod transparent;
mod validate;
mod warnings;

pub(crate) use auth::{Auth, read_secret};
pub(crate) use doubts::NO_READ_TOOL;
pub use error::{ConfigError, SecretError};
pub(crate) use mcp::{Mcp, OnError, is_tool_name};
pub(crate) use transparent::{Also, EtagUse, Kind, Mode, UnseenChanges};

use crate::preset::Preset;
use ringfence_connect::{Proxy, ProxyConfig};
use ringfence_protocol::{
    Action,
    gateway::{AttemptOutcome, ReadAccess},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

/// The start of a comment in which a draft marks what its document does not state.
pub(crate) const GUESS: &str = "# Guess:";
/// The size above which the body of a request goes to disk in transparent mode.
pub(crate) const MEMORY_REQUEST_BYTES: usize = 1 << 20;
/// The same for a route that reads fields of the body, which must then fit.
pub(crate) const MAX_PARSED_BYTES: usize = 8 << 20;
/// The size above which a response goes to disk, or is no longer held back, in transparent mode.
pub(crate) const MEMORY_RESPONSE_BYTES: usize = 8 << 20;
/// The default limit of a body in transparent mode.
const SPOOLED_BYTES: u64 = 5 << 30;

/// The configuration of a gateway.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Listen address. Must be loopback unless `tls` or `insecure_plaintext` is set. Not reloaded.
    pub(crate) listen: String,
    /// Certificate of the listener.
    pub(crate) tls: Option<Tls>,
    /// Allows plain HTTP on other addresses, if something else encrypts the traffic.
    #[serde(default)]
    pub(crate) insecure_plaintext: bool,
    /// URL that agents use, for rewritten links. Default: from the `Host` header.
    pub(crate) public_url: Option<String>,
    /// Directory for large bodies. Default: the system's temporary directory.
    pub(crate) spool_dir: Option<PathBuf>,
    /// The forward proxy for upstreams and traces.
    pub(crate) proxy: Option<ProxyConfig>,
    /// Size and time limits.
    #[serde(default)]
    pub(crate) limits: Limits,
    /// The upstreams, by the first segment of the path.
    pub(crate) upstreams: BTreeMap<String, Upstream>,
    /// The numbers of the lines that start with [`GUESS`].
    #[serde(skip)]
    guesses: Vec<usize>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tls {
    /// Certificate chain, PEM.
    pub(crate) cert_file: PathBuf,
    /// Private key, PEM.
    pub(crate) key_file: PathBuf,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Limits {
    /// Maximum request body.
    request_bytes: Option<u64>,
    /// Maximum response to a write, and maximum SSH output. Reads are streamed without a limit.
    response_bytes: Option<u64>,
    /// Maximum size of all bodies in the spool directory.
    pub(crate) spool_bytes: u64,
    /// Maximum client connections. Not reloaded.
    pub(crate) connections: usize,
    /// How long a write waits for an overlapping one that is running, or in transparent mode for a lease.
    wait_ms: Option<u64>,
    /// How long a shutdown waits for calls in progress.
    pub(crate) drain_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes: None,
            response_bytes: None,
            spool_bytes: 16 << 30,
            connections: 1024,
            wait_ms: None,
            drain_ms: 60_000,
        }
    }
}

impl Limits {
    pub(crate) fn request_bytes(&self, is_spooled: bool) -> u64 {
        self.request_bytes.unwrap_or(if is_spooled { SPOOLED_BYTES } else { 1 << 20 })
    }

    pub(crate) fn response_bytes(&self, is_spooled: bool) -> u64 {
        self.response_bytes.unwrap_or(if is_spooled { SPOOLED_BYTES } else { 8 << 20 })
    }

    /// Returns the limit of a response that is kept in memory.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.response_bytes(false).try_into().unwrap_or(usize::MAX)
    }

    /// Returns the limit of a message from an MCP server.
    pub(crate) fn message_bytes(&self) -> usize {
        self.response_bytes
            .map_or(crate::syntax::mcp::MAX_MESSAGE_BYTES, |bytes| bytes.try_into().unwrap_or(usize::MAX))
    }

    /// Returns the limit of a message from an MCP host.
    pub(crate) fn call_bytes(&self) -> u64 {
        self.request_bytes.unwrap_or(MAX_PARSED_BYTES as u64)
    }

    pub(crate) fn wait(&self, is_transparent: bool) -> Duration {
        Duration::from_millis(self.wait_ms.unwrap_or(if is_transparent { 20_000 } else { 5000 }))
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Upstream {
    /// `http://` or `https://` base URL, or `ssh://user@host:port`. Empty for an MCP server.
    #[serde(default)]
    pub(crate) url: String,
    /// An MCP server. Implies transparent mode.
    pub(crate) mcp: Option<Mcp>,
    /// The tools of that server that agents can use.
    #[serde(default)]
    pub(crate) tools: BTreeMap<String, mcp::Tool>,
    /// Whether the gateway takes leases, tracks reads and recognizes retries for the client.
    pub(crate) mode: Option<Mode>,
    /// The treatment of a write over an outside change, or over one that the run has only probed. Default: `warn`.
    pub(crate) unseen_changes: Option<UnseenChanges>,
    /// A built-in set of routes and defaults. Implies transparent mode.
    pub(crate) preset: Option<Preset>,
    /// The actions of the preset that are enabled. Default: all.
    pub(crate) actions: Option<Vec<String>>,
    /// Address of a listener on which this upstream has no path prefix. Not reloaded.
    pub(crate) listen: Option<String>,
    /// URL at which agents reach that listener, for rewritten links. Default: from the `Host` header.
    pub(crate) public_url: Option<String>,
    /// Values of the `Host` header that select this upstream on the main listener. Default: in transparent mode,
    /// the host of `url`.
    #[serde(default)]
    pub(crate) hosts: Vec<String>,
    /// Default for the routes.
    pub(crate) settle_ms: Option<u64>,
    /// Default for the routes.
    pub(crate) key_header: Option<String>,
    /// Request headers that are left out on every route.
    #[serde(default)]
    pub(crate) ignore_headers: Vec<String>,
    /// The proxy of the configuration, with its password.
    #[serde(skip)]
    pub(crate) proxy: Option<Proxy>,
    /// The upstreams that reach the same repositories with the other of git and the GitHub API.
    #[serde(skip)]
    pub(crate) twins: Vec<String>,
    /// The credential.
    pub(crate) auth: Option<Auth>,
    /// CA certificates. Default: those of the system.
    pub(crate) ca_file: Option<PathBuf>,
    /// Pinned SSH host key, as in a `.pub` file.
    pub(crate) host_key: Option<String>,
    /// Calls that need approval regardless of policy.
    #[serde(default)]
    pub(crate) approval: Approval,
    /// Whether the upstream embeds the guard, and is sent the grant and the approval.
    #[serde(default)]
    pub(crate) guarded: bool,
    /// Query parameters allowed on every route, or `*`.
    #[serde(default)]
    pub(crate) query: Vec<String>,
    /// Request headers forwarded on every route.
    #[serde(default)]
    pub(crate) headers: Vec<String>,
    /// Body fields hidden from approvers on every route.
    #[serde(default)]
    pub(crate) hide: Vec<String>,
    /// Default for the routes.
    pub(crate) version: Option<Versioning>,
    /// Default for the routes.
    pub(crate) idempotency: Option<Idempotency>,
    /// Default for the routes. Default: 30 s.
    pub(crate) timeout_ms: Option<u64>,
    /// HTTP routes.
    #[serde(default)]
    pub(crate) routes: Vec<Route>,
    /// Named SSH commands.
    #[serde(default)]
    pub(crate) commands: BTreeMap<String, Command>,
    /// Allows any SSH command.
    pub(crate) free_form: Option<FreeForm>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Approval {
    #[default]
    Policy,
    Writes,
    /// Reads become operations too, so they need a lease and a key.
    EveryCall,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[expect(clippy::struct_excessive_bools, reason = "they are the keys of a file")]
pub(crate) struct Route {
    /// GET and HEAD are reads. A GET route also serves HEAD.
    pub(crate) method: String,
    /// Path with `{name}` segments, and optionally a final `{*name}`.
    pub(crate) path: String,
    /// Resource template: `{name}` is a parameter, and `{/pointer}` a field of the body.
    pub(crate) resource: String,
    /// Required for writes.
    pub(crate) action: Option<Action>,
    /// Shown in the list of routes.
    pub(crate) description: Option<String>,
    /// Types of path parameters.
    pub(crate) params: BTreeMap<String, Parameter>,
    /// Allowed query parameters, or `*`.
    pub(crate) query: Vec<String>,
    /// Forwarded request headers, besides `Accept` and `Content-Type`. A name may end with `*`.
    pub(crate) headers: Vec<String>,
    /// Where the version lives.
    pub(crate) version: Option<Versioning>,
    /// The upstream's idempotency keys.
    pub(crate) idempotency: Option<Idempotency>,
    /// Accepts writes without `Idempotency-Key`. Their retries are not deduplicated.
    pub(crate) key_optional: bool,
    /// Template of the business key.
    pub(crate) business_key: Option<String>,
    /// JSON pointers to the fields that policy sees, and the only ones that approvers see.
    pub(crate) show: Option<Vec<String>>,
    /// JSON pointers to the fields that approvers do not see. `*` matches one segment.
    pub(crate) hide: Vec<String>,
    /// Overrides the meaning of status codes.
    pub(crate) status: Statuses,
    /// Time limit of one attempt.
    pub(crate) timeout_ms: Option<u64>,
    /// A read that can prove that an unknown write succeeded.
    pub(crate) lookup: Option<Lookup>,
    /// Overrides whether the method is a read.
    pub(crate) kind: Option<Kind>,
    /// Whether each call makes a new object. Such calls run in parallel.
    pub(crate) creates: bool,
    /// Whether two copies of a request have the effect of one, which makes a resend safe.
    pub(crate) repeatable: bool,
    /// How long the upstream can keep working on a request. Default: an unknown write blocks until it is resolved.
    pub(crate) settle_ms: Option<u64>,
    /// Overrides whether a write is checked against the run's last read, or whether a read counts as that.
    pub(crate) stale_check: Option<bool>,
    /// Whether the gateway compares the strong `ETag` at the URL of a write, and whether it also pins the write to it.
    pub(crate) etag: Option<EtagUse>,
    /// Further objects that a request names.
    pub(crate) also: Vec<Also>,
    /// Request headers that are left out instead of rejected. A name may end with `*`.
    pub(crate) ignore_headers: Vec<String>,
    /// A further header in which the client sends its idempotency key.
    pub(crate) key_header: Option<String>,
    /// Conditions, of which one must hold for the route to apply: `query:NAME`, `query:*` or a fact of the preset.
    pub(crate) when: Vec<String>,
    /// The permission that a read needs.
    pub(crate) access: ReadAccess,
    /// Set on the routes that a preset supplies.
    #[serde(skip)]
    pub(crate) is_from_preset: bool,
    /// Set on the routes of a preset that `actions` leaves out.
    #[serde(skip)]
    pub(crate) is_disabled: bool,
    /// Set on the HTTP routes of a transparent upstream.
    #[serde(skip)]
    pub(crate) is_faithful: bool,
    /// Set on the routes that are derived from SSH commands.
    #[serde(skip)]
    pub(crate) exec: Option<Exec>,
    /// Set on the routes that are derived from MCP tools.
    #[serde(skip)]
    pub(crate) tool: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Exec {
    /// `None` for a free-form command.
    pub(crate) argv: Option<Vec<String>>,
    /// Default: the user in the URL.
    pub(crate) user: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Command {
    /// Program and arguments. Each is a template, and is quoted as one word.
    pub(crate) argv: Vec<String>,
    /// Resource template.
    pub(crate) resource: String,
    /// Default: the command's name.
    pub(crate) action: Option<Action>,
    /// Shown in the list of routes.
    pub(crate) description: Option<String>,
    /// The arguments and their types.
    #[serde(default)]
    pub(crate) params: BTreeMap<String, Parameter>,
    /// Account. Default: the user in the URL.
    pub(crate) user: Option<String>,
    /// Time limit.
    pub(crate) timeout_ms: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FreeForm {
    /// The host's resource. The caller needs an exclusive lease on `RESOURCE/**`.
    pub(crate) resource: String,
    /// Account. Default: the user in the URL.
    pub(crate) user: Option<String>,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(
    untagged,
    expecting = "expected \"string\", \"lowercase\", \"integer\", \"path\" or a list of allowed values"
)]
pub(crate) enum Parameter {
    Typed(ParameterType),
    OneOf(Vec<String>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ParameterType {
    #[default]
    String,
    /// The upstream ignores case.
    Lowercase,
    /// Decimal digits; leading zeros are removed.
    Integer,
    /// May contain encoded slashes.
    Path,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Versioning {
    /// The party that checks versions.
    pub(crate) source: VersionSource,
    /// The version's place in the body, for `source = "body"`.
    pub(crate) pointer: Option<String>,
    /// Whether the upstream's versions never recur, which makes a resend safe.
    pub(crate) unique: bool,
    /// Rejects writes without a version. If unset, PUT, PATCH and DELETE need a version or an exclusive lease.
    pub(crate) required: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VersionSource {
    #[default]
    Gateway,
    Header,
    Body,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Idempotency {
    /// The header that carries the key.
    pub(crate) header: String,
    /// How long the upstream retains keys. Resends stop after half of it.
    pub(crate) retention_ms: u64,
    /// Sends the client's own key, if it has one, and not the operation's ID. Default: only with the Stripe preset.
    pub(crate) forward: Option<bool>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Statuses {
    pub(crate) succeeded: Vec<u16>,
    pub(crate) failed: Vec<u16>,
    pub(crate) no_effect: Vec<u16>,
    pub(crate) unknown: Vec<u16>,
    /// Tests of the body of a response that would be a success. The first that matches decides.
    pub(crate) body: Vec<BodyTest>,
}

impl Statuses {
    pub(crate) fn codes(&self) -> Vec<u16> {
        [&self.succeeded[..], &self.failed, &self.no_effect, &self.unknown].concat()
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BodyTest {
    /// JSON pointer to a value. Without `equals`, any value matches but `null`, `false` and an empty one.
    pub(crate) pointer: Option<String>,
    /// The value at `pointer`.
    pub(crate) equals: Option<serde_json::Value>,
    /// Text to find anywhere in the body, instead of `pointer`.
    pub(crate) contains: Option<String>,
    /// The outcome if the test matches.
    pub(crate) outcome: AttemptOutcome,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lookup {
    /// Path and query of a GET. May use `{operation}` and the route's parameters.
    pub(crate) path: String,
    /// JSON pointers and their required values. One must contain `{operation}`.
    pub(crate) expect: BTreeMap<String, String>,
    /// JSON pointer at which the operation ID is added to the body of the write.
    pub(crate) insert_at: Option<String>,
}

impl Upstream {
    pub(crate) fn is_s3(&self) -> bool {
        self.preset == Some(Preset::S3)
            || matches!(&self.auth, Some(Auth::AwsSigv4(aws)) if aws.service == "s3")
    }

    /// Returns the header in which a route passes on the client's own idempotency key, if it does.
    pub(crate) fn forwarded_key_header<'a>(&self, route: &'a Route) -> Option<&'a str> {
        let keys = route.idempotency.as_ref()?;
        keys.forward.unwrap_or(self.preset == Some(Preset::Stripe) && !self.guarded).then_some(&keys.header)
    }

    /// Returns the account and the host on which an SSH route runs its command.
    pub(crate) fn ssh_destination(&self, route: &Route) -> Option<(String, String)> {
        let (exec, (_, authority)) = route.exec.as_ref().zip(self.url.split_once("://"))?;
        let (user, host) = authority.split_once('@')?;
        Some((exec.user.as_deref().unwrap_or(user).to_owned(), host.to_owned()))
    }
}

impl Route {
    pub(crate) fn is_read(&self) -> bool {
        let is_safe = matches!(self.method.as_str(), "GET" | "HEAD")
            || (self.is_faithful && transparent::SAFE_METHODS.contains(&self.method.as_str()));
        self.kind.map_or(is_safe, |kind| kind == Kind::Read)
    }

    /// Returns what two routes of an upstream must differ in.
    fn identity(&self) -> impl Ord {
        let shape = self.path.split('/').map(|part| {
            let parameter = crate::syntax::template::split_parameter(part);
            parameter.map_or(Ok(part), |(_, suffix)| Err((part.starts_with("{*"), suffix)))
        });
        (self.method.to_ascii_uppercase(), shape.collect::<Vec<_>>(), &self.when)
    }

    /// Returns the name by which a message points to its place in the configuration.
    fn label(&self) -> String {
        self.tool
            .as_ref()
            .map_or_else(|| format!("{} {}", self.method, self.path), |tool| format!("tools.{tool}"))
    }

    pub(crate) fn takes_body(&self) -> bool {
        self.is_faithful || !matches!(self.method.as_str(), "GET" | "HEAD")
    }

    pub(crate) fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(30_000)
    }

    pub(crate) fn version_source(&self) -> VersionSource {
        self.version.as_ref().map(|version| version.source).unwrap_or_default()
    }

    pub(crate) fn is_free_form(&self) -> bool {
        self.exec.as_ref().is_some_and(|exec| exec.argv.is_none())
    }
}
