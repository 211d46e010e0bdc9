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
pub(crate) use mcp::{Mcp, is_tool_name};
pub(crate) use transparent::{Also, EtagUse, Kind, Mode, UnseenChanges, segments_of};

use crate::preset::Preset;
use ringfence_connect::{Proxy, ProxyConfig};
use ringfence_protocol::{
    Action,
    gateway::{AttemptOutcome, ReadAccess},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

/// The start of a comment in which a draft flags what its document does not state.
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
    /// IP address and port. Must be loopback unless `tls` or `insecure_plaintext` is set. Not reloaded. Required.
    pub(crate) listen: String,
    /// Certificate of the listener. Default: no TLS.
    pub(crate) tls: Option<Tls>,
    /// Allows plain HTTP on any address, if something else encrypts the traffic.
    #[serde(default)]
    pub(crate) insecure_plaintext: bool,
    /// URL that agents use, for rewritten links. Default: from the `Host` header.
    pub(crate) public_url: Option<String>,
    /// Directory for large bodies. Default: `TMPDIR`, or `/tmp`.
    pub(crate) spool_dir: Option<PathBuf>,
    /// The forward proxy for upstreams, their token endpoints and the trace collector. Calls to the cluster, to
    /// `localhost` and to loopback addresses never use it. `HTTPS_PROXY` is ignored.
    pub(crate) proxy: Option<ProxyConfig>,
    /// Size and time limits.
    #[serde(default)]
    pub(crate) limits: Limits,
    /// The APIs, SSH hosts and MCP servers behind the gateway, by name. Each serves the paths below `/NAME`. A name
    /// starts with a letter or digit, and may also contain `-`, `_` and `.`. The names `healthz`, `readyz` and
    /// `metrics` are reserved. Required.
    pub(crate) upstreams: BTreeMap<String, Upstream>,
    /// The numbers of the lines that start with [`GUESS`].
    #[serde(skip)]
    guesses: Vec<usize>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tls {
    /// Certificate chain, PEM. Required.
    pub(crate) cert_file: PathBuf,
    /// Private key, PEM. Required.
    pub(crate) key_file: PathBuf,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Limits {
    /// Maximum request body. A value that you set applies to both modes. Default: 1 MiB; 5 GiB in transparent mode; 8
    /// MiB for MCP.
    request_bytes: Option<u64>,
    /// Maximum response to a write, SSH output, or message from an MCP server. HTTP reads are streamed without a limit.
    /// Default: 8 MiB; 5 GiB in transparent mode; 32 MiB for MCP.
    response_bytes: Option<u64>,
    /// Maximum total size of the bodies in `spool_dir`. Default: 16 GiB.
    pub(crate) spool_bytes: u64,
    /// Maximum client connections: 1 to 1,000,000. Further ones wait. Not reloaded. Default: 1,024.
    pub(crate) connections: usize,
    /// How long a write waits for an overlapping one that is running, or in transparent mode for a lease that a run
    /// acquired itself. It also limits the wait for an upstream's `Retry-After` before a resend, by default to 5,000.
    /// At most one hour. Default: 5,000; 20,000 in transparent mode.
    wait_ms: Option<u64>,
    /// How long a shutdown waits for calls in progress. At most one hour. Default: 60,000.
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
    /// `http(s)://host[:port][/path]` without credentials, or `ssh://user@host[:port]`. Required, except with `mcp`.
    #[serde(default)]
    pub(crate) url: String,
    /// An MCP server. Implies transparent mode. Keys that describe HTTP requests, such as `url`, `routes` and
    /// `headers`, are then rejected.
    pub(crate) mcp: Option<Mcp>,
    /// The tools of that server that agents can use, by name.
    #[serde(default)]
    pub(crate) tools: BTreeMap<String, mcp::Tool>,
    /// In transparent mode, the gateway takes leases, tracks reads and recognizes retries for the client. In explicit
    /// mode, the client takes leases, and sends keys and versions. Required, except with `preset` or `mcp`.
    pub(crate) mode: Option<Mode>,
    /// In transparent mode, the treatment of a write over a change that came from outside, or over a change to an
    /// object that the run has not read. With `warn`, **the write overwrites that change**. Default: `reject`.
    pub(crate) unseen_changes: Option<UnseenChanges>,
    /// Whether to read each object before a write, and store its state on the nodes for `ringfence run undo`. For the
    /// presets `s3` and `kubernetes`, and for hand-written routes in transparent mode. Pushes are always recorded. Default: `false`.
    #[serde(default)]
    pub(crate) record_earlier_states: bool,
    /// A built-in set of routes and defaults. Implies transparent mode.
    pub(crate) preset: Option<Preset>,
    /// The actions of the preset that are enabled. Others get 403. `[]` leaves only your own routes. Default: all.
    pub(crate) actions: Option<Vec<String>>,
    /// Address of a further listener that serves only this upstream, without `/NAME`. The gateway prints
    /// `upstream NAME URL` at startup. Not reloaded.
    pub(crate) listen: Option<String>,
    /// URL at which agents reach that listener, for rewritten links. Default: from the `Host` header.
    pub(crate) public_url: Option<String>,
    /// Values of the `Host` header that select this upstream on the main listener and under `exec`. Such a request has
    /// the upstream's own path, including that of `url`. An entry is a name or an address, and matches any port unless
    /// it has one. Two upstreams can share a host if the paths of their `url` differ, or if one has the preset `git`.
    /// If the default host is loopback, `NAME.ringfence.test` is added, because Go programs never use a proxy for
    /// loopback. That name replaces a default host that would be ambiguous. Default: for HTTP in transparent mode, the
    /// host and port of `url`.
    #[serde(default)]
    pub(crate) hosts: Vec<String>,
    /// The default for its routes, commands and tools.
    pub(crate) settle_ms: Option<u64>,
    /// The default for its routes.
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
    /// The credential. It comes from files or a program, never from the environment. A file with one secret holds at most 16 KiB, and surrounding
    /// white space is ignored.
    pub(crate) auth: Option<Auth>,
    /// Path and query, below `url`, of the GET request with which `gateway check` tests the credential. If it is set, a
    /// failed test is an error and not a warning. Default: one that suits the preset, or no test.
    pub(crate) check_path: Option<String>,
    /// CA certificates, or the server's own self-signed certificate, in PEM. Also used for `auth.token_url`. Default:
    /// the system's CAs.
    pub(crate) ca_file: Option<PathBuf>,
    /// The host's Ed25519 or ECDSA key, as in its `.pub` file. Required for SSH.
    pub(crate) host_key: Option<String>,
    /// `writes` requires approval of each write, whatever the policy says. `every_call` also covers reads, which then
    /// need a lease and a key and are buffered; transparent mode rejects it.
    #[serde(default)]
    pub(crate) approval: Approval,
    /// Whether the upstream embeds the guard, and is sent the grant and the approval. Routes then default to
    /// `version.source = "header"`, and to idempotency keys that the upstream retains for an hour.
    #[serde(default)]
    pub(crate) guarded: bool,
    /// Query parameters allowed on every route, or `["*"]`.
    #[serde(default)]
    pub(crate) query: Vec<String>,
    /// Request headers forwarded on every route.
    #[serde(default)]
    pub(crate) headers: Vec<String>,
    /// Body fields hidden from approvers on every route.
    #[serde(default)]
    pub(crate) hide: Vec<String>,
    /// The default for its routes and tools.
    pub(crate) version: Option<Versioning>,
    /// The default for its routes.
    pub(crate) idempotency: Option<Idempotency>,
    /// The default for its routes, commands and tools. A preset can have its own. Default: 30,000; 45,000 for MCP.
    pub(crate) timeout_ms: Option<u64>,
    /// HTTP routes.
    #[serde(default)]
    pub(crate) routes: Vec<Route>,
    /// SSH commands, by name.
    #[serde(default)]
    pub(crate) commands: BTreeMap<String, Command>,
    /// Allows any shell command over SSH, as the action `exec`.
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
    /// GET and HEAD are reads, and a GET route also serves HEAD. Transparent mode also treats OPTIONS, PROPFIND, QUERY,
    /// REPORT and SEARCH as reads. All others are writes. CONNECT and TRACE are not allowed. Required.
    pub(crate) method: String,
    /// Literal segments, `{name}`, and a final `{*name}` for the rest. If several routes match, a literal wins over
    /// `{name}`, which wins over `{*name}`. Transparent mode also allows a suffix, as in `{id}.json`, and literal
    /// segments after `{*name}`. Required.
    pub(crate) path: String,
    /// Template of the resource ID, in which `{name}` is a parameter and `{/pointer}` a field of the body. It needs two
    /// segments, or one for a read in transparent mode. Required.
    pub(crate) resource: String,
    /// The action that leases and policies see. Required for writes. Default: `read`.
    pub(crate) action: Option<Action>,
    /// Shown in the list of routes.
    pub(crate) description: Option<String>,
    /// The type of each path parameter, or a list of its allowed values such as `["eu", "us"]`. Default: `string`.
    pub(crate) params: BTreeMap<String, Parameter>,
    /// Allowed query parameters, or `["*"]`. Others are rejected. In transparent mode, an empty list allows any except
    /// `_method`.
    pub(crate) query: Vec<String>,
    /// Additional request headers to forward. A name may end with a wildcard, as in `x-amz-meta-*`.
    pub(crate) headers: Vec<String>,
    /// How versions are checked. Default: that of the upstream.
    pub(crate) version: Option<Versioning>,
    /// The upstream's idempotency keys. Default: that of the upstream.
    pub(crate) idempotency: Option<Idempotency>,
    /// Accepts writes without a key in explicit mode. **Their retries are not deduplicated.**
    pub(crate) key_optional: bool,
    /// Template of the business key.
    pub(crate) business_key: Option<String>,
    /// JSON pointers to the body fields that policies see. If set, approvers see only these. With the URL and headers,
    /// they can have at most 32 KiB.
    pub(crate) show: Option<Vec<String>>,
    /// JSON pointers to the body fields that approvers do not see, whatever their letter case. `*` matches one segment,
    /// as in `/cards/*/number`. Cannot overlap `show`.
    pub(crate) hide: Vec<String>,
    /// Overrides the meaning of the status codes that it lists, from 200 to 599.
    pub(crate) status: Statuses,
    /// Time limit of one attempt, or of a read's response headers: 100 to 3,600,000. Default: that of the upstream.
    pub(crate) timeout_ms: Option<u64>,
    /// A read that can prove that an unknown write succeeded.
    pub(crate) lookup: Option<Lookup>,
    /// Overrides the method, as for a POST that only searches or a GET with an effect. Default: by method.
    pub(crate) kind: Option<Kind>,
    /// Whether each call makes a new object. Such calls run in parallel. Transparent mode only.
    pub(crate) creates: bool,
    /// Whether two sends of a request have the effect of one. **The gateway then resends a write whose outcome is
    /// unknown.** Cannot be combined with `creates`. Transparent mode only.
    pub(crate) repeatable: bool,
    /// The longest time for which the upstream can keep working on a request: 1 to 3,600,000. Without it, an unknown
    /// write blocks overlapping ones until it is resolved. Transparent mode only. Default: that of the upstream.
    pub(crate) settle_ms: Option<u64>,
    /// For a write, whether it is checked for lost updates: by default it is, except with `creates`, and except for
    /// LOCK, UNLOCK, MKCOL and PROPPATCH. If a GET route has the same resource, the gateway also compares its response
    /// before the write, apart from its `ignore_members`. For a read, whether it sets the run's basis:
    /// by default GET is a read, and HEAD and PROPFIND are probes. Transparent mode only. Default: by method or preset.
    pub(crate) stale_check: Option<bool>,
    /// JSON pointers to the members of a GET's response that change by themselves, such as `/request_id`. `*` matches one
    /// segment. The other members are then compared, and not the `ETag`. **An outside change of a listed member can be
    /// overwritten.** Not for a preset or a `guarded` upstream. Transparent mode only.
    pub(crate) ignore_members: Vec<String>,
    /// With `compare`, the gateway reads only the strong `ETag` at a write's URL, and takes the next one from the write's
    /// response. With `pin`, it also sends `If-Match` or `If-None-Match: *`, and leaves a write with the client's own
    /// exact condition to the upstream. **Use `pin` only if the upstream enforces both headers.** The route must be a
    /// checked PUT, PATCH, POST or DELETE without `creates` or a preset, and the GET route must have the same
    /// `resource` template. Transparent mode only.
    pub(crate) etag: Option<EtagUse>,
    /// Whether the guard's route makes a summary for the approver. With this or either of the next two keys, a write
    /// goes to the guard before its approval is requested. Needs `guarded` and transparent mode.
    pub(crate) summary: bool,
    /// The further actions that the guard's route declares, at most 16. The automatic lease includes them.
    pub(crate) further_actions: Vec<Action>,
    /// Templates of the scopes that the guard's route covers, such as `port/**` or `account/{/to}`, at most 64. The
    /// automatic lease includes those that the run may lease.
    pub(crate) covers: Vec<String>,
    /// Further objects that a request names. Transparent mode only.
    pub(crate) also: Vec<Also>,
    /// Request headers that are left out instead of rejected. A name may end with `*`. Transparent mode only.
    pub(crate) ignore_headers: Vec<String>,
    /// A header with the client's idempotency key. It takes precedence over `idempotency.header`, `Idempotency-Key` and
    /// `amz-sdk-invocation-id`, in that order. Transparent mode only. Default: that of the upstream.
    pub(crate) key_header: Option<String>,
    /// Conditions, of which one must hold for the route to apply: `query:NAME` (the query has that parameter),
    /// `query:*` (it has any except the `x-id` of the AWS SDKs), or a fact of the preset. Among routes with the same
    /// path, the first whose condition holds wins over one without `when`. Transparent mode only.
    pub(crate) when: Vec<String>,
    /// The permission that a read needs. With `whole`, the run's `allow` list must cover the resource. With `part`,
    /// anything at or below the resource is enough. `write` is like `whole`, but the run must also have the authority
    /// to write, as for a request that prepares a write. `write_part` combines the two. Transparent mode only.
    pub(crate) access: ReadAccess,
    /// Set on the routes of a preset that `actions` leaves out.
    #[serde(skip)]
    pub(crate) is_disabled: bool,
    /// Set on the routes of a preset, and on those that replace one.
    #[serde(skip)]
    pub(crate) is_of_preset: bool,
    /// Set if the status 202 means that the upstream will apply the write later.
    #[serde(skip)]
    pub(crate) may_apply_later: bool,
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
    /// A fixed program and templates of its arguments. Each is quoted as one word. **Never put a parameter inside a
    /// `sh -c` script**, whose shell would interpret it. Required.
    pub(crate) argv: Vec<String>,
    /// Template of the resource ID. Must be at or below `free_form.resource`, if that is set. Required.
    pub(crate) resource: String,
    /// The action that leases and policies see. Default: the command's name.
    pub(crate) action: Option<Action>,
    /// Shown in the list of routes.
    pub(crate) description: Option<String>,
    /// The arguments, each with its type or a list of its allowed values. A call must have all of them. Only a listed
    /// value may start with `-`.
    #[serde(default)]
    pub(crate) params: BTreeMap<String, Parameter>,
    /// The account. Its login shell must be a POSIX shell. Default: the user in `url`.
    pub(crate) user: Option<String>,
    /// Time limit of the command: 100 to 3,600,000. Default: that of the upstream.
    pub(crate) timeout_ms: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FreeForm {
    /// The host's resource. A command needs an exclusive lease on `RESOURCE/**`. Required.
    pub(crate) resource: String,
    /// The account. Its login shell must be a POSIX shell. Default: the user in `url`.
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
    /// Text, which templates get unchanged. In a path, it cannot contain encoded slashes.
    #[default]
    String,
    /// ASCII text, which templates get in lower case. Use it if the upstream ignores case.
    Lowercase,
    /// A non-negative integer. Templates and the upstream get it without leading zeros.
    Integer,
    /// Text that may contain encoded slashes, which templates get decoded.
    Path,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Versioning {
    /// The party that checks versions. With `gateway`, the gateway supplies and checks the `ETag`, or in transparent
    /// mode tracks the run's reads. With `header`, the upstream checks `If-Match`, and with `body`, a field of the
    /// body.
    pub(crate) source: VersionSource,
    /// JSON pointer to that field, such as `/metadata/resourceVersion`. Required with `source = "body"`.
    pub(crate) pointer: Option<String>,
    /// Whether the upstream's versions never recur, which makes a resend safe. **Never set it for content hashes**,
    /// which recur if a change is reverted.
    pub(crate) unique: bool,
    /// `true` rejects writes without a version, and `false` allows them. If unset, PUT, PATCH and DELETE need a version,
    /// unless no route returns one and the lease is exclusive. With `source = "header"`, `If-None-Match: *` is accepted
    /// too. In transparent mode, `true` rejects a write unless the run has read the resource, or sends a version that
    /// the upstream checks. Default: unset; `false` in transparent mode.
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
    /// The header by which the upstream deduplicates. **The gateway then resends a write whose response was lost.**
    /// Required.
    pub(crate) header: String,
    /// How long the upstream retains keys. Resends stop after half of it. Required.
    pub(crate) retention_ms: u64,
    /// Sends the client's own key, if it has one, instead of the operation ID, so that the upstream also deduplicates
    /// across principals and direct calls. The operation records it as `upstream_key`. Cannot be combined with
    /// `guarded`. Default: `false`; `true` with the `stripe` preset.
    pub(crate) forward: Option<bool>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Statuses {
    /// The write took effect. A retry with the same key replays the response. Default: 2xx except 202; in transparent
    /// mode, also 202 and 303. Unless you list 202, overlapping writes then wait for `settle_ms`.
    pub(crate) succeeded: Vec<u16>,
    /// The write failed. A retry with the same key replays the response. Default: other 4xx; in transparent mode, also
    /// 301, 307, 308, 501 and 505.
    pub(crate) failed: Vec<u16>,
    /// The write had no effect. A retry with the same key is sent again, under the same approval. A preset also
    /// recognizes such errors of its API, but a route's own lists take precedence. Default: 401, 425 and 429.
    pub(crate) no_effect: Vec<u16>,
    /// The write may take effect. It is handled like one whose response was lost. Default: 202, 3xx, 408, 499 and 5xx,
    /// unless listed above.
    pub(crate) unknown: Vec<u16>,
    /// Tests of a response that would be a success, for an API that reports failures with status 200, such as
    /// `[{ pointer = "/ok", equals = false, outcome = "failed" }]`. The first that matches decides.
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
    /// The outcome if the test matches: `failed`, `unknown` or `no_effect`. Required.
    pub(crate) outcome: AttemptOutcome,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lookup {
    /// Template of the path and query of a GET. May use `{operation}` and the route's parameters. Required.
    pub(crate) path: String,
    /// JSON pointers into its 200 response, with templates of their values. One must contain `{operation}`. Required.
    pub(crate) expect: BTreeMap<String, String>,
    /// JSON pointer at which the gateway adds the operation ID to the write's JSON body. All other bytes stay as sent.
    pub(crate) insert_at: Option<String>,
}

impl Upstream {
    /// Returns the header in which a route passes on the client's own idempotency key, if it does.
    pub(crate) fn forwarded_key_header<'a>(&self, route: &'a Route) -> Option<&'a str> {
        let keys = route.idempotency.as_ref()?;
        keys.forward.unwrap_or(self.description().forwards_keys && !self.guarded).then_some(&keys.header)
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
